//! Deprecated names of released items.

pub(crate) mod load;
