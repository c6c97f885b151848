//! The configuration of the replica fetchers.

use std::time::Duration;

use crate::config::BrokerConfig;

/// The minimum `max_wait_ms`. A shorter wait would only make a follower poll faster.
const WAIT_MIN: Duration = Duration::from_millis(5);

/// `replica.fetch.*`, and the corresponding settings for the metadata log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchSettings {
    /// `replica.fetch.wait.max.ms`: how long a leader may wait for new records.
    wait: Duration,
    /// The maximum wait for the metadata log, whatever `replica.fetch.wait.max.ms` is. A voter that
    /// gets no response for `controller.quorum.fetch.timeout.ms` starts an election.
    metadata_wait: Duration,
    /// `replica.fetch.backoff.ms`: the maximum back-off after a failed fetch.
    pub pause_max: Duration,
    /// The fetch sizes for topic partitions.
    pub topics: FetchBytes,
    /// The fetch sizes for the metadata log (`controller.quorum.fetch.max.bytes`).
    pub metadata: FetchBytes,
}

/// The size limits of one Fetch request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchBytes {
    /// `min_bytes`: the leader waits until it has this many bytes.
    pub least: i32,
    /// `partition_max_bytes`. The first batch may exceed it.
    pub of_each: i32,
    /// `max_bytes`, for all partitions together. The first batch may exceed it.
    pub of_all: i32,
}

impl FetchSettings {
    /// The `max_wait_ms` for the connection with this index: a quarter of the previous
    /// connection's.
    pub(super) fn max_wait(&self, connection: u32) -> Duration {
        (self.wait / 4_u32.pow(connection)).max(WAIT_MIN)
    }

    /// Like [`FetchSettings::max_wait`], for the metadata log.
    pub(super) fn metadata_max_wait(&self, connection: u32) -> Duration {
        self.max_wait(connection).min(self.metadata_wait)
    }

    /// Reads the settings from the broker's configuration.
    #[must_use]
    pub fn new(config: &BrokerConfig) -> Self {
        let bytes = |name| i32::try_from(config.get_i64(name)).unwrap_or(i32::MAX);
        let metadata = bytes("controller.quorum.fetch.max.bytes");
        Self {
            wait: config.get_ms("replica.fetch.wait.max.ms"),
            metadata_wait: config.get_ms("controller.quorum.fetch.timeout.ms") / 4,
            pause_max: config.get_ms("replica.fetch.backoff.ms"),
            topics: FetchBytes {
                least: bytes("replica.fetch.min.bytes").max(1),
                of_each: bytes("replica.fetch.max.bytes"),
                of_all: bytes("replica.fetch.response.max.bytes"),
            },
            metadata: FetchBytes {
                least: 1,
                of_each: metadata,
                of_all: metadata,
            },
        }
    }
}
