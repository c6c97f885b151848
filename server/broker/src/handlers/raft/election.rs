//! Code that Vote, BeginQuorumEpoch and EndQuorumEpoch share.

use std::sync::Arc;

use ottla_core::quorum::{ElectionResponse, ReplicaKey, Request};
use ottla_io::Io;
use ottla_wire::{ErrorCode, Str, Uuid};

use crate::{broker::Broker, context::RequestContext, quorum::Quorum};

/// The only topic with a quorum.
pub(super) const TOPIC: Str = Str::from_static("__cluster_metadata");

/// The endpoint of the leader in a response, from version 1 on. Kafka's controllers do not follow a
/// leader without a known endpoint.
pub(super) fn endpoint<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    leader: i32,
) -> Option<(i32, Str, u16)> {
    let quorum = broker.metadata.raft.quorum()?;
    let (host, port) = quorum.address_of(leader)?;
    (context.api_version >= 1).then(|| (leader, Str::from(host), port))
}

/// Validates a request and passes it to the local quorum. Returns the request's epoch and the
/// response.
pub(super) async fn validate_and_submit<I: Io>(
    broker: &Arc<Broker<I>>,
    cluster_id: Option<&Str>,
    voter: (i32, Uuid),
    request: Option<Request>,
) -> Result<(i32, ElectionResponse), ErrorCode> {
    let (quorum, request) = validate(broker, cluster_id, voter, request)?;
    submit(quorum, request).await
}

pub(super) async fn submit<I: Io>(
    quorum: &Quorum<I>,
    request: Request,
) -> Result<(i32, ElectionResponse), ErrorCode> {
    let epoch = request.epoch();
    let response = quorum.handle_request(request).await;
    Ok((epoch, response.ok_or(ErrorCode::BrokerNotAvailable)?))
}

/// Checks that a request is addressed to this voter. Controllers of another cluster may mistake
/// this node for one of theirs.
pub(super) fn validate<'a, I: Io>(
    broker: &'a Broker<I>,
    cluster_id: Option<&Str>,
    (id, directory_id): (i32, Uuid),
    request: Option<Request>,
) -> Result<(&'a Quorum<I>, Request), ErrorCode> {
    let is_other = |id: &&Str| **id != *broker.metadata.cache.cluster_id();
    if cluster_id.filter(is_other).is_some() {
        return Err(ErrorCode::InconsistentClusterId);
    }
    let request = request.ok_or(ErrorCode::InvalidRequest)?;
    let quorum = broker
        .metadata
        .raft
        .quorum()
        .ok_or(ErrorCode::InvalidRequest)?;
    if !quorum
        .settings()
        .me
        .is_addressed_as(ReplicaKey { id, directory_id })
    {
        return Err(ErrorCode::InvalidVoterKey);
    }
    if quorum.names_unknown_leader(&request) {
        return Err(ErrorCode::InconsistentVoterSet);
    }
    Ok((quorum, request))
}

pub(super) fn epoch_error_code(epoch: i32, response: &ElectionResponse) -> i16 {
    let code = match response.accepted {
        true => ErrorCode::None,
        false if response.epoch > epoch => ErrorCode::FencedLeaderEpoch,
        false => ErrorCode::InvalidRequest,
    };
    code as i16
}
