//! One broker and a model of the controllers, on a network that delays and loses messages.
//!
//! Invariants:
//! * `SafeLease`: the lease is never valid once the controller may have moved leadership;
//! * `ReportedLoss`: after data loss, the broker registers again as unclean;
//! * `Progress`: without faults, the broker either stops or holds a lease without gaps.

use alloc::{vec, vec::Vec};

use proptest::prelude::*;

use super::*;
use crate::limits::BROKER_RECONNECT_GRACE;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    #[test]
    fn lease_is_never_valid_once_leadership_may_have_moved(
        actions in proptest::collection::vec(action(), 1..200),
        session_ms in 3000..12_000_u64,
        // The fetch timeout as a share of the session timeout; see `Lease::duration`.
        fetch_percent in 1..=33_u32,
        heartbeat_ms in 500..5000_u64,
    ) {
        let session_timeout = Duration::from_millis(session_ms);
        let settings = Settings {
            heartbeat_interval: Duration::from_millis(heartbeat_ms),
            quorum_fetch_timeout: session_timeout * fetch_percent / 100,
            ..Settings::default()
        };
        let mut world = World::new(settings, session_timeout);
        for action in actions {
            world.apply(action);
        }
        world.recover();
    }
}

#[derive(Clone, Copy, Debug)]
enum Action {
    /// This many milliseconds pass.
    Wait(u64),
    /// The request in flight reaches the active controller, or a deposed one.
    DeliverRequest {
        to_deposed: bool,
    },
    DeliverResponse,
    /// The request in flight times out. If it has not arrived yet, it may still do so.
    TimeOut,
    DeliverAbandonedRequest,
    /// Another controller becomes active. The broker does not notice, and this many milliseconds
    /// later it gets a response from the deposed one, if that still responds.
    Failover(u64),
    /// A firewall closes the broker's connections and refuses the controller's probe.
    Firewall,
    /// An operator unregisters the broker. A live one first has its heartbeat rejected.
    Unregister,
    OpenPartitions,
    LoseData,
    ChangeBrokers,
    ShutDown,
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        20 => (0..200_u64).prop_map(Action::Wait),
        30 => (0..5000_u64).prop_map(Action::Wait),
        10 => (0..15_000_u64).prop_map(Action::Wait),
        60 => any::<bool>().prop_map(|to_deposed| Action::DeliverRequest { to_deposed }),
        60 => Just(Action::DeliverResponse),
        6 => Just(Action::TimeOut),
        4 => Just(Action::DeliverAbandonedRequest),
        10 => (0..3000_u64).prop_map(Action::Failover),
        3 => Just(Action::Firewall),
        2 => Just(Action::Unregister),
        15 => Just(Action::OpenPartitions),
        2 => Just(Action::LoseData),
        8 => Just(Action::ChangeBrokers),
        1 => Just(Action::ShutDown),
    ]
}

/// The broker's registration in the metadata log.
#[derive(Clone, Copy, Debug)]
struct Record {
    incarnation: u32,
    epoch: i64,
    is_clean: bool,
    is_fenced: bool,
    is_in_controlled_shutdown: bool,
}

/// What KIP-631 allows the controllers to do, each at the earliest possible time.
struct Controllers {
    session_timeout: Duration,
    record: Option<Record>,
    next_epoch: i64,
    session_expiry: Instant,
    /// Until when a deposed controller responds, and the record that it knows.
    deposed: Option<(Instant, Option<Record>)>,
}

impl Controllers {
    fn may_have_moved_leadership(&self, now: Instant) -> bool {
        let is_active = |record: Record| !record.is_fenced && !record.is_in_controlled_shutdown;
        !self.record.is_some_and(is_active) || now >= self.session_expiry
    }

    fn expire_session(&mut self, now: Instant) {
        if let Some(record) = &mut self.record {
            record.is_fenced |= now >= self.session_expiry;
        }
    }

    fn handle(
        &mut self,
        now: Instant,
        Request {
            output,
            incarnation,
            fields: (want_fence, metadata_offset),
        }: Request,
    ) -> Input {
        match output {
            Output::Register { previous_epoch, .. } => {
                self.register(now, incarnation, previous_epoch)
            }
            Output::Heartbeat {
                broker_epoch,
                want_shut_down,
                ..
            } => {
                let Some(record) = self.record.as_mut().filter(|it| it.epoch == broker_epoch)
                else {
                    return failure(ErrorCode::StaleBrokerEpoch);
                };
                self.session_expiry = now.after(self.session_timeout);
                // The first request for shutdown moves leadership, and the next is granted.
                let may_stop =
                    want_shut_down && (record.is_fenced || record.is_in_controlled_shutdown);
                record.is_in_controlled_shutdown |= want_shut_down;
                record.is_fenced =
                    want_fence || may_stop || record.is_fenced && metadata_offset < 0;
                response(record.is_fenced, may_stop)
            }
            Output::Stop | Output::Rejected(_) => unreachable!("not a request"),
        }
    }

    fn register(&mut self, now: Instant, incarnation: u32, previous_epoch: i64) -> Input {
        if let Some(record) = self.record.filter(|it| it.incarnation == incarnation) {
            return registered(record.epoch);
        }
        if !self.may_have_moved_leadership(now) {
            return failure(ErrorCode::DuplicateBrokerRegistration);
        }
        self.next_epoch += 1;
        self.record = Some(Record {
            incarnation,
            epoch: self.next_epoch,
            is_clean: previous_epoch != -1,
            is_fenced: true,
            is_in_controlled_shutdown: false,
        });
        registered(self.next_epoch)
    }

    /// A deposed controller cannot commit, so it grants only a heartbeat that changes nothing.
    fn handle_as_deposed(&self, now: Instant, request: Request) -> Option<Input> {
        let (_, record) = self.deposed.filter(|(until, _)| now <= *until)?;
        let unchanged = record
            .filter(|it| !it.is_fenced)
            .map(|it| Output::Heartbeat {
                broker_epoch: it.epoch,
                want_fence: false,
                want_shut_down: false,
            });
        Some(match unchanged == Some(request.output) {
            true => unfenced(),
            false => failure(ErrorCode::NotController),
        })
    }
}

#[derive(Clone, Copy, Debug)]
struct Request {
    output: Output,
    incarnation: u32,
    fields: (bool, i64),
}

enum InFlight {
    Request(Request),
    Response(Input),
}

struct World {
    now: Instant,
    settings: Settings,
    lifecycle: Lifecycle,
    node: NodeStatus,
    controllers: Controllers,
    incarnation: u32,
    in_flight: Option<InFlight>,
    /// Requests that timed out before they arrived.
    abandoned: Vec<Request>,
    /// Events that wait for the response in flight.
    events: Vec<Input>,
    /// The broker's incarnation at its last data loss.
    lost_data_in: Option<u32>,
    is_stopped: bool,
}

impl World {
    fn new(settings: Settings, session_timeout: Duration) -> Self {
        let mut world = Self {
            now: at(0),
            settings,
            lifecycle: Lifecycle::new(at(0), settings, PREVIOUS_EPOCH),
            node: NodeStatus {
                is_ready: false,
                is_shutting_down: false,
                session_timeout,
            },
            controllers: Controllers {
                session_timeout,
                record: None,
                next_epoch: PREVIOUS_EPOCH,
                session_expiry: at(0),
                deposed: None,
            },
            incarnation: 0,
            in_flight: None,
            abandoned: Vec::new(),
            events: Vec::new(),
            lost_data_in: None,
            is_stopped: false,
        };
        world.step(Input::Tick);
        world
    }

    fn apply(&mut self, action: Action) {
        match action {
            Action::Wait(ms) => self.wait(Duration::from_millis(ms)),
            Action::DeliverRequest { to_deposed } => self.deliver_request(to_deposed),
            Action::DeliverResponse => self.deliver_response(),
            Action::TimeOut => self.time_out(),
            Action::DeliverAbandonedRequest => {
                if let Some(request) = self.abandoned.pop() {
                    self.controllers.handle(self.now, request);
                }
            }
            Action::Failover(ms) => {
                let until = self.now.after(self.settings.quorum_fetch_timeout * 3 / 2);
                self.controllers.deposed = Some((until, self.controllers.record));
                self.controllers.session_expiry = self.now.after(self.node.session_timeout);
                self.wait(Duration::from_millis(ms));
                self.deliver_request(true);
                self.deliver_response();
            }
            Action::Firewall => {
                let expiry = &mut self.controllers.session_expiry;
                *expiry = self.now.after(BROKER_RECONNECT_GRACE).min(*expiry);
                self.controllers.deposed = None;
                match self.in_flight.take() {
                    Some(_) => self.step(failure(ErrorCode::NotController)),
                    None => self.step(Input::ControllerMoved),
                }
            }
            Action::Unregister => {
                self.controllers.record.take_if(|record| record.is_fenced);
                if let Some(InFlight::Request(_)) = self.in_flight {
                    let rejection = failure(ErrorCode::BrokerIdNotRegistered);
                    self.in_flight = Some(InFlight::Response(rejection));
                }
            }
            Action::OpenPartitions => self.node.is_ready = true,
            Action::LoseData => {
                self.lost_data_in = Some(self.incarnation);
                self.events.push(Input::DataLoss);
            }
            Action::ChangeBrokers => self.events.push(Input::BrokersChanged),
            Action::ShutDown => {
                self.node.is_shutting_down = true;
                self.events.push(Input::Tick);
            }
        }
        while self.in_flight.is_none() && !self.events.is_empty() {
            let event = self.events.remove(0);
            self.step(event);
        }
        self.assert_safe_lease();
    }

    fn step(&mut self, input: Input) {
        let Some(output) = self.lifecycle.step(self.now, self.node, input) else {
            return;
        };
        assert!(self.in_flight.is_none() && !self.is_stopped, "{output:?}");
        match output {
            Output::Register {
                is_new_incarnation, ..
            } => self.incarnation += u32::from(is_new_incarnation),
            Output::Heartbeat { .. } => {}
            Output::Stop | Output::Rejected(_) => {
                self.is_stopped = true;
                return;
            }
        }
        let incarnation = self.incarnation;
        self.in_flight = Some(InFlight::Request(Request {
            output,
            incarnation,
            fields: self.lifecycle.heartbeat_fields(0),
        }));
    }

    /// Advances the clock, and stops wherever the timer or the session expires.
    fn wait(&mut self, duration: Duration) {
        let end = self.now.after(duration);
        while self.now < end {
            let session_expiry = Some(self.controllers.session_expiry).filter(|at| *at > self.now);
            let stops = [self.lifecycle.next_timer(), session_expiry];
            self.now = stops.into_iter().flatten().fold(end, Instant::min);
            self.controllers.expire_session(self.now);
            self.assert_safe_lease();
            if self.in_flight.is_none() {
                self.step(Input::Tick);
            }
        }
    }

    fn deliver_request(&mut self, to_deposed: bool) {
        if let Some(InFlight::Request(request)) = self.in_flight {
            let deposed = self.controllers.handle_as_deposed(self.now, request);
            let response = deposed.filter(|_| to_deposed);
            let response = response.unwrap_or_else(|| self.controllers.handle(self.now, request));
            self.in_flight = Some(InFlight::Response(response));
        }
    }

    fn deliver_response(&mut self) {
        match self.in_flight.take() {
            Some(InFlight::Response(response)) => self.step(response),
            other => self.in_flight = other,
        }
    }

    fn time_out(&mut self) {
        let Some(in_flight) = self.in_flight.take() else {
            return;
        };
        if let InFlight::Request(request) = in_flight {
            self.abandoned.push(request);
        }
        self.step(failure(ErrorCode::NotController));
    }

    fn is_leased(&self) -> bool {
        self.now < self.lifecycle.lease_expiry()
    }

    fn assert_safe_lease(&self) {
        assert!(
            !(self.is_leased() && self.controllers.may_have_moved_leadership(self.now)),
            "SafeLease: at {:?}, {:?} with {:?}",
            self.now,
            self.lifecycle,
            self.controllers.record
        );
    }

    /// Runs without faults. The first session timeout lets an old session expire.
    fn recover(&mut self) {
        self.node.is_ready = true;
        let recovered = self
            .now
            .after(self.node.session_timeout + Duration::from_secs(6));
        let end = recovered.after(self.node.session_timeout);
        while self.now < end && !self.is_stopped {
            while self.in_flight.is_some() {
                self.apply(Action::DeliverRequest { to_deposed: false });
                self.apply(Action::DeliverResponse);
            }
            self.apply(Action::Wait(100));
            assert!(
                self.now < recovered || self.is_leased(),
                "Progress: no lease"
            );
        }
        if !self.is_stopped {
            let record = self.controllers.record.unwrap();
            let is_reported = |lost_in| record.incarnation > lost_in && !record.is_clean;
            assert!(
                self.lost_data_in.is_none_or(is_reported),
                "ReportedLoss: {record:?}"
            );
            assert!(!self.node.is_shutting_down, "Progress: no shutdown");
        }
    }
}
