//! The consumer's settings.

use std::time::Duration;

use ottla_wire::Str;

use super::assignor::Assignor;
use crate::{client::ClientConfig, types::IsolationLevel};

/// Where to start when a partition has no committed offset, or the offset is out of range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoOffsetReset {
    /// At the log start offset.
    Earliest,
    /// After the last record.
    Latest,
    /// Do not reset: [`Consumer::poll`](super::Consumer::poll) returns an error.
    None,
}

/// How a consumer takes part in its group (`group.protocol`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum GroupProtocol {
    /// JoinGroup and SyncGroup, with an assignor in one of the members.
    #[default]
    Classic,
    /// KIP-848, with the coordinator's assignor: the one named here (`group.remote.assignor`), or
    /// its default. The broker sets the session timeout and the heartbeat interval.
    Consumer(Option<Str>),
}

/// Settings of a consumer, with Kafka's names and defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerConfig {
    /// Connection, timeout and retry settings.
    pub client: ClientConfig,
    /// `group.id`; needed to subscribe and to commit.
    pub group_id: Option<Str>,
    /// `group.instance.id`: makes the member static (KIP-345), so that a restart within
    /// `session.timeout.ms` causes no rebalance.
    pub group_instance_id: Option<Str>,
    /// `partition.assignment.strategy`. Members keep their partitions during a rebalance if all of
    /// these are cooperative.
    pub assignors: Vec<Assignor>,
    /// `session.timeout.ms`: the coordinator removes a member after this long without a heartbeat.
    pub session_timeout: Duration,
    /// `heartbeat.interval.ms`: also bounds how soon the member learns of a rebalance.
    pub heartbeat_interval: Duration,
    /// `max.poll.interval.ms`: a member that does not poll for this long leaves the group.
    pub max_poll_interval: Duration,
    /// `max.poll.records`: the maximum number of records that one poll returns.
    pub max_poll_records: usize,
    /// `enable.auto.commit`: commits the offsets of polled records periodically, on revocation and
    /// on close.
    pub auto_commit: bool,
    /// `auto.commit.interval.ms`: the minimum time between auto-commits, which polls trigger.
    pub auto_commit_interval: Duration,
    /// `auto.offset.reset`: where to start without a valid committed offset.
    pub auto_offset_reset: AutoOffsetReset,
    /// `isolation.level`: whether records of open and aborted transactions are returned.
    pub isolation_level: IsolationLevel,
    /// `check.crcs`: whether to verify the checksum of each batch.
    pub check_crcs: bool,
    /// `fetch.min.bytes`: the broker delays a Fetch response until it has this much data.
    pub fetch_min_bytes: i32,
    /// `fetch.max.wait.ms`: the longest that the broker waits for `fetch_min_bytes`.
    pub fetch_max_wait: Duration,
    /// `fetch.max.bytes`: the size limit of a Fetch response. The first batch may exceed it.
    pub fetch_max_bytes: i32,
    /// `max.partition.fetch.bytes`: the size limit per partition in a Fetch response.
    pub max_partition_fetch_bytes: i32,
    /// The maximum decompressed size of a batch. A larger batch stops the partition with an error
    /// that has no next offset, because its records are intact. Memory is allocated only for the
    /// actual size.
    pub max_batch_bytes: usize,
    /// `client.rack`: lets the leader redirect fetches to a nearby follower (KIP-392).
    pub client_rack: Option<Str>,
}

impl ConsumerConfig {
    /// Default settings for a member of `group_id`, except that partitions without a committed
    /// offset start at the beginning, so that no record is missed.
    #[must_use]
    pub fn of_group(group_id: impl Into<Str>) -> Self {
        Self {
            group_id: Some(group_id.into()),
            auto_offset_reset: AutoOffsetReset::Earliest,
            ..Self::default()
        }
    }
}

impl Default for ConsumerConfig {
    fn default() -> Self {
        let ms = Duration::from_millis;
        let client = ClientConfig {
            client_id: "ottla-consumer".to_owned(),
            ..ClientConfig::default()
        };
        Self {
            client,
            group_id: None,
            group_instance_id: None,
            assignors: vec![Assignor::Range, Assignor::CooperativeSticky],
            session_timeout: ms(45_000),
            heartbeat_interval: ms(3_000),
            max_poll_interval: ms(300_000),
            max_poll_records: 500,
            auto_commit: true,
            auto_commit_interval: ms(5_000),
            auto_offset_reset: AutoOffsetReset::Latest,
            isolation_level: IsolationLevel::default(),
            check_crcs: true,
            fetch_min_bytes: 1,
            fetch_max_wait: ms(500),
            fetch_max_bytes: 50 << 20,
            max_partition_fetch_bytes: 1 << 20,
            max_batch_bytes: i32::MAX as usize,
            client_rack: None,
        }
    }
}

impl ConsumerConfig {
    /// Whether members keep their partitions during a rebalance.
    pub(crate) fn is_cooperative(&self) -> bool {
        self.assignors.iter().all(|a| a.is_cooperative())
    }
}
