//! Keeps this controller's entry in the voter set current (KIP-853). The controller adds itself if
//! `controller.quorum.auto.join.enable` is set, and sends UpdateRaftVoter if its endpoint differs
//! from the one in the metadata log.

use std::time::Duration;

use ottla_core::{
    controller::RequestError,
    limits::{VOTER_AUTO_JOIN_BACKOFF, VOTER_AUTO_JOIN_INTERVAL},
    quorum::ReplicaKey,
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{
        AddRaftVoterRequest, DescribeQuorumRequest, RemoveRaftVoterRequest, UpdateRaftVoterRequest,
        add_raft_voter_request as add, describe_quorum_request as describe,
        update_raft_voter_request as update,
    },
};

use super::{ControllerEndpoint, Metadata, VoterChangeAck};
use crate::quorum::{LeaderRequestError, Quorum, VoterChange};

/// How long the leader waits for this node to catch up before adding it.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// The desired state of this controller's voter entry.
pub(super) struct AutoJoinSettings {
    /// The advertised endpoint, if the configuration has a host for it.
    pub(super) endpoint: Option<ControllerEndpoint>,
    /// Whether the controller adds itself as a voter.
    pub(super) joins: bool,
}

/// Reconciles the voter entry until the quorum stops.
pub(super) async fn run<I: Io>(io: I, metadata: Metadata<I>, settings: AutoJoinSettings) {
    let Some(quorum) = metadata.quorum().cloned() else {
        return;
    };
    let (mut first_observation, mut logged_error) = (FirstObservation::default(), String::new());
    while !quorum.is_stopped() {
        let change = needed_change(&quorum, &settings);
        // A node that has just started does not know the voters yet.
        let is_current = change.is_none() && quorum.voters().iter().next().is_some();
        let delay = match is_current {
            true => VOTER_AUTO_JOIN_INTERVAL,
            false => VOTER_AUTO_JOIN_BACKOFF,
        };
        if let Some(change) = change {
            let changed = async {
                if let VoterChange::Remove(former) = change {
                    first_observation.check_inactive(&quorum, former).await?;
                }
                request_change(&metadata, &quorum, change.clone()).await
            };
            match changed.await {
                Ok(()) => tracing::info!(
                    change = describe_change(&change),
                    "changed this controller's voter entry"
                ),
                Err(error) => {
                    let error = error.to_string();
                    // The change is retried indefinitely, so log each cause once.
                    if error != logged_error {
                        tracing::warn!(%error, "cannot change this controller's voter entry; retrying");
                    }
                    logged_error = error;
                }
            }
        }
        io.sleep(delay).await;
    }
}

fn describe_change(change: &VoterChange) -> &'static str {
    match change {
        VoterChange::Add(..) => "added",
        VoterChange::Remove(_) => "removed the old directory id",
        VoterChange::Update(..) => "updated the endpoint",
        VoterChange::WriteDown => "upgraded kraft.version",
    }
}

fn needed_change<I: Io>(quorum: &Quorum<I>, settings: &AutoJoinSettings) -> Option<VoterChange> {
    let (me, voters) = (quorum.settings().me, quorum.voters());
    let endpoint = settings.endpoint.clone();
    match voters.find(me.id) {
        _ if voters.record().is_none() || voters.iter().next().is_none() => None,
        Some(voter) if voter.key == me => {
            let new_endpoint = endpoint.filter(|endpoint| *endpoint != voter.endpoint)?;
            Some(VoterChange::Update(me, vec![new_endpoint]))
        }
        // Same node id, different directory id: the disk was replaced.
        Some(voter) if settings.joins => Some(VoterChange::Remove(voter.key)),
        None if settings.joins => {
            let endpoint = endpoint.unwrap_or_else(|| quorum.settings().endpoint.clone());
            Some(VoterChange::Add(me, vec![endpoint]))
        }
        _ => None,
    }
}

/// The leader's clock at its first DescribeQuorum response in an epoch. It stands in for the last
/// fetch time of a voter that has not fetched from this leader.
#[derive(Debug, Default)]
struct FirstObservation {
    epoch: i32,
    at: i64,
}

impl FirstObservation {
    /// Checks that the voter with this node's id has stopped fetching. If it still fetches, it is
    /// another node and not this node's old disk.
    async fn check_inactive<I: Io>(
        &mut self,
        quorum: &Quorum<I>,
        former: ReplicaKey,
    ) -> Result<(), VoteError> {
        let request = DescribeQuorumRequest {
            topics: vec![describe::TopicData {
                topic_name: Str::from_static("__cluster_metadata"),
                partitions: vec![describe::PartitionData::default()],
                ..Default::default()
            }],
            ..Default::default()
        };
        let timeout = quorum.settings().request_timeout;
        let described = quorum.call_leader(timeout, |_| request).await?;
        let mut partitions = described.topics.iter().flat_map(|topic| &topic.partitions);
        let partition = partitions.next().ok_or(LeaderRequestError::NoLeader)?;
        let voters = partition.current_voters.iter();
        // The leader reports its current time as its own last fetch time.
        let now = voters.clone().map(|voter| voter.last_fetch_timestamp).max();
        let now = now.unwrap_or(-1);
        if self.epoch != partition.leader_epoch {
            (self.epoch, self.at) = (partition.leader_epoch, now);
        }
        let mut known = voters.filter(|voter| {
            (voter.replica_id, voter.replica_directory_id) == (former.id, former.directory_id)
        });
        let last = known.next().map(|voter| voter.last_fetch_timestamp);
        let last = last.filter(|at| *at >= 0).unwrap_or(self.at);
        let idle = Duration::from_millis(now.saturating_sub(last).unsigned_abs());
        match idle > quorum.settings().timing.fetch {
            true => Ok(()),
            false => Err(VoteError::DuplicateNodeId),
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum VoteError {
    #[error("another controller with this node.id fetched recently")]
    DuplicateNodeId,
    #[error(transparent)]
    Call(#[from] LeaderRequestError),
    #[error("{0}: {1}")]
    Rejected(ErrorCode, Str),
    #[error(transparent)]
    Local(#[from] RequestError),
}

/// Sends a voter change to the quorum leader.
async fn request_change<I: Io>(
    metadata: &Metadata<I>,
    quorum: &Quorum<I>,
    change: VoterChange,
) -> Result<(), VoteError> {
    if quorum.is_leader() {
        return Ok(metadata
            .change_voters(change, VoterChangeAck::Committed)
            .await?);
    }
    let cluster_id = Some(metadata.cluster_id().clone());
    let timeout = CATCH_UP_TIMEOUT + quorum.settings().request_timeout;
    let (code, message) = match change {
        // Only an operator requests this upgrade.
        VoterChange::WriteDown => return Err(RequestError::not_controller().into()),
        VoterChange::Add(me, endpoints) => {
            let listener = |endpoint: &ControllerEndpoint| add::Listener {
                name: Str::from(&endpoint.name),
                host: Str::from(&endpoint.host),
                port: endpoint.port,
                ..Default::default()
            };
            let request = AddRaftVoterRequest {
                cluster_id,
                timeout_ms: i32::try_from(CATCH_UP_TIMEOUT.as_millis()).unwrap_or(i32::MAX),
                voter_id: me.id,
                voter_directory_id: me.directory_id,
                listeners: endpoints.iter().map(listener).collect(),
                ..Default::default()
            };
            let response = quorum.call_leader(timeout, |_| request).await?;
            (response.error_code, response.error_message)
        }
        VoterChange::Remove(old) => {
            let request = RemoveRaftVoterRequest {
                cluster_id,
                voter_id: old.id,
                voter_directory_id: old.directory_id,
                ..Default::default()
            };
            let response = quorum.call_leader(timeout, |_| request).await?;
            (response.error_code, response.error_message)
        }
        VoterChange::Update(me, endpoints) => {
            let listener = |endpoint: &ControllerEndpoint| update::Listener {
                name: Str::from(&endpoint.name),
                host: Str::from(&endpoint.host),
                port: endpoint.port,
                ..Default::default()
            };
            let request = UpdateRaftVoterRequest {
                cluster_id,
                current_leader_epoch: quorum.leader().borrow().epoch,
                voter_id: me.id,
                voter_directory_id: me.directory_id,
                listeners: endpoints.iter().map(listener).collect(),
                kraft_version_feature: update::KRaftVersionFeature {
                    min_supported_version: 0,
                    max_supported_version: 1,
                    ..Default::default()
                },
                ..Default::default()
            };
            let response = quorum.call_leader(timeout, |_| request).await?;
            (response.error_code, None)
        }
    };
    match ErrorCode::from(code) {
        ErrorCode::None => Ok(()),
        code => Err(VoteError::Rejected(code, message.unwrap_or_default())),
    }
}
