//! The protocols on which a dense run can focus.
//!
//! An aim is wasted unless the run exercises its protocol: a held-back Vote needs an election. Each
//! seed therefore draws most of its faults, aims and points from one [`Focus`].

use ottla_core::{
    buggify::{self, Point},
    marks::{self, Mark},
};
use ottla_wire::messages::ApiKey;

use super::FaultKind::{self, *};

/// Whom a fault of a motif hits; see [`super::motif`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Actor {
    /// The first, second or third of the servers, which change places in each repetition.
    Server(usize),
    Controller,
    AllServers,
    /// One of the clients with this name.
    Client(&'static str),
    /// All clients with this name.
    Clients(&'static str),
}

/// What stresses one protocol. An entry that is listed twice is drawn twice as often.
#[derive(Debug)]
pub(super) struct Focus {
    /// The faults that keep the protocol busy.
    pub(super) faults: &'static [FaultKind],
    pub(super) actors: &'static [Actor],
    /// Conditions that may last for the whole run: delays that widen the protocol's windows, and
    /// occasional errors.
    pub(super) conditions: &'static [FaultKind],
    /// The events at which to aim a fault, separated by spaces.
    pub(super) events: &'static str,
    /// The coverage marks at which to aim a fault.
    pub(super) marks: &'static [&'static Mark],
    /// The APIs to intercept, each with an event that may make its messages stale.
    pub(super) messages: &'static [(ApiKey, &'static str)],
    pub(super) points: &'static [&'static Point],
}

const ANY_SERVER: &[Actor] = &[
    Actor::Server(0),
    Actor::Server(0),
    Actor::Server(0),
    Actor::Server(1),
    Actor::Server(1),
    Actor::Server(2),
    Actor::Controller,
    Actor::AllServers,
];

pub(super) static STORAGE: Focus = Focus {
    faults: &[
        PowerLoss,
        PowerLoss,
        PowerLoss,
        Kill,
        Stop,
        SyncErrors,
        SyncErrors,
        WriteErrors,
        ReadErrors,
        DiskFull,
        StallDisk,
    ],
    actors: &[Actor::Server(0), Actor::Server(0), Actor::AllServers],
    conditions: &[
        SlowDisk,
        SlowDisk,
        SlowDisk,
        LateReads,
        SyncErrors,
        WriteErrors,
    ],
    events: "disk:write disk:sync disk:truncate file:segment file:checkpoint file:checkpoint \
             file:snapshot file:other process:started process:ready process:stopping fault:ended \
             partition:offline partition:unsynced partition:DeleteRecords partition:ChangeFailed \
             partition:SyncFailed response:Produce response:Fetch response:DeleteRecords \
             journal:acquiring journal:releasing journal:unrestored replica:reopening",
    marks: &[
        &marks::WRITTEN_AGAIN,
        &marks::TORN_TAIL_CUT,
        &marks::INDEX_REBUILT,
        &marks::JOURNAL_REPLAYED,
        &marks::JOURNAL_SPACE_REUSED,
        &marks::APPEND_GATHERED,
        &marks::SEGMENT_FULL,
        &marks::SEGMENT_DELETED_BELOW_START,
        &marks::WRITE_TAKEN_BACK,
        &marks::SYNCED_TOGETHER,
    ],
    messages: &[(ApiKey::Produce, "process:ready")],
    points: &[
        &buggify::LATE_DISK_COMPLETION,
        &buggify::LATE_FETCH_READ,
        &buggify::LATE_SEGMENT_SWAP,
        &buggify::LATE_JOURNAL_FRAME,
        &buggify::EARLY_GATHERING,
        &buggify::TINY_WRITE_BUFFER,
    ],
};

pub(super) static GROUPS: Focus = Focus {
    faults: &[Kill, Kill, Stop, PowerLoss, Pause, Cut, StallDisk, Reset],
    actors: &[
        Actor::Server(0),
        Actor::Server(0),
        Actor::AllServers,
        Actor::Client("member"),
        Actor::Client("member"),
        Actor::Clients("member"),
        Actor::Clients("consumer"),
    ],
    conditions: &[SlowDisk, LateReads, SlowNetwork],
    events: "group:loading group:preparing-rebalance group:completing-rebalance group:stable \
             group:assignment-pending group:assignment-pending group:OffsetCommit group:Delete \
             request:JoinGroup request:SyncGroup request:OffsetCommit response:OffsetCommit",
    marks: &[
        &marks::GROUP_SESSION_EXPIRED,
        &marks::GROUP_MEMBER_LEFT_BEHIND,
        &marks::GROUP_COMMIT_FENCED,
    ],
    messages: &[
        (ApiKey::OffsetCommit, "group:stable"),
        (ApiKey::OffsetFetch, "group:stable"),
        (ApiKey::JoinGroup, "group:completing-rebalance"),
        (ApiKey::SyncGroup, "group:preparing-rebalance"),
        (ApiKey::Heartbeat, "group:preparing-rebalance"),
    ],
    points: &[&buggify::LATE_COORDINATOR_COMMIT, &buggify::TINY_GROUP_LOAD],
};

pub(super) static PRODUCERS: Focus = Focus {
    faults: &[Kill, Kill, Reset, Pause, Cut, SlowNetwork, PowerLoss],
    actors: &[
        Actor::Server(0),
        Actor::Client("producer"),
        Actor::Clients("producer"),
    ],
    conditions: &[SlowNetwork, SlowNetwork, SlowDisk],
    events: "request:Produce response:Produce response:InitProducerId partition:unsynced",
    marks: &[
        &marks::DUPLICATE_RECOGNISED,
        &marks::SYNC_SHARED,
        &marks::SEGMENT_FULL,
    ],
    messages: &[
        (ApiKey::Produce, "response:Metadata"),
        (ApiKey::Metadata, "metadata:leader-changed"),
    ],
    points: &[&buggify::LATE_DISK_COMPLETION, &buggify::TINY_WRITE_BUFFER],
};

pub(super) static REPLICATION: Focus = Focus {
    faults: &[
        Cut,
        Cut,
        CutTo,
        CutFrom,
        Kill,
        PowerLoss,
        Stop,
        Pause,
        SyncErrors,
        SyncErrors,
        WriteErrors,
        DiskFull,
        StallDisk,
        LateReads,
    ],
    actors: ANY_SERVER,
    conditions: &[
        SlowDisk,
        SlowNetwork,
        SlowNetwork,
        LateReads,
        SyncErrors,
        SyncErrors,
        WriteErrors,
    ],
    events: "partition:leader partition:follower partition:isr-at-minimum partition:isr-full \
             partition:isr-below-minimum partition:isr-change-pending partition:IsrAnswered \
             partition:uncommitted partition:Follow metadata:leader-changed metadata:leaderless \
             metadata:reassigning metadata:eligible-replica request:AlterPartition disk:truncate \
             response:DeleteRecords fault:ended",
    marks: &[
        &marks::LOGS_COMPARED,
        &marks::PARTITION_LOST,
        &marks::JOURNAL_REPLAYED,
        &marks::DUPLICATE_RECOGNISED,
        &marks::SEGMENT_FULL,
    ],
    messages: &[
        (ApiKey::Fetch, "partition:Follow"),
        (ApiKey::Fetch, "partition:Lead"),
        (ApiKey::AlterPartition, "metadata:leader-changed"),
        (ApiKey::AlterPartition, "controller:TakeIn"),
    ],
    points: &[
        &buggify::LATE_DISK_COMPLETION,
        &buggify::LATE_FETCH_READ,
        &buggify::LATE_FETCH_RESPONSE,
        &buggify::LATE_ALTER_PARTITION,
        &buggify::LATE_ALTER_PARTITION_RESPONSE,
        &buggify::LATE_PARTITION_UPDATE,
        &buggify::TINY_REPLICA_FETCH,
        &buggify::REPEATED_ALTER_PARTITION,
        &buggify::REPEATED_FETCH,
    ],
};

pub(super) static ELECTIONS: Focus = Focus {
    faults: &[Cut, Cut, CutTo, CutFrom, Kill, PowerLoss, Stop, Pause],
    actors: &[
        Actor::Controller,
        Actor::Controller,
        Actor::Controller,
        Actor::Server(0),
        Actor::AllServers,
    ],
    conditions: &[SlowDisk, SlowNetwork, LateReads],
    events: "election:prospective election:candidate election:leader election:leader \
             election:voted election:Voters file:quorum-state request:Vote response:Vote \
             request:FetchSnapshot controller:active controller:uncommitted",
    marks: &[&marks::METADATA_SNAPSHOT_MADE, &marks::WRITTEN_AGAIN],
    messages: &[
        (ApiKey::Vote, "election:candidate"),
        (ApiKey::Vote, "election:candidate"),
        (ApiKey::Vote, "election:candidate"),
        (ApiKey::Vote, "election:voted"),
        (ApiKey::BeginQuorumEpoch, "election:candidate"),
        (ApiKey::EndQuorumEpoch, "election:leader"),
        (ApiKey::Fetch, "election:follower"),
    ],
    points: &[
        &buggify::LATE_ELECTION_OUTPUT,
        &buggify::TINY_METADATA_FETCH,
        &buggify::TINY_METADATA_FETCH,
        &buggify::TINY_METADATA_READ,
        &buggify::TINY_SNAPSHOT_CHUNK,
        &buggify::EARLY_FETCH_TIMEOUT,
        &buggify::EARLY_RESIGNATION,
    ],
};

/// Registration, fencing and leases.
pub(super) static SESSIONS: Focus = Focus {
    faults: &[Cut, Cut, Cut, CutTo, CutFrom, Pause, Kill, Stop, DiskFull],
    actors: ANY_SERVER,
    conditions: &[SlowNetwork, SlowDisk],
    events: "broker:registering broker:lease-expired broker:leased controller:TakeIn \
             controller:broker-fenced controller:AssignReplicas controller:AlterPartition \
             controller:active process:stopping fault:started",
    marks: &[&marks::METADATA_SNAPSHOT_MADE, &marks::LOGS_COMPARED],
    messages: &[
        (ApiKey::BrokerHeartbeat, "controller:broker-fenced"),
        (ApiKey::BrokerRegistration, "election:leader"),
        (ApiKey::AssignReplicasToDirs, "metadata:leader-changed"),
    ],
    points: &[&buggify::LATE_HEARTBEAT, &buggify::LATE_PARTITION_UPDATE],
};

pub(super) static TRANSACTIONS: Focus = Focus {
    faults: &[
        Kill, Kill, PowerLoss, PowerLoss, Stop, Pause, Cut, Reset, SyncErrors, DiskFull, StallDisk,
    ],
    actors: &[
        Actor::Server(0),
        Actor::Server(0),
        Actor::Server(1),
        Actor::AllServers,
        Actor::Client("transactor"),
        Actor::Client("copier"),
    ],
    conditions: &[SlowDisk, SlowNetwork, LateReads],
    events: "transaction:prepared transaction:prepared transaction:uncommitted transaction:loading \
             transaction:MarkersWritten transaction:End transaction:Add group:Marker \
             group:TxnOffsetCommit response:EndTxn request:WriteTxnMarkers",
    marks: &[
        &marks::TRANSACTION_TIMED_OUT,
        &marks::VERIFICATION_REPEATED,
        &marks::PRODUCER_ID_ROTATED,
        &marks::JOURNAL_REPLAYED,
    ],
    messages: &[
        (ApiKey::WriteTxnMarkers, "transaction:Add"),
        (ApiKey::AddPartitionsToTxn, "transaction:MarkersWritten"),
        (ApiKey::EndTxn, "transaction:Add"),
        (ApiKey::InitProducerId, "transaction:Add"),
    ],
    points: &[
        &buggify::LATE_VERIFICATION,
        &buggify::LATE_MARKERS,
        &buggify::REPEATED_MARKERS,
        &buggify::HIGH_PRODUCER_EPOCH,
        &buggify::LATE_COORDINATOR_COMMIT,
    ],
};

pub(super) static MODERN_GROUPS: Focus = Focus {
    faults: &[
        Kill, Kill, PowerLoss, PowerLoss, Stop, Pause, Cut, Reset, SyncErrors, DiskFull, StallDisk,
    ],
    actors: &[
        Actor::Server(0),
        Actor::Server(0),
        Actor::Server(0),
        Actor::AllServers,
        Actor::Client("subscriber"),
        Actor::Client("sharer"),
        Actor::Client("streamer"),
    ],
    conditions: &[SlowDisk, SlowNetwork, LateReads],
    events: "group:loading group:reconciling group:reconciling group:uncommitted \
             response:ConsumerGroupHeartbeat response:ShareAcknowledge response:ShareFetch \
             request:WriteShareGroupState response:StreamsGroupHeartbeat share:reading share:Written",
    marks: &[
        &marks::GROUP_TASK_UNRELEASED,
        &marks::GROUP_MEMBER_FENCED,
        &marks::SHARE_LOCK_EXPIRED,
        &marks::SHARE_DELIVERY_LIMIT_REACHED,
    ],
    messages: &[
        (ApiKey::ConsumerGroupHeartbeat, "group:reconciling"),
        (ApiKey::StreamsGroupHeartbeat, "group:reconciling"),
        (ApiKey::WriteShareGroupState, "metadata:leader-changed"),
        (ApiKey::ShareAcknowledge, "metadata:leader-changed"),
    ],
    points: &[
        &buggify::LATE_SHARE_STATE_WRITE,
        &buggify::LATE_COORDINATOR_COMMIT,
        &buggify::TINY_GROUP_LOAD,
    ],
};

pub(super) static OF_A_BROKER: &[&Focus] = &[
    &MODERN_GROUPS,
    &STORAGE,
    &STORAGE,
    &STORAGE,
    &GROUPS,
    &PRODUCERS,
    &TRANSACTIONS,
];

pub(super) static OF_A_CLUSTER: &[&Focus] = &[
    &MODERN_GROUPS,
    &MODERN_GROUPS,
    &REPLICATION,
    &REPLICATION,
    &REPLICATION,
    &ELECTIONS,
    &ELECTIONS,
    &SESSIONS,
    &SESSIONS,
    &STORAGE,
    &GROUPS,
    &TRANSACTIONS,
    &TRANSACTIONS,
];

#[cfg(test)]
mod tests {
    use super::{super::ProtocolEvent, *};

    fn all() -> impl Iterator<Item = &'static Focus> {
        OF_A_BROKER.iter().chain(OF_A_CLUSTER).copied()
    }

    #[test]
    fn every_event_of_a_focus_exists() {
        for focus in all() {
            let until = focus.messages.iter().map(|(_, until)| *until);
            for name in focus.events.split(' ').chain(until) {
                assert_eq!(name.parse::<ProtocolEvent>().unwrap().to_string(), name);
            }
        }
    }

    #[test]
    fn every_point_belongs_to_a_focus() {
        for point in buggify::ALL {
            let mut points = all().flat_map(|focus| focus.points);
            assert!(points.any(|it| it.name == point.name), "{}", point.name);
        }
    }
}
