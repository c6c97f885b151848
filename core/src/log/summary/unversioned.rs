//! The entries that earlier releases wrote to `ottla-segments`. They do not identify their
//! partition, so recovery ignores them.

use alloc::vec::Vec;

use bytes::Buf as _;

use super::CRC_AT;
use crate::{batch, limits::SEGMENT_SUMMARY_BYTES};

/// A sealed segment: the lengths of its files, and the last entries of its indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The segment's base offset.
    pub base: i64,
    rest: [u8; CRC_AT - size_of::<i64>()],
}

impl Summary {
    /// Encodes the entry with its checksum.
    #[must_use]
    pub fn encode(&self) -> [u8; SEGMENT_SUMMARY_BYTES] {
        let mut entry = [0; SEGMENT_SUMMARY_BYTES];
        entry[..8].copy_from_slice(&self.base.to_be_bytes());
        entry[8..CRC_AT].copy_from_slice(&self.rest);
        let crc = batch::crc32c(&entry[..CRC_AT]);
        entry[CRC_AT..].copy_from_slice(&crc.to_be_bytes());
        entry
    }

    fn decode(entry: &[u8; SEGMENT_SUMMARY_BYTES]) -> Option<Self> {
        let mut payload = &entry[..CRC_AT];
        let (base, rest) = (payload.get_i64(), payload.try_into().ok()?);
        Some(Self { base, rest }).filter(|it| it.encode() == *entry)
    }
}

/// Parses entries up to the first invalid one, which marks an incomplete write.
#[must_use]
pub fn parse(file: &[u8]) -> Vec<Summary> {
    let (entries, _) = file.as_chunks();
    entries.iter().map_while(Summary::decode).collect()
}

/// Encodes a complete summary file.
#[must_use]
pub fn format(summaries: &[Summary]) -> Vec<u8> {
    summaries.iter().flat_map(Summary::encode).collect()
}
