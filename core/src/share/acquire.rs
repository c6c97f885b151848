//! Acquires records from the batches that a fetch has read.

use alloc::{collections::BTreeSet, vec::Vec};
use core::ops::Range;

use ottla_wire::{Str, records::BatchHeader};

use super::{RecordState, SharePartition, partition::Delivery};
use crate::time::Instant;

/// A record batch that was read from the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadBatch {
    /// Its offsets.
    pub offsets: Range<i64>,
    /// False for a marker, an empty batch, or an aborted batch under `read_committed`.
    pub is_deliverable: bool,
}

/// Classifies batches. `aborted` has the producer id and first offset of the aborted transactions
/// that overlap them.
pub fn deliverable_batches<'a>(
    headers: impl IntoIterator<Item = &'a BatchHeader>,
    aborted: &[(i64, i64)],
) -> Vec<ReadBatch> {
    let (mut pending, mut open) = (aborted.to_vec(), BTreeSet::new());
    pending.sort_unstable_by_key(|(_, first)| core::cmp::Reverse(*first));
    let classify = |header: &BatchHeader| {
        while let Some((producer_id, _)) =
            pending.pop_if(|(_, first)| *first <= header.last_offset())
        {
            open.insert(producer_id);
        }
        let is_aborted = header.attributes.is_transactional() && open.contains(&header.producer_id);
        if header.attributes.is_control() {
            open.remove(&header.producer_id);
        }
        ReadBatch {
            offsets: header.base_offset..header.next_offset(),
            is_deliverable: !header.attributes.is_control()
                && !is_aborted
                && header.records_count > 0,
        }
    };
    headers.into_iter().map(classify).collect()
}

/// How much a fetch may acquire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchLimits {
    /// The limit on records. Unless it is strict, the batch that reaches it is acquired whole.
    pub records: i64,
    /// `share.acquire.mode=record_limit` (KIP-1206).
    pub is_strict: bool,
    /// The preferred size of an [`Acquired`] range.
    pub batch_size: i64,
}

/// What one response may still acquire, from all its partitions. A record is suspect once it has
/// failed half of its deliveries.
///
/// | the response has | ordinary records | suspect records |
/// | --- | --- | --- |
/// | nothing | are acquired | are acquired, and end the response |
/// | ordinary records | are acquired | wait for a response in which their partition is first |
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct FetchBudget {
    /// Its `records` are the remaining ones.
    limits: FetchLimits,
    has_records: bool,
}

impl FetchBudget {
    /// The budget of an empty response.
    #[must_use]
    pub fn new(limits: FetchLimits) -> Self {
        Self {
            limits,
            has_records: false,
        }
    }

    /// The records that may still be acquired.
    #[must_use]
    pub fn records(&self) -> usize {
        self.limits.records.try_into().unwrap_or(0)
    }
}

/// Consecutive records that a member has acquired.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acquired {
    /// Their offsets.
    pub offsets: Range<i64>,
    /// Includes this delivery.
    pub delivery_count: i16,
}

/// One call of [`SharePartition::acquire`].
struct Acquisition<'a> {
    lock: (Str, Instant),
    budget: &'a mut FetchBudget,
    /// Whether the partition's next records must wait for another response.
    is_blocked: bool,
    acquired: Vec<Acquired>,
}

impl SharePartition {
    /// Acquires the available records of `batches`, which were read from `fetch_offset` on. The
    /// state may have changed since [`Self::fetch_offset`] returned that offset.
    pub fn acquire(
        &mut self,
        now: Instant,
        member: &Str,
        (fetch_offset, batches): (i64, &[ReadBatch]),
        limits: FetchLimits,
    ) -> Vec<Acquired> {
        self.acquire_within(
            now,
            member,
            (fetch_offset, batches),
            &mut FetchBudget::new(limits),
        )
    }

    /// Like [`Self::acquire`], for one of the partitions of a response.
    #[doc(hidden)]
    pub fn acquire_within(
        &mut self,
        now: Instant,
        member: &Str,
        (fetch_offset, batches): (i64, &[ReadBatch]),
        budget: &mut FetchBudget,
    ) -> Vec<Acquired> {
        let until = now.after(self.config.lock_duration);
        let mut acquisition = Acquisition {
            lock: (member.clone(), until),
            budget,
            is_blocked: false,
            acquired: Vec::new(),
        };
        let mut position = fetch_offset;
        for ReadBatch {
            offsets,
            is_deliverable,
        } in batches
        {
            // Compaction has removed the offsets between two batches.
            self.archive(
                position..if *is_deliverable {
                    offsets.start
                } else {
                    offsets.end
                },
            );
            self.advance();
            if *is_deliverable {
                self.acquire_batch(offsets, position, &mut acquisition);
            }
            position = position.max(offsets.end);
            if acquisition.is_blocked
                || acquisition.budget.records() == 0
                || self.window.end < position
            {
                break;
            }
        }
        self.advance();
        if !acquisition.acquired.is_empty() {
            self.next_expiry = Some(self.next_expiry.map_or(until, |at| at.min(until)));
        }
        acquisition.acquired
    }

    fn acquire_batch(&mut self, batch: &Range<i64>, from: i64, acquisition: &mut Acquisition<'_>) {
        let offsets = from.max(batch.start)..batch.end;
        let (lock, acquired) = (&acquisition.lock, &mut acquisition.acquired);
        let FetchBudget {
            limits,
            has_records,
        } = &mut *acquisition.budget;
        let (config, free) = (self.config, self.free_locks());
        if free > 0 {
            let strict_end = self.window.end.saturating_add(free.min(limits.records));
            self.extend_to(if limits.is_strict {
                offsets.end.min(strict_end)
            } else {
                offsets.end
            });
        }
        for (mut range, previous) in self
            .records
            .select(offsets, |it| it.is_available().then_some(it.count))
        {
            // The group's limit may have been lowered.
            if previous >= config.delivery_limit {
                self.give_up(range);
                continue;
            }
            let suspect = suspect_share(previous, config.delivery_limit, batch.end - batch.start);
            if suspect.is_some() && *has_records || limits.is_strict && limits.records <= 0 {
                acquisition.is_blocked = true;
                return;
            }
            let caps = suspect
                .into_iter()
                .chain(limits.is_strict.then_some(limits.records));
            range.end = range.start + caps.fold(range.end - range.start, i64::min);
            let count = previous + 1;
            self.records.set(
                range.clone(),
                Delivery {
                    state: RecordState::Available,
                    count,
                    lock: Some(lock.clone()),
                },
            );
            *has_records = true;
            limits.records -= range.end - range.start;
            let continues = |last: &&mut Acquired| {
                (last.offsets.end, last.delivery_count) == (range.start, count)
                    && last.offsets.end - last.offsets.start < limits.batch_size
            };
            match acquired.last_mut().filter(continues) {
                Some(last) => last.offsets.end = range.end,
                None => acquired.push(Acquired {
                    offsets: range,
                    delivery_count: count,
                }),
            }
            if suspect.is_some() {
                limits.records = 0;
                return;
            }
        }
    }
}

/// Records that have failed half of their deliveries go alone, in ever smaller parts of their
/// batch, and singly in the last attempt. A record that crashes its consumer then takes no
/// neighbour with it.
fn suspect_share(deliveries: i16, limit: i16, length: i64) -> Option<i64> {
    let threshold = suspect_threshold(limit);
    (deliveries >= threshold).then(|| match deliveries + 1 == limit {
        true => 1,
        false => (length >> (deliveries - threshold + 1).min(62)).max(1),
    })
}

/// The failed deliveries that make a record suspect.
pub(super) fn suspect_threshold(limit: i16) -> i16 {
    (limit / 2 + limit % 2).max(1)
}
