//! RemoveRaftVoter (81), KIP-853.

use std::sync::Arc;

use ottla_core::quorum::{ReplicaKey, VoterChange, voter_changes::Ack};
use ottla_io::Io;
use ottla_wire::messages::{RemoveRaftVoterRequest, RemoveRaftVoterResponse};

use super::voter_changes::{check_cluster, error_fields};
use crate::{broker::Broker, context::RequestContext};

/// Handles RemoveRaftVoter. Responds once the change is committed.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: RemoveRaftVoterRequest,
) -> RemoveRaftVoterResponse {
    let old = ReplicaKey {
        id: request.voter_id,
        directory_id: request.voter_directory_id,
    };
    let outcome = match check_cluster(broker, request.cluster_id.as_ref()) {
        Ok(()) => {
            broker
                .metadata
                .raft
                .change_voters(VoterChange::Remove(old), Ack::Committed)
                .await
        }
        error => error,
    };
    let (error_code, error_message) = error_fields(outcome);
    RemoveRaftVoterResponse {
        error_code,
        error_message,
        ..Default::default()
    }
}
