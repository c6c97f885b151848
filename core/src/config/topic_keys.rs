//! The topic configuration keys (Kafka 4.3's `LogConfig`), and the broker keys that supply their
//! defaults.

use super::{
    Key,
    Kind::{Boolean, Double, Int, List, Long, String},
    Update::{Internal, Topic},
    Valid::{Any, AtLeast, Between, EachOf, Fraction, GzipLevel, OneOf, ThrottledReplicas},
    key,
};

/// Every topic key, sorted by name.
#[rustfmt::skip]
pub static TOPIC_KEYS: &[Key] = &[
    key("cleanup.policy", List, Some("delete"), EachOf(&["compact", "delete"]), Topic).doc("How old segments are cleaned: `delete` by age and size, `compact` to the last value of each key, or both. If empty, they are retained."),
    key("compression.gzip.level", Int, Some("-1"), GzipLevel, Topic).doc("Compression level used if this topic's `compression.type` is gzip."),
    key("compression.lz4.level", Int, Some("9"), Between(1, 17), Topic).doc("Compression level used if this topic's `compression.type` is lz4."),
    key("compression.type", String, Some("producer"), OneOf(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]), Topic).doc("How batches are stored: as the producer sent them (`producer`), recompressed with the named codec, or `uncompressed`."),
    key("compression.zstd.level", Int, Some("3"), Between(-131072, 22), Topic).doc("Compression level used if this topic's `compression.type` is zstd."),
    key("delete.retention.ms", Long, Some("86400000"), AtLeast(0), Topic).doc("How long a tombstone stays readable in a compacted topic, in milliseconds."),
    key("file.delete.delay.ms", Long, Some("60000"), AtLeast(0), Topic).doc("Delay before a deleted segment's files are removed from disk, in milliseconds."),
    key("flush.messages", Long, Some("1"), AtLeast(1), Topic).doc("Number of records after which a log is synced. With 1, every acknowledged write is synced. The largest value leaves syncing to the operating system."),
    key("flush.ms", Long, Some("9223372036854775807"), AtLeast(0), Topic).doc("Time after which the log is synced, in milliseconds."),
    key("follower.replication.throttled.replicas", List, Some(""), ThrottledReplicas, Topic).doc("Replicas whose replication is throttled on the follower's side."),
    key("index.interval.bytes", Int, Some("4096"), AtLeast(0), Topic).doc("Bytes of log between two index entries."),
    key("internal.segment.bytes", Int, None, Any, Internal).doc("The segment size, without the lower bound; for tests."),
    key("leader.replication.throttled.replicas", List, Some(""), ThrottledReplicas, Topic).doc("Replicas whose replication is throttled on the leader's side."),
    key("local.retention.bytes", Long, Some("-2"), AtLeast(-2), Topic).doc("Bytes per partition retained on local disk with tiered storage; -2 uses `retention.bytes`."),
    key("local.retention.ms", Long, Some("-2"), AtLeast(-2), Topic).doc("How long segments are retained on local disk with tiered storage, in milliseconds; -2 uses `retention.ms`."),
    key("max.compaction.lag.ms", Long, Some("9223372036854775807"), AtLeast(1), Topic).doc("Maximum time before a record becomes eligible for compaction, in milliseconds."),
    key("max.message.bytes", Int, Some("1048588"), AtLeast(0), Topic).doc("Maximum size of a record batch, in bytes."),
    key("message.timestamp.after.max.ms", Long, Some("3600000"), AtLeast(0), Topic).doc("How far a producer's timestamp may be ahead of the broker's clock, in milliseconds."),
    key("message.timestamp.before.max.ms", Long, Some("9223372036854775807"), AtLeast(0), Topic).doc("How far a producer's timestamp may be behind the broker's clock, in milliseconds."),
    key("message.timestamp.type", String, Some("CreateTime"), OneOf(&["CreateTime", "LogAppendTime"]), Topic).doc("Which timestamp a record carries: the producer's (`CreateTime`) or the broker's (`LogAppendTime`)."),
    key("min.cleanable.dirty.ratio", Double, Some("0.5"), Fraction, Topic).doc("Fraction of a log that must be uncompacted before the log is compacted."),
    key("min.compaction.lag.ms", Long, Some("0"), AtLeast(0), Topic).doc("Minimum time that a record stays uncompacted, in milliseconds."),
    key("min.insync.replicas", Int, Some("1"), AtLeast(1), Topic).doc("Minimum ISR size for a write with acks=all to succeed."),
    key("preallocate", Boolean, Some("false"), Any, Topic).doc("Whether a new segment file is preallocated to its full size."),
    key("remote.log.copy.disable", Boolean, Some("false"), Any, Topic).doc("Stops copying to tiered storage."),
    key("remote.log.delete.on.disable", Boolean, Some("false"), Any, Topic).doc("Whether tiered data is deleted when tiered storage is disabled."),
    key("remote.storage.enable", Boolean, Some("false"), Any, Topic).doc("Whether tiered storage is enabled for this topic."),
    key("retention.bytes", Long, Some("-1"), Any, Topic).doc("Partition size above which the oldest segments are deleted, in bytes; -1 means no limit."),
    key("retention.ms", Long, Some("604800000"), AtLeast(-1), Topic).doc("Age after which segments are deleted, in milliseconds; -1 means no limit."),
    key("segment.bytes", Int, Some("1073741824"), AtLeast(1048576), Topic).doc("Size at which a segment is rolled, in bytes."),
    key("segment.index.bytes", Int, Some("10485760"), AtLeast(4), Topic).doc("Maximum size of a segment's index, in bytes."),
    key("segment.jitter.ms", Long, Some("0"), AtLeast(0), Topic).doc("Maximum random amount subtracted from `segment.ms` so that segments do not all roll at once, in milliseconds."),
    key("segment.ms", Long, Some("604800000"), AtLeast(1), Topic).doc("Age at which a segment is rolled, in milliseconds."),
    key("unclean.leader.election.enable", Boolean, Some("false"), Any, Topic).doc("Whether a replica outside the ISR may become leader, which can lose data."),
];

/// The broker synonyms of each topic key, highest precedence first, with the factor that converts
/// the broker key's unit to the topic key's. Sorted by topic key.
#[rustfmt::skip]
pub static TOPIC_SYNONYMS: &[(&str, &[(&str, i64)])] = &[
    ("cleanup.policy", &[("log.cleanup.policy", 1)]),
    ("compression.gzip.level", &[("compression.gzip.level", 1)]),
    ("compression.lz4.level", &[("compression.lz4.level", 1)]),
    ("compression.type", &[("compression.type", 1)]),
    ("compression.zstd.level", &[("compression.zstd.level", 1)]),
    ("delete.retention.ms", &[("log.cleaner.delete.retention.ms", 1)]),
    ("file.delete.delay.ms", &[("log.segment.delete.delay.ms", 1)]),
    ("flush.messages", &[("log.flush.interval.messages", 1)]),
    ("flush.ms", &[("log.flush.interval.ms", 1), ("log.flush.scheduler.interval.ms", 1)]),
    ("index.interval.bytes", &[("log.index.interval.bytes", 1)]),
    ("local.retention.bytes", &[("log.local.retention.bytes", 1)]),
    ("local.retention.ms", &[("log.local.retention.ms", 1)]),
    ("max.compaction.lag.ms", &[("log.cleaner.max.compaction.lag.ms", 1)]),
    ("max.message.bytes", &[("message.max.bytes", 1)]),
    ("message.timestamp.after.max.ms", &[("log.message.timestamp.after.max.ms", 1)]),
    ("message.timestamp.before.max.ms", &[("log.message.timestamp.before.max.ms", 1)]),
    ("message.timestamp.type", &[("log.message.timestamp.type", 1)]),
    ("min.cleanable.dirty.ratio", &[("log.cleaner.min.cleanable.ratio", 1)]),
    ("min.compaction.lag.ms", &[("log.cleaner.min.compaction.lag.ms", 1)]),
    ("min.insync.replicas", &[("min.insync.replicas", 1)]),
    ("preallocate", &[("log.preallocate", 1)]),
    ("retention.bytes", &[("log.retention.bytes", 1)]),
    ("retention.ms", &[("log.retention.ms", 1), ("log.retention.minutes", 60000), ("log.retention.hours", 3600000)]),
    ("segment.bytes", &[("log.segment.bytes", 1)]),
    ("segment.index.bytes", &[("log.index.size.max.bytes", 1)]),
    ("segment.jitter.ms", &[("log.roll.jitter.ms", 1), ("log.roll.jitter.hours", 3600000)]),
    ("segment.ms", &[("log.roll.ms", 1), ("log.roll.hours", 3600000)]),
    ("unclean.leader.election.enable", &[("unclean.leader.election.enable", 1)]),
];
