//! Deprecated names of released items.

pub(crate) mod produce_forwarding;
pub(crate) mod controller;
pub(crate) mod group;
mod metadata;
pub(crate) mod quorum;
pub(crate) mod fetch;
pub(crate) mod log;
pub(crate) mod log_moving;
mod partition;
mod replication;
pub(crate) mod limits;
