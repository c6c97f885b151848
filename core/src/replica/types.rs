//! The inputs, outputs and actions of a [`Replica`](super::Replica).

use alloc::boxed::Box;

use crate::{
    partition::{self, FlushPolicy, Partition, PartitionConfig},
    time::Instant,
};

/// The result of the first attempt to open a replica's log.
#[derive(Debug)]
#[non_exhaustive]
pub enum Start {
    /// This process created the partition directory.
    Created(Partition),
    /// The log existed and is open.
    Recovered(Partition),
    /// The disk failed, and a retry may succeed.
    Unavailable,
    /// The log is corrupt, or its topic id is unreadable.
    Corrupt,
}

/// An event for [`Replica::step`](super::Replica::step).
#[derive(Debug)]
pub enum Input {
    /// An input for the partition. The replica remembers a role or a configuration for the next
    /// reopen. Without a partition it drops any other input, and emits no reply.
    Partition(partition::Input),
    /// Stops leading followers in the current epoch, after the controller was asked to elect
    /// another replica.
    Resign,
    /// A read failed.
    ReadFailed {
        /// The offset of the read.
        offset: i64,
    },
    /// The driver starts to write the [`log_state`](super::Replica::log_state) to the checkpoints.
    CheckpointStarted,
    /// The checkpoint file durably contains this recovery point.
    RecoveryPointCheckpointed(i64),
    /// The checkpoint file durably contains this log start offset.
    LogStartCheckpointed(i64),
    /// The checkpoint file durably contains this first dirty offset.
    FirstDirtyCheckpointed(i64),
    /// [`Action::LowerCheckpoint`] failed.
    CheckpointFailed,
    /// [`Action::Open`] succeeded.
    Opened(Box<Partition>),
    /// [`Action::Open`] failed.
    OpenFailed(OpenFailure),
    /// [`Action::BackOff`] reached its deadline, or a wake-up ended it early.
    BackOffEnded,
    /// A move to another log directory requests [`Action::Pause`].
    PauseRequested {
        /// The [`reopen_count`](super::Replica::reopen_count) when the move started its copy.
        reopen_count: u64,
    },
    /// The pause request is complete: the driver granted it, or the move withdrew it.
    PauseCompleted,
    /// The log moved to another disk, whose checkpoints contain these offsets.
    Moved(CheckpointedState),
}

/// Why [`Action::Open`] failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OpenFailure {
    /// A file could not be read or written.
    Io,
    /// A sync failed, so unsynced data may be lost. The field is the attempt's flush policy.
    Sync(FlushPolicy),
    /// Durable data is corrupt.
    Corrupt,
    /// The truncation point is inside the batch that starts at this offset. Nothing was truncated.
    InsideBatch(i64),
}

/// An output of [`Replica::step`](super::Replica::step).
#[derive(Debug)]
pub enum Output {
    /// An output of the partition. After `Reopen`, the driver drops the queued effects, the pending
    /// requests and the cached file positions.
    Partition(partition::Output),
    /// The replica's [`Fault`] or directory may have changed, and may need reporting.
    FaultChanged,
    /// The pause request failed, because the log is offline or was reopened since the copy started.
    PauseRejected,
    /// A swap of segments has begun or ended. The driver drops the cached file positions.
    SegmentsChanged,
    /// The follower has begun to keep committed records that its leader lacks.
    KeptCommittedRecords,
}

/// What the driver task does next.
#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    /// Wait for a completion, a wake-up or the timer, and report it to the partition.
    Run,
    /// Report [`Input::PauseCompleted`], and leave the files to the move until it resumes the task.
    Pause,
    /// Wait for the effects in flight, and discard their results.
    Drain,
    /// Write the checkpoints. Report a failure with [`Input::CheckpointFailed`].
    LowerCheckpoint,
    /// Recover and truncate the log, and report [`Input::Opened`] or [`Input::OpenFailed`].
    Open {
        /// The offsets for recovery, and the truncation point.
        log_state: CheckpointedState,
        /// The configuration of the new partition.
        config: Box<PartitionConfig>,
    },
    /// Wait for the timer or a wake-up, and report [`Input::BackOffEnded`].
    BackOff,
    /// Wait for the effects in flight, and exit.
    Stop,
}

/// Why a replica cannot lead or follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The replica's files cannot be read or written, or some are missing.
    Offline,
    /// The replica lost records as leader or resigned. It must be elected again before it leads.
    Fenced,
    /// The disk is full. Other replicas may have space.
    DiskFull,
    /// Reads at one offset keep failing. Other replicas may be able to read those records.
    Unreadable,
}

impl Fault {
    /// Whether the fault expires without a recurrence. Such a replica has all its records.
    pub(super) fn is_transient(self) -> bool {
        matches!(self, Self::DiskFull | Self::Unreadable)
    }
}

/// The state of a log that is known before its files are read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckpointedState {
    /// All records below this offset are synced.
    pub recovery_point: i64,
    /// The log start offset.
    pub log_start: i64,
    /// The last known high watermark.
    pub high_watermark: i64,
    /// The offset below which the log is compacted.
    pub first_dirty: i64,
    /// Set after a failed write or sync: records from this offset on count as lost, whatever the
    /// files contain.
    pub cut_to: Option<i64>,
    /// Whether the log was closed cleanly.
    pub clean: bool,
    /// The time of the next retention check, if one was scheduled.
    pub retention_due: Option<Instant>,
}

impl CheckpointedState {
    pub(super) fn of(partition: &Partition) -> Self {
        let offsets = partition.offsets();
        Self {
            recovery_point: partition.lost_end().unwrap_or(partition.recovery_point()),
            log_start: offsets.log_start,
            high_watermark: offsets.high_watermark,
            first_dirty: partition.log().cleaning_progress().first_dirty,
            retention_due: partition.retention_due(),
            ..Self::default()
        }
    }
}

/// What becomes of the directory of a replica that was reassigned to other brokers.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reassigned {
    /// It has no committed record.
    Delete,
    /// Its leader must first confirm the committed records, which end here.
    Retire(crate::partition::EpochEnd),
    /// Its log is not open, so no leader can confirm its records.
    Keep,
}
