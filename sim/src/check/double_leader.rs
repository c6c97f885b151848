//! Invariant: all nodes agree on one leader per epoch, for each partition and for the metadata
//! quorum. Two leaders elected by different nodes would not notice each other (Raft; KIP-101,
//! KIP-595).

use std::collections::BTreeMap;

use super::{Finding, History};
use crate::event::WorkloadEvent;

pub(super) const PROMISE: &str = "All nodes always agree on one leader per epoch, for each partition and for the metadata quorum.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    // Keyed by partition and epoch. The partition is `None` for the metadata quorum.
    let mut leaders = BTreeMap::new();
    let mut double = Vec::new();
    for (index, work) in history.work.iter().enumerate() {
        let (led, epoch, leader) = match work {
            WorkloadEvent::LeaderKnown {
                partition,
                topic,
                epoch,
                leader,
                ..
            } => (Some((*topic, partition.partition)), *epoch, *leader),
            WorkloadEvent::ControllerKnown { epoch, leader } => (None, *epoch, *leader),
            _ => continue,
        };
        let (first, known) = *leaders.entry((led, epoch)).or_insert((index, leader));
        if known != leader {
            let led = work.partition().map(ToString::to_string);
            let led = led.unwrap_or_else(|| "the metadata quorum".to_owned());
            let detail = format!("{known} and {leader} are both leader of {led} in epoch {epoch}");
            double.push(Finding::new(detail).promised(first).seen(index));
        }
    }
    double
}

#[cfg(test)]
mod tests {
    use ottla_wire::Uuid;

    use super::{super::fixture::*, check};
    use crate::event::WorkloadEvent;

    fn found(work: &[WorkloadEvent]) -> usize {
        count_findings(check, work.to_vec(), vec![])
    }

    #[test]
    fn two_leaders_are_reported_only_for_the_same_epoch_and_topic() {
        let led = |topic, epoch, leader| WorkloadEvent::LeaderKnown {
            partition: topic_partition(0),
            topic: Uuid::from_parts(9, topic),
            epoch,
            leader,
            log_end: None,
        };
        assert_eq!(found(&[led(1, 5, 1), led(1, 5, 1), led(1, 6, 2)]), 0);
        assert_eq!(found(&[led(1, 5, 1), led(2, 5, 2)]), 0);
        assert_eq!(found(&[led(1, 5, 1), led(1, 6, 1), led(1, 5, 2)]), 1);
    }

    #[test]
    fn two_active_controllers_in_one_epoch_are_reported() {
        let led = |epoch, leader| WorkloadEvent::ControllerKnown { epoch, leader };
        assert_eq!(found(&[led(1, 1), led(2, 3), led(1, 1)]), 0);
        assert_eq!(found(&[led(1, 1), led(2, 3), led(1, 3)]), 1);
    }
}
