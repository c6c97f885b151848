//! AddRaftVoter (80), KIP-853.

use std::{sync::Arc, time::Duration};

use ottla_core::{
    controller::RequestError,
    quorum::{ReplicaKey, VoterChange, voter_changes::Ack},
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode,
    messages::{AddRaftVoterRequest, AddRaftVoterResponse},
};

use super::voter_changes::{NO_LISTENER, check_cluster, endpoint, error_fields};
use crate::{
    broker::Broker,
    context::RequestContext,
    quorum::{ControllerEndpoint, Quorum, voter_entry},
};

/// Handles AddRaftVoter. Responds once the new voter has caught up and the change is committed.
/// Without `ack_when_committed`, the voter must have caught up already, and the response follows
/// the append.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: AddRaftVoterRequest,
) -> AddRaftVoterResponse {
    let timeout = Duration::from_millis(request.timeout_ms.max(0).unsigned_abs().into());
    let new = ReplicaKey {
        id: request.voter_id,
        directory_id: request.voter_directory_id,
    };
    let listeners = request.listeners.iter();
    let endpoints = listeners.map(|one| endpoint(&one.name, &one.host, one.port));
    let endpoints: Vec<_> = endpoints.collect();
    let outcome = async {
        check_cluster(broker, request.cluster_id.as_ref())?;
        if endpoints.is_empty() {
            return Err(NO_LISTENER);
        }
        let ack = match request.ack_when_committed {
            true => Ack::Committed,
            false => Ack::Appended,
        };
        if let Some(quorum) = broker.metadata.raft.quorum() {
            let is_ready = wait_for_new_voter(quorum, new, &endpoints, ack, timeout);
            while_leading(quorum, is_ready).await?;
        }
        let change = VoterChange::Add(voter_entry(new, &endpoints));
        broker.metadata.raft.change_voters(change, ack).await
    };
    let (error_code, error_message) = error_fields(outcome.await);
    AddRaftVoterResponse {
        error_code,
        error_message,
        ..Default::default()
    }
}

/// Runs `work`, but fails as soon as this node is not the leader. Only the leader learns the
/// replicas' progress.
async fn while_leading<I: Io>(
    quorum: &Quorum<I>,
    work: impl Future<Output = Result<(), RequestError>>,
) -> Result<(), RequestError> {
    let (mut leader, me) = (quorum.leader(), quorum.settings().me.id);
    tokio::select! {
        biased;
        _ = leader.wait_for(|leader| leader.id != Some(me)) => Err(RequestError::not_controller()),
        done = work => done,
    }
}

/// Waits until the new voter has caught up and is reachable, so that it cannot stall commits. The
/// voter change itself reports other errors.
async fn wait_for_new_voter<I: Io>(
    quorum: &Quorum<I>,
    new: ReplicaKey,
    endpoints: &[ControllerEndpoint],
    ack: Ack,
    timeout: Duration,
) -> Result<(), RequestError> {
    let voters = quorum.voters();
    if voters.record().is_none() || voters.find(new.id).is_some() {
        return Ok(());
    }
    quorum.wait_until_caught_up(new, ack, timeout).await?;
    let probed = quorum.probe_api_versions(endpoints).await;
    probed.map_err(|error| {
        tracing::warn!(voter = new.id, %error, "cannot reach the new voter");
        UNREACHABLE
    })
}

const UNREACHABLE: RequestError = RequestError {
    code: ErrorCode::RequestTimedOut,
    message: "The new voter is not reachable at the endpoints in the request.",
};
