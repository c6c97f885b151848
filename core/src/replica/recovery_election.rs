//! Decides when a broker requests a leader election for its replicas that are back online.
//!
//! Ottla's controller elects a leader when it receives the replica's directory assignment. Apache
//! Kafka's controller records the assignment but elects no leader, because it still considers the
//! previous, lost directory. It would elect one only at the next leader rebalance, up to five
//! minutes later (`leader.imbalance.check.interval.seconds`).

use alloc::{collections::BTreeMap, vec, vec::Vec};

use ottla_wire::{Str, Uuid, messages::elect_leaders_request::TopicPartitions};

use crate::{
    metadata::MetadataImage,
    partition::TopicPartition,
    time::{Duration, Instant},
};

/// A generous bound on the time until an acknowledged change appears in the local metadata image.
const METADATA_PROPAGATION_TIMEOUT: Duration = Duration::from_secs(5);

/// The usable replicas of leaderless partitions, whose directories the controller has accepted.
///
/// The driver calls [`RecoveryElection::poll`] at once, after each metadata change and at the
/// deadline, until it gets a result.
///
/// | the image shows | result |
/// | --- | --- |
/// | a leaderless partition without the reported directory, before the deadline | none yet |
/// | anything else | the leaderless partitions that have the reported directory |
#[derive(Debug, PartialEq, Eq)]
pub struct RecoveryElection {
    me: i32,
    /// Each replica with the directory that was reported to the controller.
    recovered: BTreeMap<TopicPartition, Uuid>,
    deadline: Instant,
}

impl RecoveryElection {
    pub(super) fn new(now: Instant, me: i32, recovered: BTreeMap<TopicPartition, Uuid>) -> Self {
        Self {
            me,
            recovered,
            deadline: now.after(METADATA_PROPAGATION_TIMEOUT),
        }
    }

    /// When the wait for the metadata ends.
    #[must_use]
    pub fn next_timer(&self) -> Instant {
        self.deadline
    }

    /// The partitions for an ElectLeaders request: those for which the controller did not elect a
    /// leader itself. `None` while the image does not show the assignments yet.
    #[must_use]
    pub fn poll(&self, now: Instant, image: &MetadataImage) -> Option<Vec<TopicPartitions>> {
        let mut topics: Vec<TopicPartitions> = Vec::new();
        for (name, directory) in &self.recovered {
            let partition = image.partition(&name.topic, name.partition);
            let Some(partition) = partition.filter(|partition| partition.leader().is_none()) else {
                continue;
            };
            if partition.directory(self.me) != Some(*directory) {
                if now < self.deadline {
                    return None;
                }
                continue;
            }
            match topics.last_mut().filter(|last| last.topic == *name.topic) {
                Some(last) => last.partitions.push(name.partition),
                None => topics.push(TopicPartitions {
                    topic: Str::from(&*name.topic),
                    partitions: vec![name.partition],
                    ..Default::default()
                }),
            }
        }
        Some(topics)
    }
}
