//! The trace of each record: when and where it was sent, written, synced, acknowledged and read.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use crate::event::{Persisted, RecordId};

/// Identifies a record across partitions. Sequence numbers are per partition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordKey {
    /// The partition, as `topic-number`.
    pub partition: Arc<str>,
    /// The record's ID within that partition.
    pub record: RecordId,
}

impl fmt::Display for RecordKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.record, self.partition)
    }
}

/// One step in a record's trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// An index into the trace view's markers.
    pub mark: usize,
    /// The event's effect on the record.
    pub meaning: StepKind,
}

/// The effect of an event on a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepKind {
    /// Passed to its producer.
    Sent,
    /// In the page cache.
    Written,
    /// Synced to disk.
    Synced,
    /// Acknowledged with acks=all.
    Acknowledged,
    /// The send failed.
    GaveUp,
    /// Read by a consumer.
    Read,
    /// Below a group's committed offset.
    Committed,
    /// Unsynced at a power loss, but intact.
    Kept,
    /// Unsynced at a power loss, and partly written.
    Torn,
    /// Unsynced at a power loss, and lost.
    Lost,
    /// Removed by log truncation.
    Cut,
    /// Removed with its segment or its topic.
    Removed,
    /// Present in the final read.
    Found,
    /// Absent from the final read.
    Missing,
    /// Present after the final power loss.
    FoundAgain,
    /// Absent after the final power loss.
    MissingAgain,
}

impl StepKind {
    /// All variants. The page's JSON refers to them by index.
    pub const ALL: [Self; 16] = [
        Self::Sent,
        Self::Written,
        Self::Synced,
        Self::Acknowledged,
        Self::GaveUp,
        Self::Read,
        Self::Committed,
        Self::Kept,
        Self::Torn,
        Self::Lost,
        Self::Cut,
        Self::Removed,
        Self::Found,
        Self::Missing,
        Self::FoundAgain,
        Self::MissingAgain,
    ];

    /// A short label, which the page's script matches, and an explanation.
    #[must_use]
    pub fn labels(self) -> (&'static str, &'static str) {
        match self {
            Self::Sent => ("sent", "passed to its producer"),
            Self::Written => ("written", "in the page cache; a power loss may drop it"),
            Self::Synced => ("synced", "durable on disk"),
            Self::Acknowledged => ("acknowledged", "from here on it must be in the log"),
            Self::GaveUp => ("send failed", "it may or may not be in the log"),
            Self::Read => ("read", "a consumer has it, so it must stay in the log"),
            Self::Committed => ("committed", "below the group's committed offset"),
            Self::Kept => ("kept", "not synced, but it reached the disk"),
            Self::Torn => ("torn", "not synced, and only partly on the disk"),
            Self::Lost => ("lost", "not synced, and lost with the page cache"),
            Self::Cut => ("cut", "removed by log truncation"),
            Self::Removed => ("removed", "its segment or topic is gone"),
            Self::Found => ("in the log", "returned by the final read"),
            Self::Missing => ("MISSING", "absent from the final read"),
            Self::FoundAgain => ("still there", "read after the final power loss"),
            Self::MissingAgain => ("MISSING", "absent after the final power loss"),
        }
    }
}

impl From<Persisted> for StepKind {
    fn from(left: Persisted) -> Self {
        match left {
            Persisted::All => Self::Kept,
            Persisted::Some => Self::Torn,
            Persisted::Nothing => Self::Lost,
        }
    }
}

/// The traces of all records of a run.
#[derive(Debug, Default)]
pub struct RecordTraces {
    pub(super) steps: BTreeMap<RecordKey, Vec<Step>>,
    /// The last known record at each offset.
    by_offset: BTreeMap<Arc<str>, BTreeMap<i64, RecordId>>,
    /// The committed offsets, by group and partition.
    committed: BTreeMap<(Arc<str>, Arc<str>), i64>,
    /// The records that the current final read or re-read has returned.
    returned: BTreeMap<Arc<str>, BTreeSet<RecordId>>,
}

impl RecordTraces {
    /// All traces, ordered by partition and record.
    pub fn iter(&self) -> impl Iterator<Item = (&RecordKey, &[Step])> {
        self.steps
            .iter()
            .map(|(key, steps)| (key, steps.as_slice()))
    }

    /// The steps of one record. Empty if the record is unknown.
    #[must_use]
    pub fn of(&self, key: &RecordKey) -> &[Step] {
        self.steps.get(key).map_or(&[], Vec::as_slice)
    }

    pub(super) fn step(
        &mut self,
        partition: &Arc<str>,
        record: RecordId,
        mark: usize,
        meaning: StepKind,
    ) {
        let key = RecordKey {
            partition: Arc::clone(partition),
            record,
        };
        let steps = self.steps.entry(key).or_default();
        steps.push(Step { mark, meaning });
    }

    pub(super) fn set_offset(&mut self, partition: &Arc<str>, offset: i64, record: RecordId) {
        let by_offset = self.by_offset.entry(Arc::clone(partition)).or_default();
        by_offset.insert(offset, record);
    }

    /// Adds a step to each record that a group's commit of `offset` newly covers.
    pub(super) fn committed(
        &mut self,
        group: &Arc<str>,
        partition: &Arc<str>,
        offset: i64,
        mark: usize,
    ) {
        let key = (Arc::clone(group), Arc::clone(partition));
        let before = self.committed.entry(key).or_default();
        if offset <= *before {
            return;
        }
        let from = std::mem::replace(before, offset);
        let below = self
            .by_offset
            .get(partition)
            .map(|by_offset| by_offset.range(from..offset));
        let records: Vec<RecordId> = below.into_iter().flatten().map(|(_, id)| *id).collect();
        for record in records {
            self.step(partition, record, mark, StepKind::Committed);
        }
    }

    /// Notes that the final read or re-read returned a record.
    pub(super) fn on_final_read(&mut self, partition: &Arc<str>, record: RecordId) {
        let returned = self.returned.entry(Arc::clone(partition)).or_default();
        returned.insert(record);
    }

    /// Ends a final read or re-read, and marks every record that it did not return as missing.
    pub(super) fn end(&mut self, partition: &Arc<str>, mark: usize, missing: StepKind) {
        let returned = self.returned.remove(partition).unwrap_or_default();
        let first = RecordKey {
            partition: Arc::clone(partition),
            record: RecordId {
                producer: 0,
                sequence: 0,
            },
        };
        let steps = self.steps.range_mut(first..);
        for (_, steps) in steps
            .take_while(|(key, _)| key.partition == *partition)
            .filter(|(key, _)| !returned.contains(&key.record))
        {
            steps.push(Step {
                mark,
                meaning: missing,
            });
        }
    }
}
