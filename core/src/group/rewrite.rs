//! Bounds the log's size by rewriting the live state.
//!
//! Every commit adds a record, so the log grows without bound. Kafka compacts the topic in the
//! background. The shard already holds the whole live state, so it appends that state again once
//! the log is several times larger ([`GROUP_LOG_REWRITE_RATIO`]). It then advances the log start
//! offset to the rewrite ([`Output::AdvanceLogStart`]), and the earlier segments are deleted as
//! usual.
//!
//! A crash is safe at any point:
//! - The state is captured when no append is in flight, so every earlier record is either included
//!   or has failed. New appends wait in `held` for the duration of one append, and follow the
//!   rewrite in the log.
//! - The rewrite consists of ordinary records, each the latest for its key. A log that ends within
//!   it replays to the same state.
//! - The log start offset advances only when the last record is durable. If the broker crashes
//!   before that is recorded, the log is only longer.
//! - A failed append abandons the rewrite, and nothing is deleted.
//!
//! Records of unknown types (groups of other protocols, written by a Kafka broker) are retained,
//! the latest for each key. They are rewritten unchanged and first, because a Kafka broker may be
//! the partition's next leader. A rewrite would lose the offsets of open transactions, so the log
//! keeps growing while there are any. Kafka's cleaner stops there too.
//!
//! A rewrite temporarily needs memory for a second copy of the live state.

use alloc::vec::Vec;

use ottla_wire::EncodeError;

use super::{
    Output, Record,
    records::{group_record, kind_and_group, offset_record},
    shard::GroupShard,
    writes::{Completion, Write},
};
use crate::{limits::GROUP_LOG_REWRITE_RATIO, time::Now};

/// The progress of a log rewrite.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rewrite {
    /// No rewrite is due.
    Idle,
    /// A rewrite is due, and starts when no append is in flight.
    Waiting,
    /// The rewrite is in flight. Holds the offset of its first record, once known.
    Running(Option<i64>),
}

/// The total and live sizes of the log.
#[derive(Clone, Debug, Default)]
pub(super) struct LogSize {
    /// Bytes since the log start offset.
    pub(super) log: usize,
    /// Bytes of the newest record of each key.
    pub(super) live: usize,
    /// Bytes written since the running rewrite began.
    pub(super) since_rewrite: usize,
    /// After a failed rewrite, the log size at which to retry.
    pub(super) not_before: usize,
}

impl LogSize {
    fn is_too_large(&self, min_bytes: usize) -> bool {
        self.log
            > self
                .not_before
                .max(min_bytes)
                .max(self.live.saturating_mul(GROUP_LOG_REWRITE_RATIO))
    }
}

impl GroupShard {
    /// Begins a rewrite if one is due.
    pub(super) fn maybe_rewrite(&mut self, now: Now, out: &mut Vec<Output>) {
        if self.rewrite == Rewrite::Idle
            && self.size.is_too_large(self.config.log_rewrite_bytes_min)
            && self.open_transactions.is_empty()
        {
            self.rewrite = Rewrite::Waiting;
        }
        if self.rewrite == Rewrite::Waiting && self.pending.is_empty() {
            self.write_live_state(now, out);
        }
    }

    fn write_live_state(&mut self, now: Now, out: &mut Vec<Output>) {
        self.rewrite = Rewrite::Running(None);
        self.size.since_rewrite = 0;
        let Ok(chunks) = self.live_chunks() else {
            // A record cannot be encoded, so the log is kept.
            self.rewrite_failed();
            return self.release_held(now, out);
        };
        if chunks.is_empty() {
            // No record is live or in flight, so the whole log can be deleted.
            out.push(Output::AdvanceLogStart {
                offset: self.next_offset,
            });
            self.size = LogSize::default();
            self.rewrite = Rewrite::Idle;
            self.release_held(now, out);
            return;
        }
        let last = chunks.len() - 1;
        for (at, records) in chunks.into_iter().enumerate() {
            let write = Write {
                changes: Vec::new(),
                completion: Completion::Rewritten {
                    first: at == 0,
                    last: at == last,
                },
                waiting_fetches: Vec::new(),
            };
            self.emit(records, write, out);
        }
        self.release_held(now, out);
    }

    /// The latest record for each key, split into batches.
    fn live_chunks(&self) -> Result<Vec<Vec<Record>>, EncodeError> {
        let mut chunks: Vec<Vec<Record>> = Vec::new();
        let mut remaining = 0;
        for record in self.live_records() {
            let record = record?;
            let size = record.size();
            if size > remaining || chunks.is_empty() {
                chunks.push(Vec::new());
                remaining = self.batch_bytes_max;
            }
            remaining = remaining.saturating_sub(size);
            if let Some(chunk) = chunks.last_mut() {
                chunk.push(record);
            }
        }
        Ok(chunks)
    }

    /// Emits the appends that were held for the rewrite.
    pub(super) fn release_held(&mut self, now: Now, out: &mut Vec<Output>) {
        for write in core::mem::take(&mut self.held) {
            self.write(now, write, out);
        }
    }

    /// The latest record for each key, in an order that Kafka can load. Kafka assumes a classic
    /// group if it reads the offsets first, and fails to load the partition if records of another
    /// protocol follow.
    pub(super) fn live_records(&self) -> impl Iterator<Item = Result<Record, EncodeError>> {
        let known = self.groups.iter().flat_map(|(id, group)| {
            let offsets = group.offsets.iter().flat_map(move |(topic, partitions)| {
                partitions.iter().map(move |(partition, stored)| {
                    offset_record(id, topic, *partition, Some(stored))
                })
            });
            group
                .record
                .iter()
                .map(move |value| group_record(id, Some(value.clone())))
                .chain(offsets)
        });
        // A malformed record goes last, because the state may hold an older record with its key.
        self.undecodable_records(false)
            .chain(known)
            .chain(self.undecodable_records(true))
    }

    /// The undecodable records: malformed records of known types if `malformed`, otherwise records
    /// of unknown types. A classic group record supersedes the group's records of other protocols.
    fn undecodable_records(
        &self,
        malformed: bool,
    ) -> impl Iterator<Item = Result<Record, EncodeError>> {
        self.unknown_records.iter().filter_map(move |(key, value)| {
            let is_included = match kind_and_group(key) {
                Some((0..=2, _)) => malformed,
                Some((_, group)) => {
                    let group = self.groups.get(&group);
                    !malformed && group.is_none_or(|group| group.record.is_none())
                }
                None => !malformed,
            };
            is_included.then(|| {
                Ok(Record {
                    key: key.clone(),
                    value: Some(value.clone()),
                })
            })
        })
    }

    /// Handles a batch of the rewrite that became durable at `offset`.
    pub(super) fn on_rewrite_durable(
        &mut self,
        first: bool,
        last: bool,
        offset: i64,
        out: &mut Vec<Output>,
    ) {
        let Rewrite::Running(base) = &mut self.rewrite else {
            return;
        };
        if first {
            *base = Some(offset);
        }
        if !last {
            return;
        }
        if let Some(base) = *base {
            out.push(Output::AdvanceLogStart { offset: base });
            self.size.log = self.size.since_rewrite;
            self.size.not_before = 0;
        }
        self.rewrite = Rewrite::Idle;
    }

    /// Abandons the rewrite after a failed append. The log start offset must not advance.
    pub(super) fn rewrite_failed(&mut self) {
        if self.rewrite != Rewrite::Waiting {
            // The next rewrite may already be waiting with held appends, and must stay in that
            // state.
            self.rewrite = Rewrite::Idle;
        }
        let min_bytes = self.config.log_rewrite_bytes_min;
        self.size.not_before = self.size.log.saturating_add(min_bytes);
    }

    /// Holds the write if a rewrite is waiting to start. Otherwise returns it.
    pub(super) fn hold_if_waiting(&mut self, write: Write) -> Option<Write> {
        if self.rewrite == Rewrite::Waiting {
            self.held.push(write);
            None
        } else {
            Some(write)
        }
    }
}
