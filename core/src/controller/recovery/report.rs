//! What a broker reports about its replicas of leaderless partitions.
//!
//! Kafka has no released request for this, so the reports are a tagged field of BrokerHeartbeat,
//! which Kafka's controllers ignore. Every heartbeat has all current reports, so a lost one or a
//! new controller needs no retry. A broker without the field cannot report.

use alloc::{collections::BTreeMap, vec::Vec};

use bytes::{Buf, BufMut};
use ottla_wire::{RawTaggedField, Uuid};
use serde::{Deserialize, Serialize};

use crate::partition::{FlushPolicy, Partition};

/// The field's tag, far from the tags that Kafka assigns. Another layout needs another tag.
const LOG_REPORTS_TAG: u32 = 0x6f76;

/// The leader epochs in a report. Two logs that diverge earlier than that have had commits since.
const EPOCHS_MAX: usize = 8;

/// The reports of one broker, by topic id and partition index.
pub type LogReports = BTreeMap<(Uuid, i32), LogReport>;

/// One replica of a leaderless partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogReport {
    /// The epoch without a leader. The log gains no records during it.
    pub leader_epoch: i32,
    /// `None` if the log is missing or corrupt.
    pub log: Option<LogSummary>,
}

/// The extent of a log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSummary {
    /// The log start offset, or the end of the first gap if segments are missing.
    pub(crate) start: i64,
    pub(crate) high_watermark: i64,
    pub(crate) end: i64,
    /// The last leader epochs with their start offsets, oldest first.
    pub(crate) epochs: Vec<(i32, i64)>,
    /// False if the broker knows that the log has lost records.
    pub(crate) is_intact: bool,
    /// This process was the last leader and synced every write. A disk error ended its leadership,
    /// so its disk cannot have been exchanged.
    pub(crate) has_led: bool,
}

impl LogSummary {
    /// Stands for a log that the broker keeps trying to open after a disk error.
    pub(crate) const UNREADABLE: Self = Self {
        start: -1,
        high_watermark: -1,
        end: -1,
        epochs: Vec::new(),
        is_intact: false,
        has_led: false,
    };

    /// The summary of an open partition.
    pub(crate) fn of(partition: &Partition, has_led: bool) -> Self {
        let offsets = partition.offsets();
        let (start, end) = (offsets.log_start, offsets.log_end);
        let deleted = partition.log().deleted_epoch();
        let entries = match deleted.as_slice() {
            [] => partition.log().epochs().entries(),
            deleted => deleted,
        };
        // A former leader has an entry for its epoch even if it appended nothing.
        let count = entries.partition_point(|it| it.start_offset < end || start == end && end > 0);
        let entries = entries[count.saturating_sub(EPOCHS_MAX)..count].iter();
        let gap = partition
            .log()
            .missing_records()
            .filter(|it| partition.has_lost_records() && it.from < end);
        Self {
            start: gap.map_or(start, |it| it.to),
            high_watermark: offsets.high_watermark,
            end,
            epochs: entries.map(|it| (it.epoch, it.start_offset)).collect(),
            is_intact: !partition.has_lost_records(),
            has_led: has_led && partition.config().flush == FlushPolicy::Synced,
        }
    }

    /// The epoch of the last record; `None` for a log without records.
    pub(super) fn last_epoch(&self) -> Option<i32> {
        self.epochs.last().map(|(epoch, _)| *epoch)
    }

    /// The epoch of the record at `offset`, if the log has it and the summary covers it.
    pub(super) fn epoch_at(&self, offset: i64) -> Option<i32> {
        let (epoch, _) = self.epochs.iter().rfind(|(_, start)| *start <= offset)?;
        (offset < self.end).then_some(*epoch)
    }

    /// An offset at which this log, which ends in a later epoch, has other records than `other`.
    fn divergence_from(&self, other: &Self) -> Option<i64> {
        let &(last, last_start) = other.epochs.last()?;
        let later = self.epochs.iter().position(|(epoch, _)| *epoch > last)?;
        let start = match self.epochs[..later].last() {
            Some((epoch, _)) if *epoch < last => self.epochs[later].1.min(last_start),
            _ => self.epochs[later].1,
        };
        (start < other.end).then_some(start)
    }

    /// Whether both logs have one leader's records up to `offset`.
    pub(super) fn agrees_up_to(&self, other: &Self, offset: i64) -> bool {
        let reaches = |log: &Self, epoch: i32| {
            let next = log.epochs.iter().find(|it| it.0 > epoch);
            log.epochs.iter().any(|it| it.0 == epoch) && next.map_or(log.end, |it| it.1) >= offset
        };
        (self.epochs.iter()).any(|it| reaches(self, it.0) && reaches(other, it.0))
    }

    /// An offset at which the two logs have different records.
    pub(super) fn conflict_with(&self, other: &Self) -> Option<i64> {
        self.divergence_from(other).or(other.divergence_from(self))
    }

    /// The offset from which this log lacks the records of `other`.
    pub(super) fn first_missing(&self, other: &Self) -> Option<i64> {
        self.conflict_with(other)
            .or((self.end < other.end).then_some(self.end))
    }

    /// Raft's up-to-date rule. A log that was truncated to its start has only its end offset.
    pub(super) fn is_ahead_of(&self, other: &Self) -> bool {
        match (self.last_epoch(), other.last_epoch()) {
            (Some(own), Some(theirs)) => (own, self.end) > (theirs, other.end),
            _ => self.end > other.end,
        }
    }
}

/// The tagged field that carries `reports`.
#[must_use]
pub fn log_reports_field(reports: &LogReports) -> RawTaggedField {
    let mut data = Vec::new();
    for ((topic_id, index), report) in reports {
        data.put_slice(&topic_id.0);
        data.put_i32(*index);
        data.put_i32(report.leader_epoch);
        data.put_u8(report.log.is_some().into());
        let Some(log) = &report.log else { continue };
        data.put_slice(&[log.is_intact.into(), log.has_led.into()]);
        for offset in [log.start, log.high_watermark, log.end] {
            data.put_i64(offset);
        }
        data.put_u8(log.epochs.len() as u8);
        for (epoch, start) in &log.epochs {
            data.put_i32(*epoch);
            data.put_i64(*start);
        }
    }
    RawTaggedField {
        tag: LOG_REPORTS_TAG,
        data: data.into(),
    }
}

/// The reports in a request, up to the first malformed one. `None` if the sender cannot report.
pub(super) fn decode(
    fields: &[RawTaggedField],
) -> Option<impl Iterator<Item = ((Uuid, i32), LogReport)>> {
    let field = fields.iter().find(|field| field.tag == LOG_REPORTS_TAG)?;
    let mut data = &field.data[..];
    Some(core::iter::from_fn(move || decode_one(&mut data).ok()))
}

fn decode_one(data: &mut &[u8]) -> Result<((Uuid, i32), LogReport), bytes::TryGetError> {
    let key = (
        Uuid(data.try_get_u128()?.to_be_bytes()),
        data.try_get_i32()?,
    );
    let leader_epoch = data.try_get_i32()?;
    let log = match data.try_get_u8()? {
        0 => None,
        _ => Some(LogSummary {
            is_intact: data.try_get_u8()? != 0,
            has_led: data.try_get_u8()? != 0,
            start: data.try_get_i64()?,
            high_watermark: data.try_get_i64()?,
            end: data.try_get_i64()?,
            epochs: (0..data.try_get_u8()?)
                .map(|_| Ok((data.try_get_i32()?, data.try_get_i64()?)))
                .collect::<Result<_, bytes::TryGetError>>()?,
        }),
    };
    Ok((key, LogReport { leader_epoch, log }))
}
