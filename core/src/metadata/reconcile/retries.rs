//! Retries of replicas that failed to open, for example on a full disk.

use alloc::{collections::BTreeSet, vec::Vec};

use ottla_wire::Uuid;

use crate::{
    limits::{PARTITION_REOPEN_DELAY_MAX, PARTITION_REOPEN_DELAY_MIN},
    metadata::{MetadataDelta, MetadataImage},
    time::{Duration, Instant},
};

/// The topic id and index of a partition that failed to open.
pub type Unopened = (Uuid, i32);

/// The partitions that failed to open. They share one timer with an exponential back-off.
#[derive(Debug, Default)]
pub struct OpenRetries {
    partitions: BTreeSet<Unopened>,
    /// The time of the next retry, and its back-off.
    next: Option<(Instant, Duration)>,
}

impl OpenRetries {
    /// Schedules a retry of partitions that failed to open. The back-off is twice `waited`, if they
    /// were retried before.
    pub fn schedule(&mut self, now: Instant, unopened: Vec<Unopened>, waited: Option<Duration>) {
        if unopened.is_empty() {
            return;
        }
        self.partitions.extend(unopened);
        let delay = waited.map_or(PARTITION_REOPEN_DELAY_MIN, |waited| waited * 2);
        let delay = delay.min(PARTITION_REOPEN_DELAY_MAX);
        self.next.get_or_insert((now.after(delay), delay));
    }

    /// When [`OpenRetries::take`] is due.
    #[must_use]
    pub fn next_timer(&self) -> Option<Instant> {
        self.next.map(|(at, _)| at)
    }

    /// Returns the partitions whose topics still exist as a delta to reconcile again, with the
    /// back-off that has elapsed.
    pub fn take(&mut self, image: &MetadataImage) -> Option<(MetadataDelta, Duration)> {
        let Self { partitions, next } = core::mem::take(self);
        let (_, waited) = next?;
        let mut delta = MetadataDelta::default();
        for (id, index) in partitions {
            if let Some(topic) = image.topic_by_id(id) {
                delta.mark_partition(topic, index);
            }
        }
        Some((delta, waited))
    }
}
