//! A test fixture: a shard with its own log and clock. Tests send requests, advance time, make
//! appends durable and check the responses.

extern crate std;

mod admin;
mod bounds;
mod membership;
mod model;
mod offsets;
mod replay;
mod stale_commits;
mod static_members;
mod timeouts;
mod transactions;

use alloc::{
    collections::{BTreeMap, VecDeque},
    string::String,
    vec::Vec,
};

use bytes::Bytes;
use ottla_wire::{Str, Uuid};

use super::{request::*, *};
use crate::time::{Duration, Instant, Now, Timestamp};

const SESSION_MS: i32 = 10_000;
const REBALANCE_MS: i32 = 60_000;
const DELAY: Duration = Duration::from_millis(3_000);

fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}

/// A shard with its durable log and its responses.
struct Fixture {
    shard: GroupShard,
    config: GroupConfig,
    now: Now,
    /// The durable log, from its start.
    log: VecDeque<(i64, Record)>,
    next_offset: i64,
    /// Appends that are not durable yet.
    in_flight: VecDeque<(u64, Vec<Record>)>,
    /// Whether appends become durable at once.
    is_durable_at_once: bool,
    responses: BTreeMap<Ticket, Response>,
    next_ticket: u64,
    /// The accept time of the connection used for requests. The default is newer than any commit.
    connected: Instant,
    /// Claims that wait for the transaction coordinator.
    verifications: VecDeque<crate::partition::Verification>,
}

/// The value of each key in a shard's durable state.
fn durable_state(shard: &GroupShard) -> BTreeMap<Bytes, Option<Bytes>> {
    let mut records = Vec::new();
    for (id, group) in shard.groups().iter() {
        let membership = group
            .record
            .clone()
            .map(|it| records::group_record(id, Some(it)));
        records.extend(membership);
        for (topic, partitions) in shard.offsets().of(id) {
            let offsets = partitions.iter();
            records.extend(
                offsets.map(|(index, it)| records::offset_record(id, topic, *index, Some(it))),
            );
        }
    }
    records
        .into_iter()
        .map(Result::unwrap)
        .map(|it| (it.key, it.value))
        .collect()
}

impl Fixture {
    /// Applies a legal compaction: removes each superseded record and each tombstone that covers
    /// nothing, if `removes` chooses its offset.
    fn compact(&mut self, removes: impl Fn(i64) -> bool) {
        let last: BTreeMap<_, _> = self
            .log
            .iter()
            .map(|(at, it)| (it.key.clone(), *at))
            .collect();
        let mut kept = alloc::collections::BTreeSet::new();
        self.log.retain(|(at, record)| {
            let may_go =
                *at < last[&record.key] || record.value.is_none() && !kept.contains(&record.key);
            let stays = !(may_go && removes(*at));
            kept.extend(stays.then(|| record.key.clone()));
            stays
        });
    }

    fn new() -> Self {
        Self::with(GroupConfig::default())
    }

    fn with(config: GroupConfig) -> Self {
        let mut fixture = Self::loading(config);
        fixture.step(Input::LoadDone);
        fixture
    }

    fn loading(config: GroupConfig) -> Self {
        Self {
            shard: GroupShard::new(config.clone()),
            config,
            now: Now {
                monotonic: Instant(0),
                wall: Timestamp(1_000_000_000_000),
            },
            log: VecDeque::new(),
            next_offset: 0,
            in_flight: VecDeque::new(),
            is_durable_at_once: true,
            responses: BTreeMap::new(),
            next_ticket: 0,
            connected: Instant(u64::MAX),
            verifications: VecDeque::new(),
        }
    }

    fn step(&mut self, input: Input) {
        let mut out = Vec::new();
        self.shard.step(self.now, input, &mut out);
        for output in out {
            match output {
                Output::Append { sequence, records } => {
                    self.in_flight.push_back((sequence, records));
                }
                Output::Reply { ticket, response } => {
                    let earlier = self.responses.insert(ticket, response);
                    assert_eq!(earlier, None, "{ticket:?} got two responses");
                }
                // `log` has no transactions: `replay.rs` tests how they load.
                Output::AppendTransactional { sequence, .. } => {
                    self.next_offset += 1;
                    self.in_flight.push_back((sequence, Vec::new()));
                }
                Output::Verify(verification) => self.verifications.push_back(verification),
                Output::AdvanceLogStart { .. } => panic!("only the cleaner shortens the log"),
            }
        }
        if self.is_durable_at_once {
            self.commit_all();
        }
    }

    /// Makes the oldest append durable.
    fn commit_one(&mut self) -> bool {
        let Some((sequence, records)) = self.in_flight.pop_front() else {
            return false;
        };
        let offset = self.next_offset;
        for record in records {
            self.log.push_back((self.next_offset, record));
            self.next_offset += 1;
        }
        self.step(Input::Committed { sequence, offset });
        true
    }

    fn commit_all(&mut self) {
        while self.commit_one() {}
    }

    /// Fails the oldest append without writing anything.
    fn fail_one(&mut self, failure: AppendFailure) -> bool {
        let Some((sequence, _)) = self.in_flight.pop_front() else {
            return false;
        };
        self.step(Input::AppendFailed { sequence, failure });
        true
    }

    fn send_as(&mut self, client: &str, request: Request) -> Ticket {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        let client = Client {
            id: client.into(),
            host: "/127.0.0.1".into(),
            connected: self.connected,
        };
        self.step(Input::Request {
            ticket,
            client,
            request,
        });
        ticket
    }

    fn send(&mut self, request: Request) -> Ticket {
        self.send_as("client", request)
    }

    fn response(&self, ticket: Ticket) -> Option<&Response> {
        self.responses.get(&ticket)
    }

    fn call(&mut self, request: Request) -> Response {
        let ticket = self.send(request);
        self.response(ticket)
            .expect("an immediate response")
            .clone()
    }

    /// Advances the clock, firing each timer at its deadline.
    fn advance(&mut self, span: Duration) {
        let end = self.now.monotonic.after(span);
        while let Some((at, _)) = self.shard.next_timer().filter(|(at, _)| *at <= end) {
            self.set_time(at.max(self.now.monotonic));
            self.step(Input::Timer);
        }
        self.set_time(end);
    }

    fn set_time(&mut self, at: Instant) {
        let passed = at.since(self.now.monotonic);
        self.now.monotonic = at;
        self.now.wall.0 += i64::try_from(passed.as_millis()).unwrap();
    }

    /// Simulates a broker crash: a new shard loads the durable log.
    fn crash(&mut self) {
        self.shard = GroupShard::new(self.config.clone());
        self.in_flight.clear();
        self.load_log();
    }

    fn load_log(&mut self) {
        for (offset, record) in self.log.clone() {
            self.step(Input::Loaded {
                record,
                offset,
                producer_id: None,
            });
        }
        self.step(Input::LoadDone);
    }

    fn state(&self, group: &str) -> Option<GroupState> {
        self.shard
            .groups()
            .get(group)
            .map(|g| g.classic().unwrap().state())
    }

    fn generation(&self, group: &str) -> i32 {
        self.shard.groups()[group].classic().unwrap().generation
    }

    // Requests.

    fn join_request(&mut self, group: &str, member: &str) -> JoinGroup {
        self.next_ticket += 1;
        JoinGroup {
            group_id: group.into(),
            session_timeout_ms: SESSION_MS,
            rebalance_timeout_ms: REBALANCE_MS,
            member_id: member.into(),
            protocol_type: "consumer".into(),
            protocols: alloc::vec![protocol("range", &["t"])],
            new_member_uuid: Uuid::from_parts(0, self.next_ticket),
            can_skip_assignment: true,
            ..JoinGroup::default()
        }
    }

    fn join(&mut self, group: &str, member: &str) -> Ticket {
        let request = self.join_request(group, member);
        self.send(Request::Join(request))
    }

    fn joined(&self, ticket: Ticket) -> JoinResult {
        match self.response(ticket) {
            Some(Response::Join(response)) => response.clone(),
            other => panic!("{ticket:?}: no JoinGroup response: {other:?}"),
        }
    }

    fn sync(&mut self, group: &str, joined: &JoinResult, assignments: &[(&str, &str)]) -> Ticket {
        let assignments = assignments
            .iter()
            .map(|(member, bytes)| (Str::from(*member), Bytes::copy_from_slice(bytes.as_bytes())))
            .collect();
        self.send(Request::Sync(SyncGroup {
            group_id: group.into(),
            generation_id: joined.generation_id,
            member_id: joined.member_id.clone(),
            assignments,
            ..SyncGroup::default()
        }))
    }

    fn synced(&self, ticket: Ticket) -> Result<String, GroupError> {
        match self.response(ticket) {
            Some(Response::Sync(Ok(it))) => Ok(String::from_utf8(it.assignment.to_vec()).unwrap()),
            Some(Response::Sync(Err(error))) => Err(*error),
            other => panic!("{ticket:?}: no SyncGroup response: {other:?}"),
        }
    }

    fn heartbeat(&mut self, group: &str, joined: &JoinResult) -> Result<(), GroupError> {
        match self.call(Request::Heartbeat(Heartbeat {
            group_id: group.into(),
            generation_id: joined.generation_id,
            member_id: joined.member_id.clone(),
            ..Heartbeat::default()
        })) {
            Response::Heartbeat(result) => result,
            other => panic!("{other:?}"),
        }
    }

    fn leave(&mut self, group: &str, member: &str) -> Result<(), GroupError> {
        let members = alloc::vec![MemberIdentity {
            member_id: member.into(),
            group_instance_id: None
        }];
        match self.call(Request::Leave(LeaveGroup {
            group_id: group.into(),
            members,
        })) {
            Response::Leave(Ok(results)) => results[0].1,
            Response::Leave(Err(error)) => Err(error),
            other => panic!("{other:?}"),
        }
    }

    /// A commit of one partition.
    fn commit_request(group: &str, by: Option<&JoinResult>, offset: i64) -> OffsetCommit {
        OffsetCommit {
            group_id: group.into(),
            generation_id: by.map_or(-1, |j| j.generation_id),
            member_id: by.map(|j| j.member_id.clone()).unwrap_or_default(),
            retention_time_ms: -1,
            topics: alloc::vec![CommitTopic {
                topic: TopicName {
                    name: "t".into(),
                    id: Uuid::ZERO
                },
                partitions: alloc::vec![CommitPartition {
                    partition: 0,
                    offset,
                    leader_epoch: 5,
                    metadata: Some("note".into()),
                }],
            }],
            ..OffsetCommit::default()
        }
    }

    fn commit(
        &mut self,
        group: &str,
        by: Option<&JoinResult>,
        offset: i64,
    ) -> Result<(), GroupError> {
        let ticket = self.send(Request::OffsetCommit(Self::commit_request(
            group, by, offset,
        )));
        self.committed(ticket)
    }

    fn committed(&self, ticket: Ticket) -> Result<(), GroupError> {
        match self.response(ticket) {
            Some(Response::OffsetCommit(Ok(topics))) => match topics[0].partitions[0].1 {
                None => Ok(()),
                Some(error) => Err(error),
            },
            Some(Response::OffsetCommit(Err(error))) => Err(*error),
            other => panic!("{other:?}"),
        }
    }

    /// The durable offset of t-0, ignoring commits in flight.
    fn durable(&self, group: &str) -> i64 {
        let offsets = self.shard.offsets().of(group).get("t");
        offsets.and_then(|o| o.get(&0)).map_or(-1, |o| o.offset)
    }

    /// The offset of t-0 that OffsetFetch returns.
    fn fetch(&mut self, group: &str) -> i64 {
        let request = OffsetFetch {
            group_id: group.into(),
            topics: Some(alloc::vec![(
                TopicName {
                    name: "t".into(),
                    id: Uuid::ZERO
                },
                alloc::vec![0]
            )]),
            require_stable: false,
            member: None,
        };
        match self.call(Request::OffsetFetch(request)) {
            Response::OffsetFetch(Ok(topics)) => topics[0].partitions[0].offset,
            other => panic!("{other:?}"),
        }
    }

    /// A stable group of this many members, the leader first. Each is assigned "p0", "p1", ...
    fn stable(&mut self, group: &str, members: usize) -> Vec<JoinResult> {
        let tickets: Vec<Ticket> = (0..members).map(|_| self.join(group, "")).collect();
        self.advance(DELAY + DELAY);
        self.sync_all(group, &tickets)
    }

    /// Sends SyncGroup for the joined members. Returns their join results, leader first.
    fn sync_all(&mut self, group: &str, tickets: &[Ticket]) -> Vec<JoinResult> {
        let mut joined: Vec<JoinResult> = tickets.iter().map(|t| self.joined(*t)).collect();
        joined.sort_by_key(|j| (j.leader != j.member_id, j.member_id.clone()));
        let parts: Vec<(String, String)> = joined
            .iter()
            .enumerate()
            .map(|(n, j)| (String::from(j.member_id.clone()), alloc::format!("p{n}")))
            .collect();
        let parts: Vec<(&str, &str)> = parts
            .iter()
            .map(|(member, part)| (member.as_str(), part.as_str()))
            .collect();
        for (n, member) in joined.clone().iter().enumerate() {
            let ticket = self.sync(group, member, if n == 0 { &parts } else { &[] });
            assert_eq!(self.synced(ticket), Ok(alloc::format!("p{n}")));
        }
        assert_eq!(self.state(group), Some(GroupState::Stable));
        joined
    }
}

/// An assignor with a consumer's subscription.
fn protocol(name: &str, topics: &[&str]) -> Protocol {
    let mut bytes = Vec::from([0, 0]);
    bytes.extend_from_slice(&u32::try_from(topics.len()).unwrap().to_be_bytes());
    for topic in topics {
        bytes.extend_from_slice(&u16::try_from(topic.len()).unwrap().to_be_bytes());
        bytes.extend_from_slice(topic.as_bytes());
    }
    Protocol {
        name: name.into(),
        metadata: bytes.into(),
    }
}
