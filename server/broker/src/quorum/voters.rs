//! The voters and their addresses: statically configured, or stored in the metadata log (KIP-853).

use std::sync::Arc;

use ottla_core::quorum::{ReplicaKey, VoterSet};
use ottla_wire::{
    Str, Uuid,
    raft::{VotersRecord, voters_record},
};

/// The advertised address of a controller listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControllerEndpoint {
    /// The listener's name.
    pub name: String,
    /// The host name or IP address.
    pub host: String,
    /// The TCP port.
    pub port: u16,
}

/// A voter's identity and address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voter {
    /// Its node id and directory id. The directory id is zero in a static quorum.
    pub key: ReplicaKey,
    /// Its controller listener.
    pub endpoint: ControllerEndpoint,
}

/// A [`VoterSet`] with the address at which this node reaches each voter.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Voters {
    all: Vec<Voter>,
    set: VoterSet,
}

impl AsRef<VoterSet> for Voters {
    fn as_ref(&self) -> &VoterSet {
        &self.set
    }
}

impl Voters {
    /// The voter set of a static quorum (`controller.quorum.voters`).
    #[must_use]
    pub fn configured(all: Vec<Voter>) -> Self {
        let set = VoterSet::configured(all.iter().map(|voter| voter.key).collect());
        Self { all, set }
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
                key: ReplicaKey::of_voter(voter),
                endpoint: ControllerEndpoint {
                    name: endpoint.name.as_str().to_owned(),
                    host: endpoint.host.as_str().to_owned(),
                    port: endpoint.port,
                },
            })
        };
        Self {
            all: record.voters.iter().filter_map(voter).collect(),
            set: VoterSet::from_record(record),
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

    pub(crate) fn set(&self) -> &VoterSet {
        &self.set
    }

    /// Iterates over the voters in their stored order.
    pub fn iter(&self) -> std::slice::Iter<'_, Voter> {
        self.all.iter()
    }

    /// The node id and directory id of every voter.
    #[must_use]
    pub fn keys(&self) -> Vec<ReplicaKey> {
        self.set.keys().to_vec()
    }

    /// The voter with this node id, whatever its directory id.
    #[must_use]
    pub fn find(&self, id: i32) -> Option<&Voter> {
        self.iter().find(|voter| voter.key.id == id)
    }

    /// Whether this replica is a voter; see [`Voters::member`].
    #[must_use]
    pub fn has(&self, replica: ReplicaKey) -> bool {
        self.set.has(replica)
    }

    /// This replica's key in the voter set, if it is a voter. A static quorum matches by node id
    /// only.
    #[must_use]
    pub fn member(&self, replica: ReplicaKey) -> Option<ReplicaKey> {
        self.set.member(replica)
    }

    /// This replica's key in the voter set, or `replica` unchanged for an observer.
    #[must_use]
    pub fn canonical_key(&self, replica: ReplicaKey) -> ReplicaKey {
        self.set.canonical_key(replica)
    }

    /// The VotersRecord that defines this set; `None` for a static quorum.
    #[must_use]
    pub fn record(&self) -> Option<&Arc<VotersRecord>> {
        self.set.record()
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
