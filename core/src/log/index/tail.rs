//! The in-memory tail of an index, with a count of the earlier entries that are only in the file.

use alloc::collections::VecDeque;

use super::Entry;
use crate::limits::INDEX_TAIL_ENTRIES_MAX;

/// The result of an in-memory lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::log) enum Lookup<E> {
    /// The largest entry at or below the key.
    Entry(E),
    /// All entries are above the key.
    None,
    /// The first `len` bytes of the file must be searched.
    InFile { len: u64 },
}

#[derive(Clone, Debug, Default)]
pub(in crate::log) struct Tail<E> {
    /// Entries before `entries`, in the file only.
    in_file: u64,
    entries: VecDeque<E>,
    /// The last entry in the file, if `entries` is empty.
    last_in_file: Option<E>,
}

impl<E: Entry> Tail<E> {
    pub(in crate::log) const fn new() -> Self {
        Self {
            in_file: 0,
            entries: VecDeque::new(),
            last_in_file: None,
        }
    }

    /// An index of which `count` entries are in the file and none in memory.
    pub(in crate::log) const fn in_file(count: u64, last: Option<E>) -> Self {
        Self {
            in_file: count,
            entries: VecDeque::new(),
            last_in_file: last,
        }
    }

    pub(in crate::log) fn count(&self) -> u64 {
        self.in_file + self.entries.len() as u64
    }

    pub(in crate::log) fn len(&self) -> u64 {
        self.count() * E::SIZE
    }

    pub(in crate::log) fn last(&self) -> Option<E> {
        self.entries.back().copied().or(self.last_in_file)
    }

    pub(in crate::log) fn push(&mut self, entry: E) {
        self.entries.push_back(entry);
    }

    /// Rolls the index back to `count` entries. The dropped entries must still be in memory.
    pub(in crate::log) fn undo_to(&mut self, count: u64) {
        self.entries
            .truncate(count.saturating_sub(self.in_file) as usize);
    }

    /// The entries since the index had `count`, which must be in memory.
    pub(in crate::log) fn from(&self, count: u64) -> impl Iterator<Item = E> + '_ {
        self.entries
            .iter()
            .skip(count.saturating_sub(self.in_file) as usize)
            .copied()
    }

    /// Whether entries at or after `offset` may exist only in the file.
    pub(in crate::log) fn reaches_into_file(&self, offset: i64) -> bool {
        self.in_file > 0
            && self
                .entries
                .front()
                .is_none_or(|first| first.offset() >= offset)
    }

    /// The length of the part that is in the file only.
    pub(in crate::log) fn file_len(&self) -> u64 {
        self.in_file * E::SIZE
    }

    /// Drops entries at or after `offset`. They must all be in memory.
    pub(in crate::log) fn truncate(&mut self, offset: i64) {
        let kept = self
            .entries
            .partition_point(|entry| entry.offset() < offset);
        self.entries.truncate(kept);
    }

    pub(in crate::log) fn lookup(&self, key: i64) -> Lookup<E> {
        match self
            .entries
            .partition_point(|entry| entry.key() <= key)
            .checked_sub(1)
        {
            Some(at) => Lookup::Entry(self.entries[at]),
            None if self.in_file > 0 => Lookup::InFile {
                len: self.in_file * E::SIZE,
            },
            None => Lookup::None,
        }
    }

    /// Evicts written entries, which are those below `upto`, but only among the first `count`. With
    /// `keep` (the active segment), the newest stay cached.
    pub(in crate::log) fn written(&mut self, upto: i64, keep: bool, count: u64) {
        let max_cached = if keep { INDEX_TAIL_ENTRIES_MAX } else { 0 };
        while self.entries.len() > max_cached
            && self.in_file < count
            && self
                .entries
                .front()
                .is_some_and(|entry| entry.offset() < upto)
        {
            self.last_in_file = self.entries.pop_front();
            self.in_file += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::index::offset::OffsetEntry;

    fn entry(offset: i64) -> OffsetEntry {
        OffsetEntry {
            offset,
            position: offset as u32 * 10,
        }
    }

    #[test]
    fn entries_leave_memory_when_written_and_are_then_in_the_file() {
        let mut tail = Tail::new();
        for offset in [3, 6, 9] {
            tail.push(entry(offset));
        }
        assert_eq!(tail.lookup(2), Lookup::None);
        assert_eq!(tail.lookup(8), Lookup::Entry(entry(6)));
        tail.written(7, true, 3);
        assert_eq!(tail.lookup(8), Lookup::Entry(entry(6)));
        tail.written(7, false, 1);
        assert_eq!(tail.lookup(8), Lookup::Entry(entry(6)));
        tail.written(7, false, 3);
        assert_eq!(tail.lookup(8), Lookup::InFile { len: 16 });
        assert_eq!(tail.lookup(9), Lookup::Entry(entry(9)));
        assert_eq!(
            (tail.count(), tail.len(), tail.last()),
            (3, 24, Some(entry(9)))
        );
        tail.undo_to(2);
        assert_eq!((tail.count(), tail.last()), (2, Some(entry(6))));
    }
}
