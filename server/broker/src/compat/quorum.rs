//! Deprecated names in [`crate::quorum`].
#![allow(deprecated, reason = "the released types are defined here")]

use std::time::Duration;

use ottla_core::quorum::{self, ReplicaKey, ReplicaProgress, VoterSet};
use ottla_io::Io;
use ottla_wire::{
    ApiRequest, ErrorCode,
    raft::{VotersRecord, voters_record},
};

use crate::quorum::{ControllerEndpoint, LeaderRequestError, Quorum, Voter, Voters, voter_entry};

#[deprecated(note = "use `LeaderRequestError`")]
#[doc(hidden)]
pub type AskError = LeaderRequestError;

/// The progress of one metadata log replica, as seen by the leader.
#[deprecated(note = "use `ottla_core::quorum::ReplicaProgress`")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetched {
    /// The replica's node id and directory id.
    pub key: ReplicaKey,
    /// The replica's durable log end offset.
    pub log_end: i64,
    /// The wall-clock time of its last fetch, in milliseconds.
    pub at: i64,
    /// The wall-clock time at which it last fetched from the leader's log end, or -1.
    pub caught_up_at: i64,
    /// How often its directory id has changed.
    pub replaced: i64,
}

/// A change of one voter in a dynamic quorum, or the upgrade of a static quorum to a dynamic one.
#[deprecated(note = "use `ottla_core::quorum::VoterChange`")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VoterChange {
    /// Adds a voter with these endpoints (AddRaftVoter).
    Add(ReplicaKey, Vec<ControllerEndpoint>),
    /// Removes a voter (RemoveRaftVoter).
    Remove(ReplicaKey),
    /// Replaces a voter's endpoints (UpdateRaftVoter).
    Update(ReplicaKey, Vec<ControllerEndpoint>),
    /// Writes the configured voters to the log: the upgrade to `kraft.version` 1.
    WriteDown,
}

/// Why a voter change is rejected.
#[deprecated(note = "use `ottla_core::quorum::VoterChange`")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VoterChangeError {
    /// A voter with this node id exists.
    #[error("a voter has this id already; one whose disk was replaced must be removed first")]
    Duplicate,
    /// No voter has this node id and directory id.
    #[error("no voter has this id and directory id")]
    NotFound,
    /// The voter set would become empty.
    #[error("it is the only voter")]
    Last,
}

impl VoterChange {
    /// Returns the record after the change; `None` if nothing changes.
    ///
    /// # Errors
    /// If the change is not valid for this voter set.
    pub fn apply(&self, to: &VotersRecord) -> Result<Option<VotersRecord>, VoterChangeError> {
        let change = match self {
            Self::Add(key, endpoints) => quorum::VoterChange::Add(voter_entry(*key, endpoints)),
            Self::Remove(key) => quorum::VoterChange::Remove(*key),
            Self::Update(key, endpoints) => {
                quorum::VoterChange::Update(voter_entry(*key, endpoints))
            }
            Self::WriteDown => quorum::VoterChange::Upgrade(None),
        };
        let next = change.next_record(&VoterSet::from_record(to.clone()));
        next.map_err(|error| match error.code {
            ErrorCode::DuplicateVoter => VoterChangeError::Duplicate,
            ErrorCode::VoterNotFound => VoterChangeError::NotFound,
            _ => VoterChangeError::Last,
        })
    }
}

#[deprecated(note = "use `voter_entry`")]
#[doc(hidden)]
#[must_use]
pub fn written(key: ReplicaKey, endpoints: &[ControllerEndpoint]) -> voters_record::Voter {
    voter_entry(key, endpoints)
}

impl Voters {
    #[deprecated(note = "use `from_record`")]
    #[doc(hidden)]
    #[must_use]
    pub fn written(record: VotersRecord, listener: &str) -> Self {
        Self::from_record(record, listener)
    }

    #[deprecated(note = "use `initial`")]
    #[doc(hidden)]
    #[must_use]
    pub fn before_the_log(
        snapshot: Option<VotersRecord>,
        configured: &[Voter],
        listener: &str,
    ) -> Self {
        Self::initial(snapshot, configured, listener)
    }

    #[deprecated(note = "use `canonical_key`")]
    #[doc(hidden)]
    #[must_use]
    pub fn name_of(&self, replica: ReplicaKey) -> ReplicaKey {
        self.canonical_key(replica)
    }
}

impl<I: Io> Quorum<I> {
    #[deprecated(note = "use `replica_progress`")]
    #[doc(hidden)]
    #[must_use]
    pub fn replicas(&self) -> Vec<Fetched> {
        let convert = |replica: ReplicaProgress| Fetched {
            key: replica.key,
            log_end: replica.log_end,
            at: replica.last_fetch_ms,
            caught_up_at: replica.last_caught_up_ms,
            replaced: replica.disk_generation,
        };
        self.replica_progress().into_iter().map(convert).collect()
    }

    #[deprecated(note = "use `call_leader`")]
    #[doc(hidden)]
    pub async fn ask_leader<R: ApiRequest>(
        &self,
        timeout: Duration,
        build: impl FnOnce(i16) -> R + Send,
    ) -> Result<R::Response, LeaderRequestError> {
        self.call_leader(timeout, build).await
    }
}
