//! Deprecated names of released items.

pub(crate) mod produce_forwarding;
pub(crate) mod controller;
pub(crate) mod group;
mod metadata;
pub(crate) mod quorum;
