//! Decides which events an unclean election exempts, for each kind of invariant.
//!
//! The election gives up one partition's records from one offset on. Records that are sent after it
//! are as safe as any other, and no other partition or liveness check is affected.

use std::collections::BTreeMap;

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
}

impl<'a> Election<'a> {
    pub(super) fn all(work: &[&'a E]) -> Vec<Self> {
        let election = |(index, event): (usize, &&'a E)| match event {
            E::UncleanElection { partition, offset } => Some(Self {
                index,
                partition,
                offset: *offset,
            }),
            _ => None,
        };
        work.iter().enumerate().filter_map(election).collect()
    }

    fn is_of(&self, partition: &TopicPartition) -> bool {
        (self.partition.name(), self.partition.partition) == (partition.name(), partition.partition)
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
    let (mut sent, mut deletions) = (BTreeMap::<(_, RecordId), usize>::new(), BTreeMap::new());
    let mut is_exempt = |index: usize, event: &'a E| {
        let Some(partition) = event.partition() else {
            return false;
        };
        let is_lost = |offset: i64, since: Option<&usize>| {
            elections.iter().any(|it| {
                it.is_of(partition)
                    && offset >= it.offset
                    && since.is_none_or(|since| *since < it.index)
            })
        };
        let sent_at = |record: &RecordId| sent.get(&(partition, *record)).filter(|_| of_records);
        match event {
            E::Sent { record, .. } => drop(sent.insert((partition, *record), index)),
            E::DeletionAsked { .. } => drop(deletions.insert(partition, index)),
            E::Acknowledged { record, offset, .. } => {
                return is_lost(offset.unwrap_or(i64::MAX), sent_at(record));
            }
            E::Read {
                offset,
                contents: Contents::Whole(record),
                ..
            }
            | E::Final {
                offset,
                contents: Contents::Whole(record),
                ..
            } => {
                return is_lost(*offset, sent_at(record));
            }
            // The new leader may also lack a deletion.
            E::Deleted { .. } => return is_lost(i64::MAX, deletions.get(partition)),
            // A committed offset beyond the new log is reset.
            E::Resumed { .. } => {
                return elections
                    .iter()
                    .any(|it| it.is_of(partition) && it.index < index);
            }
            _ => {}
        }
        false
    };
    let events = history
        .work
        .iter()
        .copied()
        .enumerate()
        .take(of_offsets.map_or(usize::MAX, |it| it.index));
    Some(History::new(
        events
            .filter(|(index, it)| !is_exempt(*index, it))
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
}
