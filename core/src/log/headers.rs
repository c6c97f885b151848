//! Reads the batch headers of a range of offsets, without the records.

use bytes::Bytes;

use super::{
    FileName, Log, Request,
    index::{Search, offset::OffsetEntry},
    read::{header_at, header_bytes},
};
use crate::batch::BatchHeader;

/// The size of one read: twice the default distance between offset index entries.
const READ_BYTES: u64 = 8 << 10;

/// Visits the batches from the last one that starts at or below one offset, or from an earlier one,
/// to the first that reaches another. It skips the rest of a segment after an invalid header.
///
/// Call contract: call [`HeaderWalk::step`] without bytes, and then with the bytes of each request.
/// The log must not change meanwhile.
#[doc(hidden)]
#[derive(Debug)]
pub struct HeaderWalk {
    from: i64,
    upto: i64,
    segment: usize,
    position: u64,
    /// Set until a batch confirms the position that the index gave.
    search: Option<Search<OffsetEntry>>,
    pub(super) has_skipped: bool,
}

impl HeaderWalk {
    /// A walk over the offsets `from..=upto`.
    #[must_use]
    pub fn new(log: &Log, from: i64, upto: i64) -> Self {
        Self::starting_in(log, log.segment_at(from), (from, upto))
    }

    fn starting_in(log: &Log, segment: usize, (from, upto): (i64, i64)) -> Self {
        let found = &log.segments[segment];
        let last = found.offsets.last().filter(|it| it.offset <= from);
        let is_known = last.is_some() || from <= found.base;
        let len = if is_known { 0 } else { found.offsets.len() };
        Self {
            from,
            upto,
            segment,
            position: last.map_or(0, |it| it.position.into()),
            search: Some(Search::new(found.base, from, len)),
            has_skipped: false,
        }
    }

    /// Returns the next read, or `None` at the end.
    pub fn step(
        &mut self,
        log: &Log,
        mut read: Option<Bytes>,
        mut visit: impl FnMut(&BatchHeader),
    ) -> Option<Request> {
        let request = |file, at, len| {
            Some(Request {
                file,
                mark: None,
                at,
                len,
            })
        };
        loop {
            let segment = log.segments.get(self.segment)?;
            if let Some(search) = &mut self.search
                && let Some((at, len)) = search.next_read()
            {
                match read.take() {
                    None => return request(FileName::OffsetIndex(segment.base), at, len),
                    Some(bytes) if bytes.len() == len => search.on_read(&bytes),
                    Some(_) => *search = Search::new(segment.base, self.from, 0),
                }
                self.position = search.found().map_or(0, |it| it.position.into());
                continue;
            }
            let left = segment.size.saturating_sub(self.position);
            if read.is_none() && left > 0 {
                return request(
                    FileName::Log(segment.base),
                    self.position,
                    left.min(READ_BYTES) as usize,
                );
            }
            let bytes = read.take().unwrap_or_default();
            let is_late =
                self.search.is_some() && !super::derived::starts_at_or_before(&bytes, self.from);
            if is_late && self.position > 0 {
                self.position = 0;
            } else if is_late && self.segment > 0 {
                // Compaction has removed the first batches of this segment.
                *self = Self::starting_in(log, self.segment - 1, (self.from, self.upto));
            } else {
                self.search = None;
                self.visit_all(&bytes, segment.size, &mut visit);
            }
        }
    }

    fn visit_all(&mut self, mut bytes: &[u8], size: u64, visit: &mut impl FnMut(&BatchHeader)) {
        while let Ok((header, len)) = header_at(bytes) {
            visit(&header);
            if header.last_offset() >= self.upto {
                self.segment = usize::MAX;
                return;
            }
            self.position += len as u64;
            bytes = bytes.get(len..).unwrap_or_default();
            if bytes.len() < header_bytes(size.saturating_sub(self.position)) {
                return;
            }
        }
        self.has_skipped |= self.position != size;
        (self.segment, self.position) = (self.segment + 1, 0);
    }
}
