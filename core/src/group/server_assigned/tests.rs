use alloc::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    format, vec,
    vec::Vec,
};

use bytes::Bytes;
use ottla_wire::{
    ErrorCode, Str, Uuid,
    group::CoordinatorKey,
    messages::{
        ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
        consumer_group_heartbeat_request::TopicPartitions,
    },
};
use proptest::prelude::*;

use super::{member::Current, tasks::Tasks, *};
use crate::{
    group::{
        self, AppendFailure, Client, GroupConfig, GroupError, GroupShard, Input, Output, Record,
        Response, Ticket,
        records::{group_record, group_value},
        request::{CommitPartition, CommitTopic, OffsetCommit, TopicName},
    },
    time::{Duration, Instant, Now},
};

const TOPIC: Uuid = Uuid::from_parts(1, 1);
const PARTITIONS: i32 = 4;

type Outcome = Result<ConsumerGroupHeartbeatResponse, ErrorCode>;

/// A shard with one consumer group, its log and its clock.
struct World {
    shard: GroupShard,
    topics: Topics,
    now: Now,
    client: Client,
    log: Vec<Record>,
    appends: VecDeque<(u64, Vec<Record>)>,
    responses: BTreeMap<Ticket, Response>,
    tickets: u64,
}

fn heartbeat(member: &str, member_epoch: i32, owned: &[i32]) -> ConsumerGroupHeartbeatRequest {
    let owned = (!owned.is_empty()).then(|| TopicPartitions {
        topic_id: TOPIC,
        partitions: owned.to_vec(),
        ..Default::default()
    });
    ConsumerGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: member.into(),
        member_epoch,
        rebalance_timeout_ms: 20_000,
        subscribed_topic_names: Some(vec!["t".into()]),
        topic_partitions: Some(owned.into_iter().collect()),
        ..Default::default()
    }
}

fn partitions(response: &ConsumerGroupHeartbeatResponse) -> Vec<i32> {
    let topics = response
        .assignment
        .iter()
        .flat_map(|it| &it.topic_partitions);
    topics.flat_map(|it| it.partitions.clone()).collect()
}

/// The last record of each key, without tombstones.
fn compacted(log: &[Record]) -> Vec<Record> {
    let is_last = |index: usize| {
        log[index + 1..]
            .iter()
            .all(|later| later.key != log[index].key)
    };
    (0..log.len())
        .filter(|index| is_last(*index) && log[*index].value.is_some())
        .map(|index| log[index].clone())
        .collect()
}

fn modern_records(log: &[Record]) -> usize {
    let keys = compacted(log)
        .into_iter()
        .map(|it| CoordinatorKey::decode(it.key).unwrap());
    keys.filter(|key| parse_key(key).is_some()).count()
}

impl World {
    fn load(log: Vec<Record>, now: Now) -> Self {
        let mut topics = Topics::default();
        topics.insert(&"t".into(), TOPIC, PARTITIONS);
        let shard = GroupShard::new(GroupConfig::default());
        let mut world = Self {
            shard,
            topics,
            now,
            client: Client::default(),
            log,
            appends: VecDeque::new(),
            responses: BTreeMap::new(),
            tickets: 0,
        };
        for record in world.log.clone() {
            world.step(Input::Loaded {
                record,
                offset: 0,
                producer_id: None,
            });
        }
        world.step(Input::LoadDone);
        world
    }

    /// Members a and b, where a has been asked to revoke two of its partitions.
    fn rebalancing() -> (Self, i32, Vec<i32>) {
        let mut world = Self::load(Vec::new(), Now::default());
        let epoch = world.call(heartbeat("a", 0, &[])).unwrap().member_epoch;
        world.pass(Duration::from_secs(1));
        assert_eq!(partitions(&world.call(heartbeat("b", 0, &[])).unwrap()), []);
        let response = world.call(heartbeat("a", epoch, &[0, 1, 2, 3])).unwrap();
        assert_eq!(
            (response.member_epoch, partitions(&response).len()),
            (epoch, 2)
        );
        (world, epoch, partitions(&response))
    }

    fn step(&mut self, input: Input) {
        let mut out = Vec::new();
        self.shard
            .step_with(self.now, input, &self.topics, &mut out);
        for output in out {
            match output {
                Output::Append { sequence, records } => self.appends.push_back((sequence, records)),
                Output::Reply { ticket, response } => {
                    assert!(self.responses.insert(ticket, response).is_none())
                }
                other => panic!("{other:?}"),
            }
        }
    }

    fn submit(&mut self, request: group::Request) -> Ticket {
        self.tickets += 1;
        self.step(Input::Request {
            ticket: Ticket(self.tickets),
            client: self.client.clone(),
            request,
        });
        Ticket(self.tickets)
    }

    fn send(&mut self, request: ConsumerGroupHeartbeatRequest) -> Ticket {
        self.submit(group::Request::Modern(
            Request::ConsumerHeartbeat(request, None).into(),
        ))
    }

    fn outcome(&mut self, ticket: Ticket) -> Option<Outcome> {
        self.responses
            .remove(&ticket)
            .map(|response| match response {
                Response::Modern(Err(Rejection::Error(code, _))) => Err(code),
                Response::Modern(Ok(reply)) => match *reply {
                    Reply::ConsumerHeartbeat(response) => Ok(response),
                    other => panic!("{other:?}"),
                },
                other => panic!("{other:?}"),
            })
    }

    fn end_append(&mut self, failure: Option<AppendFailure>) {
        match (self.appends.pop_front(), failure) {
            (Some((sequence, _)), Some(failure)) => {
                self.step(Input::AppendFailed { sequence, failure })
            }
            (Some((sequence, records)), None) => {
                self.log.extend(records);
                self.step(Input::Committed {
                    sequence,
                    offset: 0,
                });
            }
            (None, _) => {}
        }
    }

    fn commit_appends(&mut self) {
        while !self.appends.is_empty() {
            self.end_append(None);
        }
    }

    fn call(&mut self, request: ConsumerGroupHeartbeatRequest) -> Outcome {
        let ticket = self.send(request);
        self.commit_appends();
        self.outcome(ticket).unwrap()
    }

    fn commit(
        &mut self,
        member: &str,
        generation_id: i32,
        partition: i32,
    ) -> Result<(), GroupError> {
        let ticket = self.submit(group::Request::OffsetCommit(OffsetCommit {
            group_id: "g".into(),
            generation_id,
            member_id: member.into(),
            retention_time_ms: -1,
            knows_group_id_not_found: true,
            topics: vec![CommitTopic {
                topic: TopicName {
                    name: "t".into(),
                    id: TOPIC,
                },
                partitions: vec![CommitPartition {
                    partition,
                    ..Default::default()
                }],
            }],
            ..Default::default()
        }));
        self.commit_appends();
        match self.responses.remove(&ticket) {
            Some(Response::OffsetCommit(result)) => result.map(drop),
            other => panic!("{other:?}"),
        }
    }

    fn pass(&mut self, time: Duration) {
        let end = self.now.monotonic.after(time);
        self.now.wall.0 += time.as_millis() as i64;
        while let Some((at, _)) = self.shard.next_timer().filter(|(at, _)| *at <= end) {
            self.now.monotonic = self.now.monotonic.max(at);
            self.step(Input::Timer);
        }
        self.now.monotonic = end;
    }

    fn members(&self) -> BTreeMap<Str, (Current, Tasks)> {
        let group = self.shard.groups().get("g").and_then(|it| it.modern());
        let members = group.into_iter().flat_map(|it| &it.members);
        members
            .map(|(id, it)| (id.clone(), (it.current.clone(), it.target.clone())))
            .collect()
    }
}

#[test]
fn partition_moves_only_after_its_owner_reports_the_revocation() {
    let (mut world, epoch, kept) = World::rebalancing();
    let moved = (0..PARTITIONS).find(|it| !kept.contains(it)).unwrap();
    assert_eq!(
        partitions(&world.call(heartbeat("b", epoch + 1, &[])).unwrap()),
        []
    );
    assert_eq!(world.commit("a", epoch, moved), Ok(()));
    // The response to the first is lost.
    for _ in 0..2 {
        assert_eq!(
            world
                .call(heartbeat("a", epoch, &kept))
                .unwrap()
                .member_epoch,
            epoch + 1
        );
    }
    assert_eq!(
        world.call(heartbeat("a", epoch, &[moved])),
        Err(ErrorCode::FencedMemberEpoch)
    );
    assert!(partitions(&world.call(heartbeat("b", epoch + 1, &[])).unwrap()).contains(&moved));
    assert_eq!(world.commit("a", epoch, kept[0]), Ok(()));
    for (member, epoch) in [("a", epoch), ("b", epoch), ("a", epoch + 2)] {
        assert_eq!(
            world.commit(member, epoch, moved),
            Err(GroupError::StaleMemberEpoch)
        );
    }
}

#[test]
fn member_that_does_not_revoke_in_time_is_fenced() {
    let (mut world, epoch, _) = World::rebalancing();
    world.pass(Duration::from_secs(19));
    assert!(world.call(heartbeat("a", epoch, &[0, 1, 2, 3])).is_ok());
    world.pass(Duration::from_secs(1));
    assert_eq!(
        world.call(heartbeat("a", epoch, &[0, 1, 2, 3])),
        Err(ErrorCode::UnknownMemberId)
    );
    assert_eq!(
        partitions(&world.call(heartbeat("b", epoch + 1, &[])).unwrap()),
        [0, 1, 2, 3]
    );
}

#[test]
fn heartbeat_from_an_abandoned_connection_releases_nothing() {
    let (mut world, epoch, _) = World::rebalancing();
    world.client.connected = Instant(5);
    world.call(heartbeat("a", epoch, &[0, 1, 2, 3])).unwrap();
    let before = world.members();
    world.client.connected = Instant(4);
    assert_eq!(
        world.call(heartbeat("a", epoch, &[])),
        Err(ErrorCode::NetworkException)
    );
    assert_eq!(world.members(), before);
}

#[test]
fn member_whose_record_is_too_large_is_removed() {
    let mut world = World::load(Vec::new(), Now::default());
    world.step(Input::BatchBytesMax(1));
    let ticket = world.send(heartbeat("a", 0, &[]));
    world.end_append(None);
    world.end_append(Some(AppendFailure::TooLarge));
    assert_eq!(
        world.outcome(ticket),
        Some(Err(ErrorCode::UnknownServerError))
    );
    assert!(world.members().is_empty() && world.call(heartbeat("b", 0, &[])).is_ok());
}

#[test]
fn offsets_of_a_group_with_members_do_not_expire_and_then_the_group_does() {
    let (mut world, epoch, kept) = World::rebalancing();
    world.commit("a", epoch, kept[0]).unwrap();
    let retention = GroupConfig::default().offsets_retention;
    world.now.wall.0 += 2 * retention.as_millis() as i64;
    world.shard.expire_offsets(world.now, &mut Vec::new());
    assert!(world.shard.appends().is_empty());
    for time in [Duration::from_secs(60), retention, retention] {
        world.pass(time);
        world.commit_appends();
    }
    assert!(compacted(&world.log).is_empty() && world.shard.groups().is_empty());
}

#[test]
fn records_that_a_classic_record_has_superseded_get_tombstones() {
    let classic = group::classic::ClassicGroup::new(Now::default().wall);
    for value in [None, Some(group_value(&classic, |_| Bytes::new()).unwrap())] {
        let (mut world, ..) = World::rebalancing();
        let record = group_record(&"g".into(), value).unwrap();
        world.log.push(record.clone());
        assert_eq!(modern_records(&world.log), 8);
        let mut world = World::load(world.log, world.now);
        world.commit_appends();
        assert_eq!(compacted(&world.log), compacted(&[record]));
        assert!(World::load(world.log, world.now).appends.is_empty());
    }
}

#[test]
fn deleted_group_leaves_no_record() {
    let (mut world, ..) = World::rebalancing();
    for (member, expected) in [("a", Err(GroupError::NonEmptyGroup)), ("b", Ok(()))] {
        world.call(heartbeat(member, -1, &[])).unwrap();
        let ticket = world.submit(group::Request::Delete("g".into()));
        world.commit_appends();
        assert_eq!(world.responses[&ticket], Response::Delete(expected));
    }
    assert!(compacted(&world.log).is_empty() && world.shard.groups().is_empty());
}

#[test]
fn expression_is_matched_again_when_a_topic_appears() {
    let mut world = World::load(Vec::new(), Now::default());
    let request = ConsumerGroupHeartbeatRequest {
        subscribed_topic_names: None,
        subscribed_topic_regex: Some("t.*".into()),
        ..heartbeat("a", 0, &[])
    };
    for expected in [4, 5] {
        let ticket = world.send(request.clone());
        assert_eq!(
            world.responses[&ticket],
            Response::Modern(Err(Rejection::UnresolvedRegex("t.*".into())))
        );
        let regex = TopicRegex::new("t.*").unwrap();
        let matches = Matches {
            topics: world
                .topics
                .names()
                .filter(|it| regex.matches(it))
                .cloned()
                .collect(),
            version: world.topics.version(),
        };
        let ticket = world.submit(group::Request::Modern(
            Request::ConsumerHeartbeat(request.clone(), Some(("t.*".into(), matches))).into(),
        ));
        world.commit_appends();
        assert_eq!(
            partitions(&world.outcome(ticket).unwrap().unwrap()).len(),
            expected
        );
        world.topics.insert(&"t2".into(), Uuid::from_parts(2, 2), 1);
        world.topics.insert(&"at".into(), Uuid::from_parts(3, 3), 1);
        world.pass(Duration::from_secs(1));
    }
}

/// A client of the property test.
#[derive(Clone, Default)]
struct Consumer {
    epoch: i32,
    owned: Vec<i32>,
    waiting: Option<Ticket>,
}

proptest! {
    /// No session expires, so every member that owns a partition is still in the group.
    #[test]
    fn no_partition_has_two_owners_and_a_load_restores_the_group(
        steps in prop::collection::vec((0..14_u8, 0..3_usize), 1..250),
        batch_bytes in prop::sample::select(vec![1, 150, 1 << 19]),
    ) {
        let mut world = World::load(Vec::new(), Now::default());
        let mut clients = vec![Consumer::default(); 3];
        for (step, index) in steps {
            world.step(Input::BatchBytesMax(batch_bytes));
            let (client, id) = (&mut clients[index], format!("m{index}"));
            match (step, client.waiting) {
                (0..=3, None) => client.waiting = Some(world.send(heartbeat(&id, client.epoch, &client.owned))),
                (0..=3, Some(ticket)) => match world.outcome(ticket) {
                    Some(Ok(response)) => *client = Consumer { epoch: response.member_epoch, owned: partitions(&response), waiting: None },
                    Some(Err(ErrorCode::CoordinatorNotAvailable)) => client.waiting = None,
                    Some(Err(code)) => prop_assert!(false, "{code:?}"),
                    None => {}
                },
                (4, _) => client.waiting = None,
                (5, _) => {
                    *client = Consumer::default();
                    world.send(heartbeat(&id, -1, &[]));
                }
                (6..=8, _) => world.end_append(None),
                (9 | 10, _) => world.commit_appends(),
                (11, _) => world.end_append(Some(AppendFailure::NotAvailable)),
                (12, _) if world.now.monotonic.since(Instant::default()) < Duration::from_secs(15) => world.pass(Duration::from_secs(1)),
                _ => {
                    let was_idle = world.shard.groups().get("g").is_some_and(|it| it.writes.is_idle());
                    let loaded = World::load(if index == 0 { compacted(&world.log) } else { world.log.clone() }, world.now);
                    prop_assert!(!was_idle || loaded.members() == world.members());
                    world = loaded;
                    clients.iter_mut().for_each(|it| it.waiting = None);
                }
            }
            let owned: Vec<i32> = clients.iter().flat_map(|it| it.owned.clone()).collect();
            prop_assert_eq!(owned.iter().collect::<BTreeSet<_>>().len(), owned.len());
        }
        for _ in 0..5 {
            world.pass(Duration::from_secs(1));
            for (index, client) in clients.iter_mut().enumerate() {
                let response = world.call(heartbeat(&format!("m{index}"), client.epoch, &client.owned)).unwrap();
                (client.epoch, client.owned) = (response.member_epoch, partitions(&response));
            }
        }
        prop_assert_eq!(clients.iter().flat_map(|it| it.owned.clone()).collect::<BTreeSet<_>>(), (0..PARTITIONS).collect());
    }
}
