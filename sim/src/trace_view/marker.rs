//! Markers: the events as the trace view draws them.

use crate::event::NodeId;

/// One event in a trace view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Marker {
    /// Virtual nanoseconds since the run began.
    pub at: u64,
    /// The index among the recording's events.
    pub event: usize,
    /// The node on which the event occurred.
    pub node: NodeId,
    /// Determines the colour and the row.
    pub kind: MarkerKind,
    /// Indices of the lanes that show it.
    pub lanes: Vec<usize>,
    /// A description of the event.
    pub text: String,
}

/// The category of a marker. Each has a colour and a row in its lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MarkerKind {
    /// A fault, or its end.
    Fault,
    /// A process starts, becomes ready or exits.
    Process,
    /// A record is passed to its producer.
    Sent,
    /// Batches are written to the page cache.
    Written,
    /// Batches become durable.
    Synced,
    /// Batches are truncated, lost, or removed with their segment.
    Cut,
    /// A record is acknowledged.
    Acknowledged,
    /// A send fails.
    GaveUp,
    /// A record is read by a consumer.
    Read,
    /// A consumer sets its position.
    Position,
    /// An offset is committed or fetched.
    Commit,
    /// A member gains or loses partitions.
    Rebalance,
    /// The final read.
    Final,
    /// A violation, a failed process or a stuck operation.
    Violation,
    /// Any other disk operation.
    Disk,
    /// A disk operation fails.
    DiskError,
    /// A connection event.
    Network,
}

impl MarkerKind {
    /// Every kind, in the order of their rows.
    pub const ALL: [Self; 17] = [
        Self::Violation,
        Self::Fault,
        Self::Process,
        Self::Sent,
        Self::Written,
        Self::Synced,
        Self::Cut,
        Self::Acknowledged,
        Self::GaveUp,
        Self::Position,
        Self::Read,
        Self::Commit,
        Self::Rebalance,
        Self::Final,
        Self::DiskError,
        Self::Disk,
        Self::Network,
    ];

    /// The label, which the page's script and style sheet match.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Fault => "fault",
            Self::Process => "process",
            Self::Sent => "sent",
            Self::Written => "written",
            Self::Synced => "synced",
            Self::Cut => "cut",
            Self::Acknowledged => "acknowledged",
            Self::GaveUp => "given up",
            Self::Read => "read",
            Self::Position => "position",
            Self::Commit => "commit",
            Self::Rebalance => "rebalance",
            Self::Final => "last reading",
            Self::Violation => "violation",
            Self::Disk => "disk",
            Self::DiskError => "disk error",
            Self::Network => "network",
        }
    }
}
