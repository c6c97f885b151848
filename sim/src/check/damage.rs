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
//! * A report for one partition exempts that partition, and a report without a partition exempts
//!   all. Either waives liveness too: a producer cannot write to a partition that is permanently
//!   offline.
//! * After bit rot in known partitions, a truncation exempts only those.
//! * A corrupt record (bytes that no producer wrote, under a valid checksum) is never exempt.
//!   Neither are the other invariants in `NEVER_EXEMPT`, since record loss cannot explain their
//!   violation.
//!
//! A report of damage that no fault caused is a violation (see `corrupt_record`).

use std::collections::BTreeSet;

use super::History;
use crate::event::{TopicPartition, WorkloadEvent};

/// The invariants that are checked even after damage was reported.
pub(crate) const NEVER_EXEMPT: [&str; 5] = [
    "corrupt_record",
    "undetected_truncation",
    "replica_divergence",
    "double_leader",
    "metadata_divergence",
];

/// The scope of the broker's reports of injected damage.
#[derive(Debug, Default)]
struct ReportedDamage<'a> {
    anywhere: bool,
    partitions: BTreeSet<&'a TopicPartition>,
}

fn reported<'a>(work: &[&'a WorkloadEvent]) -> ReportedDamage<'a> {
    let mut reported = ReportedDamage::default();
    let mut injected = false;
    // The user partitions that faults have damaged, and the number of other faults.
    let (mut rotted, mut elsewhere) = (Vec::new(), 0);
    for event in work {
        match event {
            WorkloadEvent::Damaged { .. } => (injected, elsewhere) = (true, elsewhere + 1),
            WorkloadEvent::ReplicaRotted { partition }
                if injected && !partition.topic.starts_with("__") =>
            {
                rotted.push(partition);
                elsewhere -= 1;
            }
            WorkloadEvent::LogCut if elsewhere == 0 => reported.partitions.extend(&rotted),
            WorkloadEvent::LogCut
            | WorkloadEvent::DamageTold {
                partition: None, ..
            } if injected => reported.anywhere = true,
            WorkloadEvent::DamageTold {
                partition: Some(partition),
                ..
            } if injected => drop(reported.partitions.insert(partition)),
            _ => {}
        }
    }
    reported
}

/// The history without the events that reported damage exempts. `None` if nothing is exempt.
pub(super) fn without_exempt_events<'a>(history: &History<'a>) -> Option<History<'a>> {
    let reported = reported(&history.work);
    if reported.anywhere {
        return Some(History::new([]));
    }
    if reported.partitions.is_empty() {
        return None;
    }
    let remaining = history.work.iter().copied().filter(|work| {
        let is_exempt = work
            .partition()
            .is_some_and(|partition| reported.partitions.contains(partition));
        !is_exempt && !matches!(work, WorkloadEvent::Stuck(_))
    });
    Some(History::new(remaining))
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
        assert!(lost(vec![WorkloadEvent::LogCut]).is_empty());
        let rotted = |index| WorkloadEvent::ReplicaRotted {
            partition: topic_partition(index),
        };
        assert!(lost(vec![rotted(0), WorkloadEvent::LogCut]).is_empty());
        assert_eq!(lost(vec![rotted(1), WorkloadEvent::LogCut]), ["lost_write"]);
        assert_eq!(
            violated(
                vec![acknowledged(0, 0), rotted(0), reported(Some(0))],
                log(&[])
            ),
            ["lost_write"]
        );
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
