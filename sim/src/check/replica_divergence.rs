//! Invariant: after writes stop, the replicas of a partition converge, including their leader
//! epochs. Consumers see a diverged replica only when it becomes leader, which may be years later
//! (KIP-101, KAFKA-18723).

use super::{Finding, History};
use crate::event::{WorkloadEvent, first_divergence};

pub(super) const PROMISE: &str = "After writes stop, all replicas of a partition have the same batches, byte for byte, or the same value for each key if they are compacted.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let events = history.work.iter().enumerate();
    let findings = events.filter_map(|(index, work)| match work {
        WorkloadEvent::ReplicasRead {
            partition,
            replicas,
            ..
        } => {
            let detail = format!("{partition}: {}", first_divergence(replicas)?);
            Some(Finding::new(detail).seen(index))
        }
        _ => None,
    });
    findings.collect()
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, check};
    use crate::event::{Replica, WorkloadEvent};

    /// A replica with single-record batches from `start`, each identified by its digest.
    fn replica(broker: i32, start: i64, batches: &[u64]) -> Replica {
        Replica {
            broker,
            start,
            first_epoch: 0,
            end: start + batches.len() as i64,
            batches: (start..).zip(batches.iter().copied()).collect(),
        }
    }

    #[test]
    fn different_batch_or_end_offset_is_reported_and_later_start_is_not() {
        let found = |other: Replica| {
            let read = WorkloadEvent::ReplicasRead {
                partition: topic_partition(0),
                replicas: Box::new([replica(1, 0, &[5, 6, 7]), other]),
                in_sync: Box::new([1, 2]),
            };
            count_findings(check, vec![read], vec![])
        };
        assert_eq!(found(replica(2, 0, &[5, 6, 7])), 0);
        assert_eq!(found(replica(2, 1, &[6, 7])), 0);
        assert_eq!(found(replica(2, 0, &[5, 8, 7])), 1);
        assert_eq!(found(replica(2, 0, &[5, 6])), 1);
        assert_eq!(found(replica(2, 1, &[6, 7, 8])), 1);
    }

    #[test]
    fn divergence_below_all_log_starts_is_ignored_unless_epochs_were_lost() {
        let found = |first_epochs: [i64; 2]| {
            let mut replicas = [replica(1, 0, &[5, 6, 7]), replica(2, 0, &[8, 6, 7])];
            for (replica, first_epoch) in replicas.iter_mut().zip(first_epochs) {
                replica.first_epoch = first_epoch;
            }
            let read = WorkloadEvent::ReplicasRead {
                partition: topic_partition(0),
                replicas: Box::new(replicas),
                in_sync: Box::new([1, 2]),
            };
            count_findings(check, vec![read], vec![])
        };
        assert_eq!(found([1, 1]), 0);
        assert_eq!(found([0, 1]), 1);
    }
}
