//! The series of each local log and of each topic, computed at scrape time.

use std::sync::atomic::{AtomicU64, Ordering};

use ottla_core::limits::METRICS_PARTITIONS_MAX;
use ottla_io::Io;

use super::{Exposition, exposition::labels};
use crate::{
    quorum::METADATA_TOPIC,
    storage::{LogStatus, PartitionHandle, TopicTraffic},
};

/// A metric's name, its help text, and how to read its value.
type Column<Read> = (&'static str, &'static str, Read);
type LogGauge = fn(&LogStatus) -> i64;
type TopicCounter = fn(&TopicTraffic) -> &AtomicU64;

const LOG_GAUGES: [Column<LogGauge>; 5] = [
    ("ottla_log_start_offset", "First offset of a log", |log| {
        log.earliest_offset.unwrap_or(log.offsets.log_start)
    }),
    (
        "ottla_log_end_offset",
        "Offset that the next record gets",
        |log| log.offsets.log_end,
    ),
    ("ottla_log_bytes", "Bytes of a log", |log| {
        log.bytes.cast_signed()
    }),
    (
        "ottla_replica_lag",
        "Committed records that this replica does not have yet",
        |log| log.lag,
    ),
    (
        "ottla_last_stable_offset_lag",
        "Committed records that open transactions hide from read_committed consumers",
        |log| log.offsets.high_watermark - log.offsets.last_stable,
    ),
];

const TOPIC_COUNTERS: [Column<TopicCounter>; 4] = [
    (
        "ottla_topic_produced_bytes",
        "Bytes of record batches appended for producers",
        |it| &it.produced_bytes,
    ),
    (
        "ottla_topic_produced_records",
        "Records appended for producers",
        |it| &it.produced_records,
    ),
    (
        "ottla_topic_fetched_bytes",
        "Bytes of record batches sent to consumers",
        |it| &it.fetched_bytes,
    ),
    (
        "ottla_topic_fetched_records",
        "Records in those batches",
        |it| &it.fetched_records,
    ),
];

/// `logs` is sorted by name.
pub(super) fn write<I: Io>(logs: &[(PartitionHandle<I>, LogStatus)], out: &mut Exposition) {
    out.omit(
        "partitions",
        logs.len().saturating_sub(METRICS_PARTITIONS_MAX),
    );
    let logs = &logs[..logs.len().min(METRICS_PARTITIONS_MAX)];
    let (mut topics, mut partitions) = (Vec::new(), Vec::with_capacity(logs.len()));
    for same_topic in logs.chunk_by(|(a, _), (b, _)| a.name().topic == b.name().topic) {
        let (first, _) = &same_topic[0];
        let topic = labels(&[("topic", &first.name().topic)]);
        for (log, status) in same_topic {
            partitions.push((
                format!("{topic},partition=\"{}\"", log.name().partition),
                status,
            ));
        }
        let traffic = first
            .traffic()
            .filter(|_| *first.name().topic != *METADATA_TOPIC);
        topics.extend(traffic.map(|traffic| (topic, traffic)));
    }
    for (name, help, read) in LOG_GAUGES {
        let mut family = out.gauges(name, help);
        for (labels, status) in &partitions {
            family.add(labels, read(status));
        }
    }
    for (name, help, read) in TOPIC_COUNTERS {
        let mut family = out.counters(name, help);
        for (labels, traffic) in &topics {
            family.add(labels, read(traffic).load(Ordering::Relaxed));
        }
    }
}
