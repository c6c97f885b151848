//! What the active faults mean for a node and for a connection.
//!
//! Each effect is a function of the whole list, so faults may overlap and end in any order.

use std::time::Duration;

pub(super) use ottla_faults::defaults::AHEAD_MS;
use ottla_faults::{
    DelayDistribution,
    defaults::{BYTES_PER_SECOND, SLOWDOWN},
};

use super::{
    fault::{Fault, Kind},
    topology::NodeId,
};

/// The default for `slow-network`.
const LATENCY: Duration = Duration::from_millis(200);

/// Faults are numbered in the order of their start.
pub(super) type FaultId = u64;

/// One end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Party {
    Application,
    Node(NodeId),
}

/// A fault that is in effect, with its targets resolved.
#[derive(Clone, Debug)]
pub(super) struct Active {
    pub(super) id: FaultId,
    pub(super) fault: Fault,
    pub(super) nodes: Vec<NodeId>,
    /// The other side of a network partition. If it is empty, that is everyone.
    pub(super) peers: Vec<Party>,
}

/// A connection to a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Link {
    pub(super) client: Party,
    pub(super) server: NodeId,
    /// The id of the first fault that started after the connection was opened.
    pub(super) next_fault: FaultId,
}

/// The state in which the active faults keep a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct NodeConditions {
    pub(super) is_down: bool,
    pub(super) is_paused: bool,
    pub(super) refuses_connections: bool,
    pub(super) free_bytes: Option<u64>,
    pub(super) sync_time: Duration,
    pub(super) clock_skew_ms: i64,
}

impl NodeConditions {
    pub(super) fn of(node: NodeId, active: &[Active]) -> Self {
        let mut all = Self::default();
        for Active { fault, .. } in active.iter().filter(|it| it.nodes.contains(&node)) {
            let with = &fault.with;
            match fault.fault {
                kind if kind.stops_process() => all.is_down = true,
                Kind::Pause => all.is_paused = true,
                Kind::RefuseConnects => all.refuses_connections = true,
                Kind::DiskFull => all.free_bytes = Some(with.free_bytes.unwrap_or(0)),
                Kind::StallDisk => all.sync_time = Duration::MAX,
                Kind::SlowDisk => {
                    let millis = with.times.unwrap_or(SLOWDOWN).into();
                    all.sync_time = all.sync_time.max(Duration::from_millis(millis));
                }
                Kind::ClockSkew | Kind::PastRetention => {
                    let ahead = with.ahead_ms.unwrap_or(AHEAD_MS);
                    all.clock_skew_ms = all.clock_skew_ms.saturating_add(ahead);
                }
                _ => {}
            }
        }
        all
    }
}

impl Active {
    fn targets(&self, party: Party) -> bool {
        matches!(party, Party::Node(id) if self.nodes.contains(&id))
    }

    fn separates(&self, node: Party, other: Party) -> bool {
        self.targets(node) && (self.peers.is_empty() || self.peers.contains(&other))
    }
}

impl Link {
    /// The sender and the receiver.
    pub(super) fn ends(self, is_response: bool) -> (Party, Party) {
        match is_response {
            true => (Party::Node(self.server), self.client),
            false => (self.client, Party::Node(self.server)),
        }
    }

    /// The faults of either end. A node's connection to itself does not cross the network.
    fn faults(self, active: &[Active]) -> impl Iterator<Item = &Active> {
        let (client, server) = self.ends(false);
        let applies = move |it: &&Active| it.targets(client) || it.targets(server);
        active
            .iter()
            .filter(applies)
            .filter(move |_| client != server)
    }

    /// Whether data waits. TCP delivers it once the fault has ended.
    pub(super) fn is_blocked(self, is_response: bool, active: &[Active]) -> bool {
        let (from, to) = self.ends(is_response);
        self.faults(active).any(|it| match it.fault.fault {
            Kind::Partition => it.separates(to, from) || it.separates(from, to),
            Kind::PartitionInbound => it.separates(to, from),
            Kind::PartitionOutbound => it.separates(from, to),
            Kind::HalfOpen => self.next_fault <= it.id,
            Kind::DropConnects => self.next_fault > it.id && it.nodes.contains(&self.server),
            _ => false,
        })
    }

    /// The time that a message of `len` bytes takes. `random` is uniform in `0.0..1.0`.
    pub(super) fn delay(self, len: usize, random: f64, active: &[Active]) -> Duration {
        let seconds = |Active { fault, .. }: &Active| match (fault.fault, &fault.with) {
            (Kind::Bandwidth, with) => {
                len as f64 / with.bytes_per_second.unwrap_or(BYTES_PER_SECOND) as f64
            }
            (Kind::SlowNetwork, with) => {
                let factor = match with.spread {
                    None | Some(DelayDistribution::Constant) => 1.0,
                    Some(DelayDistribution::Uniform) => 2.0 * random,
                    Some(DelayDistribution::Exponential) => -(1.0 - random).ln(),
                };
                with.latency.map_or(LATENCY, |it| it.0).as_secs_f64() * factor.abs()
            }
            _ => 0.0,
        };
        let total = self.faults(active).map(seconds).fold(0.0, |a, b| a + b);
        Duration::try_from_secs_f64(total).unwrap_or(Duration::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const APPLICATION: Link = Link {
        client: Party::Application,
        server: 1,
        next_fault: 5,
    };
    const FOLLOWER: Link = Link {
        client: Party::Node(2),
        ..APPLICATION
    };

    fn active(id: FaultId, kind: Kind, peers: &[Party]) -> Active {
        Active {
            id,
            fault: Fault::new(kind),
            nodes: vec![1],
            peers: peers.to_vec(),
        }
    }

    /// Whether requests and responses are blocked.
    fn blocked(link: Link, fault: &Active) -> [bool; 2] {
        [false, true].map(|it| link.is_blocked(it, std::slice::from_ref(fault)))
    }

    #[test]
    fn partition_blocks_its_directions_and_peers() {
        let of = |link, kind, peers| blocked(link, &active(5, kind, peers));
        assert_eq!(of(APPLICATION, Kind::Partition, &[]), [true, true]);
        assert_eq!(of(FOLLOWER, Kind::PartitionInbound, &[]), [true, false]);
        assert_eq!(of(FOLLOWER, Kind::PartitionOutbound, &[]), [false, true]);
        let peers = [Party::Node(1), Party::Node(2)];
        assert_eq!(of(FOLLOWER, Kind::Partition, &peers), [true, true]);
        assert_eq!(of(APPLICATION, Kind::Partition, &peers), [false, false]);
        let own = Link {
            client: Party::Node(1),
            ..FOLLOWER
        };
        assert_eq!(of(own, Kind::Partition, &peers), [false, false]);
    }

    #[test]
    fn half_open_blocks_older_connections_and_dropped_connects_newer_ones() {
        let of = |id, kind| blocked(APPLICATION, &active(id, kind, &[]))[0];
        assert!(of(5, Kind::HalfOpen) && !of(4, Kind::HalfOpen));
        assert!(of(4, Kind::DropConnects) && !of(5, Kind::DropConnects));
    }

    #[test]
    fn overlapping_faults_combine() {
        let kinds = [
            Kind::StallDisk,
            Kind::SlowDisk,
            Kind::SlowNetwork,
            Kind::Bandwidth,
        ];
        let all = kinds.map(|kind| active(1, kind, &[]));
        assert_eq!(NodeConditions::of(1, &all).sync_time, Duration::MAX);
        assert_eq!(NodeConditions::of(1, &all[1..]).sync_time.as_millis(), 60);
        assert_eq!(NodeConditions::of(2, &all), NodeConditions::default());
        assert_eq!(FOLLOWER.delay(30_000, 0.5, &all).as_millis(), 500);
        assert_eq!(FOLLOWER.delay(30_000, 0.5, &all[..2]), Duration::ZERO);
    }
}
