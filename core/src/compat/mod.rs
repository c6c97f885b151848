//! Deprecated names of released items.

pub(crate) mod controller;
pub(crate) mod fetch;
pub(crate) mod group;
pub(crate) mod limits;
pub(crate) mod log;
pub(crate) mod log_moving;
mod metadata;
mod partition;
pub(crate) mod probe;
pub(crate) mod produce_forwarding;
pub(crate) mod quorum;
pub mod remote_topics;
mod replication;
