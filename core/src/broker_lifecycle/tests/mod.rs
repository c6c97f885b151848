//! Examples of each transition. `world` checks the lease against a model of the controllers.

mod confirmation;
mod world;

use super::*;

const PREVIOUS_EPOCH: i64 = 3;
const EPOCH: i64 = 7;

fn at(ms: u64) -> Instant {
    Instant::default().after(Duration::from_millis(ms))
}

fn error(code: ErrorCode) -> RequestError {
    RequestError { code, message: "" }
}

fn failure(code: ErrorCode) -> Input {
    Input::Response(Err(error(code)))
}

fn registered(broker_epoch: i64) -> Input {
    Input::Response(Ok(Response::Registered { broker_epoch }))
}

fn response(is_fenced: bool, should_shut_down: bool) -> Input {
    Input::Response(Ok(Response::Heartbeat(BrokerHeartbeatResponse {
        is_caught_up: true,
        is_fenced,
        should_shut_down,
        ..Default::default()
    })))
}

fn unfenced() -> Input {
    response(false, false)
}

fn fenced() -> Input {
    response(true, false)
}

const fn register(previous_epoch: i64, is_new_incarnation: bool) -> Option<Output> {
    Some(Output::Register {
        previous_epoch,
        is_new_incarnation,
    })
}

const fn heartbeat(want_fence: bool, want_shut_down: bool) -> Option<Output> {
    Some(Output::Heartbeat {
        broker_epoch: EPOCH,
        want_fence,
        want_shut_down,
    })
}

const SERVE: Option<Output> = heartbeat(false, false);
const FENCE: Option<Output> = heartbeat(true, false);
const SHUT_DOWN: Option<Output> = heartbeat(false, true);

/// A broker with Kafka's default timeouts. Times are in milliseconds.
struct Broker {
    lifecycle: Lifecycle,
    node: NodeStatus,
}

impl Broker {
    /// A broker whose first registration is in flight.
    fn registering() -> Self {
        let mut broker = Self {
            lifecycle: Lifecycle::new(at(0), Settings::default(), PREVIOUS_EPOCH),
            node: NodeStatus {
                is_ready: true,
                is_shutting_down: false,
                session_timeout: Duration::from_secs(9),
            },
        };
        assert_eq!(broker.step(0, Input::Tick), register(PREVIOUS_EPOCH, true));
        broker
    }

    /// An idle broker with a lease from time 0.
    fn serving() -> Self {
        let mut broker = Self::registering();
        assert_eq!(broker.step(0, registered(EPOCH)), SERVE);
        assert_eq!(broker.step(0, unfenced()), None);
        assert!(broker.is_leased(0));
        broker
    }

    fn step(&mut self, ms: u64, input: Input) -> Option<Output> {
        self.lifecycle.step(at(ms), self.node, input)
    }

    fn is_leased(&self, ms: u64) -> bool {
        at(ms) < self.lifecycle.lease_expiry()
    }

    fn is_outage_logged(&self) -> bool {
        matches!(self.lifecycle.state, State::Idle(session, _) if session.is_outage_logged)
    }
}

#[test]
fn registration_is_retried_with_the_same_incarnation_after_a_back_off() {
    let mut broker = Broker::registering();
    assert_eq!(broker.step(10, failure(ErrorCode::NotController)), None);
    assert_eq!(broker.lifecycle.next_timer(), Some(at(110)));
    for input in [Input::Tick, Input::ControllerMoved, Input::BrokersChanged] {
        assert_eq!(broker.step(50, input), None);
    }
    let retry = register(PREVIOUS_EPOCH, false);
    assert_eq!(broker.step(110, Input::Tick), retry);
    assert_eq!(broker.lifecycle.broker_epoch(), None);
    assert_eq!(broker.step(120, registered(EPOCH)), SERVE);
    assert_eq!(broker.lifecycle.broker_epoch(), Some(EPOCH));
}

#[test]
fn only_uninterrupted_rejections_count_towards_the_registration_timeout() {
    let mut broker = Broker::registering();
    let rejection = ErrorCode::DuplicateBrokerRegistration;
    let attempts = [
        (0, rejection),
        (70_000, ErrorCode::NotController),
        (80_000, rejection),
        (139_000, ErrorCode::InvalidTimestamp),
    ];
    for (ms, code) in attempts {
        assert_eq!(broker.step(ms, failure(code)), None);
        assert!(broker.step(ms + 100, Input::Tick).is_some());
    }
    let rejected = Some(Output::Rejected(error(rejection)));
    assert_eq!(broker.step(140_000, failure(rejection)), rejected);
    assert_eq!(broker.lifecycle.next_timer(), None);
}

#[test]
fn broker_asks_to_stay_fenced_until_its_partitions_are_open() {
    let mut broker = Broker::registering();
    broker.node.is_ready = false;
    assert_eq!(broker.step(0, registered(EPOCH)), FENCE);
    broker.step(0, fenced());
    assert!(!broker.lifecycle.is_unfenced() && !broker.is_leased(0));
    assert_eq!(broker.lifecycle.next_timer(), Some(at(50)));

    broker.node.is_ready = true;
    assert_eq!(broker.step(50, Input::Tick), SERVE);
    broker.step(60, unfenced());
    assert!(broker.lifecycle.is_unfenced());
    assert_eq!(broker.lifecycle.next_timer(), Some(at(2060)));
}

#[test]
fn lease_counts_from_the_request_and_excludes_the_window_of_a_deposed_controller() {
    let mut broker = Broker::serving();
    assert_eq!(broker.step(2000, Input::Tick), SERVE);
    assert_eq!(broker.lifecycle.lease_expiry(), at(6000));
    broker.step(3500, unfenced());
    assert_eq!(broker.lifecycle.lease_expiry(), at(8000));
}

#[test]
fn short_session_shortens_the_heartbeat_interval_and_keeps_half_as_the_lease() {
    let mut broker = Broker::registering();
    broker.node.session_timeout = Duration::from_secs(3);
    broker.step(0, registered(EPOCH));
    broker.step(0, unfenced());
    assert_eq!(broker.lifecycle.lease_expiry(), at(1500));
    assert_eq!(broker.lifecycle.next_timer(), Some(at(1000)));
}

#[test]
fn failed_heartbeat_ends_the_lease_and_is_retried_soon() {
    let mut broker = Broker::serving();
    broker.step(2000, Input::Tick);
    assert_eq!(broker.step(2010, failure(ErrorCode::NotController)), None);
    assert!(!broker.is_leased(2010) && broker.lifecycle.is_unfenced());
    assert_eq!(broker.lifecycle.next_timer(), Some(at(2060)));
}

#[test]
fn fenced_response_ends_the_lease() {
    let mut broker = Broker::serving();
    broker.step(2000, Input::Tick);
    broker.step(2010, fenced());
    assert!(!broker.is_leased(2010) && !broker.lifecycle.is_unfenced());
}

#[test]
fn controller_change_ends_the_lease_but_a_broker_change_does_not() {
    let mut broker = Broker::serving();
    assert_eq!(broker.step(100, Input::BrokersChanged), SERVE);
    assert!(broker.is_leased(100));
    broker.step(100, unfenced());
    assert_eq!(broker.step(200, Input::ControllerMoved), SERVE);
    assert!(!broker.is_leased(200));
}

#[test]
fn outage_is_logged_after_a_session_timeout_without_a_response() {
    let mut broker = Broker::serving();
    for (ms, is_logged) in [(8000, false), (9000, true), (10_000, true)] {
        broker.step(ms, Input::Tick);
        broker.step(ms, failure(ErrorCode::NotController));
        assert_eq!(broker.is_outage_logged(), is_logged);
    }
    broker.step(11_000, Input::Tick);
    broker.step(11_000, fenced());
    assert!(!broker.is_outage_logged());
}

#[test]
fn broker_with_an_unknown_epoch_registers_again_as_unclean() {
    let mut broker = Broker::serving();
    broker.step(2000, Input::Tick);
    let output = broker.step(2000, failure(ErrorCode::StaleBrokerEpoch));
    assert_eq!(output, register(-1, true));
    assert!(!broker.is_leased(2000));
    assert_eq!(broker.lifecycle.broker_epoch(), None);
}

#[test]
fn data_loss_requests_fencing_and_then_registers_again_as_unclean() {
    for outcome in [fenced(), failure(ErrorCode::NotController)] {
        let mut broker = Broker::serving();
        assert_eq!(broker.step(100, Input::DataLoss), FENCE);
        assert!(!broker.is_leased(100));
        assert_eq!(broker.lifecycle.broker_epoch(), None);
        assert_eq!(broker.step(110, outcome), register(-1, true));
    }
}

#[test]
fn data_loss_during_registration_is_reported_afterwards() {
    let mut broker = Broker::registering();
    broker.step(0, failure(ErrorCode::NotController));
    assert_eq!(broker.step(50, Input::DataLoss), None);
    broker.step(100, Input::Tick);
    broker.step(100, registered(EPOCH));
    assert_eq!(broker.step(100, unfenced()), FENCE);
    assert!(!broker.is_leased(100));
}

#[test]
fn controlled_shutdown_ends_the_lease_first_and_keeps_the_broker_epoch() {
    let mut broker = Broker::serving();
    broker.node.is_shutting_down = true;
    assert_eq!(broker.step(100, Input::Tick), SHUT_DOWN);
    assert!(!broker.is_leased(100));

    assert_eq!(broker.step(110, unfenced()), None);
    assert!(!broker.is_leased(110) && !broker.lifecycle.is_unfenced());
    assert_eq!(broker.step(120, Input::Tick), None);
    assert_eq!(broker.step(160, Input::Tick), SHUT_DOWN);
    assert_eq!(broker.step(170, response(true, true)), Some(Output::Stop));
    assert_eq!(broker.lifecycle.broker_epoch(), Some(EPOCH));
}

#[test]
fn unregistered_broker_stops_without_controlled_shutdown() {
    let mut broker = Broker::serving();
    broker.step(100, Input::DataLoss);
    broker.node.is_shutting_down = true;
    assert_eq!(broker.step(110, fenced()), Some(Output::Stop));
    assert_eq!(broker.lifecycle.broker_epoch(), None);
}
