//! Each group timeout, tested just before and at its deadline.

use super::*;

const ONE_MS: Duration = Duration::from_millis(1);

/// Two members that have joined and have no assignment yet, the leader first.
fn joined_pair(f: &mut Fixture) -> [JoinResult; 2] {
    let tickets = [f.join("g", ""), f.join("g", "")];
    f.advance(DELAY + DELAY);
    let mut joined = tickets.map(|ticket| f.joined(ticket));
    joined.sort_by_key(|j| j.leader != j.member_id);
    joined
}

#[test]
fn a_new_group_waits_for_its_first_members() {
    let mut f = Fixture::new();
    let ticket = f.join("g", "");
    assert_eq!(f.shard.next_timer().unwrap().1, TimerReason::InitialDelay);
    f.advance(DELAY - ONE_MS);
    assert_eq!(f.response(ticket), None);
    f.advance(ONE_MS);
    assert_eq!(f.joined(ticket).generation_id, 1);
}

#[test]
fn initial_delay_is_extended_by_new_members_up_to_the_rebalance_timeout() {
    let mut f = Fixture::new();
    let mut last = None;
    // A member joins every second, which keeps extending the delay.
    for _ in 0..59 {
        last = Some(f.join("g", ""));
        f.advance(seconds(1));
        assert_eq!(f.response(last.unwrap()), None);
    }
    f.advance(seconds(1));
    assert_eq!(f.joined(last.unwrap()).generation_id, 1);
    assert_eq!(f.shard.groups()["g"].classic().unwrap().member_count(), 59);
}

#[test]
fn member_without_heartbeats_expires() {
    let mut f = Fixture::new();
    let members = f.stable("g", 1);
    f.advance(seconds(9));
    assert_eq!(f.heartbeat("g", &members[0]), Ok(()));
    f.advance(seconds(10) - ONE_MS);
    assert_eq!(f.state("g"), Some(GroupState::Stable));
    assert_eq!(f.shard.next_timer().unwrap().1, TimerReason::Session);
    f.advance(ONE_MS);
    assert_eq!(f.state("g"), Some(GroupState::Empty));
}

#[test]
fn members_do_not_expire_because_the_broker_stalled() {
    let mut f = Fixture::new();
    let members = f.stable("g", 2);
    // The timers fire before the queued requests are read.
    f.set_time(f.now.monotonic.after(seconds(60)));
    f.step(Input::Timer);
    f.advance(seconds(9));
    assert_eq!(f.heartbeat("g", &members[0]), Ok(()));
    // A member that has really failed expires one session timeout later.
    f.advance(seconds(1));
    assert_eq!(
        f.heartbeat("g", &members[1]),
        Err(GroupError::UnknownMemberId)
    );
}

#[test]
fn commit_renews_the_session() {
    let mut f = Fixture::new();
    let members = f.stable("g", 1);
    for n in 0..5 {
        f.advance(seconds(9));
        assert_eq!(f.commit("g", Some(&members[0]), n), Ok(()));
    }
    assert_eq!(f.state("g"), Some(GroupState::Stable));
}

#[test]
fn rebalance_removes_members_that_do_not_rejoin_in_time() {
    let mut f = Fixture::new();
    let members = f.stable("g", 2);
    let again = f.join("g", &members[0].member_id);
    // The other one sends heartbeats, but does not join.
    for _ in 0..11 {
        f.advance(seconds(5));
        assert_eq!(
            f.heartbeat("g", &members[1]),
            Err(GroupError::RebalanceInProgress)
        );
    }
    f.advance(seconds(5) - ONE_MS);
    assert_eq!(f.response(again), None);
    f.advance(ONE_MS);
    let joined = f.joined(again);
    assert_eq!((joined.generation_id, joined.members.len()), (2, 1));
    assert_eq!(
        f.heartbeat("g", &members[1]),
        Err(GroupError::UnknownMemberId)
    );
}

#[test]
fn a_leader_that_does_not_join_in_time_is_replaced() {
    let mut f = Fixture::new();
    let members = f.stable("g", 2);
    let changed = JoinGroup {
        protocols: alloc::vec![protocol("range", &["u"])],
        ..f.join_request("g", &members[1].member_id)
    };
    let ticket = f.send(Request::Join(changed));
    f.advance(seconds(10));
    let joined = f.joined(ticket);
    assert_eq!(joined.leader, members[1].member_id);
}

#[test]
fn unused_member_id_expires_after_the_session_timeout() {
    let mut f = Fixture::new();
    let request = JoinGroup {
        requires_member_id: true,
        ..f.join_request("g", "")
    };
    let ticket = f.send(Request::Join(request));
    let assigned_id = f.joined(ticket).member_id;
    f.advance(seconds(10) - ONE_MS);
    assert_eq!(f.state("g"), Some(GroupState::Empty));
    f.advance(ONE_MS);
    assert_eq!(f.state("g"), None);
    let ticket = f.join("g", &assigned_id);
    assert_eq!(f.joined(ticket).error, Some(GroupError::UnknownMemberId));
}

#[test]
fn a_rebalance_does_not_wait_for_an_id_that_is_not_used() {
    let mut f = Fixture::new();
    let members = f.stable("g", 1);
    let request = JoinGroup {
        requires_member_id: true,
        ..f.join_request("g", "")
    };
    f.send(Request::Join(request));
    let again = f.join("g", &members[0].member_id);
    assert_eq!(f.response(again), None);
    f.advance(seconds(10));
    assert_eq!(f.joined(again).generation_id, 2);
}

#[test]
fn new_member_is_removed_after_the_join_timeout() {
    let mut f = Fixture::new();
    let slow = JoinGroup {
        rebalance_timeout_ms: 3_600_000,
        ..f.join_request("g", "")
    };
    let ticket = f.send(Request::Join(slow));
    f.advance(DELAY);
    let first = f.sync_all("g", &[ticket])[0].clone();
    let new = f.join("g", "");
    for _ in 0..59 {
        f.advance(seconds(5));
        assert_eq!(
            f.heartbeat("g", &first),
            Err(GroupError::RebalanceInProgress)
        );
    }
    assert_eq!(f.response(new), None);
    f.advance(seconds(5));
    assert_eq!(f.joined(new).error, Some(GroupError::UnknownMemberId));
}

#[test]
fn members_that_do_not_sync_in_time_are_removed() {
    let mut f = Fixture::new();
    let [leader, follower] = joined_pair(&mut f);
    let waiting = f.sync("g", &follower, &[]);
    for _ in 0..11 {
        f.advance(seconds(5));
        assert_eq!(f.heartbeat("g", &leader), Ok(()));
    }
    assert_eq!(f.response(waiting), None);
    f.advance(seconds(5));
    assert_eq!(f.synced(waiting), Err(GroupError::RebalanceInProgress));
    assert_eq!(f.heartbeat("g", &leader), Err(GroupError::UnknownMemberId));
    let again = f.join("g", &follower.member_id);
    assert_eq!(f.joined(again).leader, follower.member_id);
}

#[test]
fn a_member_that_waits_for_its_assignment_needs_no_heartbeat() {
    let mut f = Fixture::new();
    let [leader, follower] = joined_pair(&mut f);
    let waiting = f.sync("g", &follower, &[]);
    for _ in 0..4 {
        f.advance(seconds(8));
        assert_eq!(f.heartbeat("g", &leader), Ok(()));
    }
    f.sync("g", &leader, &[(&follower.member_id, "mine")]);
    assert_eq!(f.synced(waiting), Ok("mine".into()));
    // Its session restarts with the response.
    f.advance(seconds(10) - ONE_MS);
    assert_eq!(f.heartbeat("g", &follower), Ok(()));
}

#[test]
fn assignment_timeout_fails_waiting_syncs_with_coordinator_not_available() {
    let mut f = Fixture::new();
    let [leader, follower] = joined_pair(&mut f);
    f.is_durable_at_once = false;
    let waiting = f.sync("g", &follower, &[]);
    f.sync("g", &leader, &[(&follower.member_id, "mine")]);
    let late = |generation| Input::AssignmentLate {
        group: "g".into(),
        generation,
    };
    f.step(late(leader.generation_id - 1));
    assert_eq!(f.response(waiting), None);
    f.step(late(leader.generation_id));
    let not_available = Err(GroupError::CoordinatorNotAvailable);
    assert_eq!(f.synced(waiting), not_available);
    // The member rediscovers the same coordinator, which was only slow.
    let again = f.join("g", &follower.member_id);
    assert_eq!(f.joined(again).generation_id, leader.generation_id);
    let again = f.sync("g", &follower, &[]);
    f.commit_all();
    assert_eq!(f.synced(again), Ok("mine".into()));
}

#[test]
fn loaded_members_get_a_full_session_timeout() {
    let mut f = Fixture::new();
    let members = f.stable("g", 2);
    f.advance(seconds(9));
    f.crash();
    f.advance(seconds(10) - ONE_MS);
    assert_eq!(f.heartbeat("g", &members[0]), Ok(()));
    f.advance(ONE_MS);
    assert_eq!(
        f.heartbeat("g", &members[0]),
        Err(GroupError::RebalanceInProgress)
    );
}

#[test]
fn zero_rebalance_timeout_waits_for_static_sessions_without_spinning() {
    let mut f = Fixture::new();
    let request = JoinGroup {
        group_instance_id: Some("a".into()),
        rebalance_timeout_ms: 0,
        ..f.join_request("g", "")
    };
    let static_join = f.send(Request::Join(request));
    let request = JoinGroup {
        rebalance_timeout_ms: -1,
        ..f.join_request("g", "")
    };
    let dynamic = f.send(Request::Join(request));
    f.advance(DELAY);
    let members = f.sync_all("g", &[static_join, dynamic]);
    let dynamic = members
        .iter()
        .find(|m| !m.member_id.starts_with("a-"))
        .unwrap();
    assert_eq!(f.leave("g", &dynamic.member_id), Ok(()));
    // Each step terminates, and the next deadline is always in the future.
    for _ in 0..100 {
        let due = f.shard.next_timer().unwrap().0;
        assert!(due > f.now.monotonic);
        f.set_time(due);
        f.step(Input::Timer);
    }
    assert_eq!(f.state("g"), Some(GroupState::PreparingRebalance));
    f.advance(seconds(10));
    assert_eq!(f.state("g"), Some(GroupState::Empty));
}
