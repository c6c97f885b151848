//! The end of a segment that is in memory and in the journal, but not yet in the segment's file.
//!
//! Every byte of a tail has a journal entry ([`Journal::covers`](super::Journal::covers)), so a
//! crash of the process loses what a power loss would, and recovery restores it in the same way. A
//! sync of the segment first writes the tail. A release therefore leaves none, and no change other
//! than an append ever meets one.

use alloc::{collections::VecDeque, vec::Vec};

use bytes::{Bytes, BytesMut};

use super::queue::WriteRun;
use crate::{limits::TAIL_BYTES_MAX, log::FileName};

/// Consecutive appends to one segment.
#[derive(Debug, Default)]
pub struct Tail {
    segment: i64,
    start: u64,
    end: u64,
    /// Copies, because a batch would keep its whole request in memory.
    appends: VecDeque<Bytes>,
}

impl Tail {
    /// Whether the file has all appends.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.appends.is_empty()
    }

    /// Whether an append of `len` bytes may be pushed before the tail is written.
    #[must_use]
    pub fn has_room(&self, (segment, at): (i64, u64), len: usize) -> bool {
        let follows = self.is_empty() || (segment, at) == (self.segment, self.end);
        follows && (self.end - self.start) as usize + len <= TAIL_BYTES_MAX
    }

    /// Adds an append for which [`Tail::has_room`] holds.
    pub fn push(&mut self, (segment, at): (i64, u64), pieces: &[Bytes]) {
        let bytes = Bytes::from(pieces.concat());
        debug_assert!(self.has_room((segment, at), bytes.len()));
        if self.is_empty() {
            (self.segment, self.start) = (segment, at);
        }
        self.end = at + bytes.len() as u64;
        self.appends.push_back(bytes);
    }

    /// The write that completes the file. Two of them may overlap, as they have the same bytes.
    #[must_use]
    pub fn unwritten(&self) -> Option<WriteRun> {
        (!self.is_empty()).then(|| WriteRun {
            file: FileName::Log(self.segment),
            at: self.start,
            end: self.end,
            pieces: self.appends.iter().cloned().collect::<Vec<_>>(),
        })
    }

    /// Reports that a write from [`Tail::unwritten`] has completed.
    pub fn on_written(&mut self, file: FileName, end: u64) {
        while file == FileName::Log(self.segment)
            && let Some(first) = self.appends.pop_front_if(|_| self.start < end)
        {
            self.start += first.len() as u64;
        }
        if self.is_empty() {
            self.appends = VecDeque::new();
        }
    }

    /// The length of `file` with its tail, if it has one.
    #[must_use]
    pub fn end_of(&self, file: FileName) -> Option<u64> {
        (!self.is_empty() && file == FileName::Log(self.segment)).then_some(self.end)
    }

    /// Divides a read into the number of bytes that come from the file, and those that follow them.
    #[must_use]
    pub fn read(&self, file: FileName, at: u64, len: usize) -> (usize, Bytes) {
        let Some(tail_end) = self.end_of(file) else {
            return (len, Bytes::new());
        };
        let end = at.saturating_add(len as u64).min(tail_end);
        let from = at.max(self.start).min(end);
        let (mut bytes, mut next) = (BytesMut::with_capacity((end - from) as usize), self.start);
        for append in &self.appends {
            let within = |it: u64| (it.saturating_sub(next) as usize).min(append.len());
            bytes.extend_from_slice(&append[within(from)..within(end)]);
            next += append.len() as u64;
        }
        (from.saturating_sub(at) as usize, bytes.freeze())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FILE: FileName = FileName::Log(7);

    proptest! {
        #[test]
        fn file_and_tail_read_as_all_appends_while_writes_overlap_them_and_each_other(
            steps in prop::collection::vec((0..4_u8, 1..300_usize, 0..4_000_usize), 0..80),
        ) {
            let (mut tail, mut file, mut all) = (Tail::default(), Vec::new(), Vec::new());
            let mut running: Vec<WriteRun> = Vec::new();
            for (kind, len, at) in steps {
                match kind {
                    0 => running.extend(tail.unwritten()),
                    1 if !running.is_empty() => {
                        let write = running.remove(at % running.len());
                        let range = write.at as usize..write.end as usize;
                        file.resize(file.len().max(range.end), 0);
                        file[range].copy_from_slice(&write.pieces.concat());
                        tail.on_written(write.file, write.end);
                    }
                    _ => {
                        let bytes: Bytes = (0..len).map(|it| (it + at) as u8).collect();
                        tail.push((7, all.len() as u64), &[bytes.slice(..1), bytes.slice(1..)]);
                        all.extend_from_slice(&bytes);
                    }
                }
                let part = |it: &[u8], len| Vec::from_iter(it.iter().copied().skip(at).take(len));
                let (from_file, rest) = tail.read(FILE, at as u64, 3 * len);
                let found = [part(&file, from_file), rest.to_vec()].concat();
                prop_assert_eq!(found, part(&all, 3 * len));
                prop_assert_eq!(tail.end_of(FILE).unwrap_or(file.len() as u64), all.len() as u64);
                prop_assert_eq!(tail.read(FileName::Log(8), at as u64, len), (len, Bytes::new()));
            }
        }
    }

    #[test]
    fn tail_takes_only_the_next_append_of_its_segment_up_to_its_limit() {
        let mut tail = Tail::default();
        tail.push((7, 100), &[Bytes::from_static(b"abc")]);
        assert!(tail.has_room((7, 103), TAIL_BYTES_MAX - 3));
        assert!(!tail.has_room((7, 103), TAIL_BYTES_MAX - 2));
        assert!(!tail.has_room((7, 104), 1) && !tail.has_room((8, 103), 1));
        tail.on_written(FILE, 103);
        assert!(tail.has_room((8, 0), TAIL_BYTES_MAX));
    }
}
