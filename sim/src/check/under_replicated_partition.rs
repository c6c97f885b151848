//! Invariant: after faults and writes stop, every replica of every partition is in the ISR. A
//! replica that stays out cannot take over when the next broker fails.

use super::{Finding, History};
use crate::event::WorkloadEvent;

pub(super) const PROMISE: &str =
    "After faults and writes stop, all replicas of a partition are in the ISR.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let mut absent = Vec::new();
    for (index, work) in history.work.iter().enumerate() {
        let WorkloadEvent::ReplicasRead {
            partition,
            replicas,
            in_sync,
        } = work
        else {
            continue;
        };
        let brokers = replicas.iter().map(|replica| replica.broker);
        for broker in brokers.filter(|broker| !in_sync.contains(broker)) {
            let detail = format!("{partition}: broker {broker} is not in the ISR {in_sync:?}");
            absent.push(Finding::new(detail).seen(index));
        }
    }
    absent
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, check};
    use crate::event::{Replica, WorkloadEvent};

    #[test]
    fn caught_up_replica_outside_the_isr_is_reported() {
        let found = |in_sync: &[i32]| {
            let replica = |broker| Replica {
                broker,
                ..Replica::default()
            };
            let read = WorkloadEvent::ReplicasRead {
                partition: topic_partition(0),
                replicas: Box::new([replica(1), replica(2)]),
                in_sync: in_sync.into(),
            };
            count_findings(check, vec![read], vec![])
        };
        assert_eq!(found(&[2, 1]), 0);
        assert_eq!(found(&[1]), 1);
        assert_eq!(found(&[]), 2);
    }
}
