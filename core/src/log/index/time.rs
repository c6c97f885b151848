//! `NAME.timeindex`: maps timestamps to offsets. An entry has twelve bytes: the largest timestamp
//! so far (`i64`), and the last offset of the batch that has it, relative to the base offset
//! (`i32`).
//!
//! Both increase strictly. A roll or close appends an entry for the segment's largest timestamp, so
//! that it is known without reading the segment.

use alloc::vec::Vec;

use super::{Entry, IndexError};
use crate::limits::TIME_INDEX_ENTRY_BYTES as SIZE;

/// The largest timestamp of a segment up to some point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TimeEntry {
    /// Milliseconds since the Unix epoch.
    pub timestamp: i64,
    /// The last offset of the batch that has it.
    pub offset: i64,
}

impl TimeEntry {
    /// Encodes the entry for the segment at `base`.
    #[must_use]
    pub fn encode(self, base: i64) -> [u8; SIZE] {
        let mut bytes = [0; SIZE];
        bytes[..8].copy_from_slice(&self.timestamp.to_be_bytes());
        bytes[8..].copy_from_slice(&((self.offset - base) as i32).to_be_bytes());
        bytes
    }

    fn decode(entry: &[u8; SIZE], base: i64) -> Self {
        let [a, b, c, d, e, f, g, h, i, j, k, l] = *entry;
        Self {
            timestamp: i64::from_be_bytes([a, b, c, d, e, f, g, h]),
            offset: base + i64::from(i32::from_be_bytes([i, j, k, l])),
        }
    }
}

impl Entry for TimeEntry {
    const SIZE: u64 = SIZE as u64;

    fn decode(bytes: &[u8], base: i64) -> Self {
        Self::decode(&bytes.first_chunk().copied().unwrap_or_default(), base)
    }

    fn key(self) -> i64 {
        self.timestamp
    }

    fn offset(self) -> i64 {
        self.offset
    }
}

/// Decodes the index of the segment at `base`. A trailing partial entry is ignored.
pub fn entries(
    index: &[u8],
    base: i64,
) -> impl DoubleEndedIterator<Item = TimeEntry> + ExactSizeIterator + '_ {
    index
        .as_chunks()
        .0
        .iter()
        .map(move |entry| TimeEntry::decode(entry, base))
}

/// Runs Kafka's sanity check and returns the last entry. `tail` holds at least the last twelve
/// bytes.
///
/// # Errors
/// If the index is invalid and must be rebuilt.
pub fn check_tail(len: u64, tail: &[u8], base: i64) -> Result<Option<TimeEntry>, IndexError> {
    if !len.is_multiple_of(SIZE as u64) {
        return Err(IndexError::Length { len, entry: SIZE });
    }
    let Some(last) = tail.last_chunk::<SIZE>() else {
        return Ok(None);
    };
    let last = TimeEntry::decode(last, base);
    if last.offset < base || (last.timestamp == 0 && last.offset == base && len > SIZE as u64) {
        return Err(IndexError::NotRising {
            entry: (len / SIZE as u64) as usize - 1,
        });
    }
    Ok(Some(last))
}

/// Encodes a complete index file.
#[must_use]
pub fn encode_all(base: i64, entries: &[TimeEntry]) -> Vec<u8> {
    entries
        .iter()
        .flat_map(|entry| entry.encode(base))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const BASE: i64 = 50;

    #[test]
    fn an_entry_is_a_timestamp_of_eight_bytes_and_an_offset_of_four() {
        let list =
            [(100, 55), (200, 70)].map(|(timestamp, offset)| TimeEntry { timestamp, offset });
        let file = encode_all(BASE, &list);
        assert_eq!(file[..12], [0, 0, 0, 0, 0, 0, 0, 100, 0, 0, 0, 5]);
        assert!(entries(&file, BASE).eq(list));
    }

    #[test]
    fn zeroed_or_misaligned_tail_fails_the_sanity_check() {
        let file = encode_all(
            BASE,
            &[TimeEntry {
                timestamp: 9,
                offset: 51,
            }],
        );
        assert_eq!(
            check_tail(12, &file, BASE),
            Ok(Some(TimeEntry {
                timestamp: 9,
                offset: 51
            }))
        );
        assert_eq!(check_tail(0, &[], BASE), Ok(None));
        assert!(check_tail(13, &file, BASE).is_err());
        assert!(check_tail(24, &[0; 12], BASE).is_err());
    }
}
