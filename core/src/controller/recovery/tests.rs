use alloc::vec;

use proptest::prelude::*;

use super::{choice::choose, *};

/// The summary of a log with one record for each of these epochs.
fn log(records: &[i32]) -> LogSummary {
    let mut epochs: Vec<(i32, i64)> = records.iter().copied().zip(0..).collect();
    epochs.dedup_by_key(|(epoch, _)| *epoch);
    LogSummary {
        start: 0,
        high_watermark: 0,
        end: records.len() as i64,
        epochs,
        is_intact: true,
        has_led: false,
    }
}

/// The same after a restart, with the records below `start` deleted.
fn log_from(records: &[i32], start: usize) -> LogSummary {
    let mut summary = log(&records[start..]);
    let start = start as i64;
    summary.epochs.iter_mut().for_each(|it| it.1 += start);
    (summary.start, summary.high_watermark, summary.end) = (start, start, summary.end + start);
    summary
}

/// Replica 0 was the last leader, and the first `complete` replicas were complete.
fn winner(knowledge: &[Knowledge<'_>], complete: i32, copies: usize) -> Option<i32> {
    let candidate = |(id, knowledge): (i32, &_)| Candidate {
        id,
        knowledge: *knowledge,
        was_complete: id < complete,
        is_last_leader: id == 0,
        has_last_epoch: false,
        is_electable: true,
    };
    choose(
        &(0..).zip(knowledge).map(candidate).collect::<Vec<_>>(),
        copies,
    )
}

#[test]
fn absent_replica_is_awaited_unless_two_complete_ones_have_reported() {
    use Knowledge::*;
    let (short, long) = (log(&[0]), log(&[0, 0]));
    assert_eq!(winner(&[Log(&short), Log(&long), Away], 2, 2), Some(1));
    for (third, complete) in [(Away, 1), (Away, 3), (RecentlyAway, 2), (Pending, 2)] {
        assert_eq!(winner(&[Log(&short), Log(&long), third], complete, 2), None);
    }
}

#[test]
fn log_with_a_disk_error_is_awaited_unless_two_complete_ones_have_reported() {
    use Knowledge::*;
    let (restored, other) = (log(&[0]), log(&[0, 0]));
    let replicas = [Log(&restored), Unreadable, Log(&other)];
    assert_eq!(winner(&replicas, 2, 2), None);
    assert_eq!(winner(&replicas, 3, 2), Some(2));
}

#[test]
fn lost_log_is_awaited_if_it_may_have_the_only_copy() {
    use Knowledge::*;
    let other = log(&[0]);
    let damaged = LogSummary {
        is_intact: false,
        ..log(&[0, 0])
    };
    for lost in [NoLog, Log(&damaged)] {
        let replicas = [lost, Log(&other), Log(&other)];
        assert_eq!(winner(&replicas, 1, 1), None);
        assert_eq!(winner(&replicas, 1, 2), Some(1));
        assert_eq!(winner(&replicas, 2, 1), Some(1));
    }
}

#[test]
fn kafka_broker_that_led_last_is_elected_unless_two_complete_logs_are_known() {
    use Knowledge::*;
    let (empty, some) = (log(&[]), log(&[0]));
    assert_eq!(winner(&[Silent, Away, Away], 1, 2), Some(0));
    assert_eq!(winner(&[Silent, Log(&some), Silent], 3, 2), Some(0));
    assert_eq!(winner(&[Silent, Log(&some), Log(&some)], 3, 2), Some(1));
    assert_eq!(winner(&[Log(&some), Silent, Silent], 3, 2), Some(0));
    assert_eq!(winner(&[Log(&empty), Silent, Silent], 3, 2), Some(1));
}

#[test]
fn unclean_election_takes_a_log_with_a_gap_only_if_no_other_has_those_records() {
    let intact = log(&[0; 3]);
    // A log that lost only its last records starts at 0.
    for (start, expected) in [(0, 0), (2, 1), (3, 1), (4, 0)] {
        let damaged = LogSummary {
            start,
            is_intact: false,
            ..log(&[0; 6])
        };
        let candidates = [(0, &damaged), (1, &intact)].map(|(id, log)| Candidate {
            id,
            knowledge: Knowledge::Log(log),
            was_complete: false,
            is_last_leader: false,
            has_last_epoch: false,
            is_electable: true,
        });
        assert_eq!(choice::longest(candidates.iter()), Some(expected));
    }
}

#[test]
fn deposed_leader_and_restored_follower_do_not_outvote_a_complete_replica() {
    use Knowledge::*;
    let (restored, current, deposed) = (log(&[0, 0]), log(&[0, 1]), log(&[0, 0, 0]));
    let replicas = [Log(&restored), Log(&current), Log(&deposed)];
    assert_eq!(winner(&replicas, 2, 1), None);
    assert_eq!(winner(&replicas, 3, 1), Some(2));
}

#[test]
fn stale_tail_does_not_restore_deleted_records() {
    use Knowledge::*;
    let (current, stale) = (
        LogSummary {
            start: 1,
            ..log(&[0, 0])
        },
        log(&[0, 0, 0]),
    );
    assert_eq!(
        winner(&[Log(&current), Log(&current), Log(&stale)], 2, 2),
        Some(0)
    );
}

#[test]
fn truncated_tail_does_not_replace_records_that_only_the_remote_log_has() {
    use Knowledge::*;
    let current = log_from(&[0, 1], 2);
    for older in [log(&[0, 0]), log(&[0, 0, 0])] {
        assert_eq!(
            winner(&[Log(&older), Log(&current), Log(&current)], 3, 2),
            Some(1)
        );
    }
}

#[test]
fn reports_have_these_bytes_and_a_truncated_one_is_dropped() {
    let report = |log| LogReport {
        leader_epoch: 7,
        log,
    };
    let reports = LogReports::from([
        ((Uuid([1; 16]), 2), report(None)),
        ((Uuid([1; 16]), 3), report(Some(log(&[5])))),
    ]);
    let mut field = log_reports_field(&reports);
    let expected: [&[u8]; 7] = [
        &[1; 16],
        &[0, 0, 0, 2, 0, 0, 0, 7, 0],
        &[1; 16],
        &[0, 0, 0, 3, 0, 0, 0, 7, 1, 1, 0],
        &[0; 23],
        &[1, 1, 0, 0, 0, 5],
        &[0; 8],
    ];
    assert_eq!(field.data, expected.concat());
    assert_eq!(
        report::decode(&[field.clone()])
            .unwrap()
            .collect::<LogReports>(),
        reports
    );
    for length in (0..field.data.len()).rev() {
        field.data.truncate(length);
        assert_eq!(
            report::decode(&[field.clone()]).unwrap().count(),
            usize::from(length >= 25)
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20_000))]

    /// Three replicas append, fetch, delete, leave the ISR and change their leader. Then one may
    /// return to an earlier state. No high watermark was checkpointed.
    #[test]
    fn winner_has_every_committed_record_that_two_honest_disks_hold(
        steps in prop::collection::vec((0..7, 0..3_usize), 0..30),
        min_isr in 1..=2_usize,
        restored in prop::option::of((0..3_usize, any::<prop::sample::Index>())),
        remembers_isr: bool,
    ) {
        let (mut logs, mut isr) = ([vec![], vec![], vec![]], [true; 3]);
        let (mut leader, mut epoch, mut committed) = (0, 0, vec![]);
        let mut starts = [0; 3];
        let mut history = vec![(logs.clone(), starts)];
        for (step, node) in steps {
            match step {
                0 | 1 => logs[leader].push(epoch),
                2 | 3 => (logs[node], isr[node]) = (logs[leader].clone(), true),
                4 if node != leader => isr[node] = false,
                5 if isr[node] => (leader, epoch) = (node, epoch + 1),
                6 if logs[node].starts_with(&committed) => starts[node] = committed.len(),
                _ => {}
            }
            let members: Vec<_> = (0..3).filter(|it| isr[*it]).collect();
            if members.len() >= min_isr && members.iter().all(|it| logs[*it] == logs[leader]) {
                committed = logs[leader].clone();
            }
            history.push((logs.clone(), starts));
        }
        if let Some((node, at)) = restored {
            while !logs.iter().all(|it| it.starts_with(&committed)) {
                committed.pop();
            }
            let (old_logs, old_starts) = at.get(&history);
            (logs[node], starts[node]) = (old_logs[node].clone(), old_starts[node]);
        }
        let summaries = [0, 1, 2].map(|id| log_from(&logs[id], starts[id]));
        let candidates = [0, 1, 2].map(|id| Candidate {
            id: id as i32,
            knowledge: Knowledge::Log(&summaries[id]),
            was_complete: id == leader || remembers_isr && isr[id],
            is_last_leader: id == leader,
            has_last_epoch: summaries[id].last_epoch() == Some(epoch),
            is_electable: true,
        });
        match choose(&candidates, min_isr) {
            Some(id) => prop_assert!(logs[id as usize].starts_with(&committed), "{id} of {candidates:?}"),
            None => prop_assert!(min_isr == 1 && (restored.is_some() || !candidates[leader].has_last_epoch)),
        }
    }
}
