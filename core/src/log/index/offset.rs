//! `NAME.index`: maps offsets to positions. An entry has eight bytes: a batch's last offset
//! relative to the segment's base offset, and the batch's start position, both `i32`.
//!
//! Because an entry holds a batch's last offset, the largest entry at or below a target offset
//! never points past the target. A scan from there finds the batch that contains it.

use alloc::vec::Vec;

use super::{Entry, IndexError};
use crate::limits::OFFSET_INDEX_ENTRY_BYTES as SIZE;

/// The location of a batch in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct OffsetEntry {
    /// The batch's last offset.
    pub offset: i64,
    /// The batch's start position in the log file.
    pub position: u32,
}

impl OffsetEntry {
    /// Encodes the entry for the segment at `base`.
    #[must_use]
    pub fn encode(self, base: i64) -> [u8; SIZE] {
        let mut bytes = [0; SIZE];
        bytes[..4].copy_from_slice(&((self.offset - base) as i32).to_be_bytes());
        bytes[4..].copy_from_slice(&(self.position as i32).to_be_bytes());
        bytes
    }

    fn decode(entry: &[u8; SIZE], base: i64) -> Self {
        let [a, b, c, d, e, f, g, h] = *entry;
        Self {
            offset: base + i64::from(i32::from_be_bytes([a, b, c, d])),
            position: i32::from_be_bytes([e, f, g, h]).max(0) as u32,
        }
    }
}

impl Entry for OffsetEntry {
    const SIZE: u64 = SIZE as u64;

    fn decode(bytes: &[u8], base: i64) -> Self {
        Self::decode(&bytes.first_chunk().copied().unwrap_or_default(), base)
    }

    fn key(self) -> i64 {
        self.offset
    }

    fn offset(self) -> i64 {
        self.offset
    }
}

/// Decodes the index of the segment at `base`. A trailing partial entry is ignored.
pub fn entries(
    index: &[u8],
    base: i64,
) -> impl DoubleEndedIterator<Item = OffsetEntry> + ExactSizeIterator + '_ {
    index
        .as_chunks()
        .0
        .iter()
        .map(move |entry| OffsetEntry::decode(entry, base))
}

/// Runs Kafka's sanity check and returns the last entry. `len` must be a multiple of the entry
/// size, and the last entry must be above the base offset. `tail` holds at least the last eight
/// bytes.
///
/// # Errors
/// If the index is invalid and must be rebuilt.
pub fn check_tail(len: u64, tail: &[u8], base: i64) -> Result<Option<OffsetEntry>, IndexError> {
    if !len.is_multiple_of(SIZE as u64) {
        return Err(IndexError::Length { len, entry: SIZE });
    }
    let Some(last) = tail.last_chunk::<SIZE>() else {
        return Ok(None);
    };
    let last = OffsetEntry::decode(last, base);
    // A first batch at position 0 has an entry only if index.interval.bytes is 0; a preallocated
    // tail is all zeros.
    if last.offset < base || (last.offset == base && last.position == 0 && len > SIZE as u64) {
        return Err(IndexError::NotRising {
            entry: (len / SIZE as u64) as usize - 1,
        });
    }
    Ok(Some(last))
}

/// Encodes a complete index file.
#[must_use]
pub fn encode_all(base: i64, entries: &[OffsetEntry]) -> Vec<u8> {
    entries
        .iter()
        .flat_map(|entry| entry.encode(base))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE: i64 = 1000;

    #[test]
    fn an_entry_is_an_offset_and_a_position_of_four_bytes_each() {
        let list = [(1004, 4100), (1009, 9000), (1020, 20_000)]
            .map(|(offset, position)| OffsetEntry { offset, position });
        let file = encode_all(BASE, &list);
        assert_eq!(file[..8], [0, 0, 0, 4, 0, 0, 0x10, 0x04]);
        assert!(entries(&file, BASE).eq(list));
    }

    #[test]
    fn zeroed_or_misaligned_tail_fails_the_sanity_check() {
        let file = encode_all(
            BASE,
            &[OffsetEntry {
                offset: 1004,
                position: 4100,
            }],
        );
        assert_eq!(
            check_tail(8, &file, BASE),
            Ok(Some(OffsetEntry {
                offset: 1004,
                position: 4100
            }))
        );
        assert_eq!(check_tail(0, &[], BASE), Ok(None));
        assert!(check_tail(9, &file, BASE).is_err());
        assert!(check_tail(16, &[0; 8], BASE).is_err());
    }
}
