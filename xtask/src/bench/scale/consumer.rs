//! A member of a group that uses the consumer protocol (KIP-848), without a client's threads.

use super::{
    node::Node,
    steps::{Outcome, median_time, retry},
    wire::{self, Pipeline, Request},
};
use crate::bench::protocol::Fields;

/// The topic to which all members subscribe.
pub(super) const TOPIC: &str = "consumed";
pub(super) const REBALANCE_TIMEOUT_MS: i32 = 60_000;

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Member {
    pub(super) group: String,
    id: String,
    /// 0 joins the group, and -1 leaves it.
    pub(super) epoch: i32,
    topic_id: Vec<u8>,
    pub(super) partitions: Vec<i32>,
    /// Whether the next heartbeat must acknowledge a new assignment.
    pub(super) is_reconciling: bool,
}

impl Member {
    pub(super) fn new(group: String, number: usize) -> Self {
        Self {
            group,
            id: format!("member-{number:015}"),
            ..Self::default()
        }
    }

    /// ConsumerGroupHeartbeat v1. As in Kafka's client, unchanged fields are null.
    pub(super) fn heartbeat(&self) -> Vec<u8> {
        let request = Request::new(68, 1).bytes(&self.group).bytes(&self.id);
        // No instance id and no rack.
        let request = request.int32(self.epoch).null().null();
        let request = match self.epoch {
            0 => request.int32(REBALANCE_TIMEOUT_MS).count(1).bytes(TOPIC),
            _ => request.int32(-1).null(),
        };
        // No regular expression, and the default assignor.
        let request = request.null().null();
        let request = if self.epoch != 0 && !self.is_reconciling {
            request.null()
        } else if self.partitions.is_empty() {
            request.count(0)
        } else {
            let request = request.count(1).raw(&self.topic_id);
            let request = request.count(self.partitions.len());
            let partitions = self.partitions.iter().copied();
            partitions.fold(request, Request::int32).end_struct()
        };
        request.frame()
    }

    /// Applies the response to a heartbeat.
    fn apply(&mut self, mut response: Fields<'_>) -> Outcome {
        response.expect_success()?;
        // The error message and the member id.
        response.bytes()?;
        response.bytes()?;
        self.epoch = response.number(4)? as i32;
        response.take(4)?;
        self.is_reconciling = false;
        if response.number(1)? < 0 {
            return Ok(());
        }
        let mut assigned = Vec::new();
        if response.count()? > 0 {
            self.topic_id = response.take(16)?.to_vec();
            for _ in 0..response.count()? {
                assigned.push(response.number(4)? as i32);
            }
        }
        assigned.sort_unstable();
        self.is_reconciling = assigned != self.partitions;
        self.partitions = assigned;
        Ok(())
    }

    /// OffsetCommit v9 for partition 0.
    pub(super) fn commit(&self, offset: i64) -> Vec<u8> {
        let request = Request::new(8, 9).bytes(&self.group).int32(self.epoch);
        let request = request.bytes(&self.id).null().count(1).bytes(TOPIC);
        let request = request.count(1).int32(0).raw(&offset.to_be_bytes());
        // No leader epoch and no metadata.
        request.int32(-1).null().end_struct().end_struct().frame()
    }
}

/// Creates [`TOPIC`] and the offsets topic, waits for the coordinator, and sets the baseline.
pub(super) fn prepare(node: &mut Node, partitions: usize) -> Outcome {
    node.create_topic(TOPIC, partitions)?;
    let mut connection = wire::connect(node.address())?;
    // FindCoordinator v3 for a group.
    let find = Request::new(10, 3).bytes("any").raw(&[0]).frame();
    retry(|| Ok(wire::call(&mut connection, &find)?.expect_success()?))?;
    // These groups fall into every partition of the offsets topic.
    let requests = Vec::from_iter((0..1_000).map(|it| offset_fetch(&format!("absent-{it}"))));
    let read = |_, response: Fields<'_>| committed_offset(response).map(drop);
    retry(|| Pipeline::open(node.address())?.exchange(&requests, read))?;
    node.set_baseline();
    Ok(())
}

/// Sends one heartbeat for each member, and applies the responses.
pub(super) fn heartbeat_all(pipeline: &mut Pipeline, members: &mut [Member]) -> Outcome {
    let requests = Vec::from_iter(members.iter().map(Member::heartbeat));
    pipeline.exchange(&requests, |at, response| members[at].apply(response))
}

/// The median milliseconds of a heartbeat of members whose assignments are stable.
pub(super) fn heartbeat_time(address: &str, members: &[Member]) -> Outcome<f64> {
    let mut connection = wire::connect(address)?;
    median_time(|at| {
        let request = members[at % members.len()].heartbeat();
        Ok(wire::call(&mut connection, &request)?.expect_success()?)
    })
}

/// Fails if the response to [`Member::commit`] has an error.
pub(super) fn check_commit(mut response: Fields<'_>) -> Outcome {
    response.skip_header()?;
    response.count()?;
    response.bytes()?;
    response.count()?;
    response.take(4)?;
    Ok(response.error_code()?)
}

/// OffsetFetch v7 for partition 0.
pub(super) fn offset_fetch(group: &str) -> Vec<u8> {
    let request = Request::new(9, 7).bytes(group).count(1).bytes(TOPIC);
    // The last field does not require stable offsets.
    request.count(1).int32(0).end_struct().raw(&[0]).frame()
}

/// The offset in the response to [`offset_fetch`], or -1 if the group has none.
pub(super) fn committed_offset(mut response: Fields<'_>) -> Outcome<i64> {
    response.skip_header()?;
    let mut offset = -1;
    for _ in 0..response.count()? {
        response.bytes()?;
        for _ in 0..response.count()? {
            response.take(4)?;
            offset = response.number(8)?;
            // The leader epoch and the metadata.
            response.take(4)?;
            response.bytes()?;
            response.error_code()?;
            response.end_struct()?;
        }
        response.end_struct()?;
    }
    response.error_code()?;
    Ok(offset)
}
