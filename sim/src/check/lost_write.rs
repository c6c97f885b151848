//! Invariant: a record acknowledged with acks=all stays in the log at the returned offset, until
//! retention or DeleteRecords removes it. With acks=1 the same holds, unless unsynced data was lost
//! after the record was sent.

use std::collections::BTreeSet;

use super::{Finding, History};
use crate::event::{Contents, DeliveryGuarantee, RecordId, TopicPartition, WorkloadEvent};

pub(super) const PROMISE: &str = "A record acknowledged with acks=all stays in the log at the returned offset until retention or DeleteRecords removes it; with acks=1, unless unsynced data was lost after it was sent.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let mut lost = Vec::new();
    let safe = sent_after_the_last_loss(history);
    for (index, work) in history.work.iter().enumerate() {
        let WorkloadEvent::Acknowledged {
            record,
            partition,
            offset,
        } = work
        else {
            continue;
        };
        let Some(log) = history.logs.get(partition) else {
            continue;
        };
        match history.promise(record.producer) {
            DeliveryGuarantee::Once | DeliveryGuarantee::Durable => {}
            DeliveryGuarantee::Written if safe.contains(&(*record, partition)) => {}
            DeliveryGuarantee::Written | DeliveryGuarantee::Nothing => continue,
        }
        let expected = Contents::Whole(*record);
        let found = match offset {
            Some(offset) => log.get(offset).copied(),
            None => log
                .values()
                .find(|contents| **contents == expected)
                .copied(),
        };
        let may_be_deleted = match offset {
            Some(offset) => found.is_none() && history.may_be_deleted(partition, *offset),
            None => history.may_start_late(partition),
        };
        if found != Some(expected) && !may_be_deleted {
            let location = offset.map_or(String::new(), |offset| format!(" at {offset}"));
            let found = found.map_or("nothing".to_owned(), |found| found.to_string());
            let detail = format!(
                "{record} was acknowledged in {partition}{location}; the log has {found} there"
            );
            let seen = offset.and_then(|offset| history.final_read_index(partition, offset));
            let seen = seen.or_else(|| history.end(partition));
            lost.push(Finding::new(detail).promised(index).seen(seen));
        }
    }
    lost
}

/// The records sent after the last loss of unsynced data.
fn sent_after_the_last_loss<'a>(history: &History<'a>) -> BTreeSet<(RecordId, &'a TopicPartition)> {
    let mut losses = history.work.iter();
    let last = losses.rposition(|work| matches!(work, WorkloadEvent::UnsyncedLost));
    let since = history.work.iter().skip(last.map_or(0, |index| index + 1));
    let sent = since.filter_map(|work| match work {
        WorkloadEvent::Sent {
            record, partition, ..
        } => Some((*record, partition)),
        _ => None,
    });
    sent.collect()
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, *};

    #[test]
    fn missing_or_moved_acknowledged_record_is_reported() {
        assert_eq!(
            count_findings(check, vec![acknowledged(0, 0)], log(&[0])),
            0
        );
        assert_eq!(count_findings(check, vec![acknowledged(0, 0)], log(&[])), 1);
        assert_eq!(
            count_findings(check, vec![acknowledged(0, 0)], log(&[1, 0])),
            1
        );
    }

    #[test]
    fn acks_1_record_may_be_lost_only_with_unsynced_data() {
        let sent = WorkloadEvent::Sent {
            record: record(0),
            partition: topic_partition(0),
            timestamp: 1,
        };
        let one = || {
            vec![
                promised(DeliveryGuarantee::Written),
                sent.clone(),
                acknowledged(0, 0),
            ]
        };
        assert_eq!(count_findings(check, one(), log(&[])), 1);
        let with_loss = [one(), vec![WorkloadEvent::UnsyncedLost]].concat();
        assert_eq!(count_findings(check, with_loss, log(&[])), 0);
        let after_it = [vec![WorkloadEvent::UnsyncedLost], one()].concat();
        assert_eq!(count_findings(check, after_it, log(&[])), 1);
        let nothing = vec![promised(DeliveryGuarantee::Nothing), acknowledged(0, 0)];
        assert_eq!(count_findings(check, nothing, log(&[])), 0);
    }

    #[test]
    fn record_below_the_log_start_is_lost_unless_deletion_was_requested() {
        let gone = |cause| vec![cause, started(1, 0), acknowledged(0, 0)];
        assert_eq!(
            count_findings(check, gone(delete_records_request(1)), log(&[])),
            0
        );
        assert_eq!(
            count_findings(check, gone(delete_records_request(0)), log(&[])),
            1
        );
        assert_eq!(
            count_findings(check, gone(retained(Some(1), None)), log(&[])),
            0
        );
        assert_eq!(
            count_findings(check, gone(retained(None, None)), log(&[])),
            1
        );
    }
}
