//! The sparse indexes of a segment, in Kafka's formats. All numbers are big-endian.
//!
//! A [`Search`] selects the blocks of an index file that the driver reads. The newest entries of
//! the active segment are also cached in memory (`tail`).

pub mod offset;
mod search;
mod tail;
pub mod time;
pub mod txn;

pub use search::Search;
#[cfg(test)]
pub(super) use search::tests::run as run_search;
pub(super) use tail::{Lookup, Tail};

/// An entry of a sorted index.
pub trait Entry: Copy {
    /// The encoded size in bytes.
    const SIZE: u64;

    /// Decodes the entry at the start of `bytes` for the segment at `base`. Short input decodes as
    /// zeros.
    fn decode(bytes: &[u8], base: i64) -> Self;

    /// The sort key.
    fn key(self) -> i64;

    /// The last offset of the indexed batch.
    fn offset(self) -> i64;
}

/// Why an index file is invalid. Recovery rebuilds it from the segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IndexError {
    /// The file length is not a multiple of the entry size.
    #[error("length {len} is not a multiple of the entry size {entry}")]
    Length {
        /// The file's length.
        len: u64,
        /// The entry size in bytes.
        entry: usize,
    },
    /// The entries are not strictly increasing.
    #[error("entry {entry} is not greater than the previous entry")]
    NotRising {
        /// The position of the offending entry, from 0.
        entry: usize,
    },
    /// An entry of an unknown version.
    #[error("entry {entry} has version {got}, expected {expected}")]
    Version {
        /// The position of the offending entry, from 0.
        entry: usize,
        /// The version this code writes.
        expected: i16,
        /// The version found.
        got: i16,
    },
}
