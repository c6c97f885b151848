//! `ottla-producers`: the checksums of the producer snapshots that this log has written.
//!
//! A snapshot does not name its log, and only a scan could show that it omits a producer. The file
//! has a version byte, an offset (i64) and a CRC-32 for each snapshot, and a CRC-32 of all that.
//!
//! | the log's own snapshot lists | another one in its place is disproved by |
//! | --- | --- |
//! | no producer | the batches that it names |
//! | only the producer of the batch before it | that batch |
//! | any other producer | its fingerprint |
//!
//! Only the last kind is recorded when it is written. A new log starts with an empty file, so that
//! a lost file differs from a log that needs no fingerprint.
//!
//! | a snapshot without a fingerprint | recovery |
//! | --- | --- |
//! | is of the last kind | scans the log, and records it |
//! | precedes the oldest fingerprint, or the file is missing or invalid | the same |
//! | any other | needs no scan |

use alloc::vec::Vec;

use bytes::{Buf as _, BufMut as _, Bytes};

use super::{FileName, Listed, ProducerEntry, snapshot};

/// The file's name in a partition directory.
pub const FINGERPRINTS_FILE: &str = "ottla-producers";
/// The file fits into one sector, so that a power loss cannot tear it.
pub const FINGERPRINTS_BYTES_MAX: usize = 512;
const VERSION: u8 = 1;
const ENTRY_BYTES: usize = 12;
const ENTRIES_MAX: usize = (FINGERPRINTS_BYTES_MAX - 5) / ENTRY_BYTES;

/// Identifies the contents of one snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    offset: i64,
    crc: u32,
}

impl Fingerprint {
    pub(super) fn new(offset: i64, contents: &[u8]) -> Self {
        let crc = crc32fast::hash(contents);
        Self { offset, crc }
    }

    /// The fingerprint of the snapshot at `offset`, if it needs one.
    #[must_use]
    pub fn of(offset: i64, contents: &[u8]) -> Option<Self> {
        let is_last = |it: &ProducerEntry| {
            it.last_batch()
                .is_some_and(|it| it.last_offset == offset - 1)
        };
        let is_evident = snapshot::parse(contents)
            .ok()?
            .iter()
            .all(|it| is_last(&it.1));
        (!is_evident).then(|| Self::new(offset, contents))
    }
}

/// The contents of the file. The default stands for a missing one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fingerprints {
    /// The most recent fingerprints, oldest first.
    entries: Vec<Fingerprint>,
    /// From this offset on, each snapshot that needs a fingerprint has one.
    complete_from: Option<i64>,
}

impl Fingerprints {
    /// Parses the file. `None` if its version or checksum is wrong.
    #[must_use]
    pub fn parse(file: &[u8]) -> Option<Self> {
        if file.is_empty() {
            return Some(Self::new(Vec::new()));
        }
        let (payload, crc) = file.split_last_chunk()?;
        let entries = payload.strip_prefix(&[VERSION])?.as_chunks::<ENTRY_BYTES>();
        let entries = entries.0.iter().map(|entry| {
            let mut rest = &entry[..];
            let (offset, crc) = (rest.get_i64(), rest.get_u32());
            Fingerprint { offset, crc }
        });
        (crc32fast::hash(payload).to_be_bytes() == *crc).then(|| Self::new(entries.collect()))
    }

    fn new(entries: Vec<Fingerprint>) -> Self {
        Self {
            complete_from: Some(entries.first().map_or(0, |it| it.offset)),
            entries,
        }
    }

    /// Whether recovery may use the snapshot at `offset` without a scan.
    pub(super) fn vouches_for(&self, offset: i64, contents: &[u8]) -> bool {
        self.entries.contains(&Fingerprint::new(offset, contents))
            || self.complete_from.is_some_and(|it| it < offset)
                && Fingerprint::of(offset, contents).is_none()
    }

    /// The file with one more fingerprint.
    #[must_use]
    pub fn format_with(mut self, new: Fingerprint) -> Bytes {
        self.entries.retain(|it| it.offset != new.offset);
        self.entries.push(new);
        let mut out = alloc::vec![VERSION];
        for it in &self.entries[self.entries.len().saturating_sub(ENTRIES_MAX)..] {
            out.put_i64(it.offset);
            out.put_u32(it.crc);
        }
        out.put_u32(crc32fast::hash(&out));
        out.into()
    }

    /// Keeps those of snapshots that the segments in `files` can rebuild. Kafka or a truncation can
    /// outdate a fingerprint, which must cost no more than a replay.
    #[must_use]
    pub fn rebuildable(mut self, files: &[Listed]) -> Self {
        let bases = files
            .iter()
            .filter_map(|it| FileName::segment_base(&it.name));
        let first = bases.min().unwrap_or(i64::MAX);
        self.entries.retain(|it| it.offset > first);
        self
    }

    /// Whether `file` is a snapshot that was written with other contents.
    #[must_use]
    pub fn disproves(&self, file: FileName, contents: &[u8]) -> bool {
        let own = self
            .entries
            .iter()
            .find(|it| file == FileName::ProducerSnapshot(it.offset));
        own.is_some_and(|it| it.crc != crc32fast::hash(contents))
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString as _;

    use super::*;
    use crate::log::BatchMetadata;

    /// A snapshot with one producer, whose last batch has this offset.
    fn snapshot_with(last_offset: i64) -> Bytes {
        let batch = BatchMetadata {
            last_sequence: 0,
            last_offset,
            offset_delta: 0,
            timestamp: 0,
        };
        let entry = ProducerEntry::from_snapshot(0, -1, 0, None, Some(batch));
        snapshot::format([(7, &entry)].into_iter())
    }

    #[test]
    fn file_matches_golden_bytes_and_rejects_any_flipped_bit() {
        let file = Fingerprints::default().format_with(Fingerprint { offset: 2, crc: 3 });
        assert_eq!(file[..13], [1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 3]);
        for at in 0..file.len() * 8 {
            let mut file = file.to_vec();
            file[at / 8] ^= 1 << (at % 8);
            assert_eq!(Fingerprints::parse(&file), None);
        }
    }

    #[test]
    fn absent_fingerprint_vouches_only_where_the_log_would_have_recorded_none() {
        let file = Fingerprints::default().format_with(Fingerprint { offset: 5, crc: 3 });
        for (file, offset, expected) in [
            (&[][..], 4, true),
            (&file[..], 4, false),
            (&file[..], 6, true),
            (&file[1..], 6, false),
        ] {
            let known = Fingerprints::parse(file).unwrap_or_default();
            assert_eq!(
                known.vouches_for(offset, &snapshot_with(offset - 1)),
                expected
            );
            assert!(!known.vouches_for(offset, &snapshot_with(0)));
        }
    }

    proptest::proptest! {
        #[test]
        fn snapshot_that_omits_a_producer_is_disproved_if_the_log_can_rebuild_it(
            offsets in proptest::collection::vec(2..99_i64, 1..99),
            first in 0..99_i64,
        ) {
            let (mut file, empty) = (Bytes::new(), snapshot::format(core::iter::empty()));
            let files = [Listed { name: FileName::Log(first).to_string(), len: 1 }];
            for offset in offsets {
                assert_eq!(Fingerprint::of(offset, &empty), None);
                assert_eq!(Fingerprint::of(offset, &snapshot_with(offset - 1)), None);
                let (name, own) = (FileName::ProducerSnapshot(offset), snapshot_with(0));
                let new = Fingerprint::of(offset, &own).unwrap();
                file = Fingerprints::parse(&file).unwrap_or_default().format_with(new);
                let known = Fingerprints::parse(&file).unwrap().rebuildable(&files);
                assert!(file.len() <= FINGERPRINTS_BYTES_MAX && !known.disproves(name, &own));
                assert_eq!(known.disproves(name, &empty), offset > first);
            }
        }
    }
}
