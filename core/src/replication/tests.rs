use alloc::{vec, vec::Vec};
use core::time::Duration;

use proptest::prelude::*;

use super::*;

const NOW: Instant = Instant(0);
const IN_SYNC: Policy = Policy::InSyncSet {
    lag_max: Duration::from_secs(30),
};

#[test]
fn single_replica_high_watermark_is_its_durable_end() {
    let mut log = Replication::new(1, IN_SYNC, -1, 0);
    log.lead(NOW, 0, &[(1, true)], 10, 12).unwrap();
    assert_eq!(log.high_watermark(), 10);
    assert_eq!(log.on_durable_end(NOW, 1, 12, 12), Some(12));
    assert_eq!(log.on_durable_end(NOW, 1, 12, 12), None);
}

#[test]
fn high_watermark_follows_the_slowest_isr_member_only() {
    let mut log = Replication::new(1, IN_SYNC, 4, 0);
    log.lead(NOW, 5, &[(1, true), (2, true), (3, false)], 10, 10)
        .unwrap();
    assert_eq!(log.high_watermark(), 0);
    assert_eq!(log.on_durable_end(NOW, 2, 7, 10), Some(7));
    log.lead(NOW, 5, &[(1, true), (2, false), (3, false)], 10, 10)
        .unwrap();
    assert_eq!(log.high_watermark(), 10);
}

#[test]
fn follower_lag_is_measured_from_the_leader_high_watermark() {
    let mut log = Replication::new(1, IN_SYNC, 4, 0);
    log.follow(5, 2).unwrap();
    log.on_leader_high_watermark(12, 7);
    assert_eq!((log.lag(7), log.lag(12), log.lag(15)), (5, 0, 0));
    log.lead(NOW, 6, &[(1, true), (2, true)], 7, 7).unwrap();
    assert_eq!(log.lag(7), 0);
}

#[test]
fn new_broker_epoch_resets_the_follower_end_offset() {
    let mut log = Replication::new(1, IN_SYNC, 4, 0);
    log.lead(NOW, 5, &[(1, true), (2, true)], 10, 20).unwrap();
    log.on_replica_fetch(2, 0, 7, NOW);
    assert_eq!(log.on_durable_end(NOW, 2, 20, 20), Some(10));
    // The broker restarted and lost its unsynced records.
    log.on_replica_fetch(2, 0, 8, NOW);
    log.on_durable_end(NOW, 2, 12, 20);
    assert_eq!(log.on_durable_end(NOW, 1, 20, 20), Some(12));
}

#[test]
fn replica_below_the_epoch_start_offset_has_not_caught_up() {
    let mut log = Replication::new(1, IN_SYNC, 4, 0);
    let members = [(1, true), (2, true), (3, false)];
    log.lead(NOW, 5, &members, 10, 10).unwrap();
    log.on_durable_end(NOW, 2, 4, 10);
    log.on_durable_end(NOW, 3, 7, 10);
    assert_eq!(log.high_watermark(), 4);
    assert!(!log.has_caught_up(3, 0));
    log.on_durable_end(NOW, 3, 10, 10);
    assert!(log.has_caught_up(3, 0));
}

#[test]
fn replica_removed_from_the_isr_must_fetch_again_to_catch_up() {
    let mut log = Replication::new(1, IN_SYNC, 4, 0);
    log.lead(NOW, 5, &[(1, true), (2, true)], 10, 10).unwrap();
    log.on_durable_end(NOW, 2, 10, 10);
    log.lead(NOW, 5, &[(1, true), (2, false)], 10, 10).unwrap();
    assert!(!log.has_caught_up(2, 0), "the replica may be down");
    log.on_durable_end(NOW, 2, 10, 10);
    assert!(log.has_caught_up(2, 0));
}

#[test]
fn replica_below_the_leader_log_start_has_not_caught_up() {
    let mut log = Replication::new(1, IN_SYNC, 4, 0);
    log.lead(NOW, 5, &[(1, true), (2, false)], 10, 10).unwrap();
    log.on_replica_fetch(2, 0, 7, NOW);
    log.on_durable_end(NOW, 2, 10, 10);
    assert!(!log.has_caught_up(2, 6));
    log.on_replica_fetch(2, 6, 7, NOW);
    assert!(log.has_caught_up(2, 6));
}

#[test]
fn leadership_is_confirmed_when_all_eligible_replicas_have_fetched() {
    let at = |seconds| NOW.after(Duration::from_secs(seconds));
    let mut log = Replication::new(1, IN_SYNC, 4, 0);
    log.lead(at(1), 5, &[(1, true), (2, true), (3, false)], 10, 10)
        .unwrap();
    assert!(
        !log.is_leadership_confirmed_since(at(0)),
        "2 has not fetched yet"
    );
    let report = |log: &mut Replication, replica, sent_after, read| {
        log.on_replica_fetch(replica, 0, 7, sent_after);
        log.on_durable_end(read, replica, 7, 10);
    };
    report(&mut log, 2, at(2), at(9));
    assert!(log.is_leadership_confirmed_since(at(1)));
    assert!(
        !log.is_leadership_confirmed_since(at(2)),
        "2 may have been elected after sending the fetch"
    );
    report(&mut log, 3, at(3), at(9));
    assert!(
        !log.is_leadership_confirmed_since(at(2)),
        "3 is not eligible"
    );
    log.lead(at(3), 5, &[(1, true), (2, false), (3, false)], 10, 10)
        .unwrap();
    assert!(
        log.is_leadership_confirmed_since(at(9)),
        "no other replica is eligible"
    );
}

#[test]
fn majority_commits_only_with_a_record_of_the_current_epoch() {
    let mut log = Replication::new(1, Policy::Majority, 4, 3);
    log.lead(NOW, 5, &[(1, true), (2, true), (3, true)], 10, 10)
        .unwrap();
    assert_eq!(
        log.on_durable_end(NOW, 2, 10, 10),
        None,
        "offset 9 is of an older epoch"
    );
    log.on_durable_end(NOW, 1, 11, 11);
    assert_eq!(log.on_durable_end(NOW, 2, 11, 11), Some(11));
    assert_eq!(log.on_durable_end(NOW, 3, 4, 11), None);
}

#[test]
fn two_of_four_voters_do_not_commit() {
    let mut log = Replication::new(1, Policy::Majority, 4, 3);
    let members = [(1, true), (2, true), (3, true), (4, true)];
    log.lead(NOW, 5, &members, 10, 10).unwrap();
    log.on_durable_end(NOW, 1, 11, 11);
    assert_eq!(log.on_durable_end(NOW, 2, 11, 11), None);
    assert_eq!(log.on_durable_end(NOW, 3, 11, 11), Some(11));
}

#[test]
fn epochs_only_grow_and_have_one_leader() {
    let mut log = Replication::new(1, IN_SYNC, 7, 0);
    assert_eq!(
        log.follow(6, 2),
        Err(TransitionError::OldEpoch { current: 7, got: 6 })
    );
    log.follow(7, 2).unwrap();
    assert_eq!(
        log.follow(7, 3),
        Err(TransitionError::OtherLeader { epoch: 7 })
    );
    assert_eq!(
        log.lead(NOW, 7, &[], 0, 0),
        Err(TransitionError::OtherLeader { epoch: 7 })
    );
    log.lead(NOW, 8, &[], 0, 0).unwrap();
    log.detach(8).unwrap();
    assert_eq!((log.role(), log.epoch()), (Role::Unattached, 8));
    log.follow(9, 2).unwrap();
    assert_eq!(
        log.detach(9),
        Err(TransitionError::OtherLeader { epoch: 9 })
    );
}

#[test]
fn follower_high_watermark_never_passes_its_durable_end() {
    let mut log = Replication::new(1, IN_SYNC, 7, 0);
    log.follow(7, 2).unwrap();
    assert_eq!(log.on_leader_high_watermark(20, 15), Some(15));
    assert_eq!(log.on_durable_end(NOW, 1, 18, 18), Some(18));
    assert_eq!(log.on_durable_end(NOW, 1, 25, 25), Some(20));
    log.truncated(12);
    assert_eq!(log.high_watermark(), 12);
}

#[test]
fn lagging_lists_followers_past_the_lag_limit() {
    let mut log = Replication::new(1, IN_SYNC, 0, 0);
    log.lead(NOW, 1, &[(1, true), (2, true), (3, true)], 5, 5)
        .unwrap();
    let later = NOW.after(Duration::from_secs(31));
    log.on_durable_end(later, 2, 5, 5);
    assert_eq!(log.lagging(later).collect::<Vec<_>>(), vec![3]);
}

#[test]
fn follower_one_fetch_behind_is_not_lagging() {
    let mut log = Replication::new(1, IN_SYNC, 0, 0);
    log.lead(NOW, 1, &[(1, true), (2, true)], 0, 0).unwrap();
    let mut now = NOW;
    for second in 1..100 {
        now = now.after(Duration::from_secs(1));
        log.on_durable_end(now, 2, second - 1, second);
    }
    assert_eq!(log.lagging(now).count(), 0);
}

proptest! {
    #[test]
    fn high_watermark_is_monotonic_and_durable_on_enough_replicas(
        majority in any::<bool>(),
        reports in proptest::collection::vec((1..=5_i32, 0..50_i64), 1..60),
    ) {
        let policy = if majority { Policy::Majority } else { IN_SYNC };
        let mut log = Replication::new(1, policy, 0, 0);
        let members: Vec<_> = (1..=5).map(|id| (id, true)).collect();
        log.lead(NOW, 1, &members, 0, 0).unwrap();
        let mut before = 0;
        for (id, end) in reports {
            log.on_durable_end(NOW, id, end, 50);
            let high_watermark = log.high_watermark();
            prop_assert!(high_watermark >= before);
            before = high_watermark;
            let holding =
                log.replicas().iter().filter(|r| r.durable_end.unwrap_or(0) >= high_watermark).count();
            let needed = if majority { 3 } else { 5 };
            prop_assert!(holding >= needed);
        }
    }
}
