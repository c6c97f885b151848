//! The kinds of fault, and the parameters that each accepts.

use alloc::{format, string::String, vec::Vec};
use core::{fmt, str::FromStr};

use serde::{
    Deserialize, Serialize,
    de::value::{Error, StrDeserializer},
};

/// Defines an enum from each variant's name and, after a `|`, its name in the first release.
macro_rules! kinds {
    ($(#[$meta:meta])* $type:ident:
     $($(#[$doc:meta])* $variant:ident $name:literal $(| $alias:literal)?,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
        $(#[$meta])*
        pub enum $type {
            $($(#[$doc])* #[serde(rename = $name $(, alias = $alias)?)] $variant,)*
        }

        impl $type {
            #[doc(hidden)]
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The name used in scenario files and timelines.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.name())
            }
        }
    };
}

kinds! {
    /// A kind of fault.
    FaultKind:
    /// The process is killed. The page cache survives.
    Kill "kill",
    /// The node loses power.
    PowerLoss "power-loss",
    /// The broker shuts down cleanly and restarts.
    Stop "stop",
    /// The process is suspended while time advances.
    Pause "pause",
    /// The broker is killed and restarts on an empty disk.
    Wipe "wipe",
    /// The broker shuts down cleanly and restarts with a changed configuration.
    Reconfigure "reconfigure",
    /// `partition-inbound`: a network partition blocks traffic to the node.
    CutTo "partition-inbound" | "cut-to",
    /// `partition-outbound`: a network partition blocks traffic from the node.
    CutFrom "partition-outbound" | "cut-from",
    /// `partition`: a network partition blocks both directions.
    Cut "partition" | "cut",
    /// All connections of the node are reset.
    Reset "reset",
    /// The node drops all its connections without notifying the peers.
    HalfOpen "half-open",
    /// New connections to the node are refused. Established connections are not affected.
    RefuseConnects "refuse-connects",
    /// New connections to the node time out. Established connections are not affected.
    DropConnects "drop-connects",
    /// Traffic to and from the node has extra latency.
    SlowNetwork "slow-network",
    /// Traffic to and from the node has limited bandwidth.
    Bandwidth "bandwidth",
    /// The node's disk is nearly full.
    DiskFull "disk-full",
    /// The node's disk is slow.
    SlowDisk "slow-disk",
    /// Operations that need the node's disk device block.
    StallDisk "stall-disk",
    /// `delayed-reads`: disk reads are slow, while writes and truncations run at normal speed.
    LateReads "delayed-reads" | "late-reads",
    /// Disk reads fail.
    ReadErrors "read-errors",
    /// Disk writes fail, some after a partial write.
    WriteErrors "write-errors",
    /// Disk syncs fail and lose some of the unsynced data.
    SyncErrors "sync-errors",
    /// Bits flip in durable data.
    BitRot "bit-rot",
    /// The next write lands at the wrong position on the disk.
    MisdirectedWrite "misdirected-write",
    /// The node's wall clock has a constant offset until the fault ends.
    ClockSkew "clock-skew",
    /// The node's wall clock runs fast or slow until the fault ends, and is then corrected.
    ClockDrift "clock-drift",
    /// The node's wall clock is changed permanently.
    ClockJump "clock-jump",
    /// Requests or responses of one API that the node sends are held back.
    HoldMessage "hold-message",
    /// The connection is reset when the node sends a request or response of one API.
    DropMessage "drop-message",
    /// The node's requests to the object store have extra latency.
    SlowStore "slow-store",
    /// The node's requests to the object store fail without an effect.
    StoreErrors "store-errors",
    /// The node's requests to the object store take effect, but get no response.
    StoreTimeouts "store-timeouts",
    /// The node's listings of the object store are outdated.
    StaleListings "stale-listings",
    /// The node restarts without one of its files or partition directories.
    RemoveFiles "remove-files",
    /// The node restarts on a snapshot of its disk from the start of the fault.
    RestoreVolume "restore-volume",
    /// The node runs on an empty disk, and then restarts on its own.
    AbsentVolume "absent-volume",
    /// A copy of the node runs at another address.
    CloneNode "clone-node",
    /// The node restarts with the URL of an empty object store, and then with the right one.
    WrongStore "wrong-store",
    /// A manifest in the object store is deleted, or restored from the start of the fault.
    RestoreManifest "restore-manifest",
    /// A copy of a single node, from the start of the fault, runs with the same object store.
    CloneCluster "clone-cluster",
}

impl FaultKind {
    /// Whether the fault affects a wall clock.
    #[must_use]
    pub fn is_clock_fault(self) -> bool {
        matches!(self, Self::ClockSkew | Self::ClockDrift | Self::ClockJump)
    }

    /// Whether the fault is a full or partial network partition.
    #[doc(hidden)]
    pub fn is_network_partition(self) -> bool {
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
    #[doc(hidden)]
    pub const MISTAKES: [Self; 4] = [
        Self::RemoveFiles,
        Self::RestoreVolume,
        Self::AbsentVolume,
        Self::CloneNode,
    ];

    /// An operator's mistakes with the object store.
    #[doc(hidden)]
    pub const STORE_MISTAKES: [Self; 3] =
        [Self::WrongStore, Self::RestoreManifest, Self::CloneCluster];

    /// The faults of the object store.
    #[doc(hidden)]
    pub const OF_STORE: [Self; 4] = [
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

    fn named(name: &str) -> Option<Self> {
        Self::deserialize(StrDeserializer::<Error>::new(name)).ok()
    }

    /// The parameter keys that a fault kind accepts.
    #[doc(hidden)]
    pub fn keys(self) -> &'static [&'static str] {
        use FaultKind as K;
        match self {
            K::ReadErrors | K::WriteErrors | K::SyncErrors | K::StoreErrors | K::StoreTimeouts => {
                &["per_10000"]
            }
            K::SlowDisk => &["slowdown"],
            K::DiskFull => &["free_bytes"],
            K::SlowNetwork => &["latency", "distribution"],
            K::LateReads | K::SlowStore | K::StaleListings => &["latency"],
            K::Cut | K::CutTo | K::CutFrom => &["peers"],
            K::Bandwidth => &["bytes_per_second"],
            K::ClockSkew | K::ClockJump => &["ahead_ms"],
            K::ClockDrift => &["ppm"],
            K::BitRot => &["files", "bits"],
            K::MisdirectedWrite => &["files"],
            K::Wipe => &["unregisters"],
            K::RemoveFiles => &["files", "all_nodes"],
            K::RestoreVolume | K::AbsentVolume | K::CloneNode => &["all_nodes"],
            K::Reconfigure => &["config"],
            K::HoldMessage => &["message", "until", "per_10000"],
            K::DropMessage => &["message", "per_10000"],
            _ => &[],
        }
    }

    #[deprecated(note = "use `SURVIVABLE`")]
    #[doc(hidden)]
    pub const SURVIVED: [Self; 23] = Self::SURVIVABLE;

    #[deprecated(note = "use `is_clock_fault`")]
    #[doc(hidden)]
    #[must_use]
    pub fn is_of_clocks(self) -> bool {
        self.is_clock_fault()
    }

    #[deprecated(note = "use `is_broker_only`")]
    #[doc(hidden)]
    #[must_use]
    pub fn is_brokers(self) -> bool {
        self.is_broker_only()
    }
}

kinds! {
    /// The kinds of `ottla dev`: those of [`FaultKind`] that need no simulated device, and four
    /// that provoke an application. A seed's faults depend on this order.
    #[doc(hidden)]
    #[serde(try_from = "String")]
    DevKind:
    DropMessage "drop-message",
    HoldMessage "hold-message",
    Rebalance "rebalance",
    LeaderMove "leader-move",
    CoordinatorMove "coordinator-move",
    Kill "kill",
    PowerLoss "power-loss",
    Stop "stop",
    Pause "pause",
    Wipe "wipe",
    Reconfigure "reconfigure",
    Partition "partition",
    PartitionInbound "partition-inbound",
    PartitionOutbound "partition-outbound",
    Reset "reset",
    HalfOpen "half-open",
    RefuseConnects "refuse-connects",
    DropConnects "drop-connects",
    SlowNetwork "slow-network",
    Bandwidth "bandwidth",
    DiskFull "disk-full",
    SlowDisk "slow-disk",
    StallDisk "stall-disk",
    ClockSkew "clock-skew",
    ClockJump "clock-jump",
    PastRetention "past-retention",
}

impl DevKind {
    /// The parameter keys that the kind accepts.
    pub fn keys(self) -> &'static [&'static str] {
        match self {
            Self::DropMessage => &["message", "per_10000", "topic", "group"],
            Self::HoldMessage => &["message", "per_10000", "topic", "group", "latency"],
            Self::Rebalance | Self::CoordinatorMove => &["group"],
            Self::LeaderMove => &["topic", "partition"],
            Self::Wipe => &[],
            _ => FaultKind::named(self.name()).map_or(&[], FaultKind::keys),
        }
    }

    /// Whether the node has no process while the fault is active.
    pub fn stops_process(self) -> bool {
        use DevKind as K;
        matches!(
            self,
            K::Kill | K::PowerLoss | K::Stop | K::Wipe | K::Reconfigure
        )
    }

    /// Whether the fault waits for a message, and acts on that.
    pub fn acts_on_message(self) -> bool {
        matches!(self, Self::DropMessage | Self::HoldMessage)
    }

    /// Whether the fault is an action that is over at once, rather than a condition.
    pub fn is_instant(self) -> bool {
        self.acts_on_metadata() || matches!(self, Self::Reset | Self::ClockJump)
    }

    /// Whether the fault has a partition or a group as its target, rather than a node.
    pub fn acts_on_metadata(self) -> bool {
        use DevKind as K;
        matches!(self, K::Rebalance | K::LeaderMove | K::CoordinatorMove)
    }
}

impl FromStr for DevKind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let simulated = FaultKind::named(text);
        let name = simulated.map_or(text, |kind| kind.name());
        match Self::ALL.iter().find(|kind| kind.name() == name) {
            Some(kind) => Ok(*kind),
            None if simulated.is_some() => {
                Err(format!("the fault {text:?} exists only in the simulator"))
            }
            None => {
                let names: Vec<_> = Self::ALL.iter().map(|kind| kind.name()).collect();
                Err(format!(
                    "unknown fault {text:?}; expected {}",
                    names.join(", ")
                ))
            }
        }
    }
}

impl TryFrom<String> for DevKind {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dev_shares_all_but_four_kinds_with_the_simulator() {
        let names = DevKind::ALL.iter().map(|kind| kind.name());
        let own: Vec<_> = names.filter(|it| FaultKind::named(it).is_none()).collect();
        assert_eq!(
            own,
            [
                "rebalance",
                "leader-move",
                "coordinator-move",
                "past-retention"
            ]
        );
        assert_eq!("cut-to".parse(), Ok(DevKind::PartitionInbound));
        assert_eq!(DevKind::PartitionInbound.keys(), ["peers"]);
        let error = "late-reads".parse::<DevKind>().unwrap_err();
        assert!(error.ends_with("only in the simulator"));
    }
}
