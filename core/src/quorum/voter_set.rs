//! The voter set at one offset of the metadata log, and its valid changes (KIP-853).

use alloc::{sync::Arc, vec::Vec};

use ottla_wire::{
    ErrorCode,
    raft::{VotersRecord, voters_record},
};

use super::ReplicaKey;
use crate::controller::RequestError;

/// The replicas that vote, and that count towards the high watermark.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct VoterSet {
    keys: Vec<ReplicaKey>,
    record: Option<Arc<VotersRecord>>,
}

impl VoterSet {
    /// The voters of a static quorum (`controller.quorum.voters`). Their directory ids are zero.
    #[must_use]
    pub fn configured(keys: Vec<ReplicaKey>) -> Self {
        Self { keys, record: None }
    }

    /// The voters of a dynamic quorum. An entry without an endpoint is unreachable and is left out.
    #[must_use]
    pub fn from_record(record: VotersRecord) -> Self {
        let voters = record.voters.iter();
        let reachable = voters.filter(|voter| !voter.endpoints.is_empty());
        Self {
            keys: reachable.map(ReplicaKey::of_voter).collect(),
            record: Some(Arc::new(record)),
        }
    }

    /// The voters in their stored order.
    #[must_use]
    pub fn keys(&self) -> &[ReplicaKey] {
        &self.keys
    }

    /// The VotersRecord that defines this set; `None` for a static quorum.
    #[must_use]
    pub fn record(&self) -> Option<&Arc<VotersRecord>> {
        self.record.as_ref()
    }

    /// The voter with this node id, whatever its directory id.
    #[must_use]
    pub fn find(&self, id: i32) -> Option<ReplicaKey> {
        self.keys.iter().copied().find(|voter| voter.id == id)
    }

    /// This replica's key in the set, if it is a voter. A static quorum matches by node id only.
    #[must_use]
    pub fn member(&self, replica: ReplicaKey) -> Option<ReplicaKey> {
        let voter = self.find(replica.id)?;
        (voter.directory_id.is_zero() || voter == replica).then_some(voter)
    }

    /// Whether this replica is a voter; see [`VoterSet::member`].
    #[must_use]
    pub fn has(&self, replica: ReplicaKey) -> bool {
        self.member(replica).is_some()
    }

    /// This replica's key in the set, or `replica` unchanged for an observer.
    #[must_use]
    pub fn canonical_key(&self, replica: ReplicaKey) -> ReplicaKey {
        self.member(replica).unwrap_or(replica)
    }

    /// Whether this node must be neither elected nor followed, because it is missing from a static
    /// set. It is configured with other voters, and each set could elect its own leader. A dynamic
    /// set excludes no node: a new voter may become a candidate before its record arrives here.
    #[must_use]
    pub fn excludes(&self, id: i32) -> bool {
        self.record.is_none() && self.find(id).is_none()
    }
}

impl AsRef<Self> for VoterSet {
    fn as_ref(&self) -> &Self {
        self
    }
}

impl ReplicaKey {
    /// The node id and directory id of an entry in a VotersRecord.
    #[must_use]
    pub fn of_voter(voter: &voters_record::Voter) -> Self {
        Self {
            id: voter.voter_id,
            directory_id: voter.voter_directory_id,
        }
    }

    /// Whether a request addressed to `voter` is for this replica. After a disk replacement a node
    /// is a different voter, which does not have the old one's persisted vote.
    #[must_use]
    pub fn is_addressed_as(self, voter: Self) -> bool {
        let knows_directory = !voter.directory_id.is_zero() && !self.directory_id.is_zero();
        (voter.id < 0 || voter.id == self.id)
            && (!knows_directory || voter.directory_id == self.directory_id)
    }
}

/// A change of one voter, or the upgrade of a static quorum to a dynamic one.
#[derive(Clone, Debug, PartialEq)]
pub enum VoterChange {
    /// AddRaftVoter.
    Add(voters_record::Voter),
    /// RemoveRaftVoter.
    Remove(ReplicaKey),
    /// UpdateRaftVoter, which replaces a voter's endpoints.
    Update(voters_record::Voter),
    /// The upgrade to `kraft.version` 1, with the configured voters and their directory ids. `None`
    /// if a voter is not fetching, so that its directory id is unknown.
    Upgrade(Option<VotersRecord>),
}

impl VoterChange {
    /// The record that follows `voters` with this change; `None` if nothing changes.
    ///
    /// # Errors
    /// If the change is not valid for this voter set.
    pub fn next_record(self, voters: &VoterSet) -> Result<Option<VotersRecord>, RequestError> {
        let Some(current) = voters.record() else {
            return match self {
                Self::Upgrade(record) => record.map(Some).ok_or(VOTER_OFFLINE),
                _ => Err(STATIC),
            };
        };
        let mut record = VotersRecord::clone(current);
        let position = |key| {
            let mut keys = current.voters.iter().map(ReplicaKey::of_voter);
            keys.position(|voter| voter == key).ok_or(NOT_FOUND)
        };
        match self {
            Self::Upgrade(_) => {}
            Self::Add(new) if record.voters.iter().any(|v| v.voter_id == new.voter_id) => {
                return Err(DUPLICATE);
            }
            Self::Add(new) => {
                record.voters.push(new);
                record.voters.sort_by_key(|voter| voter.voter_id);
            }
            Self::Remove(old) => {
                record.voters.remove(position(old)?);
                if record.voters.is_empty() {
                    return Err(LAST);
                }
            }
            Self::Update(new) => {
                let at = position(ReplicaKey::of_voter(&new))?;
                record.voters[at] = new;
            }
        }
        Ok((record != **current).then_some(record))
    }
}

const STATIC: RequestError = RequestError {
    code: ErrorCode::UnsupportedVersion,
    message: "The voters are configured (controller.quorum.voters), not kept in the metadata log: kraft.version is 0. \
              kafka-features.sh upgrade --feature kraft.version=1 moves them there.",
};
const VOTER_OFFLINE: RequestError = RequestError {
    code: ErrorCode::InvalidUpdateVersion,
    message: "The voters cannot be written into the metadata log while one of them is offline.",
};
const DUPLICATE: RequestError = RequestError {
    code: ErrorCode::DuplicateVoter,
    message: "There is a voter with this id. If its disk was replaced, remove it first.",
};
const NOT_FOUND: RequestError = RequestError {
    code: ErrorCode::VoterNotFound,
    message: "There is no voter with this id and directory id.",
};
const LAST: RequestError = RequestError {
    code: ErrorCode::InvalidRequest,
    message: "The only voter cannot be removed.",
};
