//! Invariant: the end offset from ListOffsets is above every record acknowledged before the
//! request, even with acks=1. A consumer that reads up to that offset therefore gets all of them. A
//! response that took long may omit acks=1 records only: an acks=all record was already below an
//! earlier end offset (KIP-207).

use std::collections::BTreeMap;

use ottla_core::limits::LOG_END_SYNC_TIMEOUT;

use super::{Finding, History};
use crate::event::{Contents, DeliveryGuarantee, WorkloadEvent};

pub(super) const PROMISE: &str = "ListOffsets returns an end offset above every record that was acknowledged before the request.";

/// The highest acknowledged offsets of a partition, each with the history index of its
/// acknowledgement.
#[derive(Clone, Copy, Default)]
struct HighestAcknowledged {
    written: Option<(i64, usize)>,
    /// Counts acks=all records only.
    committed: Option<(i64, usize)>,
}

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let (mut known, mut requests) = (BTreeMap::<_, HighestAcknowledged>::new(), BTreeMap::new());
    let mut early = Vec::new();
    for (index, work) in history.work.iter().enumerate() {
        match work {
            WorkloadEvent::Acknowledged {
                record,
                partition,
                offset: Some(offset),
            } => {
                // Skip records lost in a power loss: they may have been gone at the time of the
                // request.
                let log = history.logs.get(partition);
                let survived =
                    log.and_then(|log| log.get(offset)) == Some(&Contents::Whole(*record));
                if survived {
                    let (last, this) =
                        (known.entry(partition).or_default(), Some((*offset, index)));
                    last.written = last.written.max(this);
                    if let DeliveryGuarantee::Once | DeliveryGuarantee::Durable =
                        history.promise(record.producer)
                    {
                        last.committed = last.committed.max(this);
                    }
                }
            }
            WorkloadEvent::EndAsked { partition, by } => {
                requests.insert(
                    (partition, by),
                    known.get(partition).copied().unwrap_or_default(),
                );
            }
            WorkloadEvent::EndFound {
                partition,
                by,
                offset,
                took,
            } => {
                let last = requests.get(&(partition, by)).copied().unwrap_or_default();
                // The broker does not wait indefinitely for a stalled disk.
                let last = match u128::from(*took) >= LOG_END_SYNC_TIMEOUT.as_millis() {
                    true => last.committed,
                    false => last.written,
                };
                if let Some((last, promised)) = last
                    && last >= *offset
                {
                    let detail = format!(
                        "ListOffsets returned end offset {offset} for {partition}; offset {last} was acknowledged"
                    );
                    early.push(Finding::new(detail).promised(promised).seen(index));
                }
            }
            _ => {}
        }
    }
    early
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, *};

    fn request() -> WorkloadEvent {
        request_by(1)
    }

    fn request_by(by: u16) -> WorkloadEvent {
        let partition = topic_partition(0);
        WorkloadEvent::EndAsked { partition, by }
    }

    fn found(offset: i64, took: u64) -> WorkloadEvent {
        WorkloadEvent::EndFound {
            partition: topic_partition(0),
            by: 1,
            offset,
            took,
        }
    }

    #[test]
    fn end_offset_below_an_acknowledged_record_is_reported() {
        let count_findings = |work| count_findings(check, work, log(&[0, 1]));
        assert_eq!(
            count_findings(vec![acknowledged(1, 1), request(), found(1, 0)]),
            1
        );
        assert_eq!(
            count_findings(vec![acknowledged(1, 1), request(), found(2, 0)]),
            0
        );
        assert_eq!(
            count_findings(vec![request(), acknowledged(1, 1), found(1, 0)]),
            0
        );
        let another = vec![request(), acknowledged(1, 1), request_by(2), found(1, 0)];
        assert_eq!(
            count_findings(another),
            0,
            "the later request is from another node"
        );
        let lost = vec![acknowledged(7, 1), request(), found(1, 0)];
        assert_eq!(count_findings(lost), 0, "another record replaced it");
    }

    #[test]
    fn slow_response_may_omit_only_acks_1_records() {
        for (promise, findings) in [
            (DeliveryGuarantee::Written, 0),
            (DeliveryGuarantee::Durable, 1),
        ] {
            let work = vec![
                promised(promise),
                acknowledged(1, 1),
                request(),
                found(1, 1000),
            ];
            assert_eq!(
                count_findings(check, work, log(&[0, 1])),
                findings,
                "{promise:?}"
            );
        }
    }
}
