//! The settings, inputs and outputs of [`Lifecycle`](super::Lifecycle).

use serde::{Deserialize, Serialize};

use crate::{
    controller::{RequestError, Response},
    time::Duration,
};

/// The static configuration. The defaults are Kafka's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Settings {
    /// `broker.heartbeat.interval.ms`.
    pub heartbeat_interval: Duration,
    /// `initial.broker.registration.timeout.ms`.
    pub registration_timeout: Duration,
    /// `controller.quorum.fetch.timeout.ms`.
    pub quorum_fetch_timeout: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            heartbeat_interval: Duration::from_secs(2),
            registration_timeout: Duration::from_secs(60),
            quorum_fetch_timeout: Duration::from_secs(2),
        }
    }
}

/// The state of the rest of the node at the moment of an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Whether the local partitions are open. Until then the broker asks to stay fenced.
    pub is_ready: bool,
    /// Whether controlled shutdown has started. It cannot be cancelled.
    pub is_shutting_down: bool,
    /// `broker.session.timeout.ms`: how long the controller waits for a heartbeat before it fences
    /// a broker.
    pub session_timeout: Duration,
}

/// An event for the lifecycle.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Input {
    /// The timer has expired, or [`NodeStatus::is_shutting_down`] has become true. A spurious tick
    /// has no effect.
    Tick,
    /// The outcome of the request in flight. A timeout or a closed connection is an error.
    Response(Result<Response, RequestError>),
    /// The broker has lost records or cannot use them, and reports that by registering again.
    DataLoss,
    /// The active controller has changed, or the connection to it has closed.
    ControllerMoved,
    /// A broker has registered, was fenced or unfenced, or has started controlled shutdown. Also
    /// passed when this broker has a log to report, or a read needs the lease confirmed.
    BrokersChanged,
}

/// What the driver must do after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Output {
    /// Send BrokerRegistration.
    Register {
        /// The last broker epoch if no records were lost since, or -1.
        previous_epoch: i64,
        /// Whether the request needs a new random incarnation id. A retry repeats the last one, so
        /// that the controller recognizes a registration that it has already accepted.
        is_new_incarnation: bool,
    },
    /// Send BrokerHeartbeat.
    Heartbeat {
        /// The epoch of the current registration.
        broker_epoch: i64,
        /// Whether the broker asks to be fenced, or to stay fenced.
        want_fence: bool,
        /// Whether the broker asks for controlled shutdown.
        want_shut_down: bool,
    },
    /// Controlled shutdown is complete, or unnecessary because the broker is not registered.
    Stop,
    /// The controller has rejected the broker for the whole registration timeout, last with this
    /// error. The node must stop.
    Rejected(RequestError),
}
