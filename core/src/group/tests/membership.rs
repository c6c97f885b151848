//! JoinGroup, SyncGroup and LeaveGroup, without timeouts.

use super::*;

#[test]
fn new_member_must_rejoin_with_its_assigned_id() {
    let mut f = Fixture::new();
    let request = JoinGroup {
        requires_member_id: true,
        ..f.join_request("g", "")
    };
    let ticket = f.send(Request::Join(request.clone()));
    let assigned = f.joined(ticket);
    assert_eq!(assigned.error, Some(GroupError::MemberIdRequired));
    assert!(
        assigned.member_id.starts_with("client-00e8d4a5-1000-7000-"),
        "{}",
        assigned.member_id
    );
    assert_eq!(assigned.member_id.len(), "client-".len() + 36);

    let again = f.send(Request::Join(JoinGroup {
        member_id: assigned.member_id.clone(),
        ..request
    }));
    f.advance(DELAY);
    let joined = f.joined(again);
    assert_eq!((joined.error, joined.generation_id), (None, 1));
    assert_eq!(joined.member_id, assigned.member_id);
    assert_eq!(joined.leader, assigned.member_id);
}

#[test]
fn unknown_member_id_is_rejected() {
    let mut f = Fixture::new();
    let ticket = f.join("g", "unknown");
    assert_eq!(f.joined(ticket).error, Some(GroupError::UnknownMemberId));
    f.stable("g", 1);
    let ticket = f.join("g", "unknown");
    assert_eq!(f.joined(ticket).error, Some(GroupError::UnknownMemberId));
    assert_eq!(f.state("g"), Some(GroupState::Stable));
}

#[test]
fn only_the_leader_receives_the_member_list() {
    let mut f = Fixture::new();
    let members = f.stable("g", 3);
    assert_eq!(members[0].members.len(), 3);
    assert!(
        members[1..]
            .iter()
            .all(|m| m.members.is_empty() && m.leader == members[0].member_id)
    );
    assert!(
        members
            .iter()
            .all(|m| m.protocol_name == Some("range".into()))
    );
}

#[test]
fn the_protocol_that_most_members_prefer_wins() {
    let mut f = Fixture::new();
    let all: [&[&str]; 3] = [&["a", "b"], &["b", "a", "c"], &["b", "a"]];
    let tickets = all.map(|names| {
        let protocols = names.iter().map(|name| protocol(name, &["t"])).collect();
        let request = JoinGroup {
            protocols,
            ..f.join_request("g", "")
        };
        f.send(Request::Join(request))
    });
    f.advance(DELAY + DELAY);
    for ticket in tickets {
        assert_eq!(f.joined(ticket).protocol_name, Some("b".into()));
    }
}

#[test]
fn incompatible_protocol_or_type_is_rejected() {
    let mut f = Fixture::new();
    f.stable("g", 1);
    let other = alloc::vec![protocol("other", &["t"])];
    let outsiders = [
        JoinGroup {
            protocols: other,
            ..f.join_request("g", "")
        },
        JoinGroup {
            protocol_type: "connect".into(),
            ..f.join_request("g", "")
        },
        JoinGroup {
            protocols: Vec::new(),
            ..f.join_request("new", "")
        },
        JoinGroup {
            protocol_type: Str::new(),
            ..f.join_request("new", "")
        },
    ];
    for outsider in outsiders {
        let ticket = f.send(Request::Join(outsider));
        assert_eq!(
            f.joined(ticket).error,
            Some(GroupError::InconsistentGroupProtocol)
        );
    }
    assert_eq!(f.state("new"), None);
}

#[test]
fn empty_group_id_is_rejected() {
    let mut f = Fixture::new();
    let ticket = f.join("", "");
    assert_eq!(f.joined(ticket).error, Some(GroupError::InvalidGroupId));
    let no_member = JoinResult::default();
    let ticket = f.sync("", &no_member, &[]);
    assert_eq!(f.synced(ticket), Err(GroupError::InvalidGroupId));
    assert_eq!(f.heartbeat("", &no_member), Err(GroupError::InvalidGroupId));
    assert_eq!(f.leave("", "m"), Err(GroupError::InvalidGroupId));
    let delete = Request::OffsetDelete(OffsetDelete::default());
    let expected = Response::OffsetDelete(Err(GroupError::InvalidGroupId));
    assert_eq!(f.call(delete), expected);
}

#[test]
fn leaving_an_unknown_group_returns_a_result_per_member() {
    let mut f = Fixture::new();
    let members = ["a", "b"].map(|id| MemberIdentity {
        member_id: id.into(),
        group_instance_id: None,
    });
    let request = LeaveGroup {
        group_id: "none".into(),
        members: members.to_vec(),
    };
    let expected = members.map(|identity| (identity, Err(GroupError::UnknownMemberId)));
    assert_eq!(
        f.call(Request::Leave(request)),
        Response::Leave(Ok(expected.to_vec()))
    );
    assert_eq!(f.state("none"), None);
}

#[test]
fn session_timeout_out_of_range_is_rejected() {
    let mut f = Fixture::new();
    for session_timeout_ms in [-1, 5_999, 1_800_001] {
        let request = JoinGroup {
            session_timeout_ms,
            ..f.join_request("g", "")
        };
        let ticket = f.send(Request::Join(request));
        assert_eq!(
            f.joined(ticket).error,
            Some(GroupError::InvalidSessionTimeout)
        );
    }
    assert_eq!(f.state("g"), None);
}

#[test]
fn full_group_rejects_new_members() {
    let mut f = Fixture::with(GroupConfig {
        max_size: 2,
        ..GroupConfig::default()
    });
    let members = f.stable("g", 2);
    let third = f.join("g", "");
    assert_eq!(f.joined(third).error, Some(GroupError::GroupMaxSizeReached));
    assert_eq!(f.heartbeat("g", &members[0]), Ok(()));
}

#[test]
fn oversized_loaded_group_keeps_the_first_members_to_rejoin() {
    let mut f = Fixture::new();
    let members = f.stable("g", 3);
    f.config.max_size = 2;
    f.crash();
    assert_eq!(f.state("g"), Some(GroupState::PreparingRebalance));
    let tickets: Vec<Ticket> = members.iter().map(|m| f.join("g", &m.member_id)).collect();
    assert_eq!(
        f.joined(tickets[2]).error,
        Some(GroupError::GroupMaxSizeReached)
    );
    assert_eq!(
        f.joined(tickets[0]).generation_id,
        members[0].generation_id + 1
    );
    assert_eq!(f.joined(tickets[1]).error, None);
}

#[test]
fn a_follower_waits_for_the_leaders_assignment() {
    let mut f = Fixture::new();
    let tickets = [f.join("g", ""), f.join("g", "")];
    f.advance(DELAY + DELAY);
    let mut joined = tickets.map(|t| f.joined(t));
    joined.sort_by_key(|j| j.leader != j.member_id);
    let [leader, follower] = joined;
    let waiting = f.sync("g", &follower, &[]);
    assert_eq!(f.response(waiting), None);
    let ticket = f.sync(
        "g",
        &leader,
        &[(&follower.member_id, "mine"), ("stranger", "x")],
    );
    assert_eq!(f.synced(waiting), Ok("mine".into()));
    // The leader left itself out.
    assert_eq!(f.synced(ticket), Ok("".into()));
}

#[test]
fn assignment_is_distributed_only_once_durable() {
    let mut f = Fixture::new();
    let ticket = f.join("g", "");
    f.advance(DELAY);
    let leader = f.joined(ticket);
    f.is_durable_at_once = false;
    let first = f.sync("g", &leader, &[(&leader.member_id, "one")]);
    assert_eq!(
        (f.response(first), f.state("g")),
        (None, Some(GroupState::CompletingRebalance))
    );
    // The client retries with another assignment. The one in flight applies.
    let second = f.sync("g", &leader, &[(&leader.member_id, "two")]);
    assert_eq!(f.synced(first), Err(GroupError::RebalanceInProgress));
    f.commit_all();
    assert_eq!(f.synced(second), Ok("one".into()));
}

#[test]
fn failed_assignment_append_triggers_a_rebalance() {
    let mut f = Fixture::new();
    let ticket = f.join("g", "");
    f.advance(DELAY);
    let leader = f.joined(ticket);
    f.is_durable_at_once = false;
    for (failure, error) in [
        (
            AppendFailure::NotAvailable,
            GroupError::CoordinatorNotAvailable,
        ),
        (AppendFailure::NotLeader, GroupError::NotCoordinator),
        (AppendFailure::TooLarge, GroupError::UnknownServerError),
    ] {
        let now = JoinResult {
            generation_id: f.generation("g"),
            ..leader.clone()
        };
        let ticket = f.sync("g", &now, &[(&leader.member_id, "one")]);
        assert!(f.fail_one(failure));
        assert_eq!(f.synced(ticket), Err(error));
        assert_eq!(f.state("g"), Some(GroupState::PreparingRebalance));
        f.join("g", &leader.member_id);
        assert_eq!(f.state("g"), Some(GroupState::CompletingRebalance));
    }
}

#[test]
fn assignment_superseded_by_a_rebalance_is_not_distributed() {
    let mut f = Fixture::new();
    let ticket = f.join("g", "");
    f.advance(DELAY);
    let leader = f.joined(ticket);
    f.is_durable_at_once = false;
    let syncing = f.sync("g", &leader, &[(&leader.member_id, "one")]);
    f.join("g", "");
    assert_eq!(f.synced(syncing), Err(GroupError::RebalanceInProgress));
    f.commit_all();
    assert_eq!(f.state("g"), Some(GroupState::PreparingRebalance));
    let again = f.join("g", &leader.member_id);
    let joined = f.joined(again);
    assert_eq!(joined.generation_id, 2);
    let ticket = f.sync("g", &joined, &[]);
    f.commit_all();
    assert_eq!(f.synced(ticket), Ok("".into()));
}

#[test]
fn wrong_generation_or_unknown_member_is_rejected() {
    let mut f = Fixture::new();
    let members = f.stable("g", 1);
    let old = JoinResult {
        generation_id: 0,
        ..members[0].clone()
    };
    let outsider = JoinResult {
        member_id: "x".into(),
        ..members[0].clone()
    };
    assert_eq!(f.heartbeat("g", &old), Err(GroupError::IllegalGeneration));
    assert_eq!(
        f.heartbeat("g", &outsider),
        Err(GroupError::UnknownMemberId)
    );
    assert_eq!(
        f.heartbeat("none", &outsider),
        Err(GroupError::UnknownMemberId)
    );
    let ticket = f.sync("g", &old, &[]);
    assert_eq!(f.synced(ticket), Err(GroupError::IllegalGeneration));
    let ticket = f.sync("g", &outsider, &[]);
    assert_eq!(f.synced(ticket), Err(GroupError::UnknownMemberId));
    let ticket = f.sync("none", &outsider, &[]);
    assert_eq!(f.synced(ticket), Err(GroupError::UnknownMemberId));
    assert_eq!(f.leave("g", "x"), Err(GroupError::UnknownMemberId));
    assert_eq!(f.leave("none", "x"), Err(GroupError::UnknownMemberId));
}

#[test]
fn sync_with_another_protocol_is_rejected() {
    let mut f = Fixture::new();
    let members = f.stable("g", 1);
    let sync = |kind: Option<&str>, name: Option<&str>| SyncGroup {
        group_id: "g".into(),
        generation_id: 1,
        member_id: members[0].member_id.clone(),
        protocol_type: kind.map(Str::from),
        protocol_name: name.map(Str::from),
        ..SyncGroup::default()
    };
    for (kind, name, fits) in [
        (Some("consumer"), Some("range"), true),
        (None, None, true),
        (Some("connect"), Some("range"), false),
        (Some("consumer"), Some("sticky"), false),
    ] {
        let Response::Sync(response) = f.call(Request::Sync(sync(kind, name))) else {
            panic!()
        };
        let expected = if fits {
            None
        } else {
            Some(GroupError::InconsistentGroupProtocol)
        };
        assert_eq!(response.err(), expected);
    }
}

#[test]
fn new_member_triggers_a_rebalance() {
    let mut f = Fixture::new();
    let members = f.stable("g", 2);
    let new = f.join("g", "");
    assert_eq!(f.response(new), None);
    assert_eq!(
        f.heartbeat("g", &members[0]),
        Err(GroupError::RebalanceInProgress)
    );
    let ticket = f.sync("g", &members[0], &[]);
    assert_eq!(f.synced(ticket), Err(GroupError::RebalanceInProgress));
    // Members may still commit during the join phase.
    assert_eq!(f.commit("g", Some(&members[0]), 7), Ok(()));
    let tickets = [
        new,
        f.join("g", &members[0].member_id),
        f.join("g", &members[1].member_id),
    ];
    let joined = f.sync_all("g", &tickets);
    assert!(joined.iter().all(|j| j.generation_id == 2));
    assert_eq!(
        f.commit("g", Some(&members[0]), 8),
        Err(GroupError::IllegalGeneration)
    );
}

#[test]
fn rejoining_a_stable_group_rebalances_only_for_the_leader_or_new_metadata() {
    let mut f = Fixture::new();
    let members = f.stable("g", 2);
    let same = f.join("g", &members[1].member_id);
    assert_eq!(f.joined(same).generation_id, 1);
    assert_eq!(f.state("g"), Some(GroupState::Stable));

    let changed = JoinGroup {
        protocols: alloc::vec![protocol("range", &["t", "u"])],
        ..f.join_request("g", &members[1].member_id)
    };
    let changed = f.send(Request::Join(changed));
    assert_eq!(f.response(changed), None);
    let leader = f.join("g", &members[0].member_id);
    f.sync_all("g", &[changed, leader]);

    // A rejoining leader triggers a rebalance, because topic metadata may have changed.
    f.join("g", &members[0].member_id);
    assert_eq!(f.state("g"), Some(GroupState::PreparingRebalance));
}

#[test]
fn retried_join_gets_the_same_response() {
    let mut f = Fixture::new();
    let ticket = f.join("g", "");
    f.advance(DELAY);
    let first = f.joined(ticket);
    let ticket = f.join("g", &first.member_id);
    assert_eq!(f.joined(ticket), first);
    assert_eq!(f.generation("g"), 1);
}

#[test]
fn retried_join_fails_the_earlier_waiting_request() {
    let mut f = Fixture::new();
    let members = f.stable("g", 2);
    let first = f.join("g", &members[0].member_id);
    let second = f.join("g", &members[0].member_id);
    assert_eq!(f.joined(first).error, Some(GroupError::RebalanceInProgress));
    f.join("g", &members[1].member_id);
    assert_eq!(f.joined(second).error, None);
}

#[test]
fn group_is_empty_after_its_last_member_leaves() {
    let mut f = Fixture::new();
    let members = f.stable("g", 2);
    assert_eq!(f.leave("g", &members[0].member_id), Ok(()));
    assert_eq!(f.state("g"), Some(GroupState::PreparingRebalance));
    assert_eq!(f.leave("g", &members[1].member_id), Ok(()));
    assert_eq!(f.state("g"), Some(GroupState::Empty));
    assert_eq!(f.generation("g"), 2);
    f.crash();
    assert_eq!(
        (f.state("g"), f.generation("g")),
        (Some(GroupState::Empty), 2)
    );
    assert_eq!(
        f.heartbeat("g", &members[0]),
        Err(GroupError::UnknownMemberId)
    );
}

#[test]
fn leaving_fails_the_members_waiting_join() {
    let mut f = Fixture::new();
    let members = f.stable("g", 2);
    let waiting = f.join("g", &members[0].member_id);
    assert_eq!(f.leave("g", &members[0].member_id), Ok(()));
    assert_eq!(f.joined(waiting).error, Some(GroupError::UnknownMemberId));
}

#[test]
fn group_is_removed_when_its_only_pending_member_leaves() {
    let mut f = Fixture::new();
    let request = JoinGroup {
        requires_member_id: true,
        ..f.join_request("g", "")
    };
    let ticket = f.send(Request::Join(request));
    let assigned = f.joined(ticket);
    assert_eq!(f.leave("g", &assigned.member_id), Ok(()));
    assert_eq!(f.state("g"), None);
}

#[test]
fn generation_wraps_to_one() {
    let mut f = Fixture::new();
    let members = f.stable("g", 1);
    let group = f.shard.groups_mut().get_mut(&"g".into()).unwrap();
    group.classic_mut().unwrap().generation = i32::MAX;
    let ticket = f.join("g", &members[0].member_id);
    assert_eq!(f.joined(ticket).generation_id, 1);
}

#[test]
fn long_client_id_yields_a_member_id_that_fits_a_record() {
    let mut f = Fixture::new();
    let request = f.join_request("g", "");
    let ticket = f.send_as(&"é".repeat(16_383), Request::Join(request));
    f.advance(DELAY);
    let joined = f.joined(ticket);
    assert!(joined.member_id.len() < 32_767);
    f.sync_all("g", &[ticket]);
}

#[test]
fn unload_fails_all_waiting_requests() {
    let mut f = Fixture::new();
    let members = f.stable("g", 2);
    let joining = f.join("g", &members[0].member_id);
    let ticket = f.join("h", "");
    f.advance(DELAY);
    let joined = f.joined(ticket);
    f.is_durable_at_once = false;
    let syncing = f.sync("h", &joined, &[]);
    let committing = f.send(Request::OffsetCommit(Fixture::commit_request("s", None, 1)));
    f.step(Input::Unload);
    assert_eq!(f.joined(joining).error, Some(GroupError::NotCoordinator));
    assert_eq!(f.synced(syncing), Err(GroupError::NotCoordinator));
    assert_eq!(f.committed(committing), Err(GroupError::NotCoordinator));
    assert_eq!(f.shard.next_timer(), None);
    f.commit_all();
    assert_eq!(
        f.heartbeat("g", &members[0]),
        Err(GroupError::NotCoordinator)
    );
}

#[test]
fn loading_shard_rejects_requests_but_accepts_heartbeats() {
    let mut f = Fixture::loading(GroupConfig::default());
    let ticket = f.join("g", "");
    assert_eq!(
        f.joined(ticket).error,
        Some(GroupError::CoordinatorLoadInProgress)
    );
    assert_eq!(
        f.commit("g", None, 1),
        Err(GroupError::CoordinatorLoadInProgress)
    );
    assert_eq!(f.heartbeat("g", &JoinResult::default()), Ok(()));
    let syncing = f.sync("g", &JoinResult::default(), &[]);
    assert_eq!(f.synced(syncing), Err(GroupError::RebalanceInProgress));
}

#[test]
fn group_emptied_before_its_first_record_is_durable_keeps_its_generation() {
    let mut f = Fixture::new();
    f.is_durable_at_once = false;
    let ticket = f.join("g", "");
    f.advance(DELAY);
    let member = f.joined(ticket).member_id;
    assert_eq!(f.leave("g", &member), Ok(()));
    assert_eq!(f.state("g"), Some(GroupState::Empty));
    assert_eq!(f.generation("g"), 2);
    f.commit_all();
    assert_eq!(f.generation("g"), 2);
    f.crash();
    assert_eq!(f.generation("g"), 2);
}

#[test]
fn group_emptied_before_its_first_record_is_removed_if_the_append_fails() {
    let mut f = Fixture::new();
    f.is_durable_at_once = false;
    let ticket = f.join("g", "");
    f.advance(DELAY);
    let member = f.joined(ticket).member_id;
    assert_eq!(f.leave("g", &member), Ok(()));
    assert!(f.fail_one(AppendFailure::NotAvailable));
    assert_eq!(f.state("g"), None);
}
