//! Producer state (Kafka's `ProducerStateManager`): detects duplicate batches, sequence gaps and
//! fenced producers (KIP-98, KIP-360, KIP-447, KIP-890).
//!
//! The state is a fold over the log's batches, so replaying from any snapshot gives the same
//! result. Each change is recorded in a [`ProducerUndo`], so that a failed append can be rolled
//! back. For transactions, the log tracks the first offset of each open one, and the completed ones
//! whose markers are not yet below the high watermark.

use alloc::{collections::BTreeMap, vec::Vec};

use crate::{
    batch::{BatchHeader, EndTxnMarker, Origin},
    limits::{PRODUCER_BATCHES_RETAINED, PRODUCERS_EVICTED_AT_ONCE, PRODUCERS_PER_PARTITION_MAX},
    marks,
    time::{Duration, Timestamp},
};

/// One of a producer's most recent batches, retained for duplicate detection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchMetadata {
    /// The sequence number of the last record.
    pub last_sequence: i32,
    /// The offset of the last record.
    pub last_offset: i64,
    /// The last offset minus the first offset.
    pub offset_delta: i32,
    /// The batch's max timestamp.
    pub timestamp: i64,
}

impl BatchMetadata {
    const NONE: Self = Self {
        last_sequence: -1,
        last_offset: -1,
        offset_delta: 0,
        timestamp: -1,
    };

    /// The sequence number of the first record. Sequence numbers wrap from `i32::MAX` to 0.
    #[must_use]
    pub fn first_sequence(&self) -> i32 {
        let first = i64::from(self.last_sequence) - i64::from(self.offset_delta);
        if first >= 0 || self.last_sequence < 0 {
            first as i32
        } else {
            (first + (1 << 31)) as i32
        }
    }

    /// The offset of the first record.
    #[must_use]
    pub fn first_offset(&self) -> i64 {
        self.last_offset - i64::from(self.offset_delta)
    }
}

/// The state of one producer on one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerEntry {
    /// The producer epoch, or -1 before the first batch.
    pub producer_epoch: i16,
    /// The coordinator epoch of the last transaction marker, or -1.
    pub coordinator_epoch: i32,
    /// The time of the last append: the later of the broker's clock and the batch's timestamp.
    pub last_timestamp: i64,
    /// The first offset of the open transaction, if any.
    pub current_txn_first_offset: Option<i64>,
    recent: [BatchMetadata; PRODUCER_BATCHES_RETAINED],
    recent_count: u8,
}

impl ProducerEntry {
    /// The time for DescribeProducers: the last batch's timestamp, which all replicas share. For a
    /// transactional producer it is the time of the last append, because tools take an old
    /// timestamp for the sign of a hanging transaction.
    pub(crate) fn described_timestamp(&self) -> i64 {
        match self.recent[..usize::from(self.recent_count)].last() {
            Some(batch) if !self.is_transactional() => batch.timestamp,
            _ => self.last_timestamp,
        }
    }

    fn is_transactional(&self) -> bool {
        self.coordinator_epoch >= 0 || self.current_txn_first_offset.is_some()
    }

    const EMPTY: Self = Self {
        producer_epoch: -1,
        coordinator_epoch: -1,
        last_timestamp: -1,
        current_txn_first_offset: None,
        recent: [BatchMetadata::NONE; PRODUCER_BATCHES_RETAINED],
        recent_count: 0,
    };

    /// Builds the state from one snapshot entry, which holds at most one batch.
    #[must_use]
    pub fn from_snapshot(
        producer_epoch: i16,
        coordinator_epoch: i32,
        last_timestamp: i64,
        current_txn_first_offset: Option<i64>,
        last: Option<BatchMetadata>,
    ) -> Self {
        let mut entry = Self {
            producer_epoch,
            coordinator_epoch,
            last_timestamp,
            current_txn_first_offset,
            ..Self::EMPTY
        };
        if let Some(batch) = last {
            entry.push_batch(batch);
        }
        entry
    }

    /// Prepends the batches of `before`, the same producer's preceding snapshot entry.
    #[must_use]
    pub fn merged_after(self, before: &Self) -> Self {
        if before.producer_epoch != self.producer_epoch {
            return self;
        }
        let mut entry = Self {
            recent: before.recent,
            recent_count: before.recent_count,
            ..self
        };
        for batch in self.batches() {
            entry.push_batch(*batch);
        }
        entry
    }

    /// The most recent batches of the current epoch, oldest first.
    #[must_use]
    pub fn batches(&self) -> &[BatchMetadata] {
        &self.recent[..usize::from(self.recent_count)]
    }

    /// The most recent batch of the current epoch.
    #[must_use]
    pub fn last_batch(&self) -> Option<&BatchMetadata> {
        self.batches().last()
    }

    /// The last sequence number of this epoch, or -1.
    #[must_use]
    pub fn last_sequence(&self) -> i32 {
        self.last_batch().map_or(-1, |batch| batch.last_sequence)
    }

    fn push_batch(&mut self, batch: BatchMetadata) {
        let count = usize::from(self.recent_count);
        if count == PRODUCER_BATCHES_RETAINED {
            self.recent.copy_within(1.., 0);
            self.recent[count - 1] = batch;
        } else {
            self.recent[count] = batch;
            self.recent_count += 1;
        }
    }

    fn set_epoch(&mut self, epoch: i16) {
        if self.producer_epoch != epoch {
            self.producer_epoch = epoch;
            self.recent = [BatchMetadata::NONE; PRODUCER_BATCHES_RETAINED];
            self.recent_count = 0;
        }
    }

    fn expired(&self, now: Timestamp, after: Duration) -> bool {
        self.current_txn_first_offset.is_none()
            && i128::from(now.0) - i128::from(self.last_timestamp)
                >= after.as_millis().cast_signed()
    }
}

/// Why a producer's batch is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProducerError {
    /// `INVALID_PRODUCER_EPOCH`: a newer incarnation of the producer has written.
    #[error("producer {producer_id} has epoch {current}, but the batch has epoch {got}")]
    InvalidProducerEpoch {
        /// The batch's producer id.
        producer_id: i64,
        /// The current producer epoch.
        current: i16,
        /// The producer epoch in the batch.
        got: i16,
    },
    /// `OUT_OF_ORDER_SEQUENCE_NUMBER`: an earlier batch is missing, or this is a duplicate too old
    /// to be recognised.
    #[error("producer {producer_id} is at sequence {last}, the batch begins at {got}")]
    OutOfOrderSequence {
        /// The batch's producer id.
        producer_id: i64,
        /// The last sequence number known, or -1.
        last: i32,
        /// The batch's base sequence.
        got: i32,
    },
    /// `INVALID_TXN_STATE`: a non-transactional batch while the producer's transaction is open.
    #[error("producer {producer_id} has a transaction open since offset {first_offset}")]
    InvalidTxnState {
        /// The batch's producer id.
        producer_id: i64,
        /// The first offset of the open transaction.
        first_offset: i64,
    },
    /// `TRANSACTION_COORDINATOR_FENCED`: a newer coordinator has written a marker.
    #[error("producer {producer_id} has coordinator epoch {current}, but the marker has {got}")]
    TransactionCoordinatorFenced {
        /// The marker's producer id.
        producer_id: i64,
        /// The current coordinator epoch.
        current: i32,
        /// The coordinator epoch in the marker.
        got: i32,
    },
}

/// A transaction that a marker has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompletedTxn {
    /// The transaction's producer.
    pub producer_id: i64,
    /// The offset of its first record.
    pub first_offset: i64,
    /// The offset of its marker.
    pub last_offset: i64,
    /// Whether it was aborted.
    pub aborted: bool,
    /// The last stable offset after completion: the first offset of the oldest open transaction, or
    /// the offset after the marker.
    pub last_stable_offset: i64,
}

/// The state needed to roll back one batch's change to its producer.
#[derive(Clone, Debug)]
pub struct ProducerUndo {
    producer_id: i64,
    before: Option<ProducerEntry>,
    opened: Option<i64>,
    completed: Option<i64>,
}

/// The producers of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Producers {
    entries: BTreeMap<i64, ProducerEntry>,
    /// The producer id of each open transaction, by first offset.
    open: BTreeMap<i64, i64>,
    /// The marker offset of each transaction completed at or above the high watermark, by first
    /// offset.
    unreplicated: BTreeMap<i64, i64>,
}

impl Producers {
    /// Loads a snapshot, dropping expired producers.
    #[must_use]
    pub fn from_snapshot(
        entries: impl IntoIterator<Item = (i64, ProducerEntry)>,
        now: Timestamp,
        expiration: Duration,
    ) -> Self {
        let entries: BTreeMap<_, _> = entries
            .into_iter()
            .filter(|(_, entry)| !entry.expired(now, expiration))
            .collect();
        let open = entries
            .iter()
            .filter_map(|(&id, entry)| Some((entry.current_txn_first_offset?, id)))
            .collect();
        Self {
            entries,
            open,
            unreplicated: BTreeMap::new(),
        }
    }

    /// Whether a known producer has ended a transaction.
    pub(super) fn has_seen_markers(&self) -> bool {
        self.entries.values().any(|it| it.coordinator_epoch >= 0)
    }

    /// All producers, by id.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (i64, &ProducerEntry)> {
        self.entries.iter().map(|(&id, entry)| (id, entry))
    }

    /// The producer's state, unless it is unknown or has expired.
    #[must_use]
    pub fn get(&self, producer_id: i64) -> Option<&ProducerEntry> {
        self.entries.get(&producer_id)
    }

    /// The retained batch that `header` duplicates, if any.
    #[must_use]
    pub fn duplicate(&self, header: &BatchHeader) -> Option<BatchMetadata> {
        let entry = self.entries.get(&header.producer_id)?;
        if entry.producer_epoch != header.producer_epoch || header.attributes.is_control() {
            return None;
        }
        entry
            .batches()
            .iter()
            .find(|recent| {
                recent.first_sequence() == header.base_sequence
                    && recent.last_sequence == header.last_sequence()
            })
            .copied()
    }

    /// The first offset of the oldest transaction that is open or whose marker is not below the
    /// high watermark. `read_committed` consumers cannot read from there on.
    #[must_use]
    pub fn first_unstable_offset(&self) -> Option<i64> {
        let open = self.open.keys().next().copied();
        let ended = self.unreplicated.keys().next().copied();
        open.into_iter().chain(ended).min()
    }

    /// The first offset and producer id of the oldest open transaction.
    #[must_use]
    pub fn first_open_transaction(&self) -> Option<(i64, i64)> {
        self.open.iter().next().map(|(&first, &id)| (first, id))
    }

    /// Applies a batch with offsets `base..=last`; `header` may still have the producer's offsets.
    /// `timestamp` is the batch's final max timestamp, and `now` the broker's time. Pushes one
    /// entry to `undo` on success, and changes nothing on failure.
    ///
    /// # Errors
    /// If the batch conflicts with the producer's state. Never for [`Origin::Replication`], since
    /// the leader has already accepted the batch.
    pub fn apply(
        &mut self,
        header: &BatchHeader,
        (base, last): (i64, i64),
        (timestamp, now): (i64, Timestamp),
        marker: Option<EndTxnMarker>,
        origin: Origin,
        undo: &mut Vec<ProducerUndo>,
    ) -> Result<Option<CompletedTxn>, ProducerError> {
        let producer_id = header.producer_id;
        if producer_id < 0 || (header.attributes.is_control() && marker.is_none()) {
            return Ok(None);
        }
        let before = self.entries.get(&producer_id).copied();
        let mut entry = before.unwrap_or(ProducerEntry::EMPTY);
        if origin != Origin::Replication && header.producer_epoch < entry.producer_epoch {
            let current = entry.producer_epoch;
            return Err(ProducerError::InvalidProducerEpoch {
                producer_id,
                current,
                got: header.producer_epoch,
            });
        }
        let mut record = ProducerUndo {
            producer_id,
            before,
            opened: None,
            completed: None,
        };
        let completed = if let Some(marker) = marker {
            self.end_transaction(
                &mut entry,
                header,
                (last, timestamp),
                marker,
                origin,
                &mut record,
            )?
        } else {
            self.apply_data_batch(
                &mut entry,
                header,
                (base, last),
                timestamp,
                origin,
                &mut record,
            )?;
            None
        };
        // A producer that writes old timestamps is not idle.
        entry.last_timestamp = entry.last_timestamp.max(now.0);
        if before.is_none() {
            self.evict_if_full();
        }
        self.entries.insert(producer_id, entry);
        undo.push(record);
        Ok(completed)
    }

    fn apply_data_batch(
        &mut self,
        entry: &mut ProducerEntry,
        header: &BatchHeader,
        (base, last): (i64, i64),
        timestamp: i64,
        origin: Origin,
        undo: &mut ProducerUndo,
    ) -> Result<(), ProducerError> {
        let producer_id = header.producer_id;
        if origin == Origin::Client {
            check_sequence(entry, header)?;
        }
        entry.set_epoch(header.producer_epoch);
        entry.push_batch(BatchMetadata {
            last_sequence: header.last_sequence(),
            last_offset: last,
            offset_delta: (last - base) as i32,
            timestamp,
        });
        entry.last_timestamp = timestamp;
        match entry.current_txn_first_offset {
            Some(first_offset) if !header.attributes.is_transactional() => {
                // A log written before this rule may contain such a batch, and replaying it must
                // not fail.
                if origin != Origin::Replication {
                    return Err(ProducerError::InvalidTxnState {
                        producer_id,
                        first_offset,
                    });
                }
            }
            None if header.attributes.is_transactional() => {
                entry.current_txn_first_offset = Some(base);
                self.open.insert(base, producer_id);
                undo.opened = Some(base);
            }
            Some(_) | None => {}
        }
        Ok(())
    }

    fn end_transaction(
        &mut self,
        entry: &mut ProducerEntry,
        header: &BatchHeader,
        (offset, timestamp): (i64, i64),
        marker: EndTxnMarker,
        origin: Origin,
        undo: &mut ProducerUndo,
    ) -> Result<Option<CompletedTxn>, ProducerError> {
        let producer_id = header.producer_id;
        if origin != Origin::Replication && entry.coordinator_epoch > marker.coordinator_epoch {
            let current = entry.coordinator_epoch;
            return Err(ProducerError::TransactionCoordinatorFenced {
                producer_id,
                current,
                got: marker.coordinator_epoch,
            });
        }
        let ended = entry.current_txn_first_offset.take();
        entry.set_epoch(header.producer_epoch);
        entry.coordinator_epoch = marker.coordinator_epoch;
        entry.last_timestamp = timestamp;
        // The marker of an empty transaction does not affect consumers.
        let Some(first_offset) = ended else {
            return Ok(None);
        };
        self.open.remove(&first_offset);
        self.unreplicated.insert(first_offset, offset);
        undo.completed = Some(first_offset);
        let last_stable_offset = self.open.keys().next().copied().unwrap_or(offset + 1);
        Ok(Some(CompletedTxn {
            producer_id,
            first_offset,
            last_offset: offset,
            aborted: !marker.commit,
            last_stable_offset,
        }))
    }

    /// Forgets the producers that have used transactions, with their open ones.
    pub(super) fn forget_transactional(&mut self) {
        self.entries.retain(|_, entry| !entry.is_transactional());
        self.open.clear();
    }

    /// Rolls back one [`Self::apply`]. Must be called newest first.
    pub fn undo(&mut self, undo: ProducerUndo) {
        if let Some(first) = undo.opened {
            self.open.remove(&first);
        }
        if let Some(first) = undo.completed {
            self.unreplicated.remove(&first);
            self.open.insert(first, undo.producer_id);
        }
        match undo.before {
            Some(entry) => self.entries.insert(undo.producer_id, entry),
            None => self.entries.remove(&undo.producer_id),
        };
    }

    /// Adds the completed transactions of `replayed`, an earlier state of the same log.
    pub(super) fn take_unreplicated(&mut self, replayed: &mut Self) {
        self.unreplicated.append(&mut replayed.unreplicated);
    }

    /// Makes transactions that completed below `high_watermark` stable.
    pub fn on_high_watermark(&mut self, high_watermark: i64) {
        self.unreplicated
            .retain(|_, &mut marker| marker >= high_watermark);
    }

    /// Forgets producers that have been idle for `expiration`. One with an open transaction stays.
    pub fn expire(&mut self, now: Timestamp, expiration: Duration) {
        self.entries
            .retain(|_, entry| !entry.expired(now, expiration));
    }

    /// The last append time of the producer that will expire first.
    #[must_use]
    pub fn oldest_timestamp(&self) -> Option<Timestamp> {
        let idle = self
            .entries
            .values()
            .filter(|entry| entry.current_txn_first_offset.is_none());
        idle.map(|entry| Timestamp(entry.last_timestamp)).min()
    }

    /// At the producer limit, evicts the eighth of the producers that has been idle longest.
    fn evict_if_full(&mut self) {
        if self.entries.len() < PRODUCERS_PER_PARTITION_MAX {
            return;
        }
        let mut oldest: Vec<_> = self
            .entries
            .iter()
            .filter(|(_, entry)| entry.current_txn_first_offset.is_none())
            .map(|(&id, entry)| {
                // Producers replayed from the log share one timestamp, so break ties by offset.
                let last = entry.last_batch().map(|batch| batch.last_offset);
                (entry.last_timestamp, last, id)
            })
            .collect();
        oldest.sort_unstable();
        for (.., id) in oldest.into_iter().take(PRODUCERS_EVICTED_AT_ONCE) {
            self.entries.remove(&id);
        }
    }
}

/// Whether a client's batch follows the producer's last one.
fn check_sequence(entry: &ProducerEntry, header: &BatchHeader) -> Result<(), ProducerError> {
    let got = header.base_sequence;
    let error = ProducerError::OutOfOrderSequence {
        producer_id: header.producer_id,
        last: entry.last_sequence(),
        got,
    };
    // An unknown producer (new, or with all records deleted) may start at any sequence number.
    if entry.producer_epoch < 0 {
        return Ok(());
    }
    let last = if header.producer_epoch == entry.producer_epoch {
        entry.last_sequence()
    } else {
        -1
    };
    let follows = i64::from(got) == i64::from(last) + 1 || (got == 0 && last == i32::MAX);
    if follows {
        return Ok(());
    }
    marks::SEQUENCE_GAP_REFUSED.reach();
    Err(error)
}
