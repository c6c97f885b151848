//! Deprecated aliases of released names.

pub(crate) mod cases;
pub(crate) mod conformance;
#[deprecated(note = "use `cache`")]
#[doc(hidden)]
pub mod memory;
mod real;
pub(crate) mod syncs;
