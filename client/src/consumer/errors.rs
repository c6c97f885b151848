//! Errors waiting to be returned by a poll.
//!
//! A poll returns either records or an error, and buffered records go first, as in the Java
//! consumer. An error is deferred for at most one poll, or a busy consumer would never see it.

use std::collections::{BTreeMap, VecDeque};

use super::{record::ConsumerError, state::PartitionState};
use crate::types::TopicPartition;

/// A partition and its state version at the time of the error.
type PartitionVersion = (TopicPartition, u64);

/// At most one error per partition, in order of first occurrence.
#[derive(Debug, Default)]
pub(super) struct Errors {
    waiting: VecDeque<(Option<PartitionVersion>, ConsumerError)>,
    /// A poll returned records while an error was pending.
    is_due: bool,
}

impl Errors {
    /// Queues an error that a seek does not clear.
    pub(super) fn push(&mut self, error: ConsumerError) {
        if !self.waiting.iter().any(|(_, queued)| *queued == error) {
            self.waiting.push_back((None, error));
        }
    }

    /// Queues a partition's error, which is valid while the partition has this version.
    pub(super) fn push_for_partition(
        &mut self,
        partition: &TopicPartition,
        version: u64,
        error: ConsumerError,
    ) {
        let origin = Some((partition.clone(), version));
        let same = |(queued, _): &&mut (Option<PartitionVersion>, _)| {
            queued
                .as_ref()
                .is_some_and(|(queued, _)| queued == partition)
        };
        match self.waiting.iter_mut().find(same) {
            Some(queued) => *queued = (origin, error),
            None => self.waiting.push_back((origin, error)),
        }
    }

    /// Records that a poll returned records ahead of any pending error.
    pub(super) fn on_records_returned(&mut self) {
        self.is_due = !self.waiting.is_empty();
    }

    /// Pops an error that must be returned before any more records.
    pub(super) fn due(
        &mut self,
        partitions: &BTreeMap<TopicPartition, PartitionState>,
    ) -> Option<ConsumerError> {
        self.is_due.then(|| self.next(partitions)).flatten()
    }

    /// Pops the first error that no seek or rebalance has made obsolete.
    pub(super) fn next(
        &mut self,
        partitions: &BTreeMap<TopicPartition, PartitionState>,
    ) -> Option<ConsumerError> {
        self.is_due = false;
        while let Some((origin, error)) = self.waiting.pop_front() {
            let is_current = |(partition, version): &PartitionVersion| {
                let state = partitions.get(partition);
                state.is_some_and(|state| state.version == *version)
            };
            if origin.as_ref().is_none_or(is_current) {
                return Some(error);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn out_of_range(partition: &TopicPartition, offset: i64) -> ConsumerError {
        let partition = partition.clone();
        ConsumerError::OffsetOutOfRange { partition, offset }
    }

    #[test]
    fn latest_error_of_a_partition_is_deferred_for_one_poll_with_records() {
        let partition = TopicPartition::new("t", 0);
        let partitions = BTreeMap::from([(partition.clone(), PartitionState::new(1))]);
        let mut errors = Errors::default();
        for offset in 0..9 {
            errors.push_for_partition(&partition, 1, out_of_range(&partition, offset));
        }
        assert_eq!(errors.due(&partitions), None);
        errors.on_records_returned();
        assert_eq!(errors.due(&partitions), Some(out_of_range(&partition, 8)));
        assert_eq!(errors.next(&partitions), None);
    }

    #[test]
    fn error_is_dropped_after_a_seek_or_a_rebalance() {
        let (sought, lost) = (TopicPartition::new("t", 0), TopicPartition::new("t", 1));
        let partitions = BTreeMap::from([(sought.clone(), PartitionState::new(2))]);
        let mut errors = Errors::default();
        errors.push_for_partition(&sought, 1, out_of_range(&sought, 5));
        errors.push_for_partition(&lost, 1, out_of_range(&lost, 5));
        assert_eq!(errors.next(&partitions), None);
    }
}
