//! AddRaftVoter (80), RemoveRaftVoter (81) and UpdateRaftVoter (82): who votes in the metadata
//! quorum (KIP-853).

use std::{cmp::Ordering, sync::Arc, time::Duration};

use ottla_core::{controller::RequestError, quorum::ReplicaKey};
use ottla_io::Io;
use ottla_wire::{
    ApiRequest, ErrorCode, Str,
    messages::{
        AddRaftVoterRequest, AddRaftVoterResponse, RemoveRaftVoterRequest, RemoveRaftVoterResponse,
        UpdateRaftVoterRequest, UpdateRaftVoterResponse, update_raft_voter_response::CurrentLeader,
    },
};

use crate::{
    broker::Broker,
    context::RequestContext,
    metadata::{VoterChangeAck, ControllerEndpoint},
    quorum::{Quorum, VoterChange},
};

/// How long a leader that was asked by another node's client may take, where the request does not
/// say.
const PATIENCE: Duration = Duration::from_secs(30);

/// Answers AddRaftVoter, once the new voter has copied the log and the change is settled; or at
/// once, to one that has copied it before it asks.
pub async fn add<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: AddRaftVoterRequest,
) -> AddRaftVoterResponse {
    let patience = Duration::from_millis(request.timeout_ms.max(0).unsigned_abs().into());
    let request = match forward(broker, context, patience + PATIENCE, request).await {
        Ok(response) => return response,
        Err(request) => request,
    };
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
        let answered = match request.ack_when_committed {
            true => VoterChangeAck::Committed,
            false => VoterChangeAck::Appended,
        };
        if let Some(quorum) = broker.metadata.quorum() {
            let is_ready = prepare(broker, quorum, (new, &endpoints), (answered, patience));
            while_leading(quorum, is_ready).await?;
        }
        let change = VoterChange::Add(new, endpoints);
        broker.metadata.change_voters(change, answered).await
    };
    let (error_code, error_message) = fields(outcome.await);
    AddRaftVoterResponse {
        error_code,
        error_message,
        ..Default::default()
    }
}

/// What a leader waits for. Completes at once when it is none, or is none any more: only a leader
/// hears how far others are.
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

/// Completes when a new voter keeps nobody waiting. What else is wrong with it is said when the
/// voters are changed.
async fn prepare<I: Io>(
    broker: &Broker<I>,
    quorum: &Quorum<I>,
    (new, endpoints): (ReplicaKey, &[ControllerEndpoint]),
    (answered, patience): (VoterChangeAck, Duration),
) -> Result<(), RequestError> {
    let voters = quorum.voters();
    if voters.record().is_none() || voters.find(new.id).is_some() {
        return Ok(());
    }
    let (metadata, io) = (&broker.metadata, &broker.io);
    match answered {
        VoterChangeAck::Committed => metadata.caught_up(io, quorum, new, patience).await?,
        VoterChangeAck::Appended => metadata.was_caught_up(io, quorum, new)?,
    }
    let answers = quorum.probe_api_versions(endpoints).await;
    answers.map_err(|error| {
        tracing::warn!(voter = new.id, %error, "a controller that is to vote cannot be reached");
        UNREACHABLE
    })
}

/// Answers RemoveRaftVoter, once the change is settled.
pub async fn remove<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: RemoveRaftVoterRequest,
) -> RemoveRaftVoterResponse {
    let request = match forward(broker, context, PATIENCE, request).await {
        Ok(response) => return response,
        Err(request) => request,
    };
    let old = ReplicaKey {
        id: request.voter_id,
        directory_id: request.voter_directory_id,
    };
    let outcome = match check_cluster(broker, request.cluster_id.as_ref()) {
        Ok(()) => {
            broker
                .metadata
                .change_voters(VoterChange::Remove(old), VoterChangeAck::Committed)
                .await
        }
        refused => refused,
    };
    let (error_code, error_message) = fields(outcome);
    RemoveRaftVoterResponse {
        error_code,
        error_message,
        ..Default::default()
    }
}

/// Answers UpdateRaftVoter, with which a voter says that it is reached elsewhere.
pub async fn update<I: Io>(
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
    let change = VoterChange::Update(voter, endpoints.collect());
    let is_meant = check_cluster(broker, request.cluster_id.as_ref())
        .and_then(|()| check_epoch(broker, request.current_leader_epoch));
    let outcome = match is_meant {
        Ok(()) if request.listeners.is_empty() => Err(NO_LISTENER),
        Ok(()) => {
            let changed = broker.metadata.change_voters(change, VoterChangeAck::Appended);
            changed.await
        }
        refused => refused,
    };
    UpdateRaftVoterResponse {
        error_code: fields(outcome).0,
        current_leader: broker.metadata.quorum().map(leader).unwrap_or_default(),
        ..Default::default()
    }
}

/// The answer of the node that leads, if that is another one; the request if it is this one. Who
/// asks a controller means it.
async fn forward<I: Io, R: ApiRequest + Clone + Send>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    timeout: Duration,
    request: R,
) -> Result<R::Response, R> {
    let leads_elsewhere = broker
        .metadata
        .quorum()
        .filter(|quorum| !quorum.is_leader());
    match leads_elsewhere {
        Some(quorum) if !context.connection.is_for_controllers => {
            let sent = request.clone();
            let answered = quorum.call_leader(timeout, |_| sent).await;
            answered.map_err(|_| request)
        }
        _ => Err(request),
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

fn check_cluster<I: Io>(broker: &Broker<I>, id: Option<&Str>) -> Result<(), RequestError> {
    match id.is_none_or(|id| *id == *broker.metadata.cluster_id()) {
        true => Ok(()),
        false => Err(OTHER_CLUSTER),
    }
}

/// Whether a request to the leader of an epoch is for this node now. What a voter said long ago may
/// be true no more.
fn check_epoch<I: Io>(broker: &Broker<I>, epoch: i32) -> Result<(), RequestError> {
    let Some(quorum) = broker.metadata.quorum() else {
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

fn endpoint(name: &Str, host: &Str, port: u16) -> ControllerEndpoint {
    ControllerEndpoint {
        name: name.as_str().to_owned(),
        host: host.as_str().to_owned(),
        port,
    }
}

fn fields(outcome: Result<(), RequestError>) -> (i16, Option<Str>) {
    match outcome {
        Ok(()) => (ErrorCode::None as i16, None),
        Err(error) => {
            // Of these requests Kafka's tools know this code for a leader that is another one.
            let code = match error.code {
                ErrorCode::NotController => ErrorCode::NotLeaderOrFollower,
                code => code,
            };
            (code as i16, Some(Str::from_static(error.message)))
        }
    }
}

const OTHER_CLUSTER: RequestError = RequestError {
    code: ErrorCode::InconsistentClusterId,
    message: "The request is for another cluster.",
};
const FORMER_EPOCH: RequestError = RequestError {
    code: ErrorCode::FencedLeaderEpoch,
    message: "Another epoch of the quorum has begun since.",
};
const UNKNOWN_EPOCH: RequestError = RequestError {
    code: ErrorCode::UnknownLeaderEpoch,
    message: "This controller does not know of that epoch yet.",
};
const UNREACHABLE: RequestError = RequestError {
    code: ErrorCode::RequestTimedOut,
    message: "The new voter does not answer where the request says that it is reached.",
};
const NO_LISTENER: RequestError = RequestError {
    code: ErrorCode::InvalidRequest,
    message: "The request does not say where the voter is reached.",
};
