//! Invariant: a producer state snapshot matches the log. The broker trusts the snapshot at the next
//! start, and uses it to decide whether a retried batch is a duplicate.

use std::collections::BTreeMap;

use super::{Finding, History};
use crate::event::{PartitionFiles, StoredBatch, TopicPartition, WorkloadEvent};

/// The number of batches that a producer may have in flight, and that the broker retains for
/// deduplication.
const BATCHES_RETAINED: usize = 5;

pub(super) const PROMISE: &str = "A producer snapshot has each producer's last batches below its offset, and no batch that the log lacks.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    for (index, work) in history.work.iter().enumerate() {
        if let WorkloadEvent::FilesRead { partition, stored } = work {
            let snapshot_errors = stored
                .snapshots
                .iter()
                .flat_map(|(offset, batches)| snapshot_errors(partition, stored, *offset, batches));
            found.extend(snapshot_errors.map(|detail| Finding::new(detail).seen(index)));
        }
    }
    found
}

fn snapshot_errors(
    partition: &TopicPartition,
    stored: &PartitionFiles,
    offset: i64,
    retained: &[StoredBatch],
) -> Vec<String> {
    let name = format!("the snapshot of {partition} at offset {offset}");
    if offset > stored.end {
        return vec![format!("{name} is above the log end offset {}", stored.end)];
    }
    let mut known: BTreeMap<i64, Vec<StoredBatch>> = BTreeMap::new();
    for batch in stored.batches.iter().filter(|it| it.last_offset < offset) {
        known.entry(batch.producer_id).or_default().push(*batch);
    }
    let mut snapshot_errors = Vec::new();
    for batch in retained {
        // Deleted batches cannot be verified.
        let is_verifiable = batch.last_offset >= stored.start && batch.last_sequence >= 0;
        let of_producer = known.get(&batch.producer_id);
        if is_verifiable && of_producer.is_none_or(|known| !known.contains(batch)) {
            snapshot_errors.push(format!(
                "{name} contains {batch}, which the log does not have"
            ));
        }
    }
    for batches in known.values() {
        let epoch = batches.last().map(|last| last.epoch);
        let last = batches.iter().rev();
        let last = last.take_while(|batch| Some(batch.epoch) == epoch);
        for batch in last.take(BATCHES_RETAINED) {
            if !retained.contains(batch) {
                snapshot_errors.push(format!("{name} lacks {batch}"));
            }
        }
    }
    snapshot_errors
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, *};

    fn batch(sequence: i32) -> StoredBatch {
        StoredBatch {
            producer_id: 7,
            epoch: 0,
            last_sequence: sequence,
            last_offset: i64::from(sequence),
        }
    }

    fn found(stored: PartitionFiles) -> usize {
        let partition = topic_partition(0);
        let stored = Box::new(stored);
        let work = WorkloadEvent::FilesRead { partition, stored };
        count_findings(check, vec![work], vec![])
    }

    fn stored(snapshot: (i64, Vec<StoredBatch>)) -> PartitionFiles {
        PartitionFiles {
            start: 0,
            end: 8,
            batches: (0..8).map(batch).collect(),
            segments: Vec::new(),
            snapshots: BTreeMap::from([snapshot]),
        }
    }

    #[test]
    fn snapshot_that_matches_the_log_passes() {
        let last_five = || (2..7).map(batch).collect::<Vec<_>>();
        assert_eq!(found(stored((7, last_five()))), 0);
        assert_eq!(found(stored((0, vec![]))), 0);
        // The snapshot may retain batches from deleted segments.
        let mut deleted = stored((7, last_five()));
        deleted.start = 5;
        deleted.batches.drain(..5);
        assert_eq!(found(deleted), 0);
    }

    #[test]
    fn snapshot_with_a_missing_or_extra_batch_is_reported() {
        assert_eq!(found(stored((7, vec![batch(6)]))), 4);
        assert_eq!(found(stored((7, (2..8).map(batch).collect()))), 1);
        let mut other = (2..7).map(batch).collect::<Vec<_>>();
        other[0].epoch = 1;
        assert_eq!(found(stored((7, other))), 2);
    }

    #[test]
    fn snapshot_above_the_log_end_offset_is_reported() {
        assert_eq!(found(stored((9, (3..8).map(batch).collect()))), 1);
    }
}
