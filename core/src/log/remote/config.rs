//! The topic keys and broker keys of tiered storage.

use crate::{
    config::{Entries, Layers, Value},
    time::Duration,
};

/// What a topic does with the object store (KIP-405, KIP-950).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum RemoteMode {
    /// Nothing.
    #[default]
    Disabled,
    /// `remote.storage.enable`: the leader uploads segments, and local retention applies.
    Copying,
    /// The same with `remote.log.copy.disable`: remote segments are read until they expire.
    ReadOnly,
    /// Tiered storage was disabled: the leader deletes the remote segments.
    Deleting,
}

/// A topic's settings for tiered storage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RemoteConfig {
    /// What the topic does with the store.
    pub mode: RemoteMode,
    /// `local.retention.ms`. `None` means unlimited.
    pub local_retention_ms: Option<Duration>,
    /// `local.retention.bytes`. `None` means unlimited.
    pub local_retention_bytes: Option<u64>,
    pub(crate) copy_lag: CopyLag,
    /// How often tiered storage was disabled. `None` if it was never switched.
    pub(crate) period: Option<i64>,
    /// The partition's uploaded end in the ledger, when its leader or ISR last changed.
    pub(crate) uploaded_end: i64,
    /// The cluster is a copy, or has taken its store over since the partition's last session. The
    /// store may then have records beyond `uploaded_end`.
    pub(crate) is_restored: bool,
    /// Whether this replica is in neither the ISR nor the ELR.
    pub(crate) is_out_of_sync: bool,
}

/// How long a sealed segment waits for its upload (KIP-1241). The first limit that it reaches ends
/// the wait, and `None` is never reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CopyLag {
    /// `remote.copy.lag.ms`: the age of the segment's newest record.
    ms: Option<u64>,
    /// `remote.copy.lag.bytes`: the size of the later segments.
    bytes: Option<u64>,
}

impl Default for CopyLag {
    fn default() -> Self {
        Self {
            ms: Some(0),
            bytes: None,
        }
    }
}

impl CopyLag {
    /// A timestamp in the future has a negative age. It must not keep its segment on the disk.
    pub(crate) fn has_passed(self, age_ms: i64, bytes_after: impl FnOnce() -> u64) -> bool {
        let is_old = |ms| u64::try_from(age_ms).ok().is_none_or(|age| age >= ms);
        self.ms.is_some_and(is_old) || self.bytes.is_some_and(|bytes| bytes_after() >= bytes)
    }
}

/// The value of a local retention key that means "as the total retention".
const AS_TOTAL: i64 = -2;

impl RemoteConfig {
    /// The settings of a topic with these `overrides`. `has_delete_policy` says whether the total
    /// retention applies.
    #[must_use]
    pub fn of(layers: &Layers<'_>, overrides: &Entries, has_delete_policy: bool) -> Self {
        let flag = |key| layers.topic_value(key, overrides) == Some(Value::Boolean(true));
        let number = |key| match layers.topic_value(key, overrides) {
            Some(Value::Integer(number)) => number,
            _ => -1,
        };
        let limit = |local, total| match number(local) {
            AS_TOTAL if has_delete_policy => u64::try_from(number(total)).ok(),
            local => u64::try_from(local).ok(),
        };
        let mode = match flag("remote.storage.enable") {
            true if flag("remote.log.copy.disable") => RemoteMode::ReadOnly,
            true => RemoteMode::Copying,
            false if flag("remote.log.delete.on.disable") => RemoteMode::Deleting,
            false => return Self::default(),
        };
        let ms = limit("local.retention.ms", "retention.ms");
        let bytes = limit("local.retention.bytes", "retention.bytes");
        // A broker's default retention can fall after the controller has checked the topic.
        let lag = |key, retention: Option<u64>| {
            let lag = u64::try_from(number(key)).ok();
            lag.into_iter().chain(retention).min()
        };
        Self {
            mode,
            local_retention_ms: ms.map(Duration::from_millis),
            local_retention_bytes: bytes,
            copy_lag: CopyLag {
                ms: lag("remote.copy.lag.ms", ms),
                bytes: lag("remote.copy.lag.bytes", bytes),
            },
            ..Self::default()
        }
    }

    pub(crate) fn period(&self) -> i64 {
        self.period.unwrap_or(0)
    }

    /// Whether the log may have records below its local log start offset.
    #[must_use]
    pub fn is_readable(&self) -> bool {
        matches!(self.mode, RemoteMode::Copying | RemoteMode::ReadOnly)
    }
}

/// The `remote.*` keys that apply to a whole broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RemoteSettings {
    /// `remote.log.manager.task.interval.ms`.
    pub task_interval: Duration,
    /// `remote.log.manager.copier.thread.pool.size`: the uploads in flight.
    pub uploads_max: usize,
    /// `remote.log.reader.threads`: the reads in flight.
    pub reads_max: usize,
    /// `remote.log.manager.copy.max.bytes.per.second`.
    pub copy_bytes_per_second: u64,
    /// `remote.log.manager.fetch.max.bytes.per.second`.
    pub fetch_bytes_per_second: u64,
    /// `remote.fetch.max.wait.ms`.
    pub fetch_max_wait: Duration,
    /// `remote.list.offsets.request.timeout.ms`.
    pub list_offsets_timeout: Duration,
}

impl RemoteSettings {
    /// The effective values.
    #[must_use]
    pub fn from_layers(layers: &Layers<'_>) -> Self {
        let number = |key| match layers.broker_value(key) {
            Some(Value::Integer(number)) => number.max(1).unsigned_abs(),
            _ => 1,
        };
        let millis = |key| Duration::from_millis(number(key));
        Self {
            task_interval: millis("remote.log.manager.task.interval.ms"),
            uploads_max: (number("remote.log.manager.copier.thread.pool.size") as usize)
                .min(crate::limits::UPLOADS_MAX),
            reads_max: number("remote.log.reader.threads") as usize,
            copy_bytes_per_second: number("remote.log.manager.copy.max.bytes.per.second"),
            fetch_bytes_per_second: number("remote.log.manager.fetch.max.bytes.per.second"),
            fetch_max_wait: millis("remote.fetch.max.wait.ms"),
            list_offsets_timeout: millis("remote.list.offsets.request.timeout.ms"),
        }
    }
}
