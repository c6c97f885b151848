//! Deprecated names of released items.

pub(crate) mod broker;
mod coordinator;
pub(crate) mod dispatch;
pub(crate) mod fetch;
pub(crate) mod handlers;
pub(crate) mod metadata;
mod metrics;
pub(crate) mod net;
pub(crate) mod produce_forwarding;
pub(crate) mod quorum;
pub(crate) mod storage;
pub(crate) mod update_features;
