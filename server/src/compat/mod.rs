//! Deprecated names of released items.

mod coordinator;
pub(crate) mod dispatch;
pub(crate) mod handlers;
pub(crate) mod metadata;
pub(crate) mod produce_forwarding;
pub(crate) mod quorum;
pub(crate) mod storage;
pub(crate) mod update_features;
