//! The persisted state of a share partition.

use alloc::vec::Vec;

use ottla_wire::{Str, Uuid};

use super::ranges::Ranges;

/// Identifies a share partition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShareKey {
    /// The share group.
    pub group: Str,
    /// The topic's id.
    pub topic_id: Uuid,
    /// The partition's index.
    pub partition: i32,
}

/// The key by which FindCoordinator selects a partition of the state topic.
impl core::fmt::Display for ShareKey {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(f, "{}:{}:{}", self.group, self.topic_id, self.partition)
    }
}

/// The states that are persisted, with Kafka's numbers. An acquisition is not persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RecordState {
    /// The record may be delivered.
    Available = 0,
    /// A member has accepted the record.
    Acknowledged = 2,
    /// The record is never delivered again, and waits for its dead letter.
    Archiving = 3,
    /// The record was rejected, has reached the delivery limit, or does not exist.
    Archived = 4,
}

impl RecordState {
    /// Parses a `DeliveryState` field.
    #[must_use]
    pub fn from_code(code: i8) -> Option<Self> {
        [
            Self::Available,
            Self::Acknowledged,
            Self::Archiving,
            Self::Archived,
        ]
        .into_iter()
        .find(|it| *it as i8 == code)
    }

    /// Whether nothing remains to be done for the record.
    #[must_use]
    pub fn is_final(self) -> bool {
        matches!(self, Self::Acknowledged | Self::Archived)
    }
}

/// Consecutive records in the same state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateBatch {
    /// The first offset.
    pub first: i64,
    /// The last offset, inclusive.
    pub last: i64,
    /// The state of each record.
    pub state: RecordState,
    /// How often each record has been delivered.
    pub delivery_count: i16,
}

impl StateBatch {
    /// A batch from the fields of a request or record. `None` if they are invalid.
    #[must_use]
    pub fn parse((first, last): (i64, i64), state: i8, delivery_count: i16) -> Option<Self> {
        let state = RecordState::from_code(state)
            .filter(|_| (0..=last).contains(&first) && last < i64::MAX)?;
        Some(Self {
            first,
            last,
            state,
            delivery_count,
        })
    }
}

/// A share partition's state, or a change to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredState {
    /// Changes only when the partition is initialized.
    pub state_epoch: i32,
    /// The highest epoch of a leader that has read the state.
    pub leader_epoch: i32,
    /// Every record before it is done. -1 until the first leader has chosen it.
    pub start_offset: i64,
    /// The number of final records from the start offset on, or -1 if unknown.
    pub complete_count: i32,
    /// A record from the start offset on that no batch covers has never been delivered.
    pub batches: Vec<StateBatch>,
}

impl Default for StoredState {
    fn default() -> Self {
        Self {
            state_epoch: 0,
            leader_epoch: 0,
            start_offset: -1,
            complete_count: -1,
            batches: Vec::new(),
        }
    }
}

impl StoredState {
    /// Applies a change. Changes may be repeated or reordered, so the start offset never falls, a
    /// final state stays, an archiving record does not become available, and otherwise the higher
    /// delivery count wins.
    pub(super) fn merge(&mut self, change: &Self) {
        self.leader_epoch = self.leader_epoch.max(change.leader_epoch);
        if change.start_offset == -1 || change.start_offset >= self.start_offset {
            self.complete_count = change.complete_count;
        }
        self.start_offset = self.start_offset.max(change.start_offset);
        let mut all: Vec<&StateBatch> = self.batches.iter().chain(&change.batches).collect();
        all.sort_by_key(|it| {
            let is_archiving = it.state == RecordState::Archiving;
            (
                it.state.is_final(),
                is_archiving,
                it.delivery_count,
                it.state,
            )
        });
        let mut merged = Ranges::default();
        for batch in all {
            merged.set(
                batch.first.max(self.start_offset)..batch.last + 1,
                (batch.state, batch.delivery_count),
            );
        }
        let batches = merged
            .iter()
            .map(|(range, &(state, delivery_count))| StateBatch {
                first: range.start,
                last: range.end - 1,
                state,
                delivery_count,
            });
        self.batches = batches.collect();
    }
}
