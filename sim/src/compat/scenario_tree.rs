//! Deprecated names of `scenario::tree`.

use toml::Table;

// A type alias cannot act as a tuple struct's constructor.
pub use crate::scenario::tree::TreePath as Place;
use crate::scenario::tree::{TreePath, paths};

#[deprecated(note = "use `paths`")]
#[doc(hidden)]
#[must_use]
pub fn places(table: &Table) -> Vec<TreePath> {
    paths(table)
}
