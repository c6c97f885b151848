//! The broker lifecycle (KIP-631): registration, heartbeats, the lease and controlled shutdown.
//!
//! A broker serves clients once the controller unfences it, which requires that it has caught up on
//! metadata and opened its partitions. A broker that may have lost records registers again, as if
//! it had restarted. [`Lifecycle`] decides what to send to the controller and when, and how long
//! the broker may assume that it still leads its partitions (`lease.rs`).

#[doc(hidden)]
pub mod confirmation;
#[doc(hidden)]
pub mod incarnations;
mod invariants;
mod lease;
pub(crate) mod probe;
#[cfg(test)]
mod tests;
mod types;

use ottla_wire::{ErrorCode, messages::BrokerHeartbeatResponse};
use serde::{Deserialize, Serialize};
use tracing::field::display;

use self::lease::Lease;
pub use self::types::{Input, NodeStatus, Output, Settings};
use crate::{
    controller::{RequestError, Response},
    limits::{BROKER_FENCED_HEARTBEAT, BROKER_REGISTRATION_RETRY},
    time::{Duration, Instant},
};

/// The previous broker epoch of a broker that may have lost records.
const UNCLEAN_SHUTDOWN: i64 = -1;

/// The lifecycle state machine of one broker.
///
/// At most one request is in flight, so a step has at most one output. After each step the driver
/// first publishes [`Lifecycle::lease_expiry`] and [`Lifecycle::is_unfenced`] to the request
/// handlers. Only then does it send the request, because the controller may move leadership as soon
/// as it arrives. The input after a request is its [`Input::Response`]; other events wait for that.
///
/// | state | input | next state | lease |
/// | --- | --- | --- | --- |
/// | `Unregistered` | the back-off ends | `Registering`; `Stopped` during shutdown | |
/// | `Registering` | the registration is accepted | `Heartbeating` | |
/// | `Registering` | an error | `Unregistered`; `Stopped` after rejections for the whole registration timeout | |
/// | `Heartbeating` | unfenced, and the heartbeat requested neither fencing nor shutdown | `Idle` | renewed if the broker has caught up |
/// | `Heartbeating` | the broker is being unregistered | `Fencing` | ended |
/// | `Heartbeating` | the requested shutdown is granted | `Stopped` | ended |
/// | `Heartbeating` | the broker epoch is unknown | `Registering`; `Stopped` during shutdown | ended |
/// | `Heartbeating` | any other response or error | `Idle` | ended |
/// | `Idle` | the heartbeat is due; [`Input::BrokersChanged`] | `Heartbeating` | kept |
/// | `Idle` | shutdown starts; [`Input::ControllerMoved`] | `Heartbeating` | ended |
/// | `Idle` | [`Input::DataLoss`], now or in an earlier state | `Fencing` | ended |
/// | `Fencing` | any response or error | `Registering`; `Stopped` during shutdown | |
#[derive(Debug, Serialize, Deserialize)]
pub struct Lifecycle {
    settings: Settings,
    state: State,
    lease: Lease,
    is_unfenced: bool,
    /// Set from [`Input::DataLoss`] until the broker requests fencing. A registration that is
    /// already in progress does not report the loss, because it may have been accepted before.
    has_lost_data: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
enum State {
    /// The next registration attempt is due at this time.
    Unregistered(Registration, Instant),
    /// A registration is in flight.
    Registering(Registration),
    /// The next heartbeat is due at this time.
    Idle(Session, Instant),
    /// A heartbeat is in flight.
    Heartbeating(Session),
    /// A request to be fenced is in flight.
    Fencing,
    /// The final state, with the broker epoch if the broker is still registered.
    Stopped(Option<i64>),
}

/// The attempts to register one incarnation.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Registration {
    previous_epoch: i64,
    /// The error of the last attempt; `None` before the first has failed.
    last_error: Option<ErrorCode>,
    /// The start of the current series of rejections.
    rejected_since: Option<Instant>,
}

/// An accepted registration.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Session {
    broker_epoch: i64,
    last_heartbeat: SentHeartbeat,
    last_response: Instant,
    is_outage_logged: bool,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct SentHeartbeat {
    at: Instant,
    want_fence: bool,
    want_shut_down: bool,
}

impl Lifecycle {
    /// Creates the machine, which registers at its first [`Input::Tick`]. `previous_epoch` is the
    /// last broker epoch if no records were lost since, or -1.
    #[must_use]
    pub fn new(now: Instant, settings: Settings, previous_epoch: i64) -> Self {
        Self {
            settings,
            state: State::Unregistered(Registration::new(previous_epoch), now),
            lease: Lease::default(),
            is_unfenced: false,
            has_lost_data: false,
        }
    }

    /// Handles one input.
    pub fn step(&mut self, now: Instant, node: NodeStatus, input: Input) -> Option<Output> {
        let sampled =
            crate::probe::ENABLED.then(|| (self.abstract_state(now), probe::kind(&input)));
        let output = match input {
            Input::Tick => self.on_tick(now, node),
            Input::Response(response) => self.on_response(now, node, response),
            Input::DataLoss => {
                self.has_lost_data = true;
                None
            }
            Input::ControllerMoved => {
                // The controller soon fences a broker whose connection it has lost.
                self.lease.end();
                self.heartbeat_early(now, node)
            }
            // Controlled shutdown waits until the other brokers know the new leaders.
            Input::BrokersChanged => self.heartbeat_early(now, node),
        };
        let output = output.or_else(|| self.fence_after_data_loss());
        if let Some(sampled) = sampled {
            probe::MACHINE.report(sampled, self.abstract_state(now));
        }
        if cfg!(debug_assertions) {
            self.assert_invariants(output);
        }
        output
    }

    /// When the driver must pass [`Input::Tick`]. `None` while a request is in flight, and after
    /// the machine has stopped.
    #[must_use]
    pub fn next_timer(&self) -> Option<Instant> {
        match self.state {
            State::Unregistered(_, due) | State::Idle(_, due) => Some(due),
            _ => None,
        }
    }

    /// The current broker epoch; `None` before registration, and after data loss until the broker
    /// has registered again.
    #[must_use]
    pub fn broker_epoch(&self) -> Option<i64> {
        match self.state {
            State::Idle(session, _) | State::Heartbeating(session) => Some(session.broker_epoch),
            State::Stopped(broker_epoch) => broker_epoch,
            State::Unregistered(..) | State::Registering(_) | State::Fencing => None,
        }
    }

    /// The lease is valid before this time. It is the start of the clock if there is no lease.
    #[must_use]
    pub fn lease_expiry(&self) -> Instant {
        self.lease.expiry()
    }

    /// When the heartbeat that last renewed the lease was sent, unless the lease was ended since.
    #[doc(hidden)]
    #[must_use]
    pub fn lease_start(&self) -> Option<Instant> {
        self.lease.start()
    }

    /// Whether the last heartbeat response allowed the broker to serve clients. This outlasts the
    /// lease, and the response that completes a controlled shutdown does not change it.
    #[must_use]
    pub fn is_unfenced(&self) -> bool {
        self.is_unfenced
    }

    /// The `want_fence` and `current_metadata_offset` fields for the last [`Output::Heartbeat`].
    ///
    /// A starting broker stays fenced by reporting no offset. A request for fencing could be
    /// delayed until a later heartbeat has got a lease, and would then move leadership.
    #[doc(hidden)]
    #[must_use]
    pub fn heartbeat_fields(&self, metadata_offset: i64) -> (bool, i64) {
        match self.state {
            State::Heartbeating(session) if session.last_heartbeat.want_fence => (false, -1),
            state => (matches!(state, State::Fencing), metadata_offset),
        }
    }

    fn on_tick(&mut self, now: Instant, node: NodeStatus) -> Option<Output> {
        match self.state {
            State::Unregistered(registration, due) if now >= due => {
                Some(self.register(node, registration))
            }
            State::Idle(session, due) => {
                let starts_shutdown =
                    node.is_shutting_down && !session.last_heartbeat.want_shut_down;
                (now >= due || starts_shutdown).then(|| self.heartbeat(now, node, session))
            }
            _ => None,
        }
    }

    fn on_response(
        &mut self,
        now: Instant,
        node: NodeStatus,
        response: Result<Response, RequestError>,
    ) -> Option<Output> {
        match (self.state, response) {
            (State::Registering(_), Ok(Response::Registered { broker_epoch })) => {
                tracing::info!(broker_epoch, "registered");
                let session = Session {
                    broker_epoch,
                    last_heartbeat: SentHeartbeat::new(now, node),
                    last_response: now,
                    is_outage_logged: false,
                };
                Some(self.heartbeat(now, node, session))
            }
            (State::Registering(_), Ok(_)) => Some(self.stop(None)),
            (State::Registering(registration), Err(error)) => {
                self.on_registration_error(now, registration, error)
            }
            (State::Heartbeating(session), Ok(Response::Heartbeat(response))) => {
                self.on_heartbeat_response(now, node, session, &response)
            }
            (State::Heartbeating(session), Err(error))
                if error.code == ErrorCode::BrokerIdNotRegistered =>
            {
                Some(self.request_fencing(session))
            }
            (State::Heartbeating(_), Err(error)) if error.code == ErrorCode::StaleBrokerEpoch => {
                tracing::warn!(%error, "the controller does not recognize this broker's registration; registering again");
                // Leadership has moved if the registration is gone.
                self.lease.end();
                Some(self.register(node, Registration::new(UNCLEAN_SHUTDOWN)))
            }
            (State::Heartbeating(mut session), response) => {
                if let Err(error) = response {
                    session.log_outage(now, node.session_timeout, error);
                }
                // A firewall that refuses connections looks like a dead process, so leadership may
                // move soon.
                self.lease.end();
                self.state = State::Idle(session, now.after(self.heartbeat_delay(node, false)));
                None
            }
            (State::Fencing, response) => {
                if let Err(error) = response {
                    tracing::debug!(%error, "the request to fence this broker failed");
                }
                Some(self.register(node, Registration::new(UNCLEAN_SHUTDOWN)))
            }
            (State::Unregistered(..) | State::Idle(..) | State::Stopped(_), _) => None,
        }
    }

    fn register(&mut self, node: NodeStatus, registration: Registration) -> Output {
        if node.is_shutting_down {
            return self.stop(None);
        }
        self.state = State::Registering(registration);
        Output::Register {
            previous_epoch: registration.previous_epoch,
            is_new_incarnation: registration.last_error.is_none(),
        }
    }

    fn on_registration_error(
        &mut self,
        now: Instant,
        mut registration: Registration,
        error: RequestError,
    ) -> Option<Output> {
        // Only rejections count towards the timeout: an unavailable controller may still accept
        // the broker.
        let rejected_since = registration.rejected_since.unwrap_or(now);
        registration.rejected_since = is_rejection(error.code).then_some(rejected_since);
        let timeout = self.settings.registration_timeout;
        if is_rejection(error.code) && now.since(rejected_since) >= timeout {
            self.state = State::Stopped(None);
            return Some(Output::Rejected(error));
        }
        // Log each cause once: the controllers may take a while to start.
        if registration.last_error.replace(error.code) != Some(error.code) {
            tracing::warn!(%error, "broker registration failed; retrying");
        }
        self.state = State::Unregistered(registration, now.after(BROKER_REGISTRATION_RETRY));
        None
    }

    fn heartbeat_early(&mut self, now: Instant, node: NodeStatus) -> Option<Output> {
        match self.state {
            State::Idle(session, _) => Some(self.heartbeat(now, node, session)),
            _ => None,
        }
    }

    fn heartbeat(&mut self, now: Instant, node: NodeStatus, mut session: Session) -> Output {
        let heartbeat = SentHeartbeat::new(now, node);
        if !heartbeat.wants_to_serve() {
            // Leadership moves as soon as the controller gets this heartbeat, and this broker may
            // learn of that much later.
            self.lease.end();
        }
        session.last_heartbeat = heartbeat;
        self.state = State::Heartbeating(session);
        Output::Heartbeat {
            broker_epoch: session.broker_epoch,
            want_fence: heartbeat.want_fence,
            want_shut_down: heartbeat.want_shut_down,
        }
    }

    fn on_heartbeat_response(
        &mut self,
        now: Instant,
        node: NodeStatus,
        mut session: Session,
        response: &BrokerHeartbeatResponse,
    ) -> Option<Output> {
        session.last_response = now;
        if core::mem::take(&mut session.is_outage_logged) {
            tracing::info!("heartbeats to the controller succeed again");
        }
        let sent = session.last_heartbeat;
        if sent.want_shut_down && response.should_shut_down {
            return Some(self.stop(Some(session.broker_epoch)));
        }
        self.is_unfenced = sent.wants_to_serve() && !response.is_fenced;
        // A broker that has not caught up may have been deposed.
        let is_renewed = self.is_unfenced && response.is_caught_up;
        if is_renewed {
            let fetch_timeout = self.settings.quorum_fetch_timeout;
            let duration = Lease::duration(node.session_timeout, fetch_timeout);
            self.lease.renew(sent.at, duration);
        } else if !self.is_unfenced {
            self.lease.end();
        }
        let delay = self.heartbeat_delay(node, is_renewed);
        self.state = State::Idle(session, now.after(delay));
        None
    }

    /// The delay before the next heartbeat. It is short without a lease: while the broker is
    /// fenced, shutting down or cut off. With a short session timeout it is reduced so that the
    /// lease never lapses.
    fn heartbeat_delay(&self, node: NodeStatus, is_leased: bool) -> Duration {
        let delay_max = match is_leased {
            true => BROKER_FENCED_HEARTBEAT.max(node.session_timeout / 3),
            false => BROKER_FENCED_HEARTBEAT,
        };
        self.settings.heartbeat_interval.min(delay_max)
    }

    /// Asks the controller to fence this broker, so that leadership moves now. The controller
    /// rejects a new registration while the old session is live; without this the broker would wait
    /// for the session timeout.
    fn fence_after_data_loss(&mut self) -> Option<Output> {
        let (State::Idle(session, _), true) = (self.state, self.has_lost_data) else {
            return None;
        };
        Some(self.request_fencing(session))
    }

    fn request_fencing(&mut self, session: Session) -> Output {
        self.has_lost_data = false;
        self.lease.end();
        self.state = State::Fencing;
        Output::Heartbeat {
            broker_epoch: session.broker_epoch,
            want_fence: true,
            want_shut_down: false,
        }
    }

    fn stop(&mut self, broker_epoch: Option<i64>) -> Output {
        self.state = State::Stopped(broker_epoch);
        Output::Stop
    }
}

impl Registration {
    fn new(previous_epoch: i64) -> Self {
        Self {
            previous_epoch,
            last_error: None,
            rejected_since: None,
        }
    }
}

impl Session {
    /// Warns once if no controller has responded for `timeout`. A failover takes only a moment and
    /// is not logged.
    fn log_outage(&mut self, now: Instant, timeout: Duration, error: RequestError) {
        if now.since(self.last_response) >= timeout
            && !core::mem::replace(&mut self.is_outage_logged, true)
        {
            // NOT_CONTROLLER only means that there is no leader, so it is not worth logging.
            let error = (error.code != ErrorCode::NotController).then(|| display(error));
            tracing::warn!(
                error,
                "no controller responds to heartbeats: check that a majority of the controllers is running and reachable"
            );
        }
    }
}

impl SentHeartbeat {
    fn new(now: Instant, node: NodeStatus) -> Self {
        Self {
            at: now,
            want_fence: !node.is_ready,
            want_shut_down: node.is_shutting_down,
        }
    }

    fn wants_to_serve(self) -> bool {
        !self.want_fence && !self.want_shut_down
    }
}

/// Whether the error rejects this broker itself, rather than reporting an unavailable controller.
fn is_rejection(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::DuplicateBrokerRegistration
            | ErrorCode::InconsistentClusterId
            | ErrorCode::InvalidRegistration
            | ErrorCode::InvalidTimestamp
            | ErrorCode::UnsupportedVersion
    )
}
