//! Committing, fetching, deleting and expiring offsets.

use alloc::collections::BTreeSet;

use super::*;
use crate::limits::GROUP_UNKNOWN_TOPIC_AGE;

const WEEK: Duration = seconds_const(7 * 24 * 3_600);
const TEN_MINUTES: Duration = seconds_const(600);

const fn seconds_const(n: u64) -> Duration {
    Duration::from_secs(n)
}

#[test]
fn commit_is_visible_and_acknowledged_only_once_durable() {
    let mut f = Fixture::new();
    assert_eq!(f.commit("g", None, 1), Ok(()));
    f.is_durable_at_once = false;
    let ticket = f.send(Request::OffsetCommit(Fixture::commit_request("g", None, 2)));
    assert_eq!(f.response(ticket), None);
    assert_eq!(f.durable("g"), 1);
    f.commit_all();
    assert_eq!((f.committed(ticket), f.fetch("g")), (Ok(()), 2));
}

/// Sends an OffsetFetch for all offsets without waiting for the response.
fn send_fetch(f: &mut Fixture, group: &str) -> Ticket {
    f.send(Request::OffsetFetch(OffsetFetch {
        group_id: group.into(),
        ..OffsetFetch::default()
    }))
}

fn fetched(f: &Fixture, ticket: Ticket) -> Option<Result<i64, GroupError>> {
    match f.response(ticket)? {
        Response::OffsetFetch(Ok(topics)) => {
            Some(Ok(topics.first().map_or(-1, |t| t.partitions[0].offset)))
        }
        Response::OffsetFetch(Err(error)) => Some(Err(*error)),
        other => panic!("{other:?}"),
    }
}

#[test]
fn fetch_waits_for_earlier_commits_in_flight() {
    let mut f = Fixture::new();
    f.is_durable_at_once = false;
    f.send(Request::OffsetCommit(Fixture::commit_request("g", None, 1)));
    f.send(Request::OffsetCommit(Fixture::commit_request("g", None, 2)));
    let both = send_fetch(&mut f, "g");
    let third = f.send(Request::OffsetCommit(Fixture::commit_request("g", None, 3)));
    let other = send_fetch(&mut f, "h");
    assert_eq!(fetched(&f, other), Some(Ok(-1)), "another group's");
    f.commit_one();
    assert_eq!(fetched(&f, both), None);
    f.commit_one();
    assert_eq!((fetched(&f, both), f.response(third)), (Some(Ok(2)), None));
    let last = send_fetch(&mut f, "g");
    assert!(f.fail_one(AppendFailure::NotAvailable));
    assert_eq!(fetched(&f, last), Some(Ok(2)));
}

#[test]
fn fetch_after_a_commit_that_lost_leadership_returns_not_coordinator() {
    let mut f = Fixture::new();
    f.is_durable_at_once = false;
    f.send(Request::OffsetCommit(Fixture::commit_request("g", None, 1)));
    let waiting = send_fetch(&mut f, "g");
    assert!(f.fail_one(AppendFailure::NotLeader));
    assert_eq!(fetched(&f, waiting), Some(Err(GroupError::NotCoordinator)));
}

#[test]
fn unload_fails_a_waiting_fetch() {
    let mut f = Fixture::new();
    f.is_durable_at_once = false;
    f.send(Request::OffsetCommit(Fixture::commit_request("g", None, 1)));
    let waiting = send_fetch(&mut f, "g");
    f.step(Input::Unload);
    assert_eq!(fetched(&f, waiting), Some(Err(GroupError::NotCoordinator)));
}

#[test]
fn metadata_too_long_for_a_record_is_rejected_regardless_of_the_setting() {
    let mut f = Fixture::with(GroupConfig {
        offset_metadata_max_bytes: 1 << 20,
        ..GroupConfig::default()
    });
    let mut request = Fixture::commit_request("g", None, 1);
    request.topics[0].partitions[0].metadata = Some("n".repeat(32_768).into());
    let ticket = f.send(Request::OffsetCommit(request));
    assert_eq!(f.committed(ticket), Err(GroupError::OffsetMetadataTooLarge));
}

#[test]
fn failed_commit_is_never_visible() {
    let mut f = Fixture::new();
    f.is_durable_at_once = false;
    for (failure, error) in [
        (
            AppendFailure::NotAvailable,
            GroupError::CoordinatorNotAvailable,
        ),
        (AppendFailure::NotLeader, GroupError::NotCoordinator),
        (AppendFailure::TooLarge, GroupError::UnknownServerError),
        (AppendFailure::Full, GroupError::NotCoordinator),
    ] {
        let ticket = f.send(Request::OffsetCommit(Fixture::commit_request("g", None, 2)));
        assert!(f.fail_one(failure));
        assert_eq!(
            (f.committed(ticket), f.fetch("g"), f.state("g")),
            (Err(error), -1, None)
        );
    }
}

#[test]
fn offset_keeps_its_leader_epoch_and_metadata_after_a_reload() {
    let mut f = Fixture::new();
    f.commit("", None, 42).unwrap();
    f.crash();
    let all = OffsetFetch {
        group_id: "".into(),
        topics: None,
        require_stable: true,
        member: None,
    };
    let Response::OffsetFetch(Ok(topics)) = f.call(Request::OffsetFetch(all)) else {
        panic!()
    };
    assert_eq!(topics.len(), 1);
    assert_eq!(topics[0].topic.name, "t");
    let expected = FetchedOffset {
        partition: 0,
        offset: 42,
        leader_epoch: 5,
        metadata: "note".into(),
        topic_id: Uuid::ZERO,
        error: None,
    };
    assert_eq!(topics[0].partitions, [expected]);
}

#[test]
fn oversized_metadata_fails_only_its_partition() {
    let mut f = Fixture::with(GroupConfig {
        offset_metadata_max_bytes: 4,
        ..GroupConfig::default()
    });
    let mut request = Fixture::commit_request("g", None, 1);
    let mut long = request.topics[0].partitions[0].clone();
    (long.partition, long.metadata) = (1, Some("notes".into()));
    request.topics[0].partitions.push(long);
    let ticket = f.send(Request::OffsetCommit(request.clone()));
    let Some(Response::OffsetCommit(Ok(results))) = f.response(ticket) else {
        panic!()
    };
    let expected = [(0, None), (1, Some(GroupError::OffsetMetadataTooLarge))];
    assert_eq!(results[0].partitions, expected);
    // As in Kafka, the limit counts UTF-16 code units, not UTF-8 bytes.
    request.topics[0].partitions.truncate(1);
    request.topics[0].partitions[0].metadata = Some("éééé".into());
    let ticket = f.send(Request::OffsetCommit(request));
    assert_eq!(f.committed(ticket), Ok(()));
}

#[test]
fn only_a_non_member_commit_creates_a_group() {
    let mut f = Fixture::new();
    let member = JoinResult {
        generation_id: 1,
        member_id: "m".into(),
        ..JoinResult::default()
    };
    let mut request = Fixture::commit_request("g", Some(&member), 1);
    for (knows, error) in [
        (false, GroupError::IllegalGeneration),
        (true, GroupError::GroupIdNotFound),
    ] {
        request.knows_group_id_not_found = knows;
        let ticket = f.send(Request::OffsetCommit(request.clone()));
        assert_eq!(f.committed(ticket), Err(error));
    }
    assert_eq!(f.commit("g", None, 1), Ok(()));
}

#[test]
fn group_with_members_accepts_only_their_commits() {
    let mut f = Fixture::new();
    let members = f.stable("g", 1);
    assert_eq!(f.commit("g", None, 1), Err(GroupError::UnknownMemberId));
    let outsider = JoinResult {
        member_id: "x".into(),
        ..members[0].clone()
    };
    assert_eq!(
        f.commit("g", Some(&outsider), 1),
        Err(GroupError::UnknownMemberId)
    );
    let old = JoinResult {
        generation_id: 0,
        ..members[0].clone()
    };
    assert_eq!(
        f.commit("g", Some(&old), 1),
        Err(GroupError::IllegalGeneration)
    );
    assert_eq!(f.commit("g", Some(&members[0]), 1), Ok(()));
    let again = f.join("g", &members[0].member_id);
    let joined = f.joined(again);
    assert_eq!(
        f.commit("g", Some(&joined), 2),
        Err(GroupError::RebalanceInProgress)
    );
}

#[test]
fn offset_does_not_apply_to_a_recreated_topic() {
    let mut f = Fixture::new();
    let mut request = Fixture::commit_request("g", None, 9);
    request.topics[0].topic.id = Uuid::from_parts(1, 1);
    f.send(Request::OffsetCommit(request));
    f.crash();
    for (id, offset) in [
        (Uuid::ZERO, 9),
        (Uuid::from_parts(1, 1), 9),
        (Uuid::from_parts(2, 2), -1),
    ] {
        let request = OffsetFetch {
            group_id: "g".into(),
            topics: Some(alloc::vec![(
                TopicName {
                    name: "t".into(),
                    id
                },
                alloc::vec![0]
            )]),
            require_stable: false,
            member: None,
        };
        let Response::OffsetFetch(Ok(topics)) = f.call(Request::OffsetFetch(request)) else {
            panic!()
        };
        assert_eq!(topics[0].partitions[0].offset, offset);
    }
}

#[test]
fn load_deletes_offsets_of_topics_deleted_without_a_coordinator() {
    let mut f = Fixture::new();
    for (topic, id) in [("old", 1), ("new", 2), ("unknown", 0), ("newest", 3)] {
        if topic == "newest" {
            // The previous coordinator may have known a topic that this one has not seen yet.
            f.advance(GROUP_UNKNOWN_TOPIC_AGE);
        }
        let mut request = Fixture::commit_request("g", None, 9);
        request.topics[0].topic = TopicName {
            name: topic.into(),
            id: Uuid::from_parts(0, id),
        };
        f.send(Request::OffsetCommit(request));
    }
    f.advance(Duration::from_millis(1));
    f.shard = GroupShard::new(f.config.clone());
    let known = BTreeSet::from([Uuid::from_parts(0, 2)]);
    f.step(Input::KnownTopics(known.into()));
    f.load_log();
    for _ in 0..2 {
        let topics: Vec<_> = f.shard.offsets().of("g").keys().cloned().collect();
        assert_eq!(topics, ["new", "newest", "unknown"]);
        f.crash();
    }
}

#[test]
fn topic_deletion_removes_offsets_including_those_in_flight() {
    let mut f = Fixture::new();
    f.commit("g", None, 1).unwrap();
    f.is_durable_at_once = false;
    f.send(Request::OffsetCommit(Fixture::commit_request("g", None, 2)));
    f.send(Request::OffsetCommit(Fixture::commit_request("h", None, 2)));
    f.step(Input::TopicsDeleted(alloc::vec![(
        "t".into(),
        Uuid::from_parts(1, 1)
    )]));
    f.commit_all();
    assert_eq!((f.state("g"), f.state("h")), (None, None));
    f.crash();
    assert_eq!((f.state("g"), f.state("h")), (None, None));
}

#[test]
fn topic_deletion_keeps_an_in_flight_commit_for_the_recreated_topic() {
    let mut f = Fixture::new();
    let commit = |offset, id| {
        let mut request = Fixture::commit_request("g", None, offset);
        request.topics[0].topic.id = Uuid::from_parts(id, id);
        Request::OffsetCommit(request)
    };
    f.call(commit(9, 1));
    f.is_durable_at_once = false;
    f.send(commit(3, 2));
    let deleted = ("t".into(), Uuid::from_parts(1, 1));
    f.step(Input::TopicsDeleted(alloc::vec![deleted]));
    f.commit_all();
    assert_eq!(f.durable("g"), 3);
}

#[test]
fn topic_deleted_during_loading_loses_its_offsets() {
    let mut f = Fixture::new();
    f.commit("g", None, 1).unwrap();
    f.shard = GroupShard::new(f.config.clone());
    for (offset, record) in f.log.clone() {
        f.step(Input::Loaded {
            record,
            offset,
            producer_id: None,
        });
    }
    f.step(Input::TopicsDeleted(alloc::vec![("t".into(), Uuid::ZERO)]));
    f.step(Input::LoadDone);
    assert_eq!(f.fetch("g"), -1);
}

fn delete(f: &mut Fixture, group: &str, topic: &str) -> Result<Option<GroupError>, GroupError> {
    let request = OffsetDelete {
        group_id: group.into(),
        topics: alloc::vec![(topic.into(), alloc::vec![0])],
    };
    match f.call(Request::OffsetDelete(request)) {
        Response::OffsetDelete(result) => result.map(|topics| topics[0].partitions[0].1),
        other => panic!("{other:?}"),
    }
}

#[test]
fn offsets_of_subscribed_topics_cannot_be_deleted() {
    let mut f = Fixture::new();
    assert_eq!(delete(&mut f, "g", "t"), Err(GroupError::GroupIdNotFound));
    let members = f.stable("g", 1);
    f.commit("g", Some(&members[0]), 1).unwrap();
    assert_eq!(
        delete(&mut f, "g", "t"),
        Ok(Some(GroupError::GroupSubscribedToTopic))
    );
    assert_eq!(delete(&mut f, "g", "other"), Ok(None));
    f.leave("g", &members[0].member_id).unwrap();
    assert_eq!(delete(&mut f, "g", "t"), Ok(None));
    assert_eq!(f.fetch("g"), -1);
    f.crash();
    assert_eq!(f.fetch("g"), -1);
}

#[test]
fn offsets_of_an_active_non_consumer_group_cannot_be_deleted() {
    let mut f = Fixture::new();
    let request = JoinGroup {
        protocol_type: "connect".into(),
        ..f.join_request("g", "")
    };
    let ticket = f.send(Request::Join(request));
    f.advance(DELAY);
    f.sync_all("g", &[ticket]);
    assert_eq!(delete(&mut f, "g", "t"), Err(GroupError::NonEmptyGroup));
}

#[test]
fn offset_delete_includes_commits_in_flight() {
    let mut f = Fixture::new();
    f.is_durable_at_once = false;
    f.send(Request::OffsetCommit(Fixture::commit_request("g", None, 1)));
    f.send(Request::OffsetDelete(OffsetDelete {
        group_id: "g".into(),
        topics: alloc::vec![("t".into(), alloc::vec![0])],
    }));
    f.commit_all();
    assert_eq!(f.fetch("g"), -1);
}

#[test]
fn offsets_of_a_group_without_members_expire_after_their_commit() {
    let mut f = Fixture::new();
    f.advance(Duration::from_millis(1));
    f.commit("g", None, 1).unwrap();
    f.advance(WEEK);
    assert_eq!(f.fetch("g"), 1);
    f.advance(TEN_MINUTES);
    assert_eq!((f.fetch("g"), f.state("g")), (-1, None));
    f.crash();
    assert_eq!(f.state("g"), None);
}

#[test]
fn offsets_and_group_expire_after_the_last_member_leaves() {
    let mut f = Fixture::new();
    let members = f.stable("g", 1);
    f.commit("g", Some(&members[0]), 1).unwrap();
    // The member consumes the topic for two weeks without a commit.
    for _ in 0..2 * 7 * 24 * 450 {
        f.advance(seconds(8));
        assert_eq!(f.heartbeat("g", &members[0]), Ok(()));
    }
    assert_eq!(f.fetch("g"), 1);
    f.leave("g", &members[0].member_id).unwrap();
    f.advance(WEEK - seconds(1));
    assert_eq!(f.fetch("g"), 1);
    f.advance(TEN_MINUTES + seconds(1));
    assert_eq!((f.fetch("g"), f.state("g")), (-1, None));
    f.crash();
    assert_eq!(f.state("g"), None);
}

#[test]
fn commit_to_a_long_empty_group_gets_the_full_retention() {
    let mut f = Fixture::new();
    let members = f.stable("g", 1);
    f.leave("g", &members[0].member_id).unwrap();
    f.advance(WEEK - TEN_MINUTES);
    f.commit("g", None, 5).unwrap();
    f.advance(WEEK - TEN_MINUTES);
    assert_eq!(f.fetch("g"), 5);
    f.advance(TEN_MINUTES * 3);
    assert_eq!(f.fetch("g"), -1);
}

#[test]
fn stable_group_expires_only_offsets_of_unsubscribed_topics() {
    let mut f = Fixture::new();
    let members = f.stable("g", 1);
    let mut request = Fixture::commit_request("g", Some(&members[0]), 1);
    let mut other = request.topics[0].clone();
    other.topic.name = "left".into();
    request.topics.push(other);
    f.send(Request::OffsetCommit(request));
    for _ in 0..8 * 24 * 450 {
        f.advance(seconds(8));
        assert_eq!(f.heartbeat("g", &members[0]), Ok(()));
    }
    let topics: Vec<_> = f.shard.offsets().of("g").keys().cloned().collect();
    assert_eq!(topics, ["t"]);
}

#[test]
fn offsets_do_not_expire_while_their_group_rebalances() {
    let mut f = Fixture::new();
    let members = f.stable("g", 1);
    let mut request = Fixture::commit_request("g", Some(&members[0]), 1);
    request.topics[0].topic.name = "left".into();
    f.send(Request::OffsetCommit(request));
    f.join("g", "");
    f.set_time(f.now.monotonic.after(WEEK));
    let now = f.now;
    let mut out = Vec::new();
    f.shard.expire_offsets(now, &mut out);
    assert_eq!(out, []);
}

#[test]
fn explicit_retention_time_overrides_the_default() {
    let mut f = Fixture::new();
    let request = OffsetCommit {
        retention_time_ms: 3_600_000,
        ..Fixture::commit_request("g", None, 1)
    };
    f.send(Request::OffsetCommit(request));
    f.crash();
    f.advance(seconds(3_599));
    assert_eq!(f.fetch("g"), 1);
    f.advance(TEN_MINUTES);
    assert_eq!(f.fetch("g"), -1);
}

#[test]
fn expiry_does_not_delete_a_commit_in_flight() {
    let mut f = Fixture::new();
    f.commit("g", None, 1).unwrap();
    f.set_time(f.now.monotonic.after(WEEK + TEN_MINUTES));
    f.is_durable_at_once = false;
    f.send(Request::OffsetCommit(Fixture::commit_request("g", None, 2)));
    f.step(Input::Timer);
    f.commit_all();
    assert_eq!(f.fetch("g"), 2);
}
