//! The network layer: listeners, connections, framing, and their memory and connection limits.

mod connection;
mod connection_quotas;
mod frame;
mod hosts;
mod listener;
mod memory;
mod response_memory;
mod warnings;

use std::{sync::Arc, time::Duration};

use ottla_core::limits::FRAME_BYTES_MAX;

pub(crate) use self::{
    listener::Network,
    response_memory::{ResponseMemory, ResponsePermit},
    warnings::Warnings,
};

/// The static network configuration. Connection limits are dynamic, and are read from the metadata
/// instead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NetSettings {
    /// `listeners`.
    pub listeners: Vec<ListenerSettings>,
    /// `socket.request.max.bytes`; at most [`FRAME_BYTES_MAX`].
    pub socket_request_max_bytes: usize,
    /// `connections.max.idle.ms`.
    pub connections_max_idle: Duration,
    /// How long a clean shutdown waits for requests in flight.
    pub shutdown_grace: Duration,
}

/// One of `listeners`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListenerSettings {
    /// The listener's name, such as `PLAINTEXT`.
    pub name: Arc<str>,
    /// The host to bind; empty for all interfaces.
    pub host: String,
    /// The port to bind; 0 picks a free one.
    pub port: u16,
    /// Whether this is a controller listener.
    pub is_for_controllers: bool,
    /// Whether only other nodes use this listener, which exempts it from `max.connections`.
    pub is_for_nodes: bool,
}

impl Default for NetSettings {
    /// Kafka's defaults, with one plaintext listener on the loopback interface.
    fn default() -> Self {
        Self {
            listeners: vec![ListenerSettings {
                name: "PLAINTEXT".into(),
                host: "127.0.0.1".into(),
                port: 9092,
                is_for_controllers: false,
                is_for_nodes: false,
            }],
            socket_request_max_bytes: (100 << 20).min(FRAME_BYTES_MAX),
            connections_max_idle: Duration::from_secs(600),
            shutdown_grace: Duration::from_secs(5),
        }
    }
}
