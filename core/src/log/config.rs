//! The topic configuration used by a log.

use core::ops::RangeInclusive;

use super::{Segment, cleaner::CompactionConfig};
pub use crate::batch::TimestampType;
use crate::{
    batch::Rules,
    limits,
    time::{Duration, Timestamp},
};

/// A log's settings, with Kafka's names and defaults. They may change while the log is open
/// ([`super::Log::set_config`]); a change applies from the next append or timer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// `segment.bytes`: a segment is rolled before an append that would make it larger.
    pub segment_bytes: u32,
    /// `segment.ms`: a segment is rolled when its first record is this old.
    pub segment_ms: Duration,
    /// `segment.jitter.ms`: the upper bound of a per-segment amount subtracted from `segment.ms`.
    pub segment_jitter_ms: Duration,
    /// `segment.index.bytes`: a segment is rolled when an index would outgrow it.
    pub segment_index_bytes: u32,
    /// `index.interval.bytes`: bytes of log between two index entries.
    pub index_interval_bytes: u32,
    /// `max.message.bytes`: the largest batch.
    pub max_message_bytes: u32,
    /// `max.decompressed.message.bytes`: the largest record of a compressed batch.
    #[doc(hidden)]
    pub max_decompressed_record_bytes: u32,
    /// `message.timestamp.type`.
    pub timestamp_type: TimestampType,
    /// `message.timestamp.before.max.ms`: how far a timestamp may be in the past.
    pub timestamp_before_max_ms: i64,
    /// `message.timestamp.after.max.ms`: how far a timestamp may be in the future.
    pub timestamp_after_max_ms: i64,
    /// `retention.ms`. `None` means unlimited.
    pub retention_ms: Option<Duration>,
    /// `retention.bytes`. `None` means unlimited.
    pub retention_bytes: Option<u64>,
    /// Whether `cleanup.policy` has `delete`. Without it retention by time and size does not apply.
    pub delete: bool,
    /// Whether `cleanup.policy` has `compact`.
    pub compact: bool,
    /// The settings that apply if it has.
    pub compaction: CompactionConfig,
    /// Bytes of log between producer snapshots inside a segment. Kafka has no such setting.
    pub snapshot_interval_bytes: u64,
    /// `producer.id.expiration.ms`: how long an idle producer is remembered.
    pub producer_id_expiration: Duration,
}

impl Rules {
    /// The rules of a topic that keeps the producer's codec, for the latest version of Produce.
    #[must_use]
    pub fn new(config: &LogConfig, now: Timestamp) -> Self {
        let max_message_bytes = config.max_message_bytes as usize;
        Self {
            max_message_bytes,
            decompressed_bytes_max: limits::BATCH_DECOMPRESSED_BYTES_MAX.max(max_message_bytes),
            record_bytes_max: config.max_decompressed_record_bytes as usize,
            requires_keys: config.compact,
            timestamp_type: config.timestamp_type,
            allowed_timestamps: config.allowed_timestamps(now),
            compression: None,
            produce_version: i16::MAX,
        }
    }
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            segment_bytes: 1 << 30,
            segment_ms: Duration::from_secs(7 * 24 * 3600),
            segment_jitter_ms: Duration::ZERO,
            segment_index_bytes: 10 << 20,
            index_interval_bytes: 4096,
            max_message_bytes: 1_048_588,
            max_decompressed_record_bytes: 2_147_483_639,
            timestamp_type: TimestampType::CreateTime,
            timestamp_before_max_ms: i64::MAX,
            timestamp_after_max_ms: 3_600_000,
            retention_ms: Some(Duration::from_secs(7 * 24 * 3600)),
            retention_bytes: None,
            delete: true,
            compact: false,
            compaction: CompactionConfig::default(),
            snapshot_interval_bytes: limits::SNAPSHOT_INTERVAL_BYTES,
            producer_id_expiration: Duration::from_secs(24 * 3600),
        }
    }
}

impl LogConfig {
    /// The record timestamps that a producer may send at `now`.
    pub(crate) fn allowed_timestamps(&self, now: Timestamp) -> RangeInclusive<i64> {
        match self.timestamp_type {
            TimestampType::LogAppendTime => i64::MIN..=i64::MAX,
            TimestampType::CreateTime => {
                let earliest = now.0.saturating_sub(self.timestamp_before_max_ms);
                earliest..=now.0.saturating_add(self.timestamp_after_max_ms)
            }
        }
    }

    /// How many entries an offset index may hold.
    pub(super) fn offset_index_entries_max(&self) -> u64 {
        u64::from(self.segment_index_bytes.max(limits::INDEX_BYTES_MIN))
            / limits::OFFSET_INDEX_ENTRY_BYTES as u64
    }

    /// How many entries a time index may hold, less the one reserved for the roll.
    pub(super) fn time_index_entries_max(&self) -> u64 {
        u64::from(self.segment_index_bytes.max(limits::INDEX_BYTES_MIN))
            / limits::TIME_INDEX_ENTRY_BYTES as u64
            - 1
    }

    /// Whether a batch of `size` bytes would overflow the segment or one of its indexes.
    pub(super) fn is_segment_full(&self, segment: &Segment, size: u64) -> bool {
        segment.size + size > self.segment_bytes_max()
            || segment.offsets.count() >= self.offset_index_entries_max()
            || segment.times.count() >= self.time_index_entries_max()
    }

    /// The largest segment, within what an index can address.
    pub(super) fn segment_bytes_max(&self) -> u64 {
        u64::from(
            self.segment_bytes
                .clamp(limits::SEGMENT_BYTES_MIN, limits::SEGMENT_BYTES_MAX),
        )
    }
}
