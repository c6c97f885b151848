//! Generates a sequence of faults from a seed, and injects them.

use std::{
    fmt,
    time::{Duration, Instant},
};

use ottla_faults::FaultKind as Kind;

use super::node::Node;
pub(crate) use crate::process::sleep;
use crate::{host::Lan, process::Failure};

/// Calls `poll` until it returns a value. Returns `None` after `timeout`.
pub(crate) fn poll_until<T>(timeout: Duration, mut poll: impl FnMut() -> Option<T>) -> Option<T> {
    let start_time = Instant::now();
    loop {
        let result = poll();
        if result.is_some() || start_time.elapsed() > timeout {
            return result;
        }
        sleep(Duration::from_millis(20));
    }
}

/// SplitMix64 rather than `rand`, because a `--seed` must keep giving the same faults.
pub(super) struct Rng(pub(super) u64);

impl Rng {
    /// A number below `bound`.
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }

    /// A random duration up to `max`, biased towards short ones.
    fn time(&mut self, max: Duration) -> Duration {
        let thousandths = self.below(1000) * self.below(1000) / 1000;
        max * u32::try_from(thousandths).unwrap_or_default() / 1000
    }
}

/// Faults that also work without separate hosts.
const ON_LOOPBACK: [Kind; 3] = [Kind::Kill, Kind::Stop, Kind::Pause];
const ON_HOSTS: [Kind; 8] = [
    Kind::Kill,
    Kind::Stop,
    Kind::Pause,
    Kind::PowerLoss,
    Kind::CutFrom,
    Kind::CutTo,
    Kind::Cut,
    Kind::Bandwidth,
];

/// Maximum duration of a fault. It exceeds `broker.session.timeout.ms`.
const DURATION_MAX: Duration = Duration::from_secs(12);

/// A fault that affects one node for a period of time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fault {
    kind: Kind,
    /// The node's index.
    node: usize,
    duration: Duration,
    /// The bandwidth limit in megabits per second, for `Kind::Bandwidth`.
    rate: u64,
    /// Whether a network partition affects only the other nodes, and not the clients.
    among_nodes: bool,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = self.node + 1;
        write!(f, "{} of node {node}", self.kind)?;
        if self.kind == Kind::Bandwidth {
            write!(f, " limited to {} Mbit/s", self.rate)?;
        }
        if self.kind.is_network_partition() && self.among_nodes {
            write!(f, " (between nodes only)")?;
        }
        write!(f, " for {:.1} s", self.duration.as_secs_f64())
    }
}

impl Fault {
    /// Generates the next fault for a cluster of `nodes`.
    pub(super) fn generate(rng: &mut Rng, nodes: usize, on_hosts: bool) -> Self {
        let kinds: &[Kind] = if on_hosts { &ON_HOSTS } else { &ON_LOOPBACK };
        Self {
            kind: kinds[rng.below(kinds.len() as u64) as usize],
            node: rng.below(nodes as u64) as usize,
            duration: Duration::from_millis(100) + rng.time(DURATION_MAX),
            rate: 1 + rng.below(100),
            among_nodes: rng.below(2) == 0,
        }
    }

    /// Generates a disk loss. The node's records then survive only if the other nodes still have
    /// them.
    pub(super) fn disk_loss(rng: &mut Rng, nodes: usize) -> Self {
        Self {
            kind: Kind::Wipe,
            ..Self::generate(rng, nodes, false)
        }
    }

    /// A SIGKILL of the node with index `node`, which restarts after a second.
    pub(super) fn kill(node: usize) -> Self {
        Self {
            kind: Kind::Kill,
            node,
            duration: Duration::from_secs(1),
            rate: 0,
            among_nodes: false,
        }
    }

    /// Injects the fault, waits for its duration, and heals it.
    pub(super) fn inject(&self, nodes: &mut [Node], lan: Option<&Lan>) -> Result<(), Failure> {
        let host = lan.map(|lan| &lan.nodes[self.node]);
        let node = &mut nodes[self.node];
        match self.kind {
            Kind::Kill | Kind::PowerLoss => {
                node.kill();
                if let (Some(host), Kind::PowerLoss) = (host, self.kind) {
                    host.lose_power()?;
                }
                sleep(self.duration);
                node.start(host)
            }
            Kind::Wipe => {
                node.kill();
                node.replace_disk(host)?;
                sleep(self.duration);
                node.start(host)
            }
            Kind::Stop => {
                node.stop()?;
                sleep(self.duration);
                node.start(host)
            }
            Kind::Pause => {
                node.signal("STOP");
                sleep(self.duration);
                node.signal("CONT");
                Ok(())
            }
            Kind::CutFrom | Kind::CutTo | Kind::Cut | Kind::Bandwidth => {
                if let Some(lan) = lan {
                    self.set_network_fault(lan, true);
                    sleep(self.duration);
                    self.set_network_fault(lan, false);
                }
                Ok(())
            }
            kind => unreachable!("{kind} is never generated"),
        }
    }

    fn set_network_fault(&self, lan: &Lan, enabled: bool) {
        let host = &lan.nodes[self.node];
        if self.kind == Kind::Bandwidth {
            host.limit_rate(enabled.then_some(self.rate));
            return;
        }
        let others = (0..lan.nodes.len()).filter(|other| *other != self.node);
        let others = others.map(|other| &lan.nodes[other]);
        let clients = (!self.among_nodes).then_some(&lan.clients);
        for other in others.chain(clients) {
            if matches!(self.kind, Kind::CutFrom | Kind::Cut) {
                host.drop_packets_to(other, enabled);
            }
            if matches!(self.kind, Kind::CutTo | Kind::Cut) {
                other.drop_packets_to(host, enabled);
            }
        }
    }
}

/// Cuts the power of all nodes at once and restarts them. Nodes without their own disk are only
/// killed.
pub(super) fn power_loss_on_all(nodes: &mut [Node], lan: Option<&Lan>) -> Result<(), Failure> {
    nodes.iter().for_each(|node| node.signal("STOP"));
    nodes.iter_mut().for_each(Node::kill);
    for host in lan.iter().flat_map(|lan| &lan.nodes) {
        host.lose_power()?;
    }
    for (index, node) in nodes.iter_mut().enumerate() {
        node.start(lan.map(|lan| &lan.nodes[index]))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_determines_the_fault_sequence_and_every_kind_occurs() {
        let sequence = |seed| {
            let mut rng = Rng(seed);
            let faults = (0..100).map(move |_| Fault::generate(&mut rng, 3, true));
            faults.collect::<Vec<_>>()
        };
        assert_eq!(sequence(1), sequence(1));
        assert_ne!(sequence(1), sequence(2));
        for kind in ON_HOSTS {
            assert!(sequence(1).iter().any(|fault| fault.kind == kind));
        }
    }
}
