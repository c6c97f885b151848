//! The simulated clients, and the self-verifying records that they produce and consume.

pub mod admin;
pub(crate) mod auditor;
pub mod consumer;
mod coordinator;
mod delayed_commits;
pub mod faulty_producer;
pub(crate) mod groups;
pub(crate) mod inspector;
mod invalid_batches;
pub(crate) mod keyed;
pub mod list_offsets;
pub mod malformed_client;
pub mod member;
pub(crate) mod model_reader;
pub(crate) mod operator;
pub mod payload;
pub mod producer;
pub(crate) mod provisioner;
pub mod raw;
pub mod session;
pub(crate) mod tenant;
pub(crate) mod transactional;
pub(crate) mod writer;

#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::workload::*;

/// A protocol message whose other fields have their defaults.
macro_rules! message {
    ($name:ident { $($field:ident $(: $value:expr)?),* $(,)? }) => {
        $name { $($field $(: $value)?,)* ..Default::default() }
    };
}
use message;
