//! Deprecated names of released items.

pub(crate) mod produce_forwarding;
pub(crate) mod storage;
