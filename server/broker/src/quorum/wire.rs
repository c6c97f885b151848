//! Converts election requests to and from Kafka's Vote (52), BeginQuorumEpoch (53) and
//! EndQuorumEpoch (54).

use ottla_client::{Peer, RequestError};
use ottla_core::quorum::{ElectionResponse, LogEnd, ReplicaKey, Request};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str, Uuid,
    messages::{
        BeginQuorumEpochRequest, EndQuorumEpochRequest, VoteRequest,
        begin_quorum_epoch_request as begin, end_quorum_epoch_request as end, vote_request as vote,
    },
};

use super::QuorumSettings;

/// The only topic that is replicated by a quorum.
pub(crate) const TOPIC: &str = "__cluster_metadata";

/// Sends an election request to a voter. Returns the response and its error code, which may
/// indicate a configuration mismatch.
pub(super) async fn send_request<I: Io>(
    peer: &Peer<I>,
    settings: &QuorumSettings,
    to: ReplicaKey,
    request: &Request,
) -> Result<(ElectionResponse, ErrorCode), RequestError> {
    let cluster_id = Some(settings.cluster_id.clone());
    let timeout = settings.request_timeout;
    // A response without the partition carries no epoch or leader.
    let empty = ElectionResponse {
        epoch: 0,
        leader: None,
        accepted: false,
    };
    let election_response = |epoch, leader: i32, accepted| ElectionResponse {
        epoch,
        leader: (leader >= 0).then_some(leader),
        accepted,
    };
    let (code, partition_result) = match request {
        Request::Vote { .. } => {
            let build = |_| vote_request(cluster_id, to, request);
            let (_, response) = peer.call::<VoteRequest>(timeout, build).await?;
            let mut topics = response.topics.iter().flat_map(|topic| &topic.partitions);
            let partition_result = topics.next().map(|p| {
                let election_response =
                    election_response(p.leader_epoch, p.leader_id, p.vote_granted);
                (p.error_code, election_response)
            });
            (response.error_code, partition_result)
        }
        Request::BeginEpoch { .. } => {
            let build = |_| begin_request(cluster_id, settings, to, request);
            let (_, response) = peer.call::<BeginQuorumEpochRequest>(timeout, build).await?;
            let mut topics = response.topics.iter().flat_map(|topic| &topic.partitions);
            let partition_result = topics.next().map(|p| {
                let election_response =
                    election_response(p.leader_epoch, p.leader_id, p.error_code == 0);
                (p.error_code, election_response)
            });
            (response.error_code, partition_result)
        }
        Request::EndEpoch { .. } => {
            let build = |_| end_request(cluster_id, settings, request);
            let (_, response) = peer.call::<EndQuorumEpochRequest>(timeout, build).await?;
            let mut topics = response.topics.iter().flat_map(|topic| &topic.partitions);
            let partition_result = topics.next().map(|p| {
                let election_response =
                    election_response(p.leader_epoch, p.leader_id, p.error_code == 0);
                (p.error_code, election_response)
            });
            (response.error_code, partition_result)
        }
    };
    let (partition_code, election_response) = partition_result.unwrap_or((0, empty));
    let code = if code == 0 { partition_code } else { code };
    Ok((election_response, ErrorCode::from(code)))
}

fn vote_request(cluster_id: Option<Str>, to: ReplicaKey, request: &Request) -> VoteRequest {
    let Request::Vote {
        epoch,
        candidate,
        log,
        pre_vote,
    } = *request
    else {
        return VoteRequest::default();
    };
    let partition = vote::PartitionData {
        replica_epoch: epoch,
        replica_id: candidate.id,
        replica_directory_id: candidate.directory_id,
        voter_directory_id: to.directory_id,
        last_offset_epoch: log.epoch,
        last_offset: log.offset,
        pre_vote,
        ..Default::default()
    };
    VoteRequest {
        cluster_id,
        voter_id: to.id,
        topics: vec![vote::TopicData {
            topic_name: Str::from_static(TOPIC),
            partitions: vec![partition],
            ..Default::default()
        }],
        ..Default::default()
    }
}

fn begin_request(
    cluster_id: Option<Str>,
    settings: &QuorumSettings,
    to: ReplicaKey,
    request: &Request,
) -> BeginQuorumEpochRequest {
    let Request::BeginEpoch { epoch, leader } = *request else {
        return BeginQuorumEpochRequest::default();
    };
    let partition = begin::PartitionData {
        voter_directory_id: to.directory_id,
        leader_id: leader,
        leader_epoch: epoch,
        ..Default::default()
    };
    BeginQuorumEpochRequest {
        cluster_id,
        voter_id: to.id,
        topics: vec![begin::TopicData {
            topic_name: Str::from_static(TOPIC),
            partitions: vec![partition],
            ..Default::default()
        }],
        leader_endpoints: vec![begin::LeaderEndpoint {
            name: Str::from(&settings.endpoint.name),
            host: Str::from(&settings.endpoint.host),
            port: settings.endpoint.port,
            ..Default::default()
        }],
        ..Default::default()
    }
}

fn end_request(
    cluster_id: Option<Str>,
    settings: &QuorumSettings,
    request: &Request,
) -> EndQuorumEpochRequest {
    let Request::EndEpoch {
        epoch,
        leader,
        ref successors,
    } = *request
    else {
        return EndQuorumEpochRequest::default();
    };
    let candidate = |key: &ReplicaKey| end::ReplicaInfo {
        candidate_id: key.id,
        candidate_directory_id: key.directory_id,
        ..Default::default()
    };
    let partition = end::PartitionData {
        leader_id: leader,
        leader_epoch: epoch,
        preferred_successors: successors.iter().map(|key| key.id).collect(),
        preferred_candidates: successors.iter().map(candidate).collect(),
        ..Default::default()
    };
    EndQuorumEpochRequest {
        cluster_id,
        topics: vec![end::TopicData {
            topic_name: Str::from_static(TOPIC),
            partitions: vec![partition],
            ..Default::default()
        }],
        leader_endpoints: vec![end::LeaderEndpoint {
            name: Str::from(&settings.endpoint.name),
            host: Str::from(&settings.endpoint.host),
            port: settings.endpoint.port,
            ..Default::default()
        }],
        ..Default::default()
    }
}

/// Parses a Vote. Returns `None` if it is not for the metadata partition or is invalid: a
/// candidate's log must end in an epoch before the one it campaigns for.
pub(crate) fn read_vote(request: &VoteRequest) -> Option<Request> {
    let [topic] = &request.topics[..] else {
        return None;
    };
    let [partition] = &topic.partitions[..] else {
        return None;
    };
    let newest = partition
        .replica_epoch
        .saturating_sub(i32::from(!partition.pre_vote));
    let is_valid = partition.replica_id >= 0
        && partition.last_offset >= 0
        && (0..=newest).contains(&partition.last_offset_epoch);
    let is_metadata = is_metadata(&topic.topic_name, partition.partition_index);
    (is_metadata && is_valid).then_some(Request::Vote {
        epoch: partition.replica_epoch,
        candidate: ReplicaKey {
            id: partition.replica_id,
            directory_id: partition.replica_directory_id,
        },
        log: LogEnd {
            epoch: partition.last_offset_epoch,
            offset: partition.last_offset,
        },
        pre_vote: partition.pre_vote,
    })
}

/// Parses a BeginQuorumEpoch; `None` if it is invalid or not for the metadata partition.
pub(crate) fn read_begin(request: &BeginQuorumEpochRequest) -> Option<Request> {
    let [topic] = &request.topics[..] else {
        return None;
    };
    let [partition] = &topic.partitions[..] else {
        return None;
    };
    let is_metadata = is_metadata(&topic.topic_name, partition.partition_index);
    let is_valid = partition.leader_id >= 0 && partition.leader_epoch >= 0;
    (is_metadata && is_valid).then_some(Request::BeginEpoch {
        epoch: partition.leader_epoch,
        leader: partition.leader_id,
    })
}

/// Parses an EndQuorumEpoch. Version 0 identifies the successors by node id only.
pub(crate) fn read_end(request: &EndQuorumEpochRequest) -> Option<Request> {
    let [topic] = &request.topics[..] else {
        return None;
    };
    let [partition] = &topic.partitions[..] else {
        return None;
    };
    let by_id = partition.preferred_successors.iter().map(|&id| ReplicaKey {
        id,
        directory_id: Uuid::ZERO,
    });
    let by_key = partition.preferred_candidates.iter().map(|one| ReplicaKey {
        id: one.candidate_id,
        directory_id: one.candidate_directory_id,
    });
    let is_metadata = is_metadata(&topic.topic_name, partition.partition_index);
    let is_valid = partition.leader_id >= 0 && partition.leader_epoch >= 0;
    (is_metadata && is_valid).then(|| Request::EndEpoch {
        epoch: partition.leader_epoch,
        leader: partition.leader_id,
        successors: by_id.chain(by_key).collect(),
    })
}

fn is_metadata(topic: &Str, partition: i32) -> bool {
    *topic == *TOPIC && partition == 0
}

#[cfg(test)]
mod tests {
    use ottla_wire::messages::vote_request;

    use super::*;

    #[test]
    fn vote_is_valid_only_if_the_candidates_log_ends_before_its_epoch() {
        let is_accepted = |replica_id, replica_epoch, last_offset_epoch, pre_vote| {
            let partition = vote_request::PartitionData {
                replica_id,
                replica_epoch,
                last_offset_epoch,
                last_offset: 0,
                pre_vote,
                ..Default::default()
            };
            let topic = vote_request::TopicData {
                topic_name: Str::from_static(TOPIC),
                partitions: vec![partition],
                ..Default::default()
            };
            let request = VoteRequest {
                topics: vec![topic],
                ..Default::default()
            };
            read_vote(&request).is_some()
        };
        assert!(is_accepted(1, 1, 0, false) && is_accepted(1, 0, 0, true));
        assert!(!is_accepted(-1, 1, 0, false) && !is_accepted(1, 1, i32::MAX, false));
        assert!(!is_accepted(1, 1, 1, false) && !is_accepted(1, i32::MIN, 0, false));
    }
}
