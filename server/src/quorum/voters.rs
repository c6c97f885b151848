//! The voter set: statically configured, or stored and changed in the metadata log (KIP-853).

use std::sync::Arc;

use ottla_core::quorum::ReplicaKey;
use ottla_io::Io;
use ottla_wire::{
    Str, Uuid,
    raft::{VotersRecord, voters_record},
};

use super::Quorum;
use crate::metadata::ControllerEndpoint;

/// A voter's identity and address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voter {
    /// Its node id and directory id. The directory id is zero in a static quorum.
    pub key: ReplicaKey,
    /// Its controller listener.
    pub endpoint: ControllerEndpoint,
}

/// The voter set at some offset of the log.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Voters {
    all: Vec<Voter>,
    record: Option<Arc<VotersRecord>>,
}

impl Voters {
    /// The voter set of a static quorum (`controller.quorum.voters`).
    #[must_use]
    pub fn configured(all: Vec<Voter>) -> Self {
        Self { all, record: None }
    }

    /// The voter set of a VotersRecord. Each voter's endpoint is the one named `listener`, or else
    /// its first.
    #[must_use]
    pub fn from_record(record: VotersRecord, listener: &str) -> Self {
        let voter = |voter: &voters_record::Voter| {
            let mut endpoints = voter.endpoints.iter();
            let named = endpoints.find(|endpoint| endpoint.name == *listener);
            let endpoint = named.or(voter.endpoints.first())?;
            Some(Voter {
                key: key(voter),
                endpoint: ControllerEndpoint {
                    name: endpoint.name.as_str().to_owned(),
                    host: endpoint.host.as_str().to_owned(),
                    port: endpoint.port,
                },
            })
        };
        Self {
            all: record.voters.iter().filter_map(voter).collect(),
            record: Some(Arc::new(record)),
        }
    }

    /// The voter set before the log's first VotersRecord: the snapshot's, or else the configured
    /// one. It applies again if that record is truncated.
    #[must_use]
    pub fn initial(snapshot: Option<VotersRecord>, configured: &[Voter], listener: &str) -> Self {
        match snapshot {
            None if !configured.is_empty() => Self::configured(configured.to_vec()),
            named => Self::from_record(named.unwrap_or_default(), listener),
        }
    }

    /// Iterates over the voters in their stored order.
    pub fn iter(&self) -> std::slice::Iter<'_, Voter> {
        self.all.iter()
    }

    /// The node id and directory id of every voter.
    #[must_use]
    pub fn keys(&self) -> Vec<ReplicaKey> {
        self.iter().map(|voter| voter.key).collect()
    }

    /// The voter with this node id, whatever its directory id.
    #[must_use]
    pub fn find(&self, id: i32) -> Option<&Voter> {
        self.iter().find(|voter| voter.key.id == id)
    }

    /// Whether this replica is a voter; see [`Voters::member`].
    #[must_use]
    pub fn has(&self, replica: ReplicaKey) -> bool {
        self.member(replica).is_some()
    }

    /// This replica's key in the voter set, if it is a voter. A static quorum matches by node id
    /// only.
    #[must_use]
    pub fn member(&self, replica: ReplicaKey) -> Option<ReplicaKey> {
        let voter = self.find(replica.id)?.key;
        let matches = voter.directory_id.is_zero() || voter == replica;
        matches.then_some(voter)
    }

    /// This replica's key in the voter set, or `replica` unchanged for an observer.
    #[must_use]
    pub fn canonical_key(&self, replica: ReplicaKey) -> ReplicaKey {
        self.member(replica).unwrap_or(replica)
    }

    /// The VotersRecord that defines this set; `None` for a static quorum.
    #[must_use]
    pub fn record(&self) -> Option<&Arc<VotersRecord>> {
        self.record.as_ref()
    }
}

fn key(voter: &voters_record::Voter) -> ReplicaKey {
    ReplicaKey {
        id: voter.voter_id,
        directory_id: voter.voter_directory_id,
    }
}

/// A change of one voter in a dynamic quorum, or the upgrade of a static quorum to a dynamic one.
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
        let mut record = to.clone();
        match self {
            // The voters are already in the log.
            Self::WriteDown => {}
            Self::Add(new, _) if record.voters.iter().any(|v| v.voter_id == new.id) => {
                return Err(VoterChangeError::Duplicate);
            }
            Self::Add(new, endpoints) => {
                record.voters.push(voter_entry(*new, endpoints));
                record.voters.sort_by_key(|voter| voter.voter_id);
            }
            Self::Remove(old) => {
                record.voters.retain(|voter| key(voter) != *old);
                if record.voters.len() == to.voters.len() {
                    return Err(VoterChangeError::NotFound);
                }
                if record.voters.is_empty() {
                    return Err(VoterChangeError::Last);
                }
            }
            Self::Update(target, endpoints) => {
                let mut voters = record.voters.iter_mut();
                let voter = voters.find(|voter| key(voter) == *target);
                *voter.ok_or(VoterChangeError::NotFound)? = voter_entry(*target, endpoints);
            }
        }
        Ok((record != *to).then_some(record))
    }
}

/// Builds a voter's entry for a VotersRecord.
#[must_use]
pub fn voter_entry(key: ReplicaKey, endpoints: &[ControllerEndpoint]) -> voters_record::Voter {
    let endpoint = |endpoint: &ControllerEndpoint| voters_record::Endpoint {
        name: Str::from(&endpoint.name),
        host: Str::from(&endpoint.host),
        port: endpoint.port,
        ..Default::default()
    };
    voters_record::Voter {
        voter_id: key.id,
        voter_directory_id: key.directory_id,
        endpoints: endpoints.iter().map(endpoint).collect(),
        kraft_version_feature: voters_record::KRaftVersionFeature {
            min_supported_version: 0,
            max_supported_version: 1,
            ..Default::default()
        },
        ..Default::default()
    }
}

impl<I: Io> Quorum<I> {
    /// Builds the first VotersRecord of a static quorum, with the directory id from each voter's
    /// fetches. Returns `None` while any voter is not fetching.
    pub(crate) fn initial_voters_record(&self) -> Option<VotersRecord> {
        let (me, replicas) = (self.shared.settings.me, self.replicas());
        let voter = |voter: &Voter| {
            let mut known = replicas.iter().map(|replica| replica.key).chain([me]);
            let key = known.find(|key| key.id == voter.key.id && !key.directory_id.is_zero())?;
            Some(voter_entry(key, std::slice::from_ref(&voter.endpoint)))
        };
        Some(VotersRecord {
            voters: self.voters().iter().map(voter).collect::<Option<_>>()?,
            ..Default::default()
        })
    }
}

/// Parses an entry of `controller.quorum.voters` (`ID@HOST:PORT`) or of `--initial-controllers`,
/// which appends `:DIRECTORY-ID`.
#[must_use]
pub fn parse_voter(text: &str, listener: &str) -> Option<Voter> {
    let (id, address) = text.split_once('@')?;
    let (address, directory_id) = match address.rsplit_once(':') {
        Some((rest, last)) if last.parse::<u32>().is_err() => (rest, last.parse().ok()?),
        _ => (address, Uuid::ZERO),
    };
    let (host, port) = ottla_core::config::listeners::parse_address(address)?;
    (!host.is_empty()).then_some(Voter {
        key: ReplicaKey {
            id: id.trim().parse().ok().filter(|id| *id >= 0)?,
            directory_id,
        },
        endpoint: ControllerEndpoint {
            name: listener.to_owned(),
            host: host.to_owned(),
            port: Some(port).filter(|port| *port > 0)?,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(id: i32) -> ReplicaKey {
        ReplicaKey {
            id,
            directory_id: Uuid::from_parts(1, id as u64),
        }
    }

    fn at(port: u16) -> Vec<ControllerEndpoint> {
        let (name, host) = ("CONTROLLER".to_owned(), "localhost".to_owned());
        vec![ControllerEndpoint { name, host, port }]
    }

    #[test]
    fn initial_voters_are_the_configured_ones_unless_the_snapshot_has_voters() {
        let configured: Vec<Voter> = ["1@a:9093", "2@b:9093"]
            .iter()
            .filter_map(|voter| parse_voter(voter, "CONTROLLER"))
            .collect();
        let first = |snapshot| Voters::initial(snapshot, &configured, "CONTROLLER");
        assert_eq!(first(None), Voters::configured(configured.clone()));
        let record = VotersRecord {
            voters: vec![voter_entry(replica(3), &at(3))],
            ..Default::default()
        };
        assert_eq!(first(Some(record)).keys(), [replica(3)]);
        let empty = Voters::initial(None, &[], "CONTROLLER");
        assert!(empty.keys().is_empty() && empty.record().is_some());
    }

    #[test]
    fn voters_are_added_updated_and_removed_but_the_last_cannot_be_removed() {
        let mut record = VotersRecord {
            voters: vec![voter_entry(replica(1), &at(1))],
            ..Default::default()
        };
        let change = |record: &VotersRecord, change: VoterChange| change.apply(record);
        let rejected = change(&record, VoterChange::Remove(replica(1)));
        assert_eq!(rejected, Err(VoterChangeError::Last));
        let grown = change(&record, VoterChange::Add(replica(2), at(2)));
        record = grown.unwrap().unwrap();
        let other_disk = ReplicaKey {
            directory_id: Uuid::from_parts(2, 2),
            ..replica(2)
        };
        let rejected = change(&record, VoterChange::Add(other_disk, at(2)));
        assert_eq!(rejected, Err(VoterChangeError::Duplicate));
        let rejected = change(&record, VoterChange::Remove(other_disk));
        assert_eq!(rejected, Err(VoterChangeError::NotFound));
        assert_eq!(
            change(&record, VoterChange::Update(replica(2), at(2))),
            Ok(None)
        );
        let moved = change(&record, VoterChange::Update(replica(2), at(3)));
        let moved = Voters::from_record(moved.unwrap().unwrap(), "CONTROLLER");
        assert_eq!(moved.find(2).unwrap().endpoint.port, 3);
        let left = change(&record, VoterChange::Remove(replica(1)));
        assert_eq!(left.unwrap().unwrap().voters.len(), 1);
    }

    #[test]
    fn voters_parse_in_kafkas_syntax() {
        let voter = parse_voter("1@[::1]:9093", "C").unwrap();
        assert_eq!((voter.endpoint.host.as_str(), voter.key.id), ("::1", 1));
        let id = Uuid::from_parts(5, 7);
        let voter = parse_voter(&format!("2@host:9093:{id}"), "C").unwrap();
        assert_eq!((voter.key.directory_id, voter.endpoint.port), (id, 9093));
        for wrong in ["1", "@a:1", "1@a", "1@:9", "-1@a:9", "1@a:0", "1@a:9:x"] {
            assert_eq!(parse_voter(wrong, "C"), None, "{wrong}");
        }
    }
}
