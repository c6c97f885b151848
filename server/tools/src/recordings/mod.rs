//! The commands that read the flight recorder's file: `replay`, `group why`, `partition why` and
//! `debug bundle`.

pub(super) mod bundle;
pub(super) mod replay;
mod secrets;
mod sources;
pub(super) mod why;

use std::panic::{AssertUnwindSafe, catch_unwind};

/// Runs a replayed step, and returns false if it panics.
fn guard(step: &mut dyn FnMut()) -> bool {
    catch_unwind(AssertUnwindSafe(step)).is_ok()
}
