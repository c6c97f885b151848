//! The load of one topic: which partitions are loaded here, and when it is at its end.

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
    Format, LoadError, LoadOptions, PartitionPlan, Progress, Stop, Store,
    error::is_permanent_error,
    partition::{Origin, PartitionLoad},
    plan, settings,
    member::GroupMember,
    source::{TopicUpdate, Source},
    start::{StartupState, Startup},
    scheduler::{Contention, RunResult, RunSpec, Scheduler},
};
use crate::{
    Client, ClientConfig, ConnectError, OffsetSpec, PartitionError, TopicPartition,
    admin::{Admin, AdminError},
    consumer::{Consumer, ConsumerConfig},
    metadata::Topic,
};

/// How often a load that goes on looks for partitions that the topic has got.
pub(super) const LOOK_INTERVAL: Duration = Duration::from_secs(60);

/// How often it looks for new records, at least and at most, where partitions take turns. Between that it goes by how old a file may
/// become.
const TURN_INTERVAL: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(10)];

/// How long a load that is to end waits for other loaders until it goes on with its own partitions.
const STANDSTILL: Duration = Duration::from_secs(10);

/// Answers in a row that must say the same before a load ends with it: a broker that has just started may not know the topic
/// yet, or know a former one of its name, or fewer partitions.
pub(super) const METADATA_CONFIRMATIONS: u32 = 4;

/// The time between two of them. Tests wait for it.
pub(super) const CONFIRMATION_BACKOFF: Duration =
    Duration::from_millis(if cfg!(test) { 100 } else { 2_000 });

/// Loads a topic: up to where it ends now, or until it is stopped, as [`LoadOptions::follow`] has it.
///
/// # Errors
/// At once with what concerns all partitions. One that cannot go on keeps no other from it: the load ends with what is wrong with the first
/// of them when the others have come to their end. What was decided on stays, and the next load goes on behind it.
pub async fn load_topic<I: Io, S: Store, F: Format>(
    io: &I,
    topic: &str,
    store: &S,
    format: &F,
    options: &Arc<LoadOptions>,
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
        options: Arc::clone(options),
        progress: progress.clone(),
        source: Arc::new(source),
        // Alone, all are ours.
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
        given_up: BTreeSet::new(),
        running: BTreeMap::new(),
        scheduler: Scheduler::new(options.ranges.file_age),
        contention: Contention::default(),
        tasks: FuturesUnordered::new(),
        still: None,
        unheard: None,
        left_out: None,
        failed: None,
    };
    load.run(&mut member, stop).await;
    if let Some(member) = member {
        // Whoever has made room for another place must not claim the group for its own again.
        let is_elsewhere = matches!(load.failed, Some(LoadError::Group { .. }));
        member.leave((!is_elsewhere).then_some(progress)).await;
    }
    load.failed.or(load.left_out).map_or(Ok(()), Err)
}

/// A client of the brokers that have the topic.
pub(super) fn client<I: Io>(io: &I, options: &LoadOptions) -> Result<Client<I>, ConnectError> {
    let config = ClientConfig {
        // Who asks for a topic must not make it.
        allow_auto_create_topics: false,
        ..options.consumer.client.clone()
    };
    Client::new(io.clone(), &options.bootstrap, config)
}

/// What the brokers say of a topic.
pub(super) async fn describe<I: Io>(
    io: &I,
    topic: &Str,
    options: &LoadOptions,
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

/// The partitions that are to be loaded.
pub(super) fn wanted(topic: &Topic, options: &LoadOptions) -> Result<BTreeSet<i32>, LoadError> {
    let there: BTreeSet<i32> = topic.partitions.iter().map(|one| one.index).collect();
    if let Some(missing) = options.partitions.difference(&there).next() {
        return Err(LoadError::NoPartition(TopicPartition::new(
            topic.name.clone(),
            *missing,
        )));
    }
    Ok(match options.partitions.is_empty() {
        true => there,
        false => options.partitions.clone(),
    })
}

/// The offsets at one end of partitions.
pub(super) async fn ends<I: Io>(
    io: &I,
    topic: &Str,
    partitions: &BTreeSet<i32>,
    end: OffsetSpec,
    options: &LoadOptions,
) -> Result<BTreeMap<i32, i64>, LoadError> {
    let config = ConsumerConfig {
        group_id: None,
        ..options.consumer.clone()
    };
    let consumer = Consumer::new(io.clone(), &options.bootstrap, config)?;
    let named = |partition: &i32| TopicPartition::new(topic.clone(), *partition);
    let wanted = partitions.iter().map(|one| (named(one), end)).collect();
    let mut answers = consumer.list_offsets(&wanted).await;
    let _ = consumer.close().await;
    let end = |partition: &i32| {
        let answer = answers.remove(&named(partition));
        Ok((*partition, answer.ok_or(PartitionError::NoLeader)??.offset))
    };
    partitions.iter().map(end).collect()
}

/// What a partition's task ends with: its number, and how far it has come.
type Ended = (i32, Result<RunResult, LoadError>);

struct TopicLoad<I: Io, S: Store, F: Format> {
    io: I,
    topic: Str,
    store: S,
    format: F,
    options: Arc<LoadOptions>,
    progress: Progress,
    source: Arc<Source<I>>,
    wanted: BTreeSet<i32>,
    /// Those that are to be loaded here.
    assigned: BTreeSet<i32>,
    /// Where each ends, if the load does.
    targets: BTreeMap<i32, i64>,
    /// Where those begin that nobody has loaded yet, as far as that was known when the load began.
    origins: BTreeMap<i32, i64>,
    /// How many there were when the topic was loaded first.
    first: i32,
    /// What was left of each, once that is known.
    plans: Vec<PartitionPlan>,
    /// Those that are loaded up to there.
    done: BTreeSet<i32>,
    /// Those that cannot be loaded any further.
    given_up: BTreeSet<i32>,
    running: BTreeMap<i32, Stop>,
    /// Whose turn it is, if they take turns.
    scheduler: Scheduler,
    contention: Contention,
    tasks: FuturesUnordered<Task<Ended>>,
    /// Since when it only waits for others.
    still: Option<Instant>,
    /// Since when the group does not say how far its members are.
    unheard: Option<Instant>,
    /// What is wrong with the first partition that was given up.
    left_out: Option<LoadError>,
    /// What ends the load of all.
    failed: Option<LoadError>,
}

impl<I: Io, S: Store, F: Format> TopicLoad<I, S, F> {
    async fn run(&mut self, member: &mut Option<GroupMember<I>>, stop: &Stop) {
        let mut stopping = false;
        let mut survey = pin!(self.survey());
        // Nobody waits where all are loaded at once.
        let mut surveyed = self.wanted.len() <= self.places();
        let at_first = match self.is_time_sliced() {
            true => Duration::ZERO,
            false => LOOK_INTERVAL,
        };
        let mut update = pin!(self.update(at_first));
        loop {
            stopping |= stop.is_set() || self.failed.is_some();
            if stopping {
                // They decide on what they have.
                self.running.values().for_each(Stop::stop);
            } else if let Err(error) = self.begin_more(member).await {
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
                // Also while it stops: what looks may hold what partitions wait for that have yet to decide.
                heard = &mut update, if self.options.follow => {
                    if !stopping {
                        self.hear(heard, member.is_none());
                    }
                    let [least, most] = TURN_INTERVAL;
                    let next = match self.is_time_sliced() {
                        true => self.options.ranges.file_age.clamp(least, most),
                        false => LOOK_INTERVAL,
                    };
                    update.set(self.update(next));
                }
                plans = &mut survey, if !surveyed => {
                    surveyed = true;
                    self.plans = plans;
                    self.count_waiting();
                }
                turned = turn(member, &self.wanted, &self.progress), if !stopping => {
                    let assigned = match turned {
                        Ok(assigned) => assigned,
                        Err(error) => {
                            self.failed = Some(error);
                            continue;
                        }
                    };
                    for (partition, stop) in &self.running {
                        // Whoever has it now begins where the last decision ends.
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

    /// Whether the load has come to its end, if nothing is being loaded. Who has given a partition up does not wait for what others load:
    /// they may wait for that one, or have given up another.
    fn is_over(&self) -> bool {
        match self.options.follow {
            true => self.given_up.is_superset(&self.wanted),
            false => !self.given_up.is_empty() || self.done.is_superset(&self.wanted),
        }
    }

    /// Finds out what is left of each partition, beside the load. Only people want to know.
    fn survey(&self) -> impl Future<Output = Vec<PartitionPlan>> + use<I, S, F> {
        let (io, store, options) = (
            self.io.clone(),
            self.store.clone(),
            Arc::clone(&self.options),
        );
        let (topic, wanted, first) = (self.topic.clone(), self.wanted.clone(), self.first);
        async move {
            let plans = plan::partitions(&io, &topic, &wanted, first, &store, &options).await;
            plans.unwrap_or_else(|error| {
                tracing::debug!(%topic, %error, "what is left is not known");
                Vec::new()
            })
        }
    }

    /// Has partitions that wait for their turn here count in what is left, and no more those that others load.
    fn count_waiting(&self) {
        for plan in &self.plans {
            let partition = plan.partition;
            if self.assigned.contains(&partition) {
                // A load that goes on has no end of its own.
                let end = self.targets.get(&partition).copied();
                let left = plan.next().max(plan.log_start)..end.unwrap_or(plan.end);
                self.progress.wait(&self.topic, partition, left);
            } else if !self.running.contains_key(&partition) {
                self.progress.forget(&self.topic, partition);
            }
        }
    }

    /// How many partitions may be loaded at once.
    fn places(&self) -> usize {
        self.options.parallel.max(1)
    }

    /// Whether partitions are loaded in turns. Otherwise each that is begun keeps its place for as long as it is to be loaded here.
    fn is_time_sliced(&self) -> bool {
        self.options.follow && self.wanted.len() > self.places()
    }

    /// Looks for what is new of the topic after a while, beside the load.
    fn update(
        &self,
        after: Duration,
    ) -> impl Future<Output = Result<TopicUpdate, LoadError>> + use<I, S, F> {
        let (source, places) = (Arc::clone(&self.source), self.places());
        async move {
            source.io.sleep(after).await;
            source.update(places).await
        }
    }

    /// Takes in what is new: partitions that the topic has got, and records of those that wait for their turn.
    fn hear(&mut self, heard: Result<TopicUpdate, LoadError>, alone: bool) {
        let update = match heard {
            Ok(update) => update,
            // Perhaps no partition has its turn that would notice it.
            Err(error) if error.is_final() && !error.may_be_stale() => {
                self.failed = Some(error);
                return;
            }
            Err(error) => {
                tracing::debug!(topic = %self.topic, %error, "cannot look for what is new");
                return;
            }
        };
        let was_time_sliced = self.is_time_sliced();
        self.wanted.extend(update.wanted);
        if alone {
            self.assigned.clone_from(&self.wanted);
        }
        if self.is_time_sliced() && !was_time_sliced {
            // There were places for all of them, and they would keep theirs for ever.
            self.running.values().for_each(Stop::stop);
        }
        for (partition, end) in &update.ends {
            if self.assigned.contains(partition) && !self.running.contains_key(partition) {
                self.progress.grow(&self.topic, *partition, *end);
            }
        }
        self.scheduler.look(&update.ends, update.asked);
    }

    /// Begins what is to be loaded here, as far as there is room.
    async fn begin_more(&mut self, member: &Option<GroupMember<I>>) -> Result<(), LoadError> {
        let is_time_sliced = self.is_time_sliced();
        let mut next = match is_time_sliced {
            true => self.scheduler.waiting(&self.assigned, self.io.now().monotonic),
            false => self.left(member).await?.into_iter().collect(),
        };
        next.retain(|one| !self.running.contains_key(one) && !self.given_up.contains(one));
        let free = self.places().saturating_sub(self.running.len());
        self.contention.set(is_time_sliced && next.len() > free);
        for partition in next.into_iter().take(free) {
            self.begin(partition);
        }
        Ok(())
    }

    /// What is left to be loaded here.
    async fn left(&mut self, member: &Option<GroupMember<I>>) -> Result<BTreeSet<i32>, LoadError> {
        let mut next: BTreeSet<i32> = self.assigned.intersection(&self.wanted).copied().collect();
        next.retain(|one| !self.done.contains(one) && !self.given_up.contains(one));
        if next.is_empty()
            && !self.options.follow
            && let Some(member) = member
        {
            // The others say that they are done. Their word is checked as the next load would: by loading what is left.
            let left: BTreeSet<i32> = self.wanted.difference(&self.done).copied().collect();
            let asked = self.io.now().monotonic;
            let claimed = match member.claimed(&self.wanted).await {
                Ok(claimed) => claimed,
                Err(error) => return self.wait_for_the_group(error, asked),
            };
            self.unheard = None;
            next = left;
            next.retain(|one| claimed.get(one) >= self.targets.get(one));
            if next.is_empty() && self.running.is_empty() {
                self.go_further().await;
            }
        }
        Ok(next)
    }

    /// Has the group asked again that did not answer what it was asked at some time. Fails if there is no use in that, or no patience.
    fn wait_for_the_group(
        &mut self,
        error: LoadError,
        asked: Instant,
    ) -> Result<BTreeSet<i32>, LoadError> {
        let since = *self.unheard.get_or_insert(asked);
        let lasts = self.io.now().monotonic.since(since);
        if error.is_final()
            || self
                .options
                .patience
                .is_some_and(|patience| lasts >= patience)
        {
            return Err(error);
        }
        tracing::warn!(topic = %self.topic, %error, "the group does not say how far it is, and is asked again");
        Ok(BTreeSet::new())
    }

    /// Has what is ours loaded up to where it ends now. Of loaders that have begun at once each may have seen a later end of the others'
    /// partitions than those have: they would wait for one another for ever.
    async fn go_further(&mut self) {
        let now = self.io.now().monotonic;
        if now.since(*self.still.get_or_insert(now)) < STANDSTILL {
            return;
        }
        self.still = None;
        let ours = self.assigned.intersection(&self.done).copied().collect();
        let latest = OffsetSpec::Latest;
        let ends = ends(&self.io, &self.topic, &ours, latest, &self.options).await;
        // If nobody answers they are asked again after a while.
        for (partition, end) in ends.unwrap_or_default() {
            if self.targets.get(&partition).is_some_and(|it| *it < end) {
                self.targets.insert(partition, end);
                self.done.remove(&partition);
            }
        }
    }

    fn begin(&mut self, partition: i32) {
        self.still = None;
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
        let turn = match self.is_time_sliced() {
            true => self.scheduler.begin(partition),
            false => RunSpec {
                target: self.targets.get(&partition).copied(),
                newest: None,
            },
        };
        let run = async move { (partition, load.run(turn).await) };
        self.tasks.push(self.io.spawn("load-partition", run));
        self.running.insert(partition, stop);
    }

    fn ended(&mut self, ended: Result<Ended, TaskLost>) {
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
                tracing::error!(topic = %self.topic, partition, %error, "a partition is loaded no further");
                self.given_up.insert(partition);
                self.left_out.get_or_insert(error);
            }
            Err(error) => _ = self.failed.get_or_insert(error),
        }
    }
}

/// What is ours, once that may have changed; never if nobody shares.
async fn turn<I: Io>(
    member: &mut Option<GroupMember<I>>,
    all: &BTreeSet<i32>,
    progress: &Progress,
) -> Result<BTreeSet<i32>, LoadError> {
    match member {
        Some(member) => member.turn(all, progress).await,
        None => std::future::pending().await,
    }
}
