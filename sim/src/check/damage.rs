//! Decides which part of a history is checked after a fault has removed or corrupted durable data.
//!
//! A broker with a single copy cannot restore data that its disk has lost, but it must not serve
//! corruption as data. So **reported damage is exempt, and unreported damage is checked in full.**
//! These count as reports: a persistent error on reads of a partition, a batch whose checksum
//! fails, a log truncation that recovery reports, a broker that fails to start, and an empty disk,
//! which makes the broker a new one.
//!
//! * Without a report, every invariant applies. A log that is silently shorter or renumbered shows
//!   as a lost write, a vanished read or an inconsistent offset.
//! * A report for one partition exempts its records from the damaged offset on, and its consumers'
//!   positions from the time of the damage. The harness still requires a write to each of the
//!   others, and that the consumers read them to the end.
//! * A report for a partition of the offsets topic also ends the checks of groups.
//! * Damage to any other file can affect every partition. A truncation then exempts the records
//!   from its offset on, and a report without a partition exempts all from the time of the damage.
//! * A corrupt record (bytes that no producer wrote, under a valid checksum) is never exempt.
//!   Neither are the other invariants in `NEVER_EXEMPT`, since record loss cannot explain their
//!   violation.
//!
//! A report of damage that no fault caused is a violation (see `corrupt_record`).

use std::collections::BTreeMap;

use ottla::quorum::METADATA_PARTITION_DIR;

use super::{History, unclean::OF_GROUPS};
use crate::{
    event::{TopicPartition, WorkloadEvent},
    settings::OFFSETS,
};

/// The invariants that are checked even after damage was reported.
pub(crate) const NEVER_EXEMPT: [&str; 5] = [
    "corrupt_record",
    "undetected_truncation",
    "replica_divergence",
    "double_leader",
    "metadata_divergence",
];

/// These still judge the records below a damaged offset.
const OF_RECORDS: [&str; 5] = [
    "lost_write",
    "duplicate_write",
    "reordered_write",
    "vanished_read",
    "inconsistent_offset",
];

/// These also need a coordinator that can load its groups.
const OF_MEMBERS: [&str; 2] = ["unconsumed_record", "spurious_rebalance"];

/// The index of the event at which each partition was damaged, and the first damaged offset.
type Scopes<'a> = BTreeMap<&'a TopicPartition, (usize, i64)>;

/// The injected damage that the broker has reported. If that may be anywhere, the error is the
/// index of the first damage.
fn reported<'a>(work: &[&'a WorkloadEvent]) -> Result<Scopes<'a>, usize> {
    let (mut damaged, mut reported, mut unlocated) = (Scopes::new(), Vec::new(), Vec::new());
    for (index, event) in work.iter().enumerate() {
        let mut widen = |partition, since: usize, offset: i64| {
            let scope = damaged.entry(partition).or_insert((since, offset));
            *scope = (scope.0.min(since), scope.1.min(offset));
        };
        match event {
            WorkloadEvent::Damaged { .. } => unlocated.push(index),
            WorkloadEvent::DamageLocated { partition, offset } => {
                widen(partition, index, *offset);
                unlocated.pop();
            }
            // The ground truth reports the cuts that damage to the metadata can explain.
            WorkloadEvent::ReplicaCut { partition, .. }
                if partition.to_string() == METADATA_PARTITION_DIR => {}
            WorkloadEvent::DamageTold {
                partition: None, ..
            } if let Some(&first) = unlocated.first() => {
                return Err(damaged.values().map(|it| it.0).fold(first, usize::min));
            }
            WorkloadEvent::DamageTold {
                partition: None, ..
            } => reported.extend(damaged.keys().copied()),
            WorkloadEvent::DamageTold {
                partition: Some(partition),
                ..
            }
            | WorkloadEvent::ReplicaCut { partition, .. } => {
                if let Some(since) = unlocated.first() {
                    let offset = match event {
                        WorkloadEvent::ReplicaCut { offset, .. } => *offset,
                        _ => 0,
                    };
                    widen(partition, *since, offset);
                }
                reported.extend(damaged.contains_key(partition).then_some(partition));
            }
            _ => {}
        }
    }
    damaged.retain(|partition, _| reported.contains(partition));
    Ok(damaged)
}

/// The history that `invariant` judges. `None` if nothing is exempt.
pub(super) fn without_exempt_events<'a>(
    history: &History<'a>,
    invariant: &str,
) -> Option<History<'a>> {
    let scopes = match reported(&history.work) {
        Ok(scopes) => scopes,
        Err(first_damage) => {
            return Some(History::new(history.work[..first_damage].iter().copied()));
        }
    };
    let first_damage = scopes.values().map(|it| it.0).min()?;
    let needs_offsets = OF_GROUPS.contains(&invariant) || OF_MEMBERS.contains(&invariant);
    let of_offsets = scopes
        .iter()
        .filter(|it| it.0.name() == OFFSETS && needs_offsets);
    let end = of_offsets.map(|it| it.1.0).min().unwrap_or(usize::MAX);
    let is_exempt = |index: usize, event: &WorkloadEvent| {
        let Some(&(since, first)) = event.partition().and_then(|it| scopes.get(it)) else {
            return matches!(event, WorkloadEvent::Stuck(_)) && index > first_damage;
        };
        match event {
            _ if !OF_RECORDS.contains(&invariant) => index >= since,
            WorkloadEvent::Acknowledged { offset, .. } => offset.is_none_or(|it| it >= first),
            WorkloadEvent::Read { offset, .. }
            | WorkloadEvent::Final { offset, .. }
            | WorkloadEvent::Again { offset, .. } => *offset >= first,
            _ => false,
        }
    };
    let events = history.work.iter().copied().enumerate().take(end);
    let remaining = events.filter(|(index, it)| !is_exempt(*index, it));
    Some(History::new(remaining.map(|it| it.1)))
}

#[cfg(test)]
mod tests {
    use super::super::{History, check, fixture::*};
    use crate::event::{Contents, WorkloadEvent};

    fn violated(before: Vec<WorkloadEvent>, log: Vec<WorkloadEvent>) -> Vec<&'static str> {
        let work: Vec<WorkloadEvent> = before.into_iter().chain(log).collect();
        let found = check(&History::new(&work)).into_iter();
        found.map(|violation| violation.invariant).collect()
    }

    fn damaged() -> WorkloadEvent {
        WorkloadEvent::Damaged {
            what: "a bit".to_owned(),
        }
    }

    fn reported(partition: Option<i32>) -> WorkloadEvent {
        WorkloadEvent::DamageTold {
            partition: partition.map(topic_partition),
            how: "an error".to_owned(),
        }
    }

    #[test]
    fn shortened_log_is_a_violation_unless_the_damage_was_reported() {
        let lost = |more: Vec<WorkloadEvent>| {
            let before = [vec![acknowledged(0, 0), damaged()], more].concat();
            violated(before, log(&[]))
        };
        assert_eq!(lost(vec![]), ["lost_write"]);
        assert_eq!(lost(vec![reported(Some(1))]), ["lost_write"]);
        assert!(lost(vec![reported(Some(0))]).is_empty());
        assert!(lost(vec![reported(None)]).is_empty());
        let rotted = |index| WorkloadEvent::ReplicaRotted {
            partition: topic_partition(index),
        };
        let located = |index, offset| WorkloadEvent::DamageLocated {
            partition: topic_partition(index),
            offset,
        };
        let cut = |index| WorkloadEvent::ReplicaCut {
            partition: topic_partition(index),
            offset: 0,
        };
        assert!(lost(vec![located(0, 0), cut(0)]).is_empty());
        assert!(lost(vec![cut(0), WorkloadEvent::LogCut]).is_empty());
        let partition = crate::event::TopicPartition {
            topic: "__cluster_metadata".into(),
            partition: 0,
        };
        let cut_at = |partition, offset| WorkloadEvent::ReplicaCut { partition, offset };
        for events in [
            vec![cut_at(partition, 0)],
            vec![cut_at(topic_partition(0), 1)],
            vec![cut(1), WorkloadEvent::LogCut],
            vec![located(0, 1), cut(0)],
            vec![located(1, 0), cut(0), reported(None)],
            vec![located(0, 0), cut(1), WorkloadEvent::LogCut],
        ] {
            assert_eq!(lost(events), ["lost_write"]);
        }
        assert_eq!(
            violated(
                vec![acknowledged(0, 0), rotted(0), reported(Some(0))],
                log(&[])
            ),
            ["lost_write"]
        );
    }

    #[test]
    fn damaged_offsets_topic_excuses_no_record_and_no_earlier_operation() {
        let partition = crate::event::TopicPartition {
            topic: crate::settings::OFFSETS.into(),
            partition: 0,
        };
        let damage = vec![
            damaged(),
            WorkloadEvent::DamageLocated {
                partition: partition.clone(),
                offset: 0,
            },
            WorkloadEvent::ReplicaCut {
                partition,
                offset: 0,
            },
            WorkloadEvent::LogCut,
        ];
        let stuck = || vec![WorkloadEvent::Stuck(String::new())];
        let before = |events| violated([events, damage.clone()].concat(), log(&[]));
        assert_eq!(before(vec![acknowledged(0, 0)]), ["lost_write"]);
        assert_eq!(before(stuck()), ["stuck_operation"]);
        assert!(violated([damage.clone(), stuck()].concat(), log(&[])).is_empty());
    }

    #[test]
    fn report_without_a_partition_excuses_no_earlier_operation() {
        let stuck = || vec![WorkloadEvent::Stuck(String::new())];
        let damage = || vec![damaged(), reported(None)];
        let found = violated([stuck(), damage()].concat(), log(&[]));
        assert_eq!(found, ["stuck_operation"]);
        assert!(violated([damage(), stuck()].concat(), log(&[])).is_empty());
    }

    #[test]
    fn finding_names_its_event_in_the_whole_history() {
        let located = WorkloadEvent::DamageLocated {
            partition: topic_partition(0),
            offset: 0,
        };
        let mut other = acknowledged(1, 0);
        if let WorkloadEvent::Acknowledged { partition, .. } = &mut other {
            *partition = topic_partition(1);
        }
        let end = WorkloadEvent::FinalEnd {
            partition: topic_partition(1),
            offset: 0,
        };
        let work = [
            acknowledged(0, 0),
            damaged(),
            located,
            reported(Some(0)),
            other,
            end,
        ];
        let found = check(&History::new(&work));
        let lost = found
            .iter()
            .find(|it| it.invariant == "lost_write")
            .unwrap();
        assert_eq!((lost.promised, lost.seen), (Some(4), Some(5)));
    }

    #[test]
    fn corrupt_record_is_a_violation_even_if_damage_was_reported() {
        let changed = WorkloadEvent::Read {
            consumer: 1,
            partition: topic_partition(0),
            offset: 0,
            contents: Contents::Changed { digest: 1 },
        };
        let before = vec![damaged(), reported(None), changed];
        assert_eq!(violated(before, log(&[0])), ["corrupt_record"]);
    }

    #[test]
    fn damage_report_without_a_fault_is_a_violation() {
        assert_eq!(
            violated(vec![reported(Some(0))], log(&[])),
            ["corrupt_record"]
        );
        let late = vec![acknowledged(0, 0), reported(Some(0)), damaged()];
        assert!(violated(late, log(&[])).contains(&"lost_write"));
    }
}
