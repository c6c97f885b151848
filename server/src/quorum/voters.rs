//! The members of the quorum: configured for good, or named in the metadata log and changed there (KIP-853).

use std::sync::Arc;

use ottla_core::quorum::ReplicaKey;
use ottla_io::Io;
use ottla_wire::{
    Str, Uuid,
    raft::{VotersRecord, voters_record},
};

use super::Quorum;
use crate::metadata::ControllerEndpoint;

/// A member of the quorum, and where it is reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voter {
    /// Which replica of the log.
    pub key: ReplicaKey,
    /// Its controller's listener.
    pub endpoint: ControllerEndpoint,
}

/// All members at some point of the log.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Voters {
    all: Vec<Voter>,
    record: Option<Arc<VotersRecord>>,
}

impl Voters {
    /// Those of a static quorum (`controller.quorum.voters`).
    #[must_use]
    pub fn configured(all: Vec<Voter>) -> Self {
        Self { all, record: None }
    }

    /// Those that a record names, each where its listener of this name is.
    #[must_use]
    pub fn written(record: VotersRecord, listener: &str) -> Self {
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

    /// Those who count before the log names any: whom the snapshot names, else those of a static quorum. They count again should
    /// the first record that names others be cut off.
    #[must_use]
    pub fn before_the_log(
        snapshot: Option<VotersRecord>,
        configured: &[Voter],
        listener: &str,
    ) -> Self {
        match snapshot {
            None if !configured.is_empty() => Self::configured(configured.to_vec()),
            named => Self::written(named.unwrap_or_default(), listener),
        }
    }

    /// Each of them.
    pub fn iter(&self) -> std::slice::Iter<'_, Voter> {
        self.all.iter()
    }

    /// Their replicas.
    #[must_use]
    pub fn keys(&self) -> Vec<ReplicaKey> {
        self.iter().map(|voter| voter.key).collect()
    }

    /// The one with this id.
    #[must_use]
    pub fn find(&self, id: i32) -> Option<&Voter> {
        self.iter().find(|voter| voter.key.id == id)
    }

    /// Whether this replica is one of them.
    #[must_use]
    pub fn has(&self, replica: ReplicaKey) -> bool {
        self.member(replica).is_some()
    }

    /// The member that this replica is. Those of a static quorum are known by their ids alone.
    #[must_use]
    pub fn member(&self, replica: ReplicaKey) -> Option<ReplicaKey> {
        let voter = self.find(replica.id)?.key;
        let is_it = voter.directory_id.is_zero() || voter == replica;
        is_it.then_some(voter)
    }

    /// What they call this replica.
    #[must_use]
    pub fn name_of(&self, replica: ReplicaKey) -> ReplicaKey {
        self.member(replica).unwrap_or(replica)
    }

    /// The record that names them; none for a static quorum.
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

/// A change of a dynamic quorum: one voter comes, goes, or is reached elsewhere. Or a static one becomes dynamic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VoterChange {
    /// It votes from now on.
    Add(ReplicaKey, Vec<ControllerEndpoint>),
    /// It votes no more.
    Remove(ReplicaKey),
    /// It is reached there.
    Update(ReplicaKey, Vec<ControllerEndpoint>),
    /// The configured voters stand in the log from now on (`kraft.version` 1).
    WriteDown,
}

/// Why the voters are not changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VoterChangeError {
    /// There is one with this id.
    #[error("a voter has this id already; one whose disk was replaced must be removed first")]
    Duplicate,
    /// There is none.
    #[error("no voter has this id and directory id")]
    NotFound,
    /// Nobody would be left.
    #[error("it is the only voter")]
    Last,
}

impl VoterChange {
    /// The record after the change; none if there is nothing to change.
    ///
    /// # Errors
    /// If it cannot be made.
    pub fn apply(&self, to: &VotersRecord) -> Result<Option<VotersRecord>, VoterChangeError> {
        let mut record = to.clone();
        match self {
            // They do.
            Self::WriteDown => {}
            Self::Add(new, _) if record.voters.iter().any(|v| v.voter_id == new.id) => {
                return Err(VoterChangeError::Duplicate);
            }
            Self::Add(new, endpoints) => {
                record.voters.push(written(*new, endpoints));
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
            Self::Update(who, endpoints) => {
                let mut voters = record.voters.iter_mut();
                let voter = voters.find(|voter| key(voter) == *who);
                *voter.ok_or(VoterChangeError::NotFound)? = written(*who, endpoints);
            }
        }
        Ok((record != *to).then_some(record))
    }
}

/// A voter as records name it.
#[must_use]
pub fn written(key: ReplicaKey, endpoints: &[ControllerEndpoint]) -> voters_record::Voter {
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
    /// The record that names the voters, who are configured: each with the directory from which it fetches. None while one of
    /// them does not.
    pub(crate) fn written_down(&self) -> Option<VotersRecord> {
        let (me, replicas) = (self.shared.settings.me, self.replicas());
        let voter = |voter: &Voter| {
            let mut known = replicas.iter().map(|replica| replica.key).chain([me]);
            let key = known.find(|key| key.id == voter.key.id && !key.directory_id.is_zero())?;
            Some(written(key, std::slice::from_ref(&voter.endpoint)))
        };
        Some(VotersRecord {
            voters: self.voters().iter().map(voter).collect::<Option<_>>()?,
            ..Default::default()
        })
    }
}

/// One of `controller.quorum.voters`: `ID@HOST:PORT`. One of `--initial-controllers` has `:DIRECTORY-ID` behind it.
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
    fn configured_voters_count_before_the_log_until_a_snapshot_names_others() {
        let configured: Vec<Voter> = ["1@a:9093", "2@b:9093"]
            .iter()
            .filter_map(|voter| parse_voter(voter, "CONTROLLER"))
            .collect();
        let first = |snapshot| Voters::before_the_log(snapshot, &configured, "CONTROLLER");
        assert_eq!(first(None), Voters::configured(configured.clone()));
        let record = VotersRecord {
            voters: vec![written(replica(3), &at(3))],
            ..Default::default()
        };
        assert_eq!(first(Some(record)).keys(), [replica(3)]);
        let nobody = Voters::before_the_log(None, &[], "CONTROLLER");
        assert!(nobody.keys().is_empty() && nobody.record().is_some());
    }

    #[test]
    fn one_voter_comes_goes_or_moves_at_a_time_and_the_last_stays() {
        let mut record = VotersRecord {
            voters: vec![written(replica(1), &at(1))],
            ..Default::default()
        };
        let change = |record: &VotersRecord, change: VoterChange| change.apply(record);
        let refused = change(&record, VoterChange::Remove(replica(1)));
        assert_eq!(refused, Err(VoterChangeError::Last));
        let grown = change(&record, VoterChange::Add(replica(2), at(2)));
        record = grown.unwrap().unwrap();
        let other_disk = ReplicaKey {
            directory_id: Uuid::from_parts(2, 2),
            ..replica(2)
        };
        let refused = change(&record, VoterChange::Add(other_disk, at(2)));
        assert_eq!(refused, Err(VoterChangeError::Duplicate));
        let refused = change(&record, VoterChange::Remove(other_disk));
        assert_eq!(refused, Err(VoterChangeError::NotFound));
        assert_eq!(
            change(&record, VoterChange::Update(replica(2), at(2))),
            Ok(None)
        );
        let moved = change(&record, VoterChange::Update(replica(2), at(3)));
        let moved = Voters::written(moved.unwrap().unwrap(), "CONTROLLER");
        assert_eq!(moved.find(2).unwrap().endpoint.port, 3);
        let left = change(&record, VoterChange::Remove(replica(1)));
        assert_eq!(left.unwrap().unwrap().voters.len(), 1);
    }

    #[test]
    fn voters_are_named_as_kafka_names_them() {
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
