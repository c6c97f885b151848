//! Invariant: a new leader has every record that was acknowledged with acks=all before its
//! election. [`lost_write`](super::lost_write) checks that these records exist unchanged at the
//! end. This checker identifies the election that lost them, even if they were deleted later.

use std::collections::BTreeMap;

use super::{Finding, History};
use crate::event::{DeliveryGuarantee, WorkloadEvent};

pub(super) const PROMISE: &str =
    "A new leader has every record that was acknowledged with acks=all before its election.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    // The highest acknowledged offset of each partition.
    let mut acknowledged = BTreeMap::new();
    // The latest leader epoch of each partition that any node has applied. The leader of an earlier
    // epoch may not know that it was replaced.
    let mut newest = BTreeMap::new();
    let mut incomplete = Vec::new();
    for (index, work) in history.work.iter().enumerate() {
        match work {
            WorkloadEvent::Acknowledged {
                record,
                partition,
                offset: Some(offset),
            } => {
                if matches!(
                    history.promise(record.producer),
                    DeliveryGuarantee::Once | DeliveryGuarantee::Durable
                ) {
                    let last = acknowledged.entry(partition).or_insert((*offset, index));
                    *last = (*last).max((*offset, index));
                }
            }
            WorkloadEvent::LeaderKnown {
                partition,
                topic,
                epoch,
                leader,
                log_end,
            } => {
                let newest = newest.entry((partition, topic)).or_insert(*epoch);
                *newest = (*newest).max(*epoch);
                if let Some(end) = log_end
                    && epoch == newest
                    && let Some((offset, promised)) = acknowledged.get(partition).copied()
                    && offset >= *end
                {
                    let detail = format!(
                        "broker {leader} is leader of {partition} in epoch {epoch} with log end offset {end}; offset {offset} was acknowledged"
                    );
                    incomplete.push(Finding::new(detail).promised(promised).seen(index));
                }
            }
            _ => {}
        }
    }
    incomplete
}

#[cfg(test)]
mod tests {
    use ottla_wire::Uuid;

    use super::{super::fixture::*, check};
    use crate::event::{DeliveryGuarantee, WorkloadEvent};

    #[test]
    fn leader_without_the_last_acknowledged_record_is_reported() {
        let leader_in_epoch = |epoch, end| WorkloadEvent::LeaderKnown {
            partition: topic_partition(0),
            topic: Uuid::ONE,
            epoch,
            leader: 2,
            log_end: end,
        };
        let leads = |end| leader_in_epoch(3, end);
        let found = |work: &[WorkloadEvent]| count_findings(check, work.to_vec(), vec![]);
        let acknowledged = |offset| acknowledged(0, offset);
        assert_eq!(
            found(&[acknowledged(7), acknowledged(6), leads(Some(8))]),
            0
        );
        assert_eq!(
            found(&[acknowledged(7), acknowledged(6), leads(Some(7))]),
            1
        );
        assert_eq!(found(&[acknowledged(7), leads(None)]), 0);
        assert_eq!(found(&[leads(Some(7)), acknowledged(7)]), 0);
        let replaced = [acknowledged(7), leader_in_epoch(4, None), leads(Some(7))];
        assert_eq!(
            found(&replaced),
            0,
            "the broker does not know yet that it was replaced"
        );
        let written = promised(DeliveryGuarantee::Written);
        assert_eq!(found(&[written, acknowledged(7), leads(Some(7))]), 0);
    }
}
