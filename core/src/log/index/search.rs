//! Binary search in an index file, block by block. The driver reads each block that the [`Search`]
//! requests until it finishes.

use super::Entry;
use crate::limits::INDEX_BLOCK_BYTES;

/// A search for the largest entry at or below a key. On an unsorted file it takes no more steps,
/// and returns an arbitrary entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Search<E> {
    base: i64,
    key: i64,
    /// Entries before this index are at or below the key. The last of them is `found`.
    low: u64,
    /// Entries from this index on are above the key.
    high: u64,
    found: Option<E>,
}

impl<E: Entry> Search<E> {
    /// Starts a search for `key` in the first `len` bytes of an index of the segment at `base`.
    #[must_use]
    pub fn new(base: i64, key: i64, len: u64) -> Self {
        Self {
            base,
            key,
            low: 0,
            high: len / E::SIZE,
            found: None,
        }
    }

    /// The position and length of the next block to pass to [`Self::on_read`]. `None` when
    /// finished.
    #[must_use]
    pub fn next_read(&self) -> Option<(u64, usize)> {
        let (first, end) = self.block()?;
        Some((first * E::SIZE, ((end - first) * E::SIZE) as usize))
    }

    /// Narrows the search with the requested block, which must be complete.
    pub fn on_read(&mut self, bytes: &[u8]) {
        let Some((first, end)) = self.block() else {
            return;
        };
        let entry = |at: usize| E::decode(&bytes[at * E::SIZE as usize..], self.base);
        let (mut below, mut above) = (0, bytes.len() / E::SIZE as usize);
        let count = above;
        while below < above {
            let middle = below.midpoint(above);
            match entry(middle).key() <= self.key {
                true => below = middle + 1,
                false => above = middle,
            }
        }
        if below > 0 {
            self.found = Some(entry(below - 1));
            self.low = end;
        }
        if below < count {
            self.high = first;
        }
    }

    /// The result. `None` if all entries are above the key.
    #[must_use]
    pub fn found(&self) -> Option<E> {
        self.found
    }

    /// The half-open entry range of the middle block of the remaining range.
    fn block(&self) -> Option<(u64, u64)> {
        let count = INDEX_BLOCK_BYTES / E::SIZE;
        let middle = self.low.midpoint(self.high);
        let first = middle - middle % count;
        (self.low < self.high).then(|| (first.max(self.low), (first + count).min(self.high)))
    }
}

#[cfg(test)]
pub(in crate::log) mod tests {
    use alloc::vec::Vec;

    use proptest::prelude::*;

    use super::*;
    use crate::log::index::{
        offset::{self, OffsetEntry},
        time::{self, TimeEntry},
    };

    /// Drives a search. Returns the entry and the number of blocks read.
    pub(in crate::log) fn run<E: Entry>(mut search: Search<E>, file: &[u8]) -> (Option<E>, usize) {
        let mut blocks = 0;
        while let Some((at, len)) = search.next_read() {
            search.on_read(&file[at as usize..][..len]);
            blocks += 1;
        }
        (search.found(), blocks)
    }

    #[test]
    fn lookup_in_a_full_index_reads_at_most_ten_blocks() {
        let entry = |at: u32| OffsetEntry {
            offset: i64::from(at) * 3,
            position: at * 4096,
        };
        let list: Vec<_> = (1..262_144).map(entry).collect();
        let file = offset::encode_all(0, &list);
        for target in [3, 4, 5, 300_000, 786_428, 786_429, i64::MAX] {
            let (found, blocks) = run(Search::new(0, target, file.len() as u64), &file);
            assert_eq!(found, Some(entry((target / 3).min(262_143) as u32)));
            assert!(blocks <= 10, "{blocks} blocks for {target}");
        }
    }

    proptest! {
        #[test]
        fn the_largest_entry_at_or_below_is_found(
            steps in proptest::collection::vec(1_i64..4, 0..2_000),
            target in 0_i64..5_000,
            base in 0_i64..1_000,
        ) {
            let mut at = base;
            let mut next = |step: &i64| { at += step; at };
            let offsets: Vec<i64> = steps.iter().map(&mut next).collect();
            let target = base + target;
            let expected = offsets.iter().copied().take_while(|offset| *offset <= target).last();

            let list: Vec<_> = offsets.iter().map(|&offset| OffsetEntry { offset, position: 7 }).collect();
            let file = offset::encode_all(base, &list);
            let (found, _) = run(Search::<OffsetEntry>::new(base, target, file.len() as u64), &file);
            prop_assert_eq!(found.map(|entry| entry.offset), expected);

            let list: Vec<_> = offsets.iter().map(|&offset| TimeEntry { timestamp: offset, offset }).collect();
            let file = time::encode_all(base, &list);
            let (found, _) = run(Search::<TimeEntry>::new(base, target, file.len() as u64), &file);
            prop_assert_eq!(found.map(|entry| entry.timestamp), expected);
        }

        #[test]
        fn search_terminates_on_arbitrary_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..20_000), target: i64) {
            let (_, blocks) = run(Search::<OffsetEntry>::new(0, target, bytes.len() as u64), &bytes);
            prop_assert!(blocks <= 4);
            run(Search::<TimeEntry>::new(0, target, bytes.len() as u64), &bytes);
        }
    }
}
