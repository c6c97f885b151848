//! One group with many members that use the classic protocol.
//!
//! JoinGroup and SyncGroup block their connection, so each member has its own.

use std::collections::BTreeMap;

use super::{
    connections::ensure_descriptors,
    consumer::{self, REBALANCE_TIMEOUT_MS, TOPIC},
    members::PARTITIONS_PER_MEMBER,
    node::Node,
    steps::{Outcome, ensure, median_time, timed},
    table::Figures,
    wire::{self, Pipeline, Request},
};
use crate::bench::protocol::Connection;

const GROUP: &str = "large";
const SESSION_TIMEOUT_MS: i32 = 600_000;
const MEMBER_ID_REQUIRED: i64 = 79;

struct Member {
    connection: Connection,
    id: Vec<u8>,
    generation: i32,
}

pub(super) fn measure(node: &mut Node, count: usize, figures: &mut Figures) -> Outcome {
    ensure_descriptors(count)?;
    consumer::prepare(node, count * PARTITIONS_PER_MEMBER)?;
    let mut members = Vec::new();
    let registered = timed(|| {
        (0..count).try_for_each(|_| Member::register(node.address()).map(|it| members.push(it)))
    });
    figures.add("all get a member id, ms", registered?);
    // The first rebalance waits for `group.initial.rebalance.delay.ms`, so it is not timed.
    rebalance(&mut members, 0)?;
    figures.add("rebalance, ms", timed(|| rebalance(&mut members, 1))?);

    node.measure_beside(count, figures)?;
    let heartbeats = Vec::from_iter(members.iter().map(|it| it.request(12).frame()));
    let heartbeat = median_time(|at| {
        let connection = &mut members[at % count].connection;
        Ok(wire::call(connection, &heartbeats[at % count])?.expect_success()?)
    });
    figures.add("one heartbeat, median ms", heartbeat?);
    // A heartbeat fails if the coordinator has lost the member or the generation.
    let send = |address: &str, requests: &[Vec<u8>]| {
        Pipeline::open(address)?.exchange(requests, |_, mut it| Ok(it.expect_success()?))
    };
    let probe = |address: &str| send(address, &heartbeats[..1]);
    node.measure_restarts(figures, probe, |address| send(address, &heartbeats))
}

impl Member {
    /// Connects, and gets a member id from the coordinator.
    fn register(address: &str) -> Outcome<Self> {
        let mut connection = wire::connect(address)?;
        let mut response = wire::call(&mut connection, &join_group(&[], 0))?;
        response.skip_header()?;
        let code = response.number(2)?;
        ensure(code == MEMBER_ID_REQUIRED, || {
            format!("the first JoinGroup returned error code {code}")
        })?;
        // The generation, the protocol and the leader.
        response.take(4)?;
        response.bytes()?;
        response.bytes()?;
        let id = response.bytes()?.to_vec();
        Ok(Self {
            connection,
            id,
            generation: -1,
        })
    }

    /// The start of Heartbeat v4 or SyncGroup v4.
    fn request(&self, api_key: u8) -> Request {
        let request = Request::new(api_key, 4).bytes(GROUP);
        request.int32(self.generation).bytes(&self.id).null()
    }

    /// Reads the response to JoinGroup. Returns the member ids in it, which only the leader gets.
    fn receive_join(&mut self) -> Outcome<Vec<Vec<u8>>> {
        let mut response = self.connection.receive()?;
        response.expect_success()?;
        self.generation = response.number(4)? as i32;
        // The protocol, the leader and the member's own id.
        (0..3).try_for_each(|_| response.bytes().map(drop))?;
        let mut ids = Vec::new();
        for _ in 0..response.count()? {
            ids.push(response.bytes()?.to_vec());
            // The instance id and the subscription.
            response.bytes()?;
            response.bytes()?;
            response.end_struct()?;
        }
        Ok(ids)
    }
}

/// All members join and sync. Checks that each gets the partitions that the leader gave it.
fn rebalance(members: &mut [Member], round: u8) -> Outcome {
    for member in &mut *members {
        member.connection.send(&join_group(&member.id, round))?;
    }
    let lists = members.iter_mut().map(Member::receive_join);
    let lists = lists.collect::<Outcome<Vec<_>>>()?;
    let listed: usize = lists.iter().map(Vec::len).sum();
    ensure(listed == members.len(), || {
        format!("the leader got {listed} of {} members", members.len())
    })?;
    let positions = members.iter().map(|it| it.id.clone()).zip(0..);
    let positions = BTreeMap::from_iter(positions);
    for (member, ids) in members.iter_mut().zip(&lists) {
        let mut request = member.request(14).count(ids.len());
        for id in ids {
            let position = positions
                .get(id)
                .ok_or("the leader got an unknown member")?;
            request = request.bytes(id).bytes(assignment(*position)).end_struct();
        }
        member.connection.send(&request.frame())?;
    }
    for (position, member) in members.iter_mut().enumerate() {
        let mut response = member.connection.receive()?;
        response.expect_success()?;
        ensure(response.bytes()? == assignment(position), || {
            format!("member {position} got the wrong assignment")
        })?;
    }
    Ok(())
}

/// JoinGroup v6. `round` is the subscription's user data, whose change starts a rebalance.
fn join_group(member_id: &[u8], round: u8) -> Vec<u8> {
    let subscription = [&topic_list()[..], &[0, 0, 0, 1, round]].concat();
    let request = Request::new(11, 6).bytes(GROUP).int32(SESSION_TIMEOUT_MS);
    let request = request.int32(REBALANCE_TIMEOUT_MS).bytes(member_id).null();
    let request = request.bytes("consumer").count(1).bytes("range");
    request.bytes(subscription).end_struct().frame()
}

/// The range of partitions of the member at `position`, without user data.
fn assignment(position: usize) -> Vec<u8> {
    let partitions = (position * PARTITIONS_PER_MEMBER..).take(PARTITIONS_PER_MEMBER);
    let mut bytes = topic_list();
    bytes.extend((PARTITIONS_PER_MEMBER as i32).to_be_bytes());
    bytes.extend(partitions.flat_map(|it| (it as i32).to_be_bytes()));
    bytes.extend([0xff; 4]);
    bytes
}

/// The start of a subscription or an assignment: version 0, and an array with the topic.
fn topic_list() -> Vec<u8> {
    [&[0, 0, 0, 0, 0, 1, 0, TOPIC.len() as u8], TOPIC.as_bytes()].concat()
}
