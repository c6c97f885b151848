//! Former paths in `probe`.

pub use crate::machines::MACHINES;
