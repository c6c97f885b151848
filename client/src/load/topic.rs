//! The load of one topic: starts partition tasks and detects completion.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    sync::Arc,
    time::Duration,
};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use ottla_core::time::Instant;
use ottla_io::{Io, Task, TaskLost};
use ottla_wire::{ErrorCode, Str};

use super::{
    Format, LoadError, LoadOptions, Loader, PartitionPlan, Progress, Stop, Store,
    error::is_permanent_error,
    member::GroupMember,
    partition::{Origin, PartitionLoad},
    plan,
    scheduler::{Contention, RunResult, RunSpec, Scheduler},
    settings,
    source::{Source, TopicUpdate},
    start::{Startup, StartupState},
};
use crate::{
    Client, ClientConfig, ConnectError, OffsetSpec, PartitionError, TopicPartition,
    admin::{Admin, AdminError},
    consumer::ConsumerConfig,
    metadata::Topic,
    security::Connector,
};

/// How often follow mode checks for new partitions.
pub(super) const METADATA_INTERVAL: Duration = Duration::from_secs(60);

/// The minimum and maximum interval between checks for new records when partitions are time-sliced.
/// Within these bounds the interval is the file age.
const END_OFFSET_INTERVAL: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(10)];

/// How long a bounded load waits for other members before it extends its own targets.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Consecutive Metadata responses that must agree before a load fails. A broker that has just
/// started may report no topic, an earlier topic with the same name, or fewer partitions.
pub(super) const METADATA_CONFIRMATIONS: u32 = 4;

/// The delay between those requests. Shorter in tests.
pub(super) const CONFIRMATION_BACKOFF: Duration =
    Duration::from_millis(if cfg!(test) { 100 } else { 2_000 });

/// Loads a topic up to its current end offsets, or until stopped if [`LoadOptions::follow`] is set.
///
/// # Errors
/// An error that affects all partitions is returned immediately. An error of one partition does not
/// stop the others, and the first such error is returned when they have finished. Committed ranges
/// stay, and the next load continues after them.
pub async fn load_topic<I: Io, S: Store, F: Format>(
    io: &I,
    topic: &str,
    store: &S,
    format: &F,
    options: &Arc<LoadOptions>,
    progress: &Progress,
    stop: &Stop,
) -> Result<(), LoadError> {
    let loader = Loader::new(Arc::clone(options), Connector::default());
    load_topic_with(io, topic, store, format, &loader, progress, stop).await
}

/// Like [`load_topic`], over TLS or SASL.
///
/// # Errors
/// As for [`load_topic`].
pub async fn load_topic_with<I: Io, S: Store, F: Format>(
    io: &I,
    topic: &str,
    store: &S,
    format: &F,
    options: &Loader,
    progress: &Progress,
    stop: &Stop,
) -> Result<(), LoadError> {
    let topic = Str::from(topic);
    let mut start = Startup::new(io, &topic, options, stop);
    let StartupState {
        wanted,
        targets,
        first,
        topic_id,
    } = start.begin(store, format).await?;
    let source = Source::new(io, &topic, topic_id, options)?;
    let origins = source.origins(&wanted).await;
    let mut member = GroupMember::new(io, &topic, options)?;
    if let Some(member) = &member {
        start.join(member, &wanted).await?;
    }
    let mut load = TopicLoad {
        io: io.clone(),
        topic,
        store: store.clone(),
        format: format.clone(),
        options: options.clone(),
        progress: progress.clone(),
        source: Arc::new(source),
        // Without a group, this loader owns all partitions.
        assigned: if member.is_none() {
            wanted.clone()
        } else {
            BTreeSet::new()
        },
        wanted,
        targets,
        origins,
        first,
        plans: Vec::new(),
        done: BTreeSet::new(),
        failed_partitions: BTreeSet::new(),
        running: BTreeMap::new(),
        scheduler: Scheduler::new(options.ranges.file_age),
        contention: Contention::default(),
        tasks: FuturesUnordered::new(),
        idle_since: None,
        group_failing_since: None,
        partition_error: None,
        failed: None,
    };
    load.run(&mut member, stop).await;
    if let Some(member) = member {
        // A member that lost to another target must not commit its own target again.
        let is_elsewhere = matches!(load.failed, Some(LoadError::Group { .. }));
        member.leave((!is_elsewhere).then_some(progress)).await;
    }
    load.failed.or(load.partition_error).map_or(Ok(()), Err)
}

/// Creates a client for the bootstrap servers.
pub(super) fn client<I: Io>(io: &I, options: &Loader) -> Result<Client<I>, ConnectError> {
    let config = ClientConfig {
        // A Metadata request must not create the topic.
        allow_auto_create_topics: false,
        ..options.consumer.client.clone()
    };
    options.client(io, config)
}

/// Fetches a topic's metadata, retrying if the topic is unknown.
pub(super) async fn describe<I: Io>(
    io: &I,
    topic: &Str,
    options: &Loader,
) -> Result<Topic, LoadError> {
    let admin = Admin::with_client(client(io, options)?);
    let is_missing = |error: &AdminError| match error {
        AdminError::Broker(error) => error.code == ErrorCode::UnknownTopicOrPartition,
        _ => false,
    };
    let mut described = admin.describe_topic(topic.clone()).await;
    for _ in 1..METADATA_CONFIRMATIONS {
        if !described.as_ref().is_err_and(is_missing) {
            break;
        }
        io.sleep(CONFIRMATION_BACKOFF).await;
        described = admin.describe_topic(topic.clone()).await;
    }
    admin.close().await;
    described.map_err(|error| match error {
        error if is_missing(&error) => LoadError::NoTopic(topic.clone()),
        AdminError::Broker(error) if is_permanent_error(&error) => LoadError::Refused {
            topic: topic.clone(),
            error,
        },
        other => other.into(),
    })
}

/// The partitions to load. Fails if a requested partition does not exist.
pub(super) fn wanted(topic: &Topic, options: &Loader) -> Result<BTreeSet<i32>, LoadError> {
    let existing: BTreeSet<i32> = topic.partitions.iter().map(|one| one.index).collect();
    if let Some(missing) = options.partitions.difference(&existing).next() {
        return Err(LoadError::NoPartition(TopicPartition::new(
            topic.name.clone(),
            *missing,
        )));
    }
    Ok(match options.partitions.is_empty() {
        true => existing,
        false => options.partitions.clone(),
    })
}

/// Resolves `end` for each partition with ListOffsets.
pub(super) async fn ends<I: Io>(
    io: &I,
    topic: &Str,
    partitions: &BTreeSet<i32>,
    end: OffsetSpec,
    options: &Loader,
) -> Result<BTreeMap<i32, i64>, LoadError> {
    let config = ConsumerConfig {
        group_id: None,
        ..options.consumer.clone()
    };
    let consumer = options.consumer(io, config)?;
    let named = |partition: &i32| TopicPartition::new(topic.clone(), *partition);
    let wanted = partitions.iter().map(|one| (named(one), end)).collect();
    let mut responses = consumer.list_offsets(&wanted).await;
    let _ = consumer.close().await;
    let end = |partition: &i32| {
        let response = responses.remove(&named(partition));
        Ok((
            *partition,
            response.ok_or(PartitionError::NoLeader)??.offset,
        ))
    };
    partitions.iter().map(end).collect()
}

/// The result of a partition's task, with the partition index.
type TaskResult = (i32, Result<RunResult, LoadError>);

struct TopicLoad<I: Io, S: Store, F: Format> {
    io: I,
    topic: Str,
    store: S,
    format: F,
    options: Loader,
    progress: Progress,
    source: Arc<Source<I>>,
    wanted: BTreeSet<i32>,
    /// The partitions that this loader owns.
    assigned: BTreeSet<i32>,
    /// The target offset of each partition. Empty in follow mode.
    targets: BTreeMap<i32, i64>,
    /// The start offsets that were resolved at start-up, for partitions that were never loaded.
    origins: BTreeMap<i32, i64>,
    /// The partition count at the topic's first load.
    first: i32,
    /// The initial backlog of each partition, once known.
    plans: Vec<PartitionPlan>,
    /// The partitions that have reached their targets.
    done: BTreeSet<i32>,
    /// The partitions that stopped with an error.
    failed_partitions: BTreeSet<i32>,
    running: BTreeMap<i32, Stop>,
    /// Used only when partitions are time-sliced.
    scheduler: Scheduler,
    contention: Contention,
    tasks: FuturesUnordered<Task<TaskResult>>,
    /// Since when this loader has only been waiting for other members.
    idle_since: Option<Instant>,
    /// Since when OffsetFetch has been failing.
    group_failing_since: Option<Instant>,
    /// The error of the first failed partition.
    partition_error: Option<LoadError>,
    /// An error that stops all partitions.
    failed: Option<LoadError>,
}

impl<I: Io, S: Store, F: Format> TopicLoad<I, S, F> {
    async fn run(&mut self, member: &mut Option<GroupMember<I>>, stop: &Stop) {
        let mut stopping = false;
        let mut survey = pin!(self.survey());
        // The backlog survey is only needed if partitions wait for a slot.
        let mut surveyed = self.wanted.len() <= self.slots();
        let at_first = match self.is_time_sliced() {
            true => Duration::ZERO,
            false => METADATA_INTERVAL,
        };
        let mut update = pin!(self.update(at_first));
        loop {
            stopping |= stop.is_set() || self.failed.is_some();
            if stopping {
                // The tasks commit their open ranges.
                self.running.values().for_each(Stop::stop);
            } else if let Err(error) = self.start_partitions(member).await {
                self.failed = Some(error);
                continue;
            }
            if self.tasks.is_empty() && (stopping || self.is_over()) {
                return;
            }
            tokio::select! {
                biased;
                Some(ended) = self.tasks.next() => self.ended(ended),
                () = stop.wait(), if !stopping => {}
                // Keep polling during shutdown: the refresh may hold a resource that partitions
                // need in order to commit.
                refreshed = &mut update, if self.options.follow => {
                    if !stopping {
                        self.on_update(refreshed, member.is_none());
                    }
                    let [least, most] = END_OFFSET_INTERVAL;
                    let next = match self.is_time_sliced() {
                        true => self.options.ranges.file_age.clamp(least, most),
                        false => METADATA_INTERVAL,
                    };
                    update.set(self.update(next));
                }
                plans = &mut survey, if !surveyed => {
                    surveyed = true;
                    self.plans = plans;
                    self.count_waiting();
                }
                assignment = poll_group(member, &self.wanted, &self.progress), if !stopping => {
                    let assigned = match assignment {
                        Ok(assigned) => assigned,
                        Err(error) => {
                            self.failed = Some(error);
                            continue;
                        }
                    };
                    for (partition, stop) in &self.running {
                        // The new owner resumes at the end of the last decision.
                        if self.assigned.contains(partition) && !assigned.contains(partition) {
                            stop.stop();
                        }
                    }
                    self.scheduler.keep(&assigned);
                    self.assigned = assigned;
                    self.count_waiting();
                }
            }
        }
    }

    /// Whether the load is complete, given that no task is running. A loader with a failed
    /// partition does not wait for other members: they may be waiting for that partition, or have
    /// failed too.
    fn is_over(&self) -> bool {
        match self.options.follow {
            true => self.failed_partitions.is_superset(&self.wanted),
            false => !self.failed_partitions.is_empty() || self.done.is_superset(&self.wanted),
        }
    }

    /// Computes each partition's backlog concurrently with the load, for progress reporting only.
    fn survey(&self) -> impl Future<Output = Vec<PartitionPlan>> + use<I, S, F> {
        let (io, store, options) = (self.io.clone(), self.store.clone(), self.options.clone());
        let (topic, wanted, first) = (self.topic.clone(), self.wanted.clone(), self.first);
        async move {
            let plans = plan::partitions(&io, &topic, &wanted, first, &store, &options).await;
            plans.unwrap_or_else(|error| {
                tracing::debug!(%topic, %error, "cannot determine the backlog");
                Vec::new()
            })
        }
    }

    /// Adds the backlog of waiting partitions to the progress, and removes partitions of other
    /// members.
    fn count_waiting(&self) {
        for plan in &self.plans {
            let partition = plan.partition;
            if self.assigned.contains(&partition) {
                // Follow mode has no targets.
                let end = self.targets.get(&partition).copied();
                let left = plan.next().max(plan.log_start)..end.unwrap_or(plan.end);
                self.progress.wait(&self.topic, partition, left);
            } else if !self.running.contains_key(&partition) {
                self.progress.forget(&self.topic, partition);
            }
        }
    }

    /// The number of partitions that may be loaded concurrently.
    fn slots(&self) -> usize {
        self.options.parallel.max(1)
    }

    /// Whether partitions share the slots. Otherwise a partition keeps its slot until it finishes
    /// or is revoked.
    fn is_time_sliced(&self) -> bool {
        self.options.follow && self.wanted.len() > self.slots()
    }

    /// Refreshes the partitions and end offsets after a delay, concurrently with the load.
    fn update(
        &self,
        after: Duration,
    ) -> impl Future<Output = Result<TopicUpdate, LoadError>> + use<I, S, F> {
        let (source, slots) = (Arc::clone(&self.source), self.slots());
        async move {
            source.io.sleep(after).await;
            source.update(slots).await
        }
    }

    /// Applies a refresh: new partitions, and new end offsets of waiting partitions.
    fn on_update(&mut self, refreshed: Result<TopicUpdate, LoadError>, alone: bool) {
        let update = match refreshed {
            Ok(update) => update,
            // There may be no running partition that would detect the error.
            Err(error) if error.is_final() && !error.may_be_stale() => {
                self.failed = Some(error);
                return;
            }
            Err(error) => {
                tracing::debug!(topic = %self.topic, %error, "refreshing the topic's metadata failed");
                return;
            }
        };
        let was_time_sliced = self.is_time_sliced();
        self.wanted.extend(update.wanted);
        if alone {
            self.assigned.clone_from(&self.wanted);
        }
        if self.is_time_sliced() && !was_time_sliced {
            // The running tasks have no target, so they would hold their slots forever.
            self.running.values().for_each(Stop::stop);
        }
        for (partition, end) in &update.ends {
            if self.assigned.contains(partition) && !self.running.contains_key(partition) {
                self.progress.grow(&self.topic, *partition, *end);
            }
        }
        self.scheduler
            .on_end_offsets(&update.ends, update.requested_at);
    }

    /// Starts partitions in the free slots.
    async fn start_partitions(&mut self, member: &Option<GroupMember<I>>) -> Result<(), LoadError> {
        let is_time_sliced = self.is_time_sliced();
        let mut next = match is_time_sliced {
            true => self
                .scheduler
                .waiting(&self.assigned, self.io.now().monotonic),
            false => self.left(member).await?.into_iter().collect(),
        };
        next.retain(|one| !self.running.contains_key(one) && !self.failed_partitions.contains(one));
        let free = self.slots().saturating_sub(self.running.len());
        self.contention.set(is_time_sliced && next.len() > free);
        for partition in next.into_iter().take(free) {
            self.begin(partition);
        }
        Ok(())
    }

    /// The partitions that this loader still has to load.
    async fn left(&mut self, member: &Option<GroupMember<I>>) -> Result<BTreeSet<i32>, LoadError> {
        let mut next: BTreeSet<i32> = self.assigned.intersection(&self.wanted).copied().collect();
        next.retain(|one| !self.done.contains(one) && !self.failed_partitions.contains(one));
        if next.is_empty()
            && !self.options.follow
            && let Some(member) = member
        {
            // Verify the partitions that other members report as complete, by loading any
            // remainder.
            let left: BTreeSet<i32> = self.wanted.difference(&self.done).copied().collect();
            let requested_at = self.io.now().monotonic;
            let claimed = match member.claimed(&self.wanted).await {
                Ok(claimed) => claimed,
                Err(error) => return self.on_offset_fetch_error(error, requested_at),
            };
            self.group_failing_since = None;
            next = left;
            next.retain(|one| claimed.get(one) >= self.targets.get(one));
            if next.is_empty() && self.running.is_empty() {
                self.extend_targets().await;
            }
        }
        Ok(next)
    }

    /// Handles a failed OffsetFetch sent at `requested_at`. Returns the error if it is permanent or
    /// the retry timeout has expired.
    fn on_offset_fetch_error(
        &mut self,
        error: LoadError,
        requested_at: Instant,
    ) -> Result<BTreeSet<i32>, LoadError> {
        let since = *self.group_failing_since.get_or_insert(requested_at);
        let elapsed = self.io.now().monotonic.since(since);
        if error.is_final()
            || self
                .options
                .patience
                .is_some_and(|timeout| elapsed >= timeout)
        {
            return Err(error);
        }
        tracing::warn!(topic = %self.topic, %error, "fetching the group's offsets failed; retrying");
        Ok(BTreeSet::new())
    }

    /// Extends the targets of this loader's partitions to their current ends. Members that start
    /// together may each see a later end of the others' partitions than the owners did, and would
    /// then wait for each other forever.
    async fn extend_targets(&mut self) {
        let now = self.io.now().monotonic;
        if now.since(*self.idle_since.get_or_insert(now)) < IDLE_TIMEOUT {
            return;
        }
        self.idle_since = None;
        let ours = self.assigned.intersection(&self.done).copied().collect();
        let latest = OffsetSpec::Latest;
        let ends = ends(&self.io, &self.topic, &ours, latest, &self.options).await;
        // A failure is retried after the next idle timeout.
        for (partition, end) in ends.unwrap_or_default() {
            if self.targets.get(&partition).is_some_and(|it| *it < end) {
                self.targets.insert(partition, end);
                self.done.remove(&partition);
            }
        }
    }

    fn begin(&mut self, partition: i32) {
        self.idle_since = None;
        let stop = Stop::default();
        let origin = match settings::origin(self.options.origin, self.first, partition) {
            OffsetSpec::Earliest => Origin::Of(OffsetSpec::Earliest),
            spec => {
                let known = self.origins.get(&partition).copied();
                known.map_or(Origin::Of(spec), Origin::At)
            }
        };
        let load = PartitionLoad::new(
            Arc::clone(&self.source),
            (partition, origin),
            self.store.clone(),
            self.format.clone(),
            self.progress.partition(&self.topic, partition),
            stop.clone(),
            self.contention.clone(),
        );
        let run_spec = match self.is_time_sliced() {
            true => self.scheduler.begin(partition),
            false => RunSpec {
                target: self.targets.get(&partition).copied(),
                newest: None,
            },
        };
        let run = async move { (partition, load.run(run_spec).await) };
        self.tasks.push(self.io.spawn("load-partition", run));
        self.running.insert(partition, stop);
    }

    fn ended(&mut self, ended: Result<TaskResult, TaskLost>) {
        let (partition, loaded) = match ended {
            Ok(ended) => ended,
            Err(TaskLost) => {
                self.failed = Some(LoadError::Lost);
                return;
            }
        };
        self.running.remove(&partition);
        match loaded {
            Ok(result) => {
                let now = self.io.now().monotonic;
                self.scheduler.ended(partition, result, now);
                let target = self.targets.get(&partition);
                if target.is_some_and(|target| result.loaded >= *target) {
                    self.done.insert(partition);
                }
            }
            Err(error) if error.is_of_one_partition() => {
                tracing::error!(topic = %self.topic, partition, %error, "stopped loading the partition");
                self.failed_partitions.insert(partition);
                self.partition_error.get_or_insert(error);
            }
            Err(error) => _ = self.failed.get_or_insert(error),
        }
    }
}

/// Polls the group for the assignment. Never completes without a group.
async fn poll_group<I: Io>(
    member: &mut Option<GroupMember<I>>,
    all: &BTreeSet<i32>,
    progress: &Progress,
) -> Result<BTreeSet<i32>, LoadError> {
    match member {
        Some(member) => member.poll(all, progress).await,
        None => std::future::pending().await,
    }
}
