//! The faults of a scenario: scheduled explicitly, or generated from the seed.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use super::{Parameters, Scenario, Span, Trigger};
use crate::random::SimRandom;

/// The label of the random stream from which [`Chaos`] generates faults.
pub const FAULTS_STREAM: &str = "faults";

/// Values of a fault's `node` that are resolved when the fault starts.
pub mod target {
    /// The node on which the trigger's event occurred. For a message, that is its sender.
    pub const NODE: &str = "@node";
    /// The receiver of the trigger's message.
    pub const PEER: &str = "@peer";
    /// All servers except [`NODE`].
    pub const OTHERS: &str = "@others";
    /// All servers. As the only entry of `peers`, all servers except the fault's node.
    pub const SERVERS: &str = "@servers";
    /// The active controller, if there is one.
    pub const CONTROLLER: &str = "@controller";

    pub(crate) const OF_TRIGGER: [&str; 3] = [NODE, PEER, OTHERS];
    pub(crate) const ALL: [&str; 5] = [NODE, PEER, OTHERS, SERVERS, CONTROLLER];
}

/// A scheduled fault: one `[[faults]]` table.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Fault {
    /// The start time, relative to the start of the workload.
    pub at: Span,
    /// The kind of fault to inject.
    pub fault: FaultKind,
    /// The target node or rack: `broker`, `producer1`, `consumer1`, `member1`, ...
    #[serde(default = "default_node")]
    pub node: String,
    /// How long the fault is active, or how long a process stays down. The key is `duration`.
    #[serde(rename = "duration", alias = "lasts", default = "default_duration")]
    pub lasts: Span,
    /// Parameters specific to the fault kind.
    #[serde(default, skip_serializing_if = "is_default")]
    pub with: Parameters,
    /// The event to wait for, from `at` on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub when: Option<Trigger>,
}

fn is_default(parameters: &Parameters) -> bool {
    *parameters == Parameters::default()
}

fn default_node() -> String {
    "broker".to_owned()
}

fn default_duration() -> Span {
    Span(Duration::from_secs(1))
}

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultKind {
    /// The process is killed. The page cache survives.
    Kill,
    /// The node loses power.
    PowerLoss,
    /// The broker shuts down cleanly and restarts.
    Stop,
    /// The process is suspended while time advances.
    Pause,
    /// The broker is killed and restarts on an empty disk.
    Wipe,
    /// The broker shuts down cleanly and restarts with a changed configuration.
    Reconfigure,
    /// `partition-inbound`: a network partition blocks traffic to the node.
    #[serde(rename = "partition-inbound", alias = "cut-to")]
    CutTo,
    /// `partition-outbound`: a network partition blocks traffic from the node.
    #[serde(rename = "partition-outbound", alias = "cut-from")]
    CutFrom,
    /// `partition`: a network partition blocks both directions.
    #[serde(rename = "partition", alias = "cut")]
    Cut,
    /// All connections of the node are reset.
    Reset,
    /// The node drops all its connections without notifying the peers.
    HalfOpen,
    /// New connections to the node are refused. Established connections are not affected.
    RefuseConnects,
    /// New connections to the node time out. Established connections are not affected.
    DropConnects,
    /// Traffic to and from the node has extra latency.
    SlowNetwork,
    /// Traffic to and from the node has limited bandwidth.
    Bandwidth,
    /// The node's disk is nearly full.
    DiskFull,
    /// The node's disk is slow.
    SlowDisk,
    /// Operations that need the node's disk device block.
    StallDisk,
    /// `delayed-reads`: disk reads are slow, while writes and truncations run at normal speed.
    #[serde(rename = "delayed-reads", alias = "late-reads")]
    LateReads,
    /// Disk reads fail.
    ReadErrors,
    /// Disk writes fail, some after a partial write.
    WriteErrors,
    /// Disk syncs fail and lose some of the unsynced data.
    SyncErrors,
    /// Bits flip in durable data.
    BitRot,
    /// The next write lands at the wrong position on the disk.
    MisdirectedWrite,
    /// The node's wall clock has a constant offset until the fault ends.
    ClockSkew,
    /// The node's wall clock runs fast or slow until the fault ends, and is then corrected.
    ClockDrift,
    /// The node's wall clock is changed permanently.
    ClockJump,
    /// Requests or responses of one API that the node sends are held back.
    HoldMessage,
    /// The connection is reset when the node sends a request or response of one API.
    DropMessage,
    /// The node's requests to the object store have extra latency.
    SlowStore,
    /// The node's requests to the object store fail without an effect.
    StoreErrors,
    /// The node's requests to the object store take effect, but get no response.
    StoreTimeouts,
    /// The node's listings of the object store are outdated.
    StaleListings,
    /// The node restarts without one of its files or partition directories.
    RemoveFiles,
    /// The node restarts on a snapshot of its disk from the start of the fault.
    RestoreVolume,
    /// The node runs on an empty disk, and then restarts on its own.
    AbsentVolume,
    /// A copy of the node runs at another address.
    CloneNode,
    /// The node restarts with the URL of an empty object store, and then with the right one.
    WrongStore,
    /// A manifest in the object store is deleted, or restored from the start of the fault.
    RestoreManifest,
    /// A copy of a single node, from the start of the fault, runs with the same object store.
    CloneCluster,
}

/// Generates random faults from the seed: the `[chaos]` table.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Chaos {
    /// The kinds to choose from. Repeat a kind to make it more likely.
    pub kinds: Vec<FaultKind>,
    /// The approximate interval between faults.
    pub every: Span,
}

impl Chaos {
    fn random_fault(
        &self,
        at: u64,
        (brokers, nodes): (&[String], &[String]),
        racks: &[String],
        random: &mut SimRandom,
    ) -> Fault {
        let fault = random.pick(&self.kinds);
        // Prefer brokers, because they have state to lose.
        let node = match fault.is_broker_only() || random.chance(3, 4) {
            true if brokers.len() == 1 => default_node(),
            _ if !racks.is_empty() && random.chance(1, 12) => {
                racks[random.index(racks.len())].clone()
            }
            true => brokers[random.index(brokers.len())].clone(),
            false => nodes[random.index(nodes.len())].clone(),
        };
        let lasts = match random.chance(1, 10) {
            true => random.within(3_000..=12_000),
            false => random.within(50..=3_000),
        };
        let mut with = Parameters::random(fault, random);
        if fault.is_network_partition() && !racks.contains(&node) {
            with.peers = random_peers(&node, brokers, random);
        }
        Fault {
            at: Span(Duration::from_millis(at)),
            fault,
            node,
            lasts: Span(Duration::from_millis(lasts)),
            with,
            when: None,
        }
    }
}

/// Makes half of a cluster's network partitions partial. The remaining nodes, and possibly the
/// clients, can then reach both sides.
fn random_peers(node: &str, brokers: &[String], random: &SimRandom) -> Vec<String> {
    let mut random = random.branch("peers");
    if brokers.len() == 1 || random.chance(1, 2) {
        return Vec::new();
    }
    let others = brokers.iter().filter(|broker| *broker != node);
    others.filter(|_| random.chance(1, 2)).cloned().collect()
}

/// Slows the disk before half of the power losses. A power loss affects only unsynced data, and a
/// fast disk has almost none.
fn slow_disk_before(fault: &Fault, brokers: &[String], random: &mut SimRandom) -> Option<Fault> {
    const BEFORE: Duration = Duration::from_millis(500);
    let is_broker_power_loss = fault.fault == FaultKind::PowerLoss && brokers.contains(&fault.node);
    let at = fault.at.0.checked_sub(BEFORE)?;
    (is_broker_power_loss && random.chance(1, 2)).then(|| Fault {
        at: Span(at),
        fault: FaultKind::SlowDisk,
        node: fault.node.clone(),
        lasts: Span(BEFORE + Duration::from_millis(100)),
        with: Parameters::default(),
        when: None,
    })
}

impl Scenario {
    /// Returns the explicit faults and those generated by `chaos`, sorted by start time.
    #[must_use]
    pub fn schedule(&self, random: &mut SimRandom) -> Vec<Fault> {
        let mut faults = self.faults.clone();
        if let Some(chaos) = self.chaos.as_ref().filter(|chaos| !chaos.kinds.is_empty()) {
            let (brokers, nodes) = (self.cluster.names(), self.node_names());
            let racks = self.cluster.rack_names();
            let every = u64::try_from(chaos.every.0.as_millis())
                .unwrap_or(u64::MAX)
                .max(1);
            let end = u64::try_from(self.workload.duration.0.as_millis()).unwrap_or(u64::MAX);
            let mut at = random.within(every / 2..=every * 2);
            while at < end {
                let fault = chaos.random_fault(at, (&brokers, &nodes), &racks, random);
                faults.extend(slow_disk_before(&fault, &brokers, random));
                faults.push(fault);
                at += random.within(every / 2..=every * 2).max(1);
            }
        }
        let mut faults: Vec<Fault> = faults
            .iter()
            .flat_map(|fault| self.expand_rack(fault))
            .collect();
        faults.sort_by_key(|fault| fault.at);
        faults
    }

    /// Expands a fault of a rack into one fault per broker in it.
    fn expand_rack(&self, fault: &Fault) -> Vec<Fault> {
        let members = self.cluster.members().into_iter();
        let members = members.filter(|member| member.rack.as_ref() == Some(&fault.node));
        let nodes: Vec<Fault> = members
            .map(|member| Fault {
                node: member.name,
                ..fault.clone()
            })
            .collect();
        match nodes.is_empty() {
            true => vec![fault.clone()],
            false => nodes,
        }
    }

    /// Replaces `chaos` with the faults that it generates for `seed`. With that seed, the result
    /// produces exactly the same events.
    #[must_use]
    pub fn with_generated_faults(&self, seed: u64) -> Self {
        Self {
            faults: self.schedule(&mut SimRandom::new(seed, FAULTS_STREAM)),
            chaos: None,
            ..self.clone()
        }
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FaultKind {
    /// Whether the fault affects a wall clock.
    #[must_use]
    pub fn is_clock_fault(self) -> bool {
        matches!(self, Self::ClockSkew | Self::ClockDrift | Self::ClockJump)
    }

    /// Whether the fault is a full or partial network partition.
    pub(super) fn is_network_partition(self) -> bool {
        matches!(self, Self::CutTo | Self::CutFrom | Self::Cut)
    }

    /// The kinds that a single broker must survive without losing acknowledged records. The fuzzer
    /// chooses from these.
    pub const SURVIVABLE: [Self; 23] = [
        Self::Kill,
        Self::PowerLoss,
        Self::Stop,
        Self::Pause,
        Self::Reconfigure,
        Self::CutTo,
        Self::CutFrom,
        Self::Cut,
        Self::Reset,
        Self::HalfOpen,
        Self::RefuseConnects,
        Self::DropConnects,
        Self::SlowNetwork,
        Self::Bandwidth,
        Self::DiskFull,
        Self::SlowDisk,
        Self::StallDisk,
        Self::ReadErrors,
        Self::WriteErrors,
        Self::SyncErrors,
        Self::ClockSkew,
        Self::ClockDrift,
        Self::ClockJump,
    ];

    /// Whether the fault destroys acknowledged data. A scenario with such a fault must set
    /// `expect.damaged`.
    #[must_use]
    pub fn is_damage(self) -> bool {
        matches!(self, Self::Wipe | Self::BitRot | Self::MisdirectedWrite)
    }

    /// Whether the fault applies only to brokers, because it needs a disk, a configuration or a
    /// clean shutdown.
    #[must_use]
    pub fn is_broker_only(self) -> bool {
        use FaultKind as K;
        matches!(self, K::Stop | K::Wipe | K::Reconfigure)
            || self.is_disk_fault()
            || Self::MISTAKES.contains(&self)
            || Self::OF_STORE.contains(&self)
            || Self::STORE_MISTAKES.contains(&self)
    }

    /// An operator's mistakes with one node.
    pub(super) const MISTAKES: [Self; 4] = [
        Self::RemoveFiles,
        Self::RestoreVolume,
        Self::AbsentVolume,
        Self::CloneNode,
    ];

    /// An operator's mistakes with the object store.
    pub(super) const STORE_MISTAKES: [Self; 3] =
        [Self::WrongStore, Self::RestoreManifest, Self::CloneCluster];

    /// The faults of the object store.
    pub(super) const OF_STORE: [Self; 4] = [
        Self::SlowStore,
        Self::StoreErrors,
        Self::StoreTimeouts,
        Self::StaleListings,
    ];

    fn is_disk_fault(self) -> bool {
        use FaultKind as K;
        let is_slow = matches!(self, K::SlowDisk | K::StallDisk | K::LateReads);
        let fails = matches!(self, K::ReadErrors | K::WriteErrors | K::SyncErrors);
        let corrupts = matches!(self, K::BitRot | K::MisdirectedWrite);
        self == K::DiskFull || is_slow || fails || corrupts
    }

    /// The name used in scenario files and timelines.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::PowerLoss => "power-loss",
            Self::Stop => "stop",
            Self::Pause => "pause",
            Self::Wipe => "wipe",
            Self::Reconfigure => "reconfigure",
            Self::CutTo => "partition-inbound",
            Self::CutFrom => "partition-outbound",
            Self::Cut => "partition",
            Self::Reset => "reset",
            Self::HalfOpen => "half-open",
            Self::RefuseConnects => "refuse-connects",
            Self::DropConnects => "drop-connects",
            Self::SlowNetwork => "slow-network",
            Self::Bandwidth => "bandwidth",
            Self::DiskFull => "disk-full",
            Self::SlowDisk => "slow-disk",
            Self::StallDisk => "stall-disk",
            Self::LateReads => "delayed-reads",
            Self::ReadErrors => "read-errors",
            Self::WriteErrors => "write-errors",
            Self::SyncErrors => "sync-errors",
            Self::BitRot => "bit-rot",
            Self::MisdirectedWrite => "misdirected-write",
            Self::ClockSkew => "clock-skew",
            Self::ClockDrift => "clock-drift",
            Self::ClockJump => "clock-jump",
            Self::HoldMessage => "hold-message",
            Self::DropMessage => "drop-message",
            Self::SlowStore => "slow-store",
            Self::StoreErrors => "store-errors",
            Self::StoreTimeouts => "store-timeouts",
            Self::StaleListings => "stale-listings",
            Self::RemoveFiles => "remove-files",
            Self::RestoreVolume => "restore-volume",
            Self::AbsentVolume => "absent-volume",
            Self::CloneNode => "clone-node",
            Self::WrongStore => "wrong-store",
            Self::RestoreManifest => "restore-manifest",
            Self::CloneCluster => "clone-cluster",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_partitions_occur_only_in_clusters_and_exclude_the_node_itself() {
        let clusters =
            (0..50).map(|seed| Scenario::generate_cluster(seed).with_generated_faults(seed));
        let faults = clusters.flat_map(|scenario| scenario.faults);
        let partial: Vec<Fault> = faults.filter(|it| !it.with.peers.is_empty()).collect();
        assert!(!partial.is_empty());
        for Fault { node, with, .. } in partial {
            assert!(!with.peers.contains(&node), "{node}");
        }
        let single_node = (0..50).map(|seed| Scenario::generate(seed).with_generated_faults(seed));
        let mut faults = single_node.flat_map(|scenario| scenario.faults);
        assert!(faults.all(|fault| fault.with.peers.is_empty()));
    }
}
