//! Finds the transactions of a newly opened log whose markers are not below the high watermark.
//!
//! They hold back the last stable offset, but Kafka's producer snapshots omit them. If the newest
//! snapshot is above the high watermark, the batches between an earlier one and it are replayed.
//!
//! | phase | reads | next phase |
//! | --- | --- | --- |
//! | `Snapshot` | snapshots at or below the high watermark, newest first, until one is valid | `Index` |
//! | `Index` | the offset index, if that snapshot is inside a segment | `Replay` |
//! | `Replay` | the batches up to the newest snapshot | done |

use alloc::vec::Vec;

use bytes::Bytes;

use super::{
    FileName, Log, Producers, Request, Segment, index,
    recovery::replay,
    scan::{Scan, Scanned},
    snapshot,
};
use crate::{limits::PRODUCER_SNAPSHOT_BYTES_MAX, time::Timestamp};

/// A search in progress. It changes no file.
///
/// Call contract: call [`UnreplicatedSearch::step`] without bytes, and then with the bytes of each
/// request. The log must not change meanwhile.
#[doc(hidden)]
#[derive(Debug)]
pub struct UnreplicatedSearch {
    now: Timestamp,
    /// The offsets that remain to be replayed.
    from: i64,
    upto: i64,
    producers: Producers,
    phase: Phase,
}

#[derive(Debug)]
enum Phase {
    Snapshot,
    Index,
    Replay {
        segment: usize,
        scan: Scan,
        /// No batch has confirmed the position from the index yet.
        is_unchecked: bool,
    },
}

impl Log {
    /// Starts the search, unless the producer state is complete.
    #[doc(hidden)]
    #[must_use]
    pub fn find_unreplicated(
        &self,
        high_watermark: i64,
        now: Timestamp,
    ) -> Option<UnreplicatedSearch> {
        let from = high_watermark
            .max(self.log_start)
            .max(self.cleaned.first_dirty);
        let upto = *self.snapshots.last().filter(|newest| **newest > from)?;
        has_markers(&self.producers, &self.segments).then(|| UnreplicatedSearch {
            now,
            from,
            upto,
            producers: Producers::default(),
            phase: Phase::Snapshot,
        })
    }
}

/// Whether a known producer has ended a transaction, or any producer has aborted one.
pub(super) fn has_markers<'a>(
    producers: &Producers,
    segments: impl IntoIterator<Item = &'a Segment>,
) -> bool {
    producers.has_seen_markers() || segments.into_iter().any(Segment::has_txn_index)
}

impl Phase {
    fn replay(log: &Log, segment: usize, position: u64) -> Self {
        let Segment { base, size, .. } = log.segments[segment];
        Self::Replay {
            segment,
            scan: Scan::new(base, None, position.min(size), size, base),
            is_unchecked: position > 0,
        }
    }
}

impl UnreplicatedSearch {
    /// Returns the next read, or `None` once the log has the transactions.
    pub fn step(&mut self, log: &mut Log, mut read: Option<Bytes>) -> Option<Request> {
        while self.from < self.upto {
            let request = match self.phase {
                Phase::Snapshot => self.load_snapshot(log, read.take()),
                Phase::Index => self.find_position(log, read.take()),
                Phase::Replay { .. } => self.replay_next(log, read.take()),
            };
            if request.is_some() {
                return request;
            }
        }
        log.producers.take_unreplicated(&mut self.producers);
        None
    }

    fn load_snapshot(&mut self, log: &Log, read: Option<Bytes>) -> Option<Request> {
        let Some(offset) = log.newest_snapshot(self.from) else {
            (self.from, self.phase) = (log.segments[0].base, Phase::Index);
            return None;
        };
        match read.map(|bytes| snapshot::parse(&bytes)) {
            None => {
                return Some(whole(
                    FileName::ProducerSnapshot(offset),
                    PRODUCER_SNAPSHOT_BYTES_MAX,
                ));
            }
            Some(Ok(entries)) => {
                let expiration = log.config.producer_id_expiration;
                self.producers = Producers::from_snapshot(entries, self.now, expiration);
                (self.from, self.phase) = (offset, Phase::Index);
            }
            Some(Err(_)) => self.from = offset - 1,
        }
        None
    }

    fn find_position(&mut self, log: &Log, read: Option<Bytes>) -> Option<Request> {
        let at = log.segment_at(self.from);
        let (base, len) = (log.segments[at].base, log.segments[at].offsets.len());
        if read.is_none() && base < self.from && len > 0 {
            return Some(whole(FileName::OffsetIndex(base), len));
        }
        let bytes = read.unwrap_or_default();
        let below = index::offset::entries(&bytes, base).take_while(|it| it.offset < self.from);
        self.phase = Phase::replay(log, at, below.last().map_or(0, |it| it.position.into()));
        None
    }

    fn replay_next(&mut self, log: &Log, read: Option<Bytes>) -> Option<Request> {
        let Phase::Replay {
            segment,
            scan,
            is_unchecked,
        } = &mut self.phase
        else {
            return None;
        };
        read.into_iter().for_each(|bytes| scan.supply(bytes));
        match scan.next() {
            Scanned::Need(request) => return Some(request),
            Scanned::Batch { header, .. } if header.base_offset < self.from => {
                *is_unchecked = false
            }
            _ if *is_unchecked => self.phase = Phase::replay(log, *segment, 0),
            Scanned::Batch { header, bytes, .. } => {
                replay(
                    &mut self.producers,
                    self.now,
                    &header,
                    &bytes,
                    &mut Vec::new(),
                );
                self.from = header.next_offset();
            }
            // A fetch reports the damage, and no consumer gets past it.
            Scanned::End | Scanned::Damaged { .. } => match *segment + 1 {
                next if next < log.segments.len() => self.phase = Phase::replay(log, next, 0),
                _ => self.from = self.upto,
            },
        }
        None
    }
}

fn whole(file: FileName, len: u64) -> Request {
    Request {
        file,
        mark: None,
        at: 0,
        len: usize::try_from(len).unwrap_or(usize::MAX),
    }
}
