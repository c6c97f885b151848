//! The `quorum-state` file, which holds a node's persisted epoch and vote (KIP-595, KIP-853).
//!
//! A node acts as leader only after its epoch is durable in that file, so it never leads twice in
//! the same epoch, even after a crash.

use std::{io, path::Path};

use bytes::Bytes;
use ottla_core::quorum::{ElectionState, ReplicaKey};
use ottla_io::Disk;
use ottla_wire::Uuid;
use serde::{Deserialize, Serialize};

/// The file's name in the metadata partition directory.
pub const QUORUM_STATE: &str = "quorum-state";

/// The `appliedOffset` that marks a voter that started with an empty log. Kafka neither sets
/// nor reads that field.
const EMPTY_VOTER_MARKER: i64 = -1;

/// `quorum-state`, as Kafka writes it: version 0 for a static quorum, 1 for a dynamic one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct QuorumState {
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster_id: Option<String>,
    leader_id: i32,
    /// The epoch to which the stored leader and vote belong.
    pub leader_epoch: i32,
    voted_id: i32,
    #[serde(skip_serializing_if = "Option::is_none")]
    voted_directory_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    applied_offset: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    current_voters: Option<Vec<StaticVoter>>,
    #[serde(rename = "data_version")]
    data_version: i16,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StaticVoter {
    voter_id: i32,
}

impl QuorumState {
    /// The state of a standalone node that is leader in `epoch`.
    #[must_use]
    pub fn leading(node_id: i32, epoch: i32, is_dynamic: bool) -> Self {
        let state = ElectionState {
            epoch,
            leader: Some(node_id),
            ..Default::default()
        };
        Self::of(state, (!is_dynamic).then(|| vec![node_id]))
    }

    /// Converts an election state. `voters` is `Some` for a static quorum.
    #[must_use]
    pub fn of(state: ElectionState, voters: Option<Vec<i32>>) -> Self {
        let voted = state.voted;
        let directory = voted.map_or(Uuid::ZERO, |voted| voted.directory_id);
        let applied_offset = if state.is_newcomer {
            EMPTY_VOTER_MARKER
        } else {
            0
        };
        Self {
            cluster_id: voters.is_some().then(String::new),
            leader_id: state.leader.unwrap_or(-1),
            leader_epoch: state.epoch,
            voted_id: voted.map_or(-1, |voted| voted.id),
            voted_directory_id: voters.is_none().then(|| directory.to_string()),
            applied_offset: (voters.is_some() || state.is_newcomer).then_some(applied_offset),
            data_version: i16::from(voters.is_none()),
            current_voters: voters.map(|voters| {
                let voter = |voter_id| StaticVoter { voter_id };
                voters.into_iter().map(voter).collect()
            }),
        }
    }

    /// The persisted epoch, vote and leader.
    #[must_use]
    pub fn election(&self) -> ElectionState {
        let directory = self.voted_directory_id.as_ref();
        let directory = directory.and_then(|id| id.parse().ok());
        ElectionState {
            epoch: self.leader_epoch,
            voted: (self.voted_id >= 0).then(|| ReplicaKey {
                id: self.voted_id,
                directory_id: directory.unwrap_or(Uuid::ZERO),
            }),
            leader: (self.leader_id >= 0).then_some(self.leader_id),
            is_newcomer: self.applied_offset == Some(EMPTY_VOTER_MARKER),
        }
    }

    /// The same state, without the mark of an empty voter and the voters of the last run.
    pub(crate) fn with_complete_log(self) -> Self {
        Self {
            applied_offset: self.current_voters.is_some().then_some(0),
            current_voters: self.current_voters.as_ref().map(|_| Vec::new()),
            ..self
        }
    }

    /// The voter ids of a static quorum; empty for a dynamic one.
    pub fn voters(&self) -> impl Iterator<Item = i32> {
        self.current_voters
            .iter()
            .flatten()
            .map(|voter| voter.voter_id)
    }

    /// Reads the file; `None` if it does not exist.
    pub async fn read<D: Disk>(disk: &D, path: &Path) -> io::Result<Option<Self>> {
        match disk.read(path).await {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .map(Some)
                .map_err(io::Error::other),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Replaces the file atomically and durably.
    pub async fn write<D: Disk>(&self, disk: &D, path: &Path) -> io::Result<()> {
        let bytes = serde_json::to_vec(self).map_err(io::Error::other)?;
        disk.replace(path, Bytes::from(bytes)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_state_of_a_dynamic_quorum_is_kafkas_byte_for_byte() {
        let text = r#"{"leaderId":1,"leaderEpoch":1,"votedId":-1,"votedDirectoryId":"AAAAAAAAAAAAAAAAAAAAAA","data_version":1}"#;
        let state = QuorumState::leading(1, 1, true);
        assert_eq!(serde_json::to_string(&state).unwrap(), text);
        assert_eq!(serde_json::from_str::<QuorumState>(text).unwrap(), state);
    }

    #[test]
    fn quorum_state_of_a_static_quorum_is_read_with_its_voters() {
        let text = r#"{"clusterId":"","leaderId":1,"leaderEpoch":7,"votedId":-1,"appliedOffset":0,"currentVoters":[{"voterId":1}],"data_version":0}"#;
        let state: QuorumState = serde_json::from_str(text).unwrap();
        assert_eq!(state, QuorumState::leading(1, 7, false));
        assert_eq!(state.voters().collect::<Vec<_>>(), [1]);
        assert_eq!(serde_json::to_string(&state).unwrap(), text);
    }

    #[test]
    fn empty_voter_flag_survives_a_restart() {
        let election = ElectionState {
            epoch: 3,
            is_newcomer: true,
            ..Default::default()
        };
        for voters in [Some(vec![1, 2]), None] {
            let state = QuorumState::of(election, voters);
            let text = serde_json::to_string(&state).unwrap();
            let state: QuorumState = serde_json::from_str(&text).unwrap();
            assert_eq!(state.election(), election);
        }
    }
}
