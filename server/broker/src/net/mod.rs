//! The network layer: listeners, connections, framing, authentication, and their memory and
//! connection limits.

mod authentication;
mod close_reason;
mod connection;
mod connection_quotas;
mod frame;
mod handshake;
mod hosts;
mod listener;
mod memory;
mod newcomers;
mod output;

pub(crate) use self::listener::Network;
#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::net::*;
