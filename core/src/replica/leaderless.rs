//! Decides which logs a broker reports for unclean recovery, and when.

use alloc::collections::BTreeMap;

use ottla_wire::Uuid;

use super::{Replica, State};
use crate::{
    controller::{LogReport, LogSummary},
    metadata::{MetadataDelta, MetadataImage},
    partition::TopicPartition,
};

/// The leaderless partitions that have a replica on one broker.
#[derive(Clone, Debug, Default)]
pub struct Leaderless(BTreeMap<(Uuid, i32), (TopicPartition, i32)>);

impl Leaderless {
    /// Follows a change that broker `me` has applied to its replicas. Returns whether it must send
    /// a heartbeat now: to report a log, or to show that it is running as the last ISR member.
    pub fn on_metadata(&mut self, me: i32, image: &MetadataImage, delta: &MetadataDelta) -> bool {
        if delta.deleted_topics().next().is_some() {
            self.0.retain(|(id, _), _| image.topic_by_id(*id).is_some());
        }
        let mut is_urgent = false;
        for (topic_id, change) in delta.changed_topics() {
            for &index in &change.partitions {
                let key = (topic_id, index);
                self.0.remove(&key);
                let Some(partition) = image.partition_by_id(key.0, key.1) else {
                    continue;
                };
                if partition.leader().is_none() && partition.has_replica(me) {
                    let name = TopicPartition::new(change.name.as_str(), index);
                    self.0.insert(key, (name, partition.leader_epoch));
                    is_urgent = true;
                }
                is_urgent |= *partition.isr == [me] && partition.replicas.len() > 1;
            }
        }
        is_urgent
    }

    /// Each partition's topic id, name and leader epoch.
    pub fn iter(&self) -> impl Iterator<Item = (Uuid, &TopicPartition, i32)> {
        self.0
            .iter()
            .map(|(key, (name, epoch))| (key.0, name, *epoch))
    }
}

impl Replica {
    /// The report for an epoch without a leader. `None` while the log may still change.
    #[doc(hidden)]
    #[must_use]
    pub fn log_report(&self, leader_epoch: i32) -> Option<LogReport> {
        let log = match self.state {
            State::Failed => None,
            State::Reopening(reopen) if reopen.has_failed => Some(LogSummary::UNREADABLE),
            State::Open { .. } if self.non_leader_epoch() == Some(leader_epoch) => {
                let has_led = self.fenced_epoch == Some(leader_epoch - 1);
                self.partition().map(|it| LogSummary::of(it, has_led))
            }
            _ => return None,
        };
        Some(LogReport { leader_epoch, log })
    }
}
