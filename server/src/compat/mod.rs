//! Deprecated names of released items.

mod coordinator;
pub(crate) mod metadata;
pub(crate) mod produce_forwarding;
pub(crate) mod quorum;
pub(crate) mod storage;
