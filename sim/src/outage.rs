//! Measures write availability from the producers' point of view.

use std::{collections::BTreeMap, time::Duration};

use crate::event::{DeliveryGuarantee, TopicPartition, WorkloadEvent};

/// A period in which a partition had pending records and acknowledged none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outage {
    /// The unavailable partition.
    pub partition: TopicPartition,
    /// The start time, in virtual nanoseconds.
    pub since: u64,
    /// The time until the next acknowledgement.
    pub lasted: Duration,
}

#[derive(Default)]
struct PendingRecords {
    records: u64,
    since: u64,
}

/// Finds the longest outage in a sequence of timestamped events.
///
/// Producers with `acks=0` or `acks=1` are ignored. An outage that never ends is ignored too,
/// because a separate checker reports it.
#[must_use]
pub fn longest<'a>(events: impl IntoIterator<Item = (u64, &'a WorkloadEvent)>) -> Option<Outage> {
    let mut pending: BTreeMap<&TopicPartition, PendingRecords> = BTreeMap::new();
    let mut ignored = Vec::new();
    let mut longest: Option<Outage> = None;
    for (at, work) in events {
        match work {
            WorkloadEvent::ProducerBegan {
                producer,
                promise: DeliveryGuarantee::Written | DeliveryGuarantee::Nothing,
            } => ignored.push(*producer),
            WorkloadEvent::Sent {
                record, partition, ..
            } if !ignored.contains(&record.producer) => {
                let pending = pending.entry(partition).or_default();
                if pending.records == 0 {
                    pending.since = at;
                }
                pending.records += 1;
            }
            WorkloadEvent::GaveUp {
                record, partition, ..
            } if !ignored.contains(&record.producer) => {
                let pending = pending.entry(partition).or_default();
                pending.records = pending.records.saturating_sub(1);
            }
            WorkloadEvent::Acknowledged {
                record, partition, ..
            } if !ignored.contains(&record.producer) => {
                let pending = pending.entry(partition).or_default();
                let lasted = Duration::from_nanos(at.saturating_sub(pending.since));
                if longest.as_ref().is_none_or(|before| before.lasted < lasted) {
                    longest = Some(Outage {
                        partition: partition.clone(),
                        since: pending.since,
                        lasted,
                    });
                }
                pending.records = pending.records.saturating_sub(1);
                pending.since = at;
            }
            _ => {}
        }
    }
    longest
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::RecordId;

    fn at(partition: i32) -> TopicPartition {
        TopicPartition {
            topic: "t".into(),
            partition,
        }
    }

    const RECORD: RecordId = RecordId {
        producer: 1,
        sequence: 0,
    };

    fn sent(partition: i32) -> WorkloadEvent {
        WorkloadEvent::Sent {
            record: RECORD,
            partition: at(partition),
            timestamp: 0,
        }
    }

    fn acknowledged(partition: i32) -> WorkloadEvent {
        WorkloadEvent::Acknowledged {
            record: RECORD,
            partition: at(partition),
            offset: None,
        }
    }

    fn outage(events: &[(u64, WorkloadEvent)]) -> Option<(i32, u64, u128)> {
        let found = longest(events.iter().map(|(at, work)| (*at, work)))?;
        let lasted = found.lasted.as_nanos();
        Some((found.partition.partition, found.since, lasted))
    }

    #[test]
    fn stalled_partition_is_an_outage_while_others_make_progress() {
        let events = [
            (0, sent(0)),
            (0, sent(1)),
            (1, acknowledged(1)),
            (1, sent(1)),
            (2, acknowledged(1)),
            (9, acknowledged(0)),
        ];
        assert_eq!(outage(&events), Some((0, 0, 9)));
    }

    #[test]
    fn idle_time_is_not_an_outage() {
        let events = [
            (0, sent(0)),
            (2, acknowledged(0)),
            (100, sent(0)),
            (103, acknowledged(0)),
        ];
        assert_eq!(outage(&events), Some((0, 100, 3)));
        assert_eq!(outage(&[(0, sent(0))]), None);
    }

    #[test]
    fn records_produced_with_acks_1_are_ignored() {
        let promise = DeliveryGuarantee::Written;
        let producer = RECORD.producer;
        let began = WorkloadEvent::ProducerBegan { producer, promise };
        assert_eq!(
            outage(&[(0, began), (0, sent(0)), (5, acknowledged(0))]),
            None
        );
    }
}
