//! Several loaders that share a topic's partitions, as members of one group.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ottla_core::time::Instant;
use ottla_io::Io;
use ottla_wire::Str;

use super::{LoadError, LoadOptions, Progress, topic::LOOK_INTERVAL};
use crate::{
    ClientConfig, OffsetAndMetadata, TopicPartition,
    consumer::{Assignor, AutoOffsetReset, Consumer, ConsumerConfig, ConsumerError},
};

/// How long one look at the group takes.
const TURN: Duration = Duration::from_millis(500);

/// How often a member asks whether the group loads to its place. Tests wait for it.
const CLAIMS_INTERVAL: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 10 });

/// How long that may take. A group that does not say it is asked again.
const CLAIMS_TIMEOUT: Duration = Duration::from_secs(5);

/// A member that reads nothing itself: the group says which partitions are its own, and hears how far they are loaded.
/// What was committed is advice. Which records are loaded only the store knows.
pub(super) struct GroupMember<I: Io> {
    io: I,
    consumer: Consumer<I>,
    topic: Str,
    /// Where this loader loads to: committed with each offset.
    target: String,
    told: BTreeMap<i32, i64>,
    /// When the group was last asked where it loads to.
    asked: Instant,
}

impl<I: Io> GroupMember<I> {
    /// Joins the group, if there is one.
    pub(super) fn new(
        io: &I,
        topic: &Str,
        options: &LoadOptions,
    ) -> Result<Option<Self>, LoadError> {
        if options.consumer.group_id.is_none() {
            return Ok(None);
        }
        let client = options.consumer.client.clone();
        let config = ConsumerConfig {
            client: ClientConfig {
                // Partitions that the topic has got are shared out as soon as a loader that is alone would notice them.
                metadata_max_age: client.metadata_max_age.min(LOOK_INTERVAL),
                ..client
            },
            auto_commit: false,
            auto_offset_reset: AutoOffsetReset::Latest,
            // Partitions that stay are not taken away for a moment: their files would end early.
            assignors: vec![Assignor::CooperativeSticky],
            // What comes before a partition is paused.
            max_partition_fetch_bytes: 1,
            ..options.consumer.clone()
        };
        let mut consumer = Consumer::new(io.clone(), &options.bootstrap, config)?;
        consumer.subscribe([topic.clone()])?;
        Ok(Some(Self {
            io: io.clone(),
            asked: io.now().monotonic,
            consumer,
            topic: topic.clone(),
            target: options.target.clone(),
            told: BTreeMap::new(),
        }))
    }

    /// Takes part in the group for a while. Gives the partitions that are this member's now. `all` are those that the group shares out.
    ///
    /// # Errors
    /// If the group turns out to load to another place: of members that began at once none had committed anything that says so.
    /// And if it refuses this member for good: nothing would ever be loaded here.
    pub(super) async fn turn(
        &mut self,
        all: &BTreeSet<i32>,
        progress: &Progress,
    ) -> Result<BTreeSet<i32>, LoadError> {
        match self.consumer.poll(TURN).await {
            Err(error @ ConsumerError::Group { .. }) => return Err(error.into()),
            Err(error) => tracing::warn!(%error, "the group of loaders has trouble"),
            Ok(_) => {}
        }
        let assigned = self.consumer.assignment();
        for partition in &assigned {
            let _ = self.consumer.pause(partition);
        }
        self.tell(&assigned, progress).await;
        if self.io.now().monotonic.since(self.asked) >= CLAIMS_INTERVAL {
            let claimed = self.io.timeout(CLAIMS_TIMEOUT, self.claimed(all)).await;
            self.asked = self.io.now().monotonic;
            if let Some(Err(error @ LoadError::Group { .. })) = claimed {
                return Err(error);
            }
        }
        Ok(assigned.iter().map(|one| one.partition).collect())
    }

    /// Commits how far partitions are loaded. What fails is committed with the next turn.
    async fn tell(&mut self, assigned: &BTreeSet<TopicPartition>, progress: &Progress) {
        let mut offsets = BTreeMap::new();
        for (partition, loaded) in progress.loaded(&self.topic) {
            let news = loaded >= 0 && self.told.get(&partition) != Some(&loaded);
            let partition = TopicPartition::new(self.topic.clone(), partition);
            if news && assigned.contains(&partition) {
                let metadata = self.target.clone();
                let offset = OffsetAndMetadata {
                    metadata,
                    ..OffsetAndMetadata::new(loaded)
                };
                offsets.insert(partition, offset);
            }
        }
        if offsets.is_empty() {
            return;
        }
        let told: Vec<_> = offsets
            .iter()
            .map(|(of, to)| (of.partition, to.offset))
            .collect();
        match self.consumer.commit_offsets(offsets).await {
            Ok(()) => self.told.extend(told),
            Err(error) => tracing::debug!(%error, "what is loaded could not be committed yet"),
        }
    }

    /// How far members that load to this place say that partitions are loaded. `all` are those that the group shares out.
    ///
    /// A group's place is the one that stands with the first of them of which anything was committed. So where members began at once with
    /// two places, all see the same one, and those of the other end. What they have claimed by then is not loaded here.
    ///
    /// # Errors
    /// If the group loads to another place.
    pub(super) async fn claimed(
        &self,
        all: &BTreeSet<i32>,
    ) -> Result<BTreeMap<i32, i64>, LoadError> {
        let named = |partition: &i32| TopicPartition::new(self.topic.clone(), *partition);
        let all: Vec<_> = all.iter().map(named).collect();
        let mut committed = self.consumer.committed(&all).await?;
        let is_here = |offset: &OffsetAndMetadata| offset.metadata == self.target;
        if let Some(first) = committed.values().next().filter(|first| !is_here(first)) {
            return Err(LoadError::Group {
                target: first.metadata.clone(),
            });
        }
        committed.retain(|_, offset| is_here(offset));
        let claimed = committed.into_iter();
        Ok(claimed.map(|(of, to)| (of.partition, to.offset)).collect())
    }

    /// Leaves the group, after a last word on what is loaded if there is any `progress` to tell of.
    pub(super) async fn leave(mut self, progress: Option<&Progress>) {
        if let Some(progress) = progress {
            let assigned = self.consumer.assignment();
            self.tell(&assigned, progress).await;
        }
        if let Err(error) = self.consumer.close().await {
            tracing::warn!(%error, "the group of loaders was left without a word: the others wait for its session to end");
        }
    }
}
