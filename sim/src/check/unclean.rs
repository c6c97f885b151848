//! Decides which events an unclean election exempts, for each kind of invariant.
//!
//! The election gives up one partition's records from one offset on. Records that are sent after it
//! are as safe as any other, and no other partition or liveness check is affected.

use std::collections::{BTreeMap, BTreeSet};

use super::History;
use crate::event::{Contents, RecordId, TopicPartition, WorkloadEvent as E};

/// These ignore the records that the election may have lost.
const OF_RECORDS: [&str; 8] = [
    "lost_write",
    "duplicate_write",
    "reordered_write",
    "vanished_read",
    "inconsistent_offset",
    "incomplete_leader",
    "stale_end_offset",
    "early_deletion",
];
/// These ignore the offsets that may be used twice.
const OF_POSITIONS: [&str; 5] = [
    "skipped_read",
    "unconsumed_record",
    "wrong_timestamp_lookup",
    "commit_regression",
    "log_start_regression",
];
/// These hold only until the offsets topic loses records.
pub(super) const OF_GROUPS: [&str; 4] = [
    "commit_regression",
    "stale_commit",
    "double_owner",
    "overlapping_owner",
];

#[derive(Debug)]
pub(super) struct Election<'a> {
    index: usize,
    partition: &'a TopicPartition,
    offset: i64,
    /// The offsets from `offset` up to here may be used twice.
    end: i64,
}

impl<'a> Election<'a> {
    pub(super) fn all(work: &[&'a E]) -> Vec<Self> {
        let election = |(index, event): (usize, &&'a E)| match event {
            E::UncleanElection {
                partition,
                offset,
                end,
            } => Some(Self {
                index,
                partition,
                offset: *offset,
                end: *end,
            }),
            _ => None,
        };
        work.iter().enumerate().filter_map(election).collect()
    }

    fn is_of(&self, partition: &TopicPartition) -> bool {
        (self.partition.name(), self.partition.partition) == (partition.name(), partition.partition)
    }
}

/// Decides for one event after another whether it is exempt.
struct Exemptions<'a, 'b> {
    elections: &'b [Election<'a>],
    /// Otherwise the invariant is one of [`OF_POSITIONS`].
    of_records: bool,
    /// When each record was sent, and each partition's last deletion requested.
    sent: BTreeMap<(&'a TopicPartition, RecordId), usize>,
    deletions: BTreeMap<&'a TopicPartition, usize>,
    /// The offsets that a group may have committed.
    commits: BTreeSet<(&'a TopicPartition, i64)>,
}

impl<'a> Exemptions<'a, '_> {
    fn covers(&mut self, index: usize, event: &'a E) -> bool {
        let Some(partition) = event.partition() else {
            return false;
        };
        let mut elections = self.elections.iter().filter(|it| it.is_of(partition));
        let is_before = |since: Option<&usize>, election: &Election<'_>| {
            since.is_none_or(|since| *since < election.index)
        };
        let (record, offset) = match event {
            E::Sent { record, .. } => {
                self.sent.insert((partition, *record), index);
                return false;
            }
            E::DeletionAsked { .. } => {
                self.deletions.insert(partition, index);
                return false;
            }
            E::CommitSent { offset, .. } => {
                self.commits.insert((partition, *offset));
                return false;
            }
            // The new leader may also lack a deletion.
            E::Deleted { .. } => {
                return elections.any(|it| is_before(self.deletions.get(partition), it));
            }
            // A committed offset beyond the new log is reset.
            E::Resumed { .. } => {
                return elections.any(|it| {
                    let next = self.commits.range((partition, it.offset + 1)..).next();
                    it.index < index
                        && next.is_some_and(|commit| commit.0 == partition && commit.1 <= it.end)
                });
            }
            E::Acknowledged { record, offset, .. } => (record, offset.unwrap_or(i64::MAX)),
            E::Read {
                offset,
                contents: Contents::Whole(record),
                ..
            }
            | E::Final {
                offset,
                contents: Contents::Whole(record),
                ..
            } => (record, *offset),
            _ => return false,
        };
        elections.any(|it| {
            offset >= it.offset
                && match self.of_records {
                    true => is_before(self.sent.get(&(partition, *record)), it),
                    false => offset < it.end,
                }
        })
    }
}

/// The history that `invariant` judges. `None` if nothing is exempt.
pub(super) fn without_exempt_events<'a>(
    history: &History<'a>,
    invariant: &str,
) -> Option<History<'a>> {
    let elections = Some(&history.elections).filter(|it| !it.is_empty())?;
    let of_offsets = elections.iter().find(|it| {
        it.partition.name() == crate::settings::OFFSETS && OF_GROUPS.contains(&invariant)
    });
    let (of_records, of_positions) = (
        OF_RECORDS.contains(&invariant),
        OF_POSITIONS.contains(&invariant),
    );
    if of_offsets.is_none() && !of_records && !of_positions {
        return None;
    }
    let mut exemptions = Exemptions {
        elections,
        of_records,
        sent: BTreeMap::new(),
        deletions: BTreeMap::new(),
        commits: BTreeSet::new(),
    };
    let events = history
        .work
        .iter()
        .copied()
        .enumerate()
        .take(of_offsets.map_or(usize::MAX, |it| it.index));
    Some(History::new(
        events
            .filter(|(index, it)| !exemptions.covers(*index, it))
            .map(|it| it.1),
    ))
}

#[cfg(test)]
mod tests {
    use super::{
        super::{check, fixture::*},
        *,
    };

    fn violated(events: &[E]) -> Vec<&'static str> {
        let work = [events, &log(&[])].concat();
        check(&History::new(&work))
            .iter()
            .map(|it| it.invariant)
            .collect()
    }

    #[test]
    fn election_excuses_only_earlier_records_of_its_partition_from_its_offset_on() {
        let election = |partition, offset| E::UncleanElection {
            partition: topic_partition(partition),
            offset,
            end: 1,
        };
        let E::Acknowledged {
            record, partition, ..
        } = acknowledged(0, 0)
        else {
            unreachable!()
        };
        let sent = || E::Sent {
            record,
            partition: partition.clone(),
            timestamp: 0,
        };
        assert!(violated(&[sent(), acknowledged(0, 0), election(0, 0)]).is_empty());
        assert!(violated(&[sent(), election(0, 0), acknowledged(0, 0)]).is_empty());
        for events in [
            [sent(), acknowledged(0, 0), election(1, 0)],
            [sent(), acknowledged(0, 0), election(0, 1)],
            [election(0, 0), sent(), acknowledged(0, 0)],
        ] {
            assert_eq!(violated(&events), ["lost_write"]);
        }
        assert_eq!(
            violated(&[election(0, 0), E::Stuck(String::new())]),
            ["stuck_operation"]
        );
    }

    #[test]
    fn consumer_may_skip_only_the_offsets_that_were_used_twice() {
        let skips = |offsets: &[u64]| {
            let election = E::UncleanElection {
                partition: topic_partition(0),
                offset: 1,
                end: 3,
            };
            let reads = offsets.iter().map(|it| read(it.cast_signed(), *it));
            let work = [election].into_iter().chain(reads);
            let work = Vec::from_iter(work.chain(log(&[0, 1, 2, 3, 4])));
            let violations = check(&History::new(&work));
            violations.iter().any(|it| it.invariant == "skipped_read")
        };
        assert!(!skips(&[0, 3, 4]));
        assert!(skips(&[0, 4]));
    }
}
