//! Replication throttles (KIP-73), as set by `kafka-reassign-partitions.sh --throttle`.
//!
//! This module finds the configured rates, and [`Throttle`](crate::replication::Throttle) enforces
//! them. An ISR member is never throttled, because too low a rate would remove it from the ISR.

use alloc::format;

use super::{ConfigResource, MetadataImage};
use crate::partition::TopicPartition;

/// The side of replication that a throttle applies to. Each has its own rate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Side {
    /// Bytes that a broker sends to followers.
    Leader,
    /// Bytes that a broker fetches from leaders.
    Follower,
}

impl Side {
    fn keys(self) -> (&'static str, &'static str) {
        match self {
            Self::Leader => (
                "leader.replication.throttled.rate",
                "leader.replication.throttled.replicas",
            ),
            Self::Follower => (
                "follower.replication.throttled.rate",
                "follower.replication.throttled.replicas",
            ),
        }
    }
}

/// The limit in bytes per second for moves between the log directories of broker `me`, if set.
#[must_use]
pub fn log_dir_move_rate(image: &MetadataImage, me: i32) -> Option<u64> {
    rate_of(image, me, "replica.alter.log.dirs.io.max.bytes.per.second")
}

fn rate_of(image: &MetadataImage, me: i32, key: &str) -> Option<u64> {
    let own = image.config(&ConfigResource::broker(me), key);
    let rate = own.or_else(|| image.config(&ConfigResource::broker_default(), key))?;
    rate.trim().parse().ok()
}

/// The limit in bytes per second that broker `me` applies when `replica` fetches a partition.
/// `None` if the replica is not throttled.
#[must_use]
pub fn rate(
    image: &MetadataImage,
    side: Side,
    me: i32,
    replica: i32,
    name: &TopicPartition,
) -> Option<u64> {
    let (rate, replicas) = side.keys();
    let rate = rate_of(image, me, rate)?;
    let partition = image.topic(&name.topic)?.partition(name.partition)?;
    let listed = image.topic_configs(&name.topic).get(replicas)?;
    let this = format!("{}:{me}", name.partition);
    let mut listed = listed.split(',').map(str::trim);
    let is_listed = listed.any(|one| one == "*" || one == this);
    (is_listed && !partition.isr.contains(&replica)).then_some(rate)
}
