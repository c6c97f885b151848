//! Drives the decisions of [`ottla_core::security`] and [`ottla_core::quota`] on one node.
//!
//! | part | job |
//! | --- | --- |
//! | [`Listeners`] | each listener's TLS and SASL settings, and the connectors to other nodes |
//! | [`AddedListener`] | the same for a listener of the dynamic configuration |
//! | [`Access`] | authorizes the operations of one request, and logs denials |
//! | [`Quotas`] | measures clients against their quotas |
//!
//! `net` runs the handshakes of a connection. The table in `dispatch` says how each API is
//! authorized and throttled.

mod access;
mod added_listeners;
mod jwks;
mod jws;
mod keys;
mod listeners;
mod quotas;
mod sasl;
mod stores;

pub(crate) use self::{
    access::Access,
    added_listeners::AddedListener,
    listeners::{ListenerSecurity, Listeners},
    quotas::Quotas,
    sasl::SaslListener,
};
