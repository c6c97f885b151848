//! Invariant: a voter grants no vote to a candidate whose metadata log is behind its own durable
//! one (Raft's election restriction). Such a vote loses records only if it decides the election.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_wire::{
    Decoder, Message,
    messages::{RequestHeader, ResponseHeader, VoteRequest, VoteResponse},
};

use super::{Cluster, Finding, premature_claim};
use crate::{comparisons, probes::Exchange};

pub(super) const NAME: &str = "outdated_candidate";
pub(super) const PROMISE: &str =
    "A voter grants no vote to a candidate whose metadata log is behind its own durable one.";

/// The epoch of a log's last record, and its end offset.
type LogEnd = (i32, i64);

struct Request {
    epoch: i32,
    voter: i32,
    candidate: i32,
    candidate_log: LogEnd,
    voter_log: LogEnd,
}

/// The Vote requests without a response, by connection and correlation id.
#[derive(Default)]
pub(super) struct Candidates(BTreeMap<(u64, i32), Request>);

impl Candidates {
    /// Returns the violation, if the frame is one. The voter decides at some time between the
    /// request and the response, so its log must be ahead at both.
    pub(super) fn on_frame(
        &mut self,
        (cluster, sender): (&Cluster, Option<i32>),
        (connection, is_response): (u64, bool),
        exchange: Exchange,
        frame: Bytes,
    ) -> Option<Finding> {
        let (Exchange { api, version, .. }, decoder) = (exchange, &mut Decoder::new(frame));
        let key = (connection, exchange.correlation_id);
        if !is_response {
            RequestHeader::decode(decoder, api.request_header_version(version)).ok()?;
            let request = VoteRequest::decode(decoder, version).ok()?;
            let partition = request.topics.first()?.partitions.first();
            let partition = partition.filter(|it| !it.pre_vote)?;
            let request = Request {
                epoch: partition.replica_epoch,
                voter: request.voter_id,
                candidate: partition.replica_id,
                candidate_log: (partition.last_offset_epoch, partition.last_offset),
                voter_log: log_end(cluster, request.voter_id)?,
            };
            self.0.insert(key, request);
            return None;
        }
        let request = self.0.remove(&key).filter(|it| Some(it.voter) == sender)?;
        ResponseHeader::decode(decoder, api.response_header_version(version)).ok()?;
        let response = VoteResponse::decode(decoder, version).ok()?;
        let partition = response.topics.first()?.partitions.first();
        partition.filter(|it| it.vote_granted)?;
        if let Some(finding) = premature_claim::on_vote(cluster, request.voter, request.epoch) {
            return Some(finding);
        }
        let own = request.voter_log.min(log_end(cluster, request.voter)?);
        comparisons::count(NAME);
        (request.candidate_log < own).then(|| {
            let detail = format!(
                "node {} has voted for node {}, whose log ends at epoch and offset {:?}; its own ends at {own:?}",
                request.voter, request.candidate, request.candidate_log
            );
            (NAME, detail)
        })
    }
}

/// A voter acknowledges only durable records, so it may ignore the others.
fn log_end(cluster: &Cluster, id: i32) -> Option<LogEnd> {
    let end = cluster.running(id)?.metadata.raft.log().durable_end()?;
    Some((end.epoch, end.offset))
}
