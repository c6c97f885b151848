//! The configuration of the replica fetchers.

use std::time::Duration;

/// The minimum `max_wait_ms`. A shorter wait would only make a follower poll faster.
const WAIT_MIN: Duration = Duration::from_millis(5);

/// `replica.fetch.*`, and the corresponding settings for the metadata log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchSettings {
    /// `replica.fetch.wait.max.ms`: how long a leader may wait for new records.
    pub(crate) wait: Duration,
    /// The maximum wait for the metadata log, whatever `replica.fetch.wait.max.ms` is. A voter that
    /// gets no response for `controller.quorum.fetch.timeout.ms` starts an election.
    pub(crate) metadata_wait: Duration,
    /// Whether `replica.selector.class` sends consumers to followers, whose high watermark then
    /// decides when they see a record.
    pub(crate) serves_consumers: bool,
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
    pub(crate) fn max_wait(&self, connection: u32) -> Duration {
        (self.wait / 4_u32.pow(connection)).max(WAIT_MIN)
    }

    /// The `max_wait_ms` for the metadata log.
    pub(crate) fn metadata_max_wait(&self) -> Duration {
        self.max_wait(0).min(self.metadata_wait)
    }
}
