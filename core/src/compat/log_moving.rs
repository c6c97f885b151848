//! Deprecated names in [`crate::log::moving`] that have been renamed.

use alloc::vec::Vec;

use crate::log::{
    FileName, Listed, Log,
    moving::{Copied, CopyChunk, MOVE_MARKER_FILE, MoveMarker, StableRange, obsolete_files},
};

#[deprecated(note = "use `StableRange`")]
#[doc(hidden)]
pub type Steady = StableRange;

#[deprecated(note = "use `CopyChunk`")]
#[doc(hidden)]
pub type Piece = CopyChunk;

#[deprecated(note = "use `MoveMarker`")]
#[doc(hidden)]
pub type Note = MoveMarker;

#[deprecated(note = "use `MOVE_MARKER_FILE`")]
#[doc(hidden)]
pub const NOTE: &str = MOVE_MARKER_FILE;

#[deprecated(note = "use `obsolete_files`")]
#[doc(hidden)]
#[must_use]
pub fn gone(copy: &[Listed], listed: &[Listed]) -> Vec<FileName> {
    obsolete_files(copy, listed)
}

impl Log {
    #[deprecated(note = "use `stable_ranges`")]
    #[doc(hidden)]
    #[must_use]
    pub fn steady(&self) -> Vec<StableRange> {
        self.stable_ranges()
    }
}

impl Copied {
    #[deprecated(note = "use `next_chunk`")]
    #[doc(hidden)]
    #[must_use]
    pub fn next_piece(&self, ranges: &[StableRange], rest: u64) -> Option<CopyChunk> {
        self.next_chunk(ranges, rest)
    }
}
