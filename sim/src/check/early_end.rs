//! No early end: whoever was told that a record is written finds it below the log's end, also if its producer
//! did not want it synced (acks=1). A consumer that reads up to the end has everything then. Only for those
//! may the answer be early when it has taken long: what was acknowledged with acks=all was below an end before (KIP-207).

use std::collections::BTreeMap;

use ottla_core::limits::SETTLE_MAX;

use super::{Finding, History};
use crate::event::{Contents, Promise, Work};

/// What is promised.
pub(super) const PROMISE: &str = "Whoever asks for a log's end is told one behind every record that was acknowledged when it asked.";

/// The highest offsets of a partition that were acknowledged, each with the place of its acknowledgement in the history.
#[derive(Clone, Copy, Default)]
struct Last {
    written: Option<(i64, usize)>,
    /// With acks=all.
    settled: Option<(i64, usize)>,
}

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let (mut known, mut asked) = (BTreeMap::<_, Last>::new(), BTreeMap::new());
    let mut early = Vec::new();
    for (at, work) in history.work.iter().enumerate() {
        match work {
            Work::Acknowledged {
                record,
                partition,
                offset: Some(offset),
            } => {
                // What a loss of power took was there no more when somebody asked.
                let log = history.logs.get(partition);
                let stayed = log.and_then(|log| log.get(offset)) == Some(&Contents::Whole(*record));
                if stayed {
                    let (last, this) = (known.entry(partition).or_default(), Some((*offset, at)));
                    last.written = last.written.max(this);
                    if let Promise::Once | Promise::Durable = history.promise(record.producer) {
                        last.settled = last.settled.max(this);
                    }
                }
            }
            Work::EndAsked { partition, by } => {
                asked.insert(
                    (partition, by),
                    known.get(partition).copied().unwrap_or_default(),
                );
            }
            Work::EndFound {
                partition,
                by,
                offset,
                took,
            } => {
                let last = asked.get(&(partition, by)).copied().unwrap_or_default();
                // A device that stands still is not waited for.
                let last = match u128::from(*took) >= SETTLE_MAX.as_millis() {
                    true => last.settled,
                    false => last.written,
                };
                if let Some((last, promised)) = last
                    && last >= *offset
                {
                    let detail =
                        format!("{partition} was said to end at {offset}; {last} was acknowledged");
                    early.push(Finding::new(detail).promised(promised).seen(at));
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

    fn asked() -> Work {
        asked_by(1)
    }

    fn asked_by(by: u16) -> Work {
        let partition = at(0);
        Work::EndAsked { partition, by }
    }

    fn found(offset: i64, took: u64) -> Work {
        Work::EndFound {
            partition: at(0),
            by: 1,
            offset,
            took,
        }
    }

    #[test]
    fn an_end_before_what_was_acknowledged_is_found() {
        let verdict = |work| verdict(check, work, log(&[0, 1]));
        assert_eq!(verdict(vec![acknowledged(1, 1), asked(), found(1, 0)]), 1);
        assert_eq!(verdict(vec![acknowledged(1, 1), asked(), found(2, 0)]), 0);
        assert_eq!(verdict(vec![asked(), acknowledged(1, 1), found(1, 0)]), 0);
        let another = vec![asked(), acknowledged(1, 1), asked_by(2), found(1, 0)];
        assert_eq!(verdict(another), 0, "somebody else has asked since");
        let lost = vec![acknowledged(7, 1), asked(), found(1, 0)];
        assert_eq!(verdict(lost), 0, "another record is there now");
    }

    #[test]
    fn an_answer_that_took_long_may_leave_out_only_what_nobody_wanted_synced() {
        for (promise, findings) in [(Promise::Written, 0), (Promise::Durable, 1)] {
            let work = vec![
                promised(promise),
                acknowledged(1, 1),
                asked(),
                found(1, 1000),
            ];
            assert_eq!(verdict(check, work, log(&[0, 1])), findings, "{promise:?}");
        }
    }
}
