//! Decides which invariants a history can prove or disprove.
//!
//! A checker finds no violation in a history that lacks the events that it reads. That is not a
//! pass, so a summary lists the invariants that had something to check.

use super::{History, INVARIANTS};
use crate::{
    comparisons::Comparisons,
    event::{DeliveryGuarantee as Guarantee, WorkloadEvent as E},
};

/// How many events each of [`INVARIANTS`] judges in `history`.
pub(crate) fn comparisons(history: &History<'_>, is_simulated: bool) -> Comparisons {
    let count = |name: &'static str| {
        let filtered = history.without_exempt_events(name);
        if filtered.is_some() && name == "stuck_operation" {
            return None;
        }
        let events = &filtered.as_ref().unwrap_or(history).work;
        let count = judged_events(name, events, is_simulated)?;
        (count > 0).then_some((name, count as u64))
    };
    INVARIANTS.iter().filter_map(|it| count(it.name)).collect()
}

/// The number of events that the checker of `invariant` judges, or 0 if `events` lack what it
/// compares them with. `None` for an unknown invariant.
fn judged_events(invariant: &str, events: &[&E], is_simulated: bool) -> Option<usize> {
    macro_rules! count {
        ($($kind:ident)|+) => {
            events.iter().filter(|event| matches!(event, $(E::$kind { .. })|+)).count()
        };
    }
    let has = |is_match: &dyn Fn(&E) -> bool| events.iter().any(|it| is_match(it));
    let has_producer =
        |kind| has(&|it| matches!(it, E::ProducerBegan { promise, .. } if *promise == kind));
    let has_owner = || has(&|it| matches!(it, E::Assigned { generation, .. } if *generation >= 0));
    let has_log = || count!(FinalEnd) > 0;
    let (judged, is_comparable) = match invariant {
        "lost_write" => {
            let is_durable = has_producer(Guarantee::Once) || has_producer(Guarantee::Durable);
            (count!(Acknowledged), is_durable && has_log())
        }
        "duplicate_write" | "reordered_write" => {
            (count!(Final), has_producer(Guarantee::Once) && has_log())
        }
        "corrupt_record" => (count!(Read | Final), true),
        "vanished_read" | "skipped_read" => (count!(Read), has_log()),
        "inconsistent_offset" => (count!(Read), true),
        "offset_gap" => (count!(Final | FinalEnd), has_log()),
        "undetected_truncation" | "unconsumed_record" => {
            (count!(Final), count!(Assigned) > 0 && has_log())
        }
        "commit_regression" => (count!(CommitFound), count!(CommitAcknowledged) > 0),
        "stale_commit" => (count!(CommitAcknowledged), has_owner()),
        "double_owner" | "overlapping_owner" => (count!(Assigned), has_owner()),
        "spurious_rebalance" => (1, has(&|it| matches!(it, E::Quiet(true)))),
        "non_durable_log" => (count!(AgainEnd), has_log()),
        "log_start_regression" => (count!(Deleted | AgainStart), has_log()),
        "early_deletion" => {
            let has_age = has(&|it| matches!(it, E::Retained { ms: Some(_), .. }));
            (
                count!(Retained),
                has_age && has_log() || count!(FinalSize) > 0,
            )
        }
        "overdue_deletion" => (count!(FinalSize), count!(Retained) > 0),
        "wrong_timestamp_lookup" => (count!(TimeFound), has_log()),
        "stale_end_offset" => (count!(EndFound), has_log()),
        "out_of_order_response" => (count!(Answered), true),
        // The simulator's own clients inspect every fetch response, and record only the wrong ones.
        "unrequested_batch" => (count!(Read), is_simulated),
        "invalid_index" => (count!(FilesRead), true),
        "invalid_producer_snapshot" => (snapshots_read(events), true),
        "replica_divergence" | "under_replicated_partition" => (count!(ReplicasRead), true),
        "incomplete_maximal_isr" => (count!(InSyncKnown), true),
        "double_leader" => (count!(LeaderKnown | ControllerKnown), true),
        "incomplete_leader" => (count!(LeaderKnown), true),
        "metadata_divergence" => (count!(MetadataApplied), true),
        "unknown_server_error" => (count!(Sent), true),
        "stale_fetch_session" => (count!(NewsKnown), true),
        "stuck_operation" => (1, !events.is_empty()),
        _ => return None,
    };
    Some(if is_comparable { judged } else { 0 })
}

fn snapshots_read(events: &[&E]) -> usize {
    let snapshots = |event: &&E| match event {
        E::FilesRead { stored, .. } => stored.snapshots.len(),
        _ => 0,
    };
    events.iter().map(snapshots).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::{Contents, RecordId, TopicPartition};

    /// A record is acknowledged, and the final read finds it.
    fn history() -> Vec<E> {
        let partition = TopicPartition {
            topic: "t".into(),
            partition: 0,
        };
        let record = RecordId {
            producer: 1,
            sequence: 0,
        };
        vec![
            E::ProducerBegan {
                producer: 1,
                promise: Guarantee::Once,
            },
            E::Acknowledged {
                record,
                partition: partition.clone(),
                offset: Some(0),
            },
            E::Final {
                partition: partition.clone(),
                offset: 0,
                timestamp: 0,
                contents: Contents::Whole(record),
            },
            E::FinalEnd {
                partition,
                offset: 1,
            },
        ]
    }

    fn checked_in(events: &[E]) -> Vec<&'static str> {
        comparisons(&History::new(events), false)
            .into_keys()
            .collect()
    }

    #[test]
    fn every_invariant_has_a_rule_and_an_empty_history_checks_none() {
        for name in INVARIANTS.iter().map(|it| it.name) {
            assert_eq!(judged_events(name, &[], true), Some(0), "{name}");
        }
    }

    #[test]
    fn lost_write_is_checked_only_if_the_final_read_is_complete() {
        let history = history();
        assert!(checked_in(&history).contains(&"lost_write"));
        assert!(!checked_in(&history).contains(&"vanished_read"));
        assert!(!checked_in(&history[..3]).contains(&"lost_write"));
    }

    #[test]
    fn reported_damage_leaves_only_the_invariants_that_are_never_exempt() {
        for partition in [None, history()[1].partition().cloned()] {
            let (what, how) = (String::new(), String::new());
            let damage = vec![E::Damaged { what }, E::DamageTold { partition, how }];
            let history = [damage, history()].concat();
            assert_eq!(checked_in(&history), ["corrupt_record"]);
        }
    }
}
