//! Moves a live log to another log directory (KIP-113).
//!
//! Most of a log is immutable: sealed segments, producer snapshots and the written part of the
//! active segment ([`Log::stable_ranges`]). The driver copies those while appends continue, and
//! [`Copied`] tracks its progress. It then pauses writes and copies the small remainder
//! ([`Copied::rest`]).
//!
//! For a moment both directories have the partition's name. Each contains a [`MoveMarker`], from
//! which [`holder`] identifies the current log after a crash
//! (`docs/adr/0019-moves-between-directories.md`).

use alloc::{
    collections::{BTreeMap, BTreeSet},
    format,
    vec::Vec,
};

use bytes::Bytes;
use ottla_wire::Uuid;

use super::{FileName, Listed, Log, Segment};
#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::log_moving::*;

/// The most bytes copied and synced at a time.
const CHUNK_BYTES: u64 = 16 << 20;

/// A file prefix that is immutable unless the log is truncated or compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StableRange {
    /// The file that the prefix belongs to.
    pub file: FileName,
    /// The length of the prefix. `None` means the whole file.
    pub upto: Option<u64>,
}

/// A byte range to copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyChunk {
    /// The source and destination file name.
    pub file: FileName,
    /// The start position.
    pub at: u64,
    /// The maximum length. The file may end earlier.
    pub len: u64,
}

/// How much of each file has been durably copied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Copied {
    files: BTreeMap<FileName, FileProgress>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct FileProgress {
    len: u64,
    is_complete: bool,
}

impl Log {
    /// The immutable parts of the log's files. Unwritten appends are excluded, because they may be
    /// rolled back and overwritten.
    #[must_use]
    pub fn stable_ranges(&self) -> Vec<StableRange> {
        let active = self.active();
        // A roll replaces the snapshot at the log end offset.
        let (mut base, mut size, mut unwritten_from) = (active.base, active.size, self.log_end);
        if let Some(undo) = self.undo.front() {
            (base, size) = (undo.active.base, undo.active.size);
            unwritten_from = undo.first.min(undo.before);
        }
        let snapshots = self.snapshots.range(..unwritten_from);
        let snapshots = snapshots.map(|offset| FileName::ProducerSnapshot(*offset));
        let segments = self.segments.iter();
        let sealed = segments.take_while(|segment| segment.base < base.min(unwritten_from));
        let sealed = sealed.flat_map(Segment::existing_files);
        let whole = snapshots.chain(sealed);
        let mut stable_ranges: Vec<_> =
            whole.map(|file| StableRange { file, upto: None }).collect();
        stable_ranges.push(StableRange {
            file: FileName::Log(base),
            upto: Some(size),
        });
        stable_ranges
    }
}

impl Copied {
    /// The next chunk to copy. `None` if all other files are complete and at most `rest` bytes of
    /// the active segment remain.
    #[must_use]
    pub fn next_chunk(&self, stable_ranges: &[StableRange], rest: u64) -> Option<CopyChunk> {
        stable_ranges
            .iter()
            .find_map(|&StableRange { file, upto }| {
                let part = self.part(file);
                let (left, may_be_left) = match upto {
                    Some(upto) => (upto.saturating_sub(part.len), rest),
                    None if part.is_complete => (0, 0),
                    // The length is unknown until a read comes up short.
                    None => (CHUNK_BYTES, 0),
                };
                (left > may_be_left).then(|| CopyChunk {
                    file,
                    at: part.len,
                    len: left.min(CHUNK_BYTES),
                })
            })
    }

    /// Records that `bytes` bytes of `chunk` were copied. A short count marks the file as complete.
    pub fn has_copied(&mut self, chunk: CopyChunk, bytes: u64) {
        let part = FileProgress {
            len: chunk.at + bytes,
            is_complete: bytes < chunk.len,
        };
        self.files.insert(chunk.file, part);
    }

    /// The files still to copy once writes are paused, each with its start position.
    #[must_use]
    pub fn rest(&self, listed: &[Listed]) -> Vec<(FileName, u64)> {
        let lacking = files(listed).filter_map(|(file, len)| {
            let part = self.part(file);
            match file {
                _ if part.is_complete && part.len == len => None,
                // Log files are append-only.
                FileName::Log(_) if part.len <= len => Some((file, part.len)),
                _ => Some((file, 0)),
            }
        });
        lacking.collect()
    }

    /// Handles a timeout of the final copy, which may still be running. Returns the destination
    /// files to remove: all except those that were already complete.
    pub fn keep_whole(&mut self, listed: &[Listed]) -> Vec<FileName> {
        self.files.retain(|_, part| part.is_complete);
        let in_copy = files(listed).map(|(file, _)| file);
        in_copy
            .filter(|file| !self.files.contains_key(file))
            .collect()
    }

    /// The number of log bytes copied, and the offset below which the copy is complete.
    #[must_use]
    pub fn progress(&self, log: &Log) -> (u64, i64) {
        let len = |segment: &Segment| self.part(FileName::Log(segment.base)).len;
        let bytes = log.segments().map(len).sum();
        let mut segments = log.segments();
        let first_lacking = segments.find(|segment| len(segment) < segment.size);
        (
            bytes,
            first_lacking.map_or(log.log_end(), Segment::base_offset),
        )
    }

    fn part(&self, file: FileName) -> FileProgress {
        self.files.get(&file).copied().unwrap_or_default()
    }
}

/// Files in the copy that the source has since deleted, including partly copied ones. Recovery
/// would treat them as part of the log.
#[must_use]
pub fn obsolete_files(copy: &[Listed], listed: &[Listed]) -> Vec<FileName> {
    let in_source: BTreeSet<FileName> = files(listed).map(|(file, _)| file).collect();
    let in_copy = files(copy).map(|(file, _)| file);
    in_copy.filter(|file| !in_source.contains(file)).collect()
}

/// The log's files with their lengths, excluding files with a suffix.
fn files(listed: &[Listed]) -> impl Iterator<Item = (FileName, u64)> {
    listed.iter().filter_map(|listed| {
        let (file, suffix) = FileName::parse(&listed.name)?;
        suffix.is_none().then_some((file, listed.len))
    })
}

/// The file that stores a [`MoveMarker`]. Kafka ignores files with unknown names.
pub const MOVE_MARKER_FILE: &str = "ottla-move";

/// A partition directory's record of the last move that it took part in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MoveMarker {
    /// Identifies the move. The source and the destination have the same id.
    pub id: Uuid,
    /// Whether the log resumed in this directory while the other may also have had the partition's
    /// name.
    pub went_on: bool,
}

impl MoveMarker {
    /// Encodes the marker in the file format.
    #[must_use]
    pub fn format(&self) -> Bytes {
        let Self { id, went_on } = self;
        format!("version: 0\nmove_id: {id}\nwent_on: {went_on}\n").into()
    }

    /// Parses a marker file. `None` if it is malformed.
    #[must_use]
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let mut lines = core::str::from_utf8(bytes).ok()?.lines();
        if value(lines.next(), "version")? != "0" {
            return None;
        }
        let id = value(lines.next(), "move_id")?.parse().ok()?;
        let went_on = value(lines.next(), "went_on")?.parse().ok()?;
        Some(Self { id, went_on })
    }
}

fn value<'a>(line: Option<&'a str>, key: &str) -> Option<&'a str> {
    line?.strip_prefix(key)?.strip_prefix(": ")
}

/// The index of the current log among two directories with the same partition name. `None` if the
/// markers do not decide it, in which case the operator must.
#[must_use]
pub fn holder(markers: [Option<MoveMarker>; 2]) -> Option<usize> {
    let [one, other] = markers;
    let (one, other) = (one?, other?);
    match (one.went_on, other.went_on) {
        _ if one.id != other.id => None,
        (true, true) => None,
        (false, true) => Some(1),
        // If the log resumed in neither, both are complete.
        (_, false) => Some(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: Uuid = Uuid::from_parts(7, 7);

    /// Golden bytes: a later version must be able to recover a move that an earlier one started.
    #[test]
    fn marker_matches_golden_bytes_and_malformed_markers_are_rejected() {
        let marker = MoveMarker {
            id: ID,
            went_on: true,
        };
        let bytes = marker.format();
        assert_eq!(
            bytes,
            "version: 0\nmove_id: AAAAAAAAAAcAAAAAAAAABw\nwent_on: true\n"
        );
        assert_eq!(MoveMarker::parse(&bytes), Some(marker));
        for other in [
            "",
            "version: 1\nmove_id: AAAAAAAAAAcAAAAAAAAABw\nwent_on: true\n",
            "version: 0\nmove_id: AAAA\nwent_on: true\n",
            "version: 0\nmove_id: AAAAAAAAAAcAAAAAAAAABw\n",
        ] {
            assert_eq!(MoveMarker::parse(other.as_bytes()), None, "{other}");
        }
    }

    #[test]
    fn holder_picks_the_resumed_directory_and_rejects_unrelated_markers() {
        let marker = |went_on| Some(MoveMarker { id: ID, went_on });
        let of_another = Some(MoveMarker {
            id: Uuid::from_parts(8, 8),
            went_on: true,
        });
        for (markers, expected) in [
            ([marker(false), marker(false)], Some(0)),
            ([marker(true), marker(false)], Some(0)),
            ([marker(false), marker(true)], Some(1)),
            ([marker(true), marker(true)], None),
            ([marker(false), of_another], None),
            ([marker(true), None], None),
            ([None, marker(false)], None),
            ([None, None], None),
        ] {
            assert_eq!(holder(markers), expected, "{markers:?}");
        }
    }
}
