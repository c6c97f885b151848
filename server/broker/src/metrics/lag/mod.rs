//! The consumer lag of the groups that this broker coordinates, computed at scrape time.
//!
//! The high watermark of a partition comes from this broker's replica if that is in the ISR, and
//! otherwise from the leader. If the leader does not respond, the last known value is used.

mod history;
mod lookups;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_core::{metadata::TopicImage, time::Instant};
use ottla_io::Io;
use ottla_wire::{Str, Uuid};

use self::{
    history::History,
    lookups::{LATEST, Leaders, Lookup},
};
use super::Exposition;
use crate::{
    metadata::Metadata,
    storage::{Storage, TopicPartition},
};

/// The lookups by timestamp that run concurrently. Each reads from a disk.
const LOOKUPS_PER_ROUND: usize = 128;

/// A scrape starts no further round of lookups after this time. The next scrape continues.
const LOOKUP_TIME_MAX: Duration = Duration::from_millis(30);

/// The rounds of one scrape. One offset needs at most ten.
const LOOKUP_ROUNDS_MAX: usize = 64;

/// The delay after a failed lookup, which keeps it from displacing those of other partitions.
const LOOKUP_BACKOFF: Duration = Duration::from_secs(60);

/// One group's committed offsets in one topic.
pub(super) struct Commits {
    /// The labels of the group and the topic.
    pub(super) labels: String,
    pub(super) topic: Str,
    /// Each partition with its offset, and with its topic id or zero.
    pub(super) offsets: Vec<(i32, i64, Uuid)>,
}

/// A topic in which a group has committed.
struct Topic {
    name: Arc<str>,
    id: Uuid,
    partitions: BTreeMap<i32, Partition>,
}

#[derive(Default)]
struct Partition {
    leader: Option<i32>,
    is_in_local_isr: bool,
    /// The offsets of all groups.
    committed: Vec<i64>,
    history: History,
    /// Whether this scrape has learned the high watermark.
    is_current: bool,
    next_lookup: Instant,
}

impl Partition {
    fn record(&mut self, end: i64, now: i64) {
        let oldest = self.committed.iter().min().copied().unwrap_or(end);
        self.history.record(end, now, oldest);
        self.is_current = true;
    }
}

pub(super) struct LagTracker<I: Io> {
    io: I,
    metadata: Metadata<I>,
    leaders: Leaders<I>,
    topics: BTreeMap<Arc<str>, Topic>,
}

impl<I: Io> LagTracker<I> {
    pub(super) fn new(io: &I, storage: &Storage<I>, metadata: &Metadata<I>) -> Self {
        Self {
            io: io.clone(),
            metadata: metadata.clone(),
            leaders: Leaders::new(io, storage, metadata),
            topics: BTreeMap::new(),
        }
    }

    pub(super) async fn write(&mut self, mut commits: Vec<Commits>, out: &mut Exposition) {
        self.track(&mut commits);
        self.refresh_ends().await;
        let deadline = self.io.now().monotonic.after(LOOKUP_TIME_MAX);
        for _ in 0..LOOKUP_ROUNDS_MAX {
            if !self.look_up_ages().await || self.io.now().monotonic >= deadline {
                break;
            }
        }
        let now = self.io.now().wall.0;
        let lags = commits
            .iter()
            .filter_map(|it| Some((&it.labels, self.lag(it, now)?)));
        let lags: Vec<_> = lags.collect();
        let help = "Records between a group's committed offsets and the high watermarks of a topic";
        let mut family = out.gauges("ottla_group_lag_records", help);
        for (labels, (records, _)) in &lags {
            family.add(labels, records);
        }
        let help = "Minimum age of the oldest of those records";
        let mut family = out.gauges("ottla_group_lag_seconds", help);
        for (labels, (_, age_ms)) in &lags {
            family.add(labels, *age_ms as f64 / 1e3);
        }
        let partitions = self.topics.values().flat_map(|it| it.partitions.values());
        out.gauge(
            "ottla_group_lag_stale_partitions",
            "Partitions with committed offsets whose high watermark this scrape could not get",
            partitions.filter(|it| !it.is_current).count(),
        );
    }

    /// The total records and the greatest age. `None` if no high watermark is known.
    fn lag(&self, commits: &Commits, now: i64) -> Option<(i64, i64)> {
        let topic = self.topics.get(commits.topic.as_str())?;
        let lags = commits.offsets.iter().filter_map(|&(index, offset, _)| {
            let history = &topic.partitions.get(&index)?.history;
            Some(((history.end()? - offset).max(0), history.age(offset, now)))
        });
        lags.reduce(|a, b| (a.0.saturating_add(b.0), a.1.max(b.1)))
    }

    /// Tracks exactly the partitions of `commits`, and removes the offsets of unknown partitions.
    fn track(&mut self, commits: &mut [Commits]) {
        for partition in self
            .topics
            .values_mut()
            .flat_map(|it| it.partitions.values_mut())
        {
            partition.committed.clear();
            partition.is_current = false;
        }
        let (image, node_id) = (self.metadata.cache.image(), self.metadata.cache.node_id());
        self.topics
            .retain(|name, topic| image.topic_id(name) == Some(topic.id));
        for Commits { topic, offsets, .. } in commits {
            let Some(TopicImage { id, partitions, .. }) = image.topic(topic) else {
                continue;
            };
            let tracked = self.topics.entry(topic.as_str().into());
            let tracked = tracked.or_insert_with_key(|name| Topic {
                name: Arc::clone(name),
                id: *id,
                partitions: BTreeMap::new(),
            });
            offsets.retain(|&(index, offset, topic_id)| {
                let is_valid = offset >= 0 && (topic_id == *id || topic_id.is_zero());
                let Some(state) = partitions.get(&index).filter(|_| is_valid) else {
                    return false;
                };
                let partition = tracked.partitions.entry(index).or_default();
                partition.leader = state.leader();
                partition.is_in_local_isr = state.is_in_sync(node_id);
                partition.committed.push(offset);
                true
            });
        }
        self.topics.retain(|_, topic| {
            topic.partitions.retain(|_, it| !it.committed.is_empty());
            !topic.partitions.is_empty()
        });
    }

    async fn refresh_ends(&mut self) {
        let now = self.io.now();
        // Without its lease, this broker may have left an ISR and not know it.
        let is_leased = self.metadata.status.is_leased(now.monotonic);
        let mut remote = BTreeMap::<i32, Vec<Lookup>>::new();
        for (name, partition) in partitions(&mut self.topics) {
            let is_local = is_leased && partition.is_in_local_isr;
            let end = is_local.then(|| self.leaders.local_end(&name)).flatten();
            match (end, partition.leader) {
                (Some(end), _) => partition.record(end, now.wall.0),
                (None, Some(leader)) => remote.entry(leader).or_default().push((name, LATEST)),
                (None, None) => {}
            }
        }
        let found = self.leaders.look_up(remote).await;
        let now = self.io.now().wall.0;
        for (name, (end, _)) in found {
            if let Some(partition) = self.partition(&name).filter(|_| end >= 0) {
                partition.record(end, now);
            }
        }
    }

    /// Performs one round of lookups by timestamp. Returns false if none is needed.
    async fn look_up_ages(&mut self) -> bool {
        let now = self.io.now();
        let needed = partitions(&mut self.topics).filter_map(|(name, partition)| {
            let is_due = partition.is_current && partition.next_lookup <= now.monotonic;
            let leader = partition.leader.filter(|_| is_due)?;
            let mut offsets = partition.committed.iter();
            let timestamp =
                offsets.find_map(|it| partition.history.next_lookup(*it, now.wall.0))?;
            Some((leader, (name, timestamp)))
        });
        let needed: Vec<_> = needed.take(LOOKUPS_PER_ROUND).collect();
        let mut by_leader = BTreeMap::<i32, Vec<Lookup>>::new();
        for (leader, lookup) in &needed {
            by_leader.entry(*leader).or_default().push(lookup.clone());
        }
        let found = self.leaders.look_up(by_leader).await;
        for (_, (name, timestamp)) in &needed {
            let Some(partition) = self.partition(name) else {
                continue;
            };
            match found.get(name) {
                Some(&it) => partition
                    .history
                    .on_lookup(*timestamp, (it.0 >= 0).then_some(it)),
                None => partition.next_lookup = now.monotonic.after(LOOKUP_BACKOFF),
            }
        }
        !needed.is_empty()
    }

    fn partition(&mut self, name: &TopicPartition) -> Option<&mut Partition> {
        self.topics
            .get_mut(&name.topic)?
            .partitions
            .get_mut(&name.partition)
    }
}

fn partitions(
    topics: &mut BTreeMap<Arc<str>, Topic>,
) -> impl Iterator<Item = (TopicPartition, &mut Partition)> {
    topics.values_mut().flat_map(
        |Topic {
             name, partitions, ..
         }| {
            let named =
                |(index, it): (&i32, _)| (TopicPartition::new(Arc::clone(name), *index), it);
            partitions.iter_mut().map(named)
        },
    )
}
