//! The driver of [`AutoJoin`], which keeps this controller's entry in the voter set current.

use std::time::Duration;

use ottla_core::{
    controller::RequestError,
    limits::{VOTER_AUTO_JOIN_BACKOFF, VOTER_AUTO_JOIN_INTERVAL},
    quorum::{AutoJoin, OwnChange, ReplicaKey, VoterChange, voter_changes::Ack},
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

use super::{ControllerEndpoint, LeaderRequestError, METADATA_TOPIC, Quorum, voter_entry};

/// How long the leader waits for this node to catch up before adding it.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);

/// The desired state of this controller's voter entry.
pub(crate) struct AutoJoinSettings {
    /// Whether the configuration has a host name for the advertised endpoint.
    pub(crate) is_named: bool,
    /// Whether the controller adds itself as a voter.
    pub(crate) joins: bool,
}

#[derive(Debug, thiserror::Error)]
enum JoinError {
    #[error("another controller with this node.id fetched recently")]
    DuplicateNodeId,
    #[error(transparent)]
    Call(#[from] LeaderRequestError),
    #[error("{0}: {1}")]
    Rejected(ErrorCode, Str),
    #[error(transparent)]
    Local(#[from] RequestError),
}

impl<I: Io> Quorum<I> {
    /// Reconciles the voter entry until the quorum stops.
    pub(crate) async fn maintain_voter_entry(self, settings: AutoJoinSettings) {
        let (me, endpoint) = (self.settings().me, &self.settings().endpoint);
        let (mut join, mut logged_error) = (AutoJoin::new(me, settings.joins), String::new());
        while !self.is_stopped() {
            let voters = self.voters();
            let entry = voters.find(me.id).filter(|_| settings.is_named);
            let has_moved = entry.is_some_and(|voter| voter.endpoint != *endpoint);
            let change = join.next_change(voters.set(), has_moved);
            if let Some(change) = change {
                match self.request_own_change(&mut join, change).await {
                    Ok(()) => tracing::info!(
                        change = describe_change(change),
                        "changed this controller's voter entry"
                    ),
                    // The change is retried indefinitely, so log each cause once.
                    Err(error) if error.to_string() == logged_error => {}
                    Err(error) => {
                        tracing::warn!(%error, "cannot change this controller's voter entry; retrying");
                        logged_error = error.to_string();
                    }
                }
            }
            // A node that has just started does not know the voters yet.
            let delay = match change.is_none() && voters.iter().next().is_some() {
                true => VOTER_AUTO_JOIN_INTERVAL,
                false => VOTER_AUTO_JOIN_BACKOFF,
            };
            self.shared.io.sleep(delay).await;
        }
    }

    async fn request_own_change(
        &self,
        join: &mut AutoJoin,
        change: OwnChange,
    ) -> Result<(), JoinError> {
        if let OwnChange::RemoveOldDisk(old) = change {
            self.check_inactive(join, old).await?;
        }
        if !self.is_leader() {
            return self.send_own_change(change).await;
        }
        let settings = self.settings();
        let entry = voter_entry(settings.me, std::slice::from_ref(&settings.endpoint));
        let change = match change {
            OwnChange::Add => VoterChange::Add(entry),
            OwnChange::RemoveOldDisk(old) => VoterChange::Remove(old),
            OwnChange::UpdateEndpoint => VoterChange::Update(entry),
        };
        Ok(self.change_voters(change, Ack::Committed).await?)
    }

    async fn check_inactive(&self, join: &mut AutoJoin, old: ReplicaKey) -> Result<(), JoinError> {
        let request = DescribeQuorumRequest {
            topics: vec![describe::TopicData {
                topic_name: Str::from_static(METADATA_TOPIC),
                partitions: vec![describe::PartitionData::default()],
                ..Default::default()
            }],
            ..Default::default()
        };
        let timeout = self.settings().request_timeout;
        let described = self.call_leader(timeout, |_| request).await?;
        let mut partitions = described.topics.iter().flat_map(|topic| &topic.partitions);
        let partition = partitions.next().ok_or(LeaderRequestError::NoLeader)?;
        let is_inactive = join.is_inactive(old, partition, self.settings().timing.fetch);
        is_inactive.then_some(()).ok_or(JoinError::DuplicateNodeId)
    }

    /// Sends the change to the quorum leader on another node.
    async fn send_own_change(&self, change: OwnChange) -> Result<(), JoinError> {
        let settings = self.settings();
        let (me, cluster_id) = (settings.me, Some(settings.cluster_id.clone()));
        let ControllerEndpoint { name, host, port } = &settings.endpoint;
        let (name, host, port) = (Str::from(name), Str::from(host), *port);
        let timeout = CATCH_UP_TIMEOUT + settings.request_timeout;
        let (code, message) = match change {
            OwnChange::Add => {
                let request = AddRaftVoterRequest {
                    cluster_id,
                    timeout_ms: i32::try_from(CATCH_UP_TIMEOUT.as_millis()).unwrap_or(i32::MAX),
                    voter_id: me.id,
                    voter_directory_id: me.directory_id,
                    listeners: vec![add::Listener {
                        name,
                        host,
                        port,
                        ..Default::default()
                    }],
                    ..Default::default()
                };
                let response = self.call_leader(timeout, |_| request).await?;
                (response.error_code, response.error_message)
            }
            OwnChange::RemoveOldDisk(old) => {
                let request = RemoveRaftVoterRequest {
                    cluster_id,
                    voter_id: old.id,
                    voter_directory_id: old.directory_id,
                    ..Default::default()
                };
                let response = self.call_leader(timeout, |_| request).await?;
                (response.error_code, response.error_message)
            }
            OwnChange::UpdateEndpoint => {
                let request = UpdateRaftVoterRequest {
                    cluster_id,
                    current_leader_epoch: self.leader().borrow().epoch,
                    voter_id: me.id,
                    voter_directory_id: me.directory_id,
                    listeners: vec![update::Listener {
                        name,
                        host,
                        port,
                        ..Default::default()
                    }],
                    kraft_version_feature: update::KRaftVersionFeature {
                        min_supported_version: 0,
                        max_supported_version: 1,
                        ..Default::default()
                    },
                    ..Default::default()
                };
                (
                    self.call_leader(timeout, |_| request).await?.error_code,
                    None,
                )
            }
        };
        match ErrorCode::from(code) {
            ErrorCode::None => Ok(()),
            code => Err(JoinError::Rejected(code, message.unwrap_or_default())),
        }
    }
}

fn describe_change(change: OwnChange) -> &'static str {
    match change {
        OwnChange::Add => "added",
        OwnChange::RemoveOldDisk(_) => "removed the old directory id",
        OwnChange::UpdateEndpoint => "updated the endpoint",
    }
}
