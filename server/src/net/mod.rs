//! The network layer: listeners, connections, framing, and their memory and connection limits.

mod connection;
mod connection_quotas;
mod frame;
mod hosts;
mod listener;
mod memory;

pub(crate) use self::listener::Network;
#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::net::*;
