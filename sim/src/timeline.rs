//! Formats events as lines of text.

use std::fmt::{self, Write as _};

use crate::event::{DeliveryGuarantee, Event, EventKind, Recording, WorkloadEvent};

/// Formats an event as virtual seconds, node name and description.
#[must_use]
pub fn line(recording: &Recording, event: &Event) -> String {
    let mut line = String::new();
    let (seconds, nanos) = (event.at / 1_000_000_000, event.at % 1_000_000_000);
    // Writing to a string cannot fail.
    let _ = write!(
        line,
        "{seconds:>5}.{nanos:09} {:<12} {}",
        recording.name(event.node),
        event.what
    );
    line
}

impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RunStarted { hash } => write!(f, "run started ({hash:016x})"),
            Self::ProcessStarted(number) => write!(f, "process {number} starts"),
            Self::ProcessReady => write!(f, "ready"),
            Self::ProcessFailed(error) => write!(f, "process failed: {error}"),
            Self::ProcessStopping => write!(f, "stopping"),
            Self::ProcessStopped => write!(f, "stopped"),
            Self::ProcessKilled => write!(f, "KILLED"),
            Self::PowerLost { kept, lost, torn } => {
                write!(
                    f,
                    "POWER LOST (unsynced: {kept} kept, {lost} lost, {torn} torn)"
                )
            }
            Self::Fault(fault) => write!(f, "FAULT {fault}"),
            Self::DiskName { operation, path } => write!(f, "{operation} {path}"),
            Self::DiskWrite { inode, at, len, .. } => write!(f, "write i{inode} {at}+{len}"),
            Self::DiskRead { inode, at, len, .. } => write!(f, "read i{inode} {at}+{len}"),
            Self::DiskTruncate { inode, len } => write!(f, "truncate i{inode} to {len}"),
            Self::DiskSyncBegun { inode, len } => write!(f, "sync i{inode} to {len}"),
            Self::DiskSync { inode, len } => write!(f, "synced i{inode} to {len}"),
            Self::DiskError { operation, error } => write!(f, "DISK ERROR {operation}: {error}"),
            Self::Connecting(to) => write!(f, "connect to {to}"),
            Self::Connected { connection } => write!(f, "c{connection} connected"),
            Self::ConnectFailed(error) => write!(f, "connect failed: {error}"),
            Self::Sent {
                connection, len, ..
            } => write!(f, "c{connection} sent {len}"),
            Self::Received { connection, len } => write!(f, "c{connection} received {len}"),
            Self::Ended { connection, how } => write!(f, "c{connection} {how}"),
            Self::Work(work) => work.fmt(f),
            Self::Violation(text) => write!(f, "VIOLATION {text}"),
        }
    }
}

impl fmt::Display for WorkloadEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ProducerBegan { producer, promise } => {
                let mode = match promise {
                    DeliveryGuarantee::Once => "idempotent",
                    DeliveryGuarantee::Durable => "acks=all",
                    DeliveryGuarantee::Written => "acks=1",
                    DeliveryGuarantee::Nothing => "acks=0",
                };
                write!(f, "producer {producer} starts ({mode})")
            }
            Self::Retained { topic, ms, bytes } => {
                let (ms, bytes) = (ms.unwrap_or(-1), bytes.unwrap_or(-1));
                write!(f, "{topic} has retention.ms={ms}, retention.bytes={bytes}")
            }
            Self::ClocksWrong => write!(f, "a wall clock is wrong"),
            Self::UnsyncedLost => write!(f, "unsynced data may be lost"),
            Self::DeletionAsked { partition, before } => {
                write!(f, "delete the records of {partition} before {before}")
            }
            Self::Deleted {
                partition,
                log_start,
            } => write!(f, "deleted: {partition} starts at {log_start}"),
            Self::TimeAsked { partition, time } => {
                write!(f, "requests the offset of {partition} for timestamp {time}")
            }
            Self::TimeFound {
                partition,
                time,
                offset,
                timestamp,
                ..
            } => write!(
                f,
                "offset of {partition} for timestamp {time}: {offset} ({timestamp})"
            ),
            Self::EndAsked { partition, .. } => write!(f, "requests the end offset of {partition}"),
            Self::EndFound {
                partition,
                offset,
                took,
                ..
            } => write!(f, "end offset of {partition}: {offset}, after {took} ms"),
            Self::Sent {
                record, partition, ..
            } => write!(f, "send {record} to {partition}"),
            Self::Acknowledged {
                record,
                partition,
                offset,
            } => match offset {
                Some(offset) => write!(f, "acknowledged {record} in {partition} at {offset}"),
                None => write!(f, "acknowledged {record} in {partition}"),
            },
            Self::GaveUp {
                record,
                partition,
                error,
            } => {
                write!(f, "failed to send {record} to {partition}: {error}")
            }
            Self::Read {
                consumer,
                partition,
                offset,
                contents,
            } => {
                write!(
                    f,
                    "consumer {consumer} reads {contents} in {partition} at {offset}"
                )
            }
            Self::Positioned {
                consumer,
                partition,
                offset,
            } => {
                write!(
                    f,
                    "consumer {consumer} positioned in {partition} at {offset}"
                )
            }
            Self::Named { consumer, instance } => {
                write!(f, "consumer {consumer} has group.instance.id {instance}")
            }
            Self::Assigned {
                group,
                consumer,
                generation,
                partitions,
            } => {
                write!(
                    f,
                    "consumer {consumer} of {group} owns in generation {generation}:"
                )?;
                partitions.iter().try_for_each(|one| write!(f, " {one}"))
            }
            Self::Took {
                group,
                consumer,
                partitions,
            } => {
                write!(f, "consumer {consumer} of {group} is assigned:")?;
                partitions.iter().try_for_each(|one| write!(f, " {one}"))
            }
            Self::Gave {
                group,
                consumer,
                partitions,
                lost,
            } => {
                let how = if *lost { "has lost" } else { "revokes" };
                write!(f, "consumer {consumer} of {group} {how}:")?;
                partitions.iter().try_for_each(|one| write!(f, " {one}"))
            }
            Self::CommitSent {
                group,
                consumer,
                commit,
                partition,
                offset,
            } => {
                write!(
                    f,
                    "consumer {consumer} commits for {group}: {partition} at {offset} ({commit})"
                )
            }
            Self::CommitAcknowledged { commit } => write!(f, "commit {commit} acknowledged"),
            Self::CommitFailed { commit, error } => write!(f, "commit {commit} failed: {error}"),
            Self::FinalStart {
                partition, offset, ..
            } => write!(f, "final start of {partition}: {offset}"),
            Self::FinalSize { partition, bytes } => {
                write!(f, "final size of {partition}: {bytes}")
            }
            Self::FilesRead { partition, stored } => write!(
                f,
                "{partition} has {} segments, {} idempotent batches and {} snapshots",
                stored.segments.len(),
                stored.batches.len(),
                stored.snapshots.len()
            ),
            Self::ReplicasRead {
                partition,
                replicas,
                in_sync: _,
            } => {
                let ends = replicas.iter();
                let ends = ends.map(|one| format!("{} on broker {}", one.end, one.broker));
                let ends: Vec<String> = ends.collect();
                write!(f, "{partition} ends at {}", ends.join(", "))
            }
            Self::InSyncKnown {
                partition,
                version,
                in_sync,
                counted,
            } => write!(
                f,
                "{partition} has ISR {in_sync:?} at partition epoch {version}; the leader's maximal ISR is {counted:?}"
            ),
            Self::LeaderKnown {
                partition,
                epoch,
                leader,
                log_end,
                ..
            } => {
                write!(f, "{partition} has leader {leader} in epoch {epoch}")?;
                match log_end {
                    Some(end) => write!(f, ", whose log ends at {end}"),
                    None => Ok(()),
                }
            }
            Self::ControllerKnown { epoch, leader } => {
                write!(
                    f,
                    "the metadata quorum has leader {leader} in epoch {epoch}"
                )
            }
            Self::MetadataApplied { offset, digest } => {
                write!(f, "applies the metadata batch at {offset} ({digest:016x})")
            }
            Self::Resumed {
                group,
                consumer,
                partition,
                offset,
            } => write!(
                f,
                "consumer {consumer} of {group} resumes {partition} at {offset}"
            ),
            Self::AgainStart { partition, offset } => {
                write!(f, "re-read start of {partition}: {offset}")
            }
            Self::Final {
                partition,
                offset,
                contents,
                ..
            } => {
                write!(f, "final {partition} at {offset}: {contents}")
            }
            Self::CommitAsked {
                group,
                consumer,
                partition,
            } => {
                write!(
                    f,
                    "consumer {consumer} fetches the committed offset of {group} for {partition}"
                )
            }
            Self::CommitObserved {
                group,
                partition,
                offset,
                ..
            } => {
                write!(
                    f,
                    "a broker returns the committed offset {offset} of {group} for {partition}"
                )
            }
            Self::CommitFound {
                group,
                consumer: _,
                partition,
                offset,
            } => {
                write!(f, "committed offset of {group}: {partition} at {offset}")
            }
            Self::FinalEnd { partition, offset } => write!(f, "final end of {partition}: {offset}"),
            Self::Again {
                partition,
                offset,
                contents,
            } => {
                write!(f, "re-read {partition} at {offset}: {contents}")
            }
            Self::AgainEnd { partition, offset } => {
                write!(f, "re-read end of {partition}: {offset}")
            }
            Self::Stuck(text) => write!(f, "STUCK {text}"),
            Self::Damaged { what } => write!(f, "DAMAGED {what}"),
            Self::Quiet(true) => write!(f, "quiet period starts"),
            Self::Quiet(false) => write!(f, "quiet period ends"),
            Self::Answered { expected, got } => {
                write!(f, "response to request {got}, expected {expected}")
            }
            Self::Unwanted {
                partition,
                wanted,
                got,
            } => write!(
                f,
                "fetch of {partition} at {wanted}: the first batch ends at {got}"
            ),
            Self::Overfull {
                consumer,
                wanted,
                got,
            } => write!(
                f,
                "consumer {consumer} requested {wanted} bytes, received {got}"
            ),
            Self::NewsAsked { consumer } => write!(f, "consumer {consumer} fetches in its session"),
            Self::NewsKnown {
                consumer,
                partition,
                high_watermark,
                log_start,
                now: _,
            } => write!(
                f,
                "consumer {consumer} sees {partition} with log start offset {log_start} and high watermark {high_watermark}"
            ),
            Self::UncleanElection {
                partition,
                offset,
                end,
            } => write!(
                f,
                "an unclean election may lose {partition} from offset {offset} on; its high watermark was {end}"
            ),
            Self::ReplicaRotted { partition } => {
                write!(f, "a replica of {partition} is corrupt")
            }
            Self::DamageLocated { partition, offset } => {
                write!(f, "{partition} is damaged from offset {offset} on")
            }
            Self::ReplicaCut { partition, offset } => {
                write!(f, "recovery truncated {partition} to offset {offset}")
            }
            Self::LogCut => write!(f, "recovery truncated a log"),
            Self::DamageTold { partition, how } => match partition {
                Some(partition) => write!(f, "damage in {partition} reported: {how}"),
                None => write!(f, "damage reported: {how}"),
            },
        }
    }
}
