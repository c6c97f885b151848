//! Invariant: after one more power loss, the log has exactly the records of the final read.
//! Retention keeps running, so records below the new log start offset may be gone.

use std::collections::{BTreeMap, BTreeSet};

use super::{Finding, History};
use crate::event::{Contents, WorkloadEvent};

pub(super) const PROMISE: &str =
    "After one more power loss, the log has exactly the records of the final read.";

pub(super) fn check(history: &History<'_>) -> Vec<Finding> {
    let mut reread: BTreeMap<_, BTreeMap<i64, _>> = BTreeMap::new();
    let mut ended = BTreeMap::new();
    let mut starts = BTreeMap::new();
    for (index, work) in history.work.iter().enumerate() {
        match work {
            WorkloadEvent::Again {
                partition,
                offset,
                contents,
            } => {
                reread
                    .entry(partition)
                    .or_default()
                    .insert(*offset, (*contents, index));
            }
            WorkloadEvent::AgainStart { partition, offset } => {
                starts.insert(partition, *offset);
            }
            WorkloadEvent::AgainEnd { partition, .. } => {
                reread.entry(partition).or_default();
                ended.insert(partition, index);
            }
            _ => {}
        }
    }
    let mut findings = Vec::new();
    for (partition, now) in &reread {
        let (Some(end), Some(before)) = (ended.get(partition), history.logs.get(partition)) else {
            continue;
        };
        let start = match history.is_retained(partition) {
            true => starts.get(*partition).copied().unwrap_or(0),
            false => 0,
        };
        for offset in before.keys().chain(now.keys()).collect::<BTreeSet<_>>() {
            let (before, now) = (before.get(offset), now.get(offset));
            let seen = now.map_or(*end, |(_, index)| *index);
            let now = now.map(|(contents, _)| contents);
            if before != now && *offset >= start {
                let describe = |contents: Option<&Contents>| {
                    contents.map_or("nothing".to_owned(), ToString::to_string)
                };
                let (before, now) = (describe(before), describe(now));
                let detail = format!(
                    "{partition} at {offset} was {before} and is {now} after the final power loss"
                );
                let promised = history.final_read_index(partition, *offset);
                findings.push(Finding::new(detail).promised(promised).seen(seen));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::{super::fixture::*, check};
    use crate::event::{Contents, WorkloadEvent};

    #[test]
    fn log_that_changes_after_the_final_power_loss_is_reported() {
        let reread = |sequences: &[u64]| {
            let records =
                sequences
                    .iter()
                    .zip(0..)
                    .map(|(sequence, offset)| WorkloadEvent::Again {
                        partition: topic_partition(0),
                        offset,
                        contents: Contents::Whole(record(*sequence)),
                    });
            let end = WorkloadEvent::AgainEnd {
                partition: topic_partition(0),
                offset: sequences.len() as i64,
            };
            records.chain([end]).collect::<Vec<_>>()
        };
        assert_eq!(count_findings(check, log(&[0, 1]), reread(&[0, 1])), 0);
        assert_eq!(count_findings(check, log(&[0, 1]), reread(&[0])), 1);
        assert_eq!(count_findings(check, log(&[0, 1]), reread(&[0, 2])), 1);
        assert_eq!(count_findings(check, log(&[0]), reread(&[0, 1])), 1);
    }
}
