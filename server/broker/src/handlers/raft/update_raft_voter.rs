//! UpdateRaftVoter (82), KIP-853.

use std::{cmp::Ordering, sync::Arc};

use ottla_core::{
    controller::RequestError,
    quorum::{ReplicaKey, VoterChange, voter_changes::Ack},
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{
        UpdateRaftVoterRequest, UpdateRaftVoterResponse, update_raft_voter_response::CurrentLeader,
    },
};

use super::voter_changes::{NO_LISTENER, check_cluster, endpoint, error_fields};
use crate::{
    broker::Broker,
    context::RequestContext,
    quorum::{Quorum, voter_entry},
};

/// Handles UpdateRaftVoter, with which a voter reports new endpoints.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: UpdateRaftVoterRequest,
) -> UpdateRaftVoterResponse {
    let voter = ReplicaKey {
        id: request.voter_id,
        directory_id: request.voter_directory_id,
    };
    let listeners = request.listeners.iter();
    let endpoints = listeners.map(|one| endpoint(&one.name, &one.host, one.port));
    let change = VoterChange::Update(voter_entry(voter, &endpoints.collect::<Vec<_>>()));
    let checked = check_cluster(broker, request.cluster_id.as_ref())
        .and_then(|()| check_epoch(broker, request.current_leader_epoch));
    let outcome = match checked {
        Ok(()) if request.listeners.is_empty() => Err(NO_LISTENER),
        Ok(()) => {
            let changed = broker.metadata.raft.change_voters(change, Ack::Appended);
            changed.await
        }
        error => error,
    };
    UpdateRaftVoterResponse {
        error_code: error_fields(outcome).0,
        current_leader: broker
            .metadata
            .raft
            .quorum()
            .map(leader)
            .unwrap_or_default(),
        ..Default::default()
    }
}

fn leader<I: Io>(quorum: &Quorum<I>) -> CurrentLeader {
    let leader = *quorum.leader().borrow();
    let address = leader.id.and_then(|id| quorum.address_of(id));
    let (host, port) = address.unwrap_or_default();
    CurrentLeader {
        leader_id: leader.id.unwrap_or(-1),
        leader_epoch: leader.epoch,
        host: Str::from(host),
        port: port.into(),
        ..Default::default()
    }
}

/// Checks that this node is the leader in `epoch`. An update from an earlier epoch may be stale.
fn check_epoch<I: Io>(broker: &Broker<I>, epoch: i32) -> Result<(), RequestError> {
    let Some(quorum) = broker.metadata.raft.quorum() else {
        return Ok(());
    };
    let known = quorum.leader().borrow().epoch;
    match epoch.cmp(&known) {
        Ordering::Less => Err(FORMER_EPOCH),
        Ordering::Greater => Err(UNKNOWN_EPOCH),
        Ordering::Equal if quorum.is_leader() => Ok(()),
        Ordering::Equal => Err(RequestError::not_controller()),
    }
}

const FORMER_EPOCH: RequestError = RequestError {
    code: ErrorCode::FencedLeaderEpoch,
    message: "The request's leader epoch is older than the current epoch.",
};

const UNKNOWN_EPOCH: RequestError = RequestError {
    code: ErrorCode::UnknownLeaderEpoch,
    message: "The request's leader epoch is newer than this controller's epoch.",
};
