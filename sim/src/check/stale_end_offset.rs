//! Invariant: the end offset from ListOffsets is above every record acknowledged before the
//! request, even with acks=1. A consumer that reads up to that offset therefore gets all of them. A
//! response that took long may omit acks=1 records only: an acks=all record was already below an
//! earlier end offset (KIP-207). A new leader may lack acks=1 records too, although the final log
//! has them if their leader is elected again.

use std::collections::{BTreeMap, BTreeSet};

use ottla_core::limits::LOG_END_SYNC_TIMEOUT;

use super::{Finding, History};
use crate::event::{Contents, DeliveryGuarantee, WorkloadEvent};

pub(super) const PROMISE: &str = "ListOffsets returns an end offset above every record that was acknowledged before the request, except for acks=1 records that a new leader lacks.";

/// The highest acknowledged offsets of a partition, each with the history index of its
/// acknowledgement.
#[derive(Clone, Copy, Default)]
struct HighestAcknowledged {
    written: Option<(i64, usize)>,
    /// Counts acks=all records only.
    committed: Option<(i64, usize)>,
}

impl HighestAcknowledged {
    /// Forgets the acks=1 records that a new leader lacks. `kept` is the last record that it has.
    fn truncate(&mut self, kept: Option<(i64, usize)>) {
        self.written = self.written.min(kept).max(self.committed);
    }
}

/// What is known about one partition.
#[derive(Default)]
struct Known {
    highest: HighestAcknowledged,
    acknowledged: BTreeSet<(i64, usize)>,
    /// The value of `highest` at each client's last request.
    requests: BTreeMap<u16, HighestAcknowledged>,
    epoch: i32,
    /// Where this epoch's log parts from the final one, which continues with a deposed leader's.
    parts_at: Option<i64>,
}

impl Known {
    fn on_acknowledged(&mut self, this: (i64, usize), promise: DeliveryGuarantee) {
        self.acknowledged.insert(this);
        if let DeliveryGuarantee::Once | DeliveryGuarantee::Durable = promise {
            self.highest.committed = self.highest.committed.max(Some(this));
        } else if self.parts_at.is_some_and(|offset| offset <= this.0) {
            return;
        }
        self.highest.written = self.highest.written.max(Some(this));
    }

    fn on_leader(&mut self, epoch: i32, log_end: i64) {
        if epoch > self.epoch {
            self.epoch = epoch;
            let lacked = self.acknowledged.range((log_end, 0)..).next();
            self.parts_at = lacked.map(|_| log_end);
            let kept = self.acknowledged.range(..(log_end, 0)).next_back().copied();
            let all = self.requests.values_mut().chain([&mut self.highest]);
            all.for_each(|it| it.truncate(kept));
        }
    }
}

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let (mut known, mut early) = (BTreeMap::<_, Known>::new(), Vec::new());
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
                if log.and_then(|log| log.get(offset)) == Some(&Contents::Whole(*record)) {
                    let known = known.entry(partition).or_default();
                    known.on_acknowledged((*offset, index), history.promise(record.producer));
                }
            }
            WorkloadEvent::LeaderKnown {
                partition,
                epoch,
                log_end: Some(end),
                ..
            } => known.entry(partition).or_default().on_leader(*epoch, *end),
            WorkloadEvent::EndAsked { partition, by } => {
                let known = known.entry(partition).or_default();
                known.requests.insert(*by, known.highest);
            }
            WorkloadEvent::EndFound {
                partition,
                by,
                offset,
                took,
            } => {
                let requests = &known.entry(partition).or_default().requests;
                let last = requests.get(by).copied().unwrap_or_default();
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

    #[test]
    fn new_leader_may_omit_only_the_acks_1_records_that_it_lacks() {
        use DeliveryGuarantee::{Durable, Written};
        for case @ (promise, epoch, log_end, returned, findings) in [
            (Written, 1, 1, 1, 0),
            (Durable, 1, 1, 1, 1),
            (Written, 0, 1, 1, 1),
            (Written, 1, 2, 1, 1),
            (Written, 1, 1, 0, 1),
        ] {
            let elected = WorkloadEvent::LeaderKnown {
                partition: topic_partition(0),
                topic: ottla_wire::Uuid::ZERO,
                epoch,
                leader: 2,
                log_end: Some(log_end),
            };
            for order in [[elected.clone(), request()], [request(), elected]] {
                let mut work = vec![promised(promise), acknowledged(0, 0), acknowledged(1, 1)];
                work.extend(order.into_iter().chain([found(returned, 0)]));
                assert_eq!(
                    count_findings(check, work, log(&[0, 1])),
                    findings,
                    "{case:?}"
                );
            }
        }
    }

    #[test]
    fn new_leader_may_omit_what_the_deposed_one_acknowledges_later() {
        use DeliveryGuarantee::{Durable, Written};
        for case @ (promise, log_end, findings) in
            [(Written, 1, 0), (Durable, 1, 1), (Written, 2, 1)]
        {
            let elected = WorkloadEvent::LeaderKnown {
                partition: topic_partition(0),
                topic: ottla_wire::Uuid::ZERO,
                epoch: 1,
                leader: 2,
                log_end: Some(log_end),
            };
            let mut work = vec![promised(promise), acknowledged(0, 0), acknowledged(1, 1)];
            work.extend([elected, acknowledged(2, 2), request(), found(log_end, 0)]);
            let found = count_findings(check, work, log(&[0, 1, 2]));
            assert_eq!(found, findings, "{case:?}");
        }
    }
}
