//! The load of one partition: carries the machine's steps to the broker and the store.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::FutureExt as _;
use ottla_core::{
    load::{
        Decision, Input, Load, Step, Stopped, decision_name, lost_name, migrated_dead_letter_name,
        temporary_name,
    },
    time::Instant,
};
use ottla_io::Io;
use ottla_wire::records::BatchError;

use super::{
    Format, LoadError, LoadOptions, PartitionProgress, Stop, Store, StoreError,
    files::{Files, RangeSpec},
    plan,
    source::Source,
    store::{SLOW_OP_TIMEOUT_FACTOR, with_timeout, run_concurrently},
    scheduler::{Contention, RunResult, RunSpec},
    stall_probe::{ProbeResult, StallProbe, Stall},
};
use crate::{
    OffsetSpec, PartitionError, TopicPartition,
    consumer::{
        AutoOffsetReset, BatchFault, Consumer, ConsumerConfig, ConsumerError, ConsumerRecord,
    },
};

/// How often a topic that gives nothing is looked for: it may be gone, its brokers may be, and what comes next may be damaged.
/// Tests wait for it.
const LOOK_INTERVAL: Duration = Duration::from_secs(if cfg!(test) { 1 } else { 10 });

/// Looks in a row that must find damage before it is believed: what is passed over never comes back.
const LOOKS_AT_DAMAGE: u32 = 2;

/// How long to wait for records before looking whether markers alone have come, or whether to stop.
const POLL: Duration = Duration::from_millis(500);

/// Where a partition begins that nobody has loaded yet.
#[derive(Clone, Copy, Debug)]
pub(super) enum Origin {
    /// At this offset: it was settled before.
    At(i64),
    /// Its leader is yet to be asked.
    Of(OffsetSpec),
}

pub(super) struct PartitionLoad<I: Io, S: Store, F: Format> {
    io: I,
    source: Arc<Source<I>>,
    partition: TopicPartition,
    consumer: Consumer<I>,
    store: S,
    format: F,
    options: Arc<LoadOptions>,
    progress: Arc<PartitionProgress>,
    stop: Stop,
    /// Whether others wait for the place that this load has.
    contention: Contention,
    /// When the topic was last known to be there.
    seen: Instant,
    /// Where it begins if nobody has loaded it yet.
    origin: Origin,
    /// The range that is being written.
    files: Option<Files<S, F>>,
    /// Whether files of others may be lying about.
    sweeps: bool,
    /// Whether the last decision is this loader's, and has files.
    decided: bool,
    /// Where the last range begins that is known to be decided on.
    newest: Option<i64>,
    /// What was said of the last batch that could not be read.
    damage: Option<LoadError>,
    /// Where nothing comes though the log goes on.
    stall: Option<Stall>,
}

impl<I: Io, S: Store, F: Format> PartitionLoad<I, S, F> {
    /// Of a partition that begins at `origin` if nobody has loaded it yet.
    pub(super) fn new(
        source: Arc<Source<I>>,
        (partition, origin): (i32, Origin),
        store: S,
        format: F,
        progress: Arc<PartitionProgress>,
        stop: Stop,
        contention: Contention,
    ) -> Self {
        let (io, options) = (source.io.clone(), Arc::clone(&source.options));
        let partition = TopicPartition::new(source.topic.clone(), partition);
        let config = ConsumerConfig {
            group_id: None,
            auto_commit: false,
            auto_offset_reset: AutoOffsetReset::None,
            ..options.consumer.clone()
        };
        let mut consumer = Consumer::with_client(source.client.beside(), config);
        consumer.assign([partition.clone()]);
        // Nothing is read before it is known where to begin.
        let _ = consumer.pause(&partition);
        Self {
            seen: io.now().monotonic,
            io,
            source,
            partition,
            consumer,
            store,
            format,
            options,
            progress,
            stop,
            contention,
            origin,
            files: None,
            sweeps: true,
            decided: false,
            newest: None,
            damage: None,
            stall: None,
        }
    }

    /// Loads up to where its turn ends, or until it is stopped or gives way to others. Says how far it has come.
    pub(super) async fn run(mut self, turn: RunSpec) -> Result<RunResult, LoadError> {
        // Whoever was here before has left nothing behind.
        self.sweeps = turn.newest.is_none();
        self.newest = turn.newest;
        if self.newest.is_none() {
            let newest = plan::newest(&self.store, &self.partition.topic, self.partition.partition);
            // Without it the chain is followed from its first link.
            self.newest = self.with_timeout(newest).await.unwrap_or(None);
        }
        let seed = self.io.random_u64();
        let mut load = Load::new(self.options.ranges, turn.target, self.newest, seed);
        let mut step = load.begin();
        // When the first of the failures in a row was, and what has to be read for the next one not to be of them.
        let (mut failing, mut furthest) = (None, -1);
        loop {
            let stores = matches!(step, Step::Close | Step::Decide(_));
            let input = match step {
                Step::End => break,
                // It has had its range.
                Step::Load { .. } if self.decided && self.contention.waits() => break,
                Step::Stop(why) => {
                    let partition = self.partition;
                    return Err(match (why, self.damage) {
                        // Which batch it is, and what is wrong with it.
                        (Stopped::Damaged { .. }, Some(damage)) => damage,
                        _ => LoadError::Stopped { partition, why },
                    });
                }
                step => match self.perform(step, load.target()).boxed().await {
                    Ok(input) => {
                        if let Input::Filled { next, records, .. } = input {
                            let end = self.progress.end.load(Ordering::Relaxed);
                            // It has read all there is, and nothing waits to be stored.
                            let is_over = records == 0 && next >= end;
                            if is_over || next > furthest {
                                failing = None;
                            }
                        }
                        input
                    }
                    Err(error) => {
                        let since = *failing.get_or_insert(self.io.now().monotonic);
                        furthest = match stores {
                            // To read it once more is nothing: it has to be loaded.
                            true => i64::MAX,
                            false => furthest.max(self.progress.read.load(Ordering::Relaxed)),
                        };
                        if !self.should_retry(error, since)? {
                            // What it leaves of the range is for the next turn to remove.
                            self.newest = None;
                            break;
                        }
                        Input::Failed
                    }
                },
            };
            step = load.step(self.io.now().monotonic, input);
            // A turn begins with looking for what was loaded before.
            let loaded = &self.progress.loaded;
            if loaded.fetch_max(load.loaded(), Ordering::Relaxed) < load.loaded() {
                (failing, furthest) = (None, -1);
            }
            // Nobody reads what is loaded.
            let read = &self.progress.read;
            read.fetch_max(load.loaded(), Ordering::Relaxed);
            if let Some(target) = load.target() {
                self.progress.end.store(target, Ordering::Relaxed);
            }
        }
        // Nothing is committed by this consumer: there is nothing that can be lost.
        let _ = self.consumer.close().await;
        Ok(RunResult {
            loaded: load.loaded(),
            newest: self.newest,
        })
    }

    /// Whether to try again what has failed since some time. If not, the next load of the partition begins the range anew. Fails if
    /// there is to be none.
    fn should_retry(&mut self, error: LoadError, since: Instant) -> Result<bool, LoadError> {
        let lasts = self.io.now().monotonic.since(since);
        let patience = self.options.patience;
        if error.is_final() || patience.is_some_and(|patience| lasts >= patience) {
            return Err(error);
        }
        let partition = &self.partition;
        if self.stop.is_set() || (lasts >= LOOK_INTERVAL && self.gives_way()) {
            tracing::warn!(%partition, %error, "the load stops in the middle of a range");
            return Ok(false);
        }
        tracing::warn!(%partition, %error, "a step of the load failed, and is tried again");
        self.sweeps = true;
        Ok(true)
    }

    /// Whether others are to go on while this partition cannot. Whoever has patience for ever would keep its place for as long.
    fn gives_way(&self) -> bool {
        self.options.patience.is_none() && self.contention.waits()
    }

    /// Makes the machine read the range again. The next commit removes its temporary files.
    fn discard_range(&mut self) -> Input {
        self.sweeps = true;
        Input::Failed
    }

    /// A name below the topic's folder.
    fn name(&self, name: &str) -> String {
        format!("{}/{name}", self.partition.topic)
    }

    async fn with_timeout<T: Send, E: From<StoreError> + Send>(
        &self,
        step: impl Future<Output = Result<T, E>> + Send,
    ) -> Result<T, E> {
        with_timeout(&self.io, self.options.store_timeout, step).await
    }

    async fn perform(&mut self, step: Step, target: Option<i64>) -> Result<Input, LoadError> {
        match step {
            Step::Read(start) => {
                let partition = self.partition.partition;
                let read = plan::read(&self.store, &self.partition.topic, partition, start);
                Ok(Input::Read(self.with_timeout(read).await?))
            }
            Step::Measure => {
                let measured = self.measure().await;
                if let Err(LoadError::Offsets(_)) = measured {
                    // Of a topic that is gone nobody leads a partition.
                    self.look_for_the_topic(self.io.now().monotonic).await?;
                }
                measured
            }
            Step::Load {
                start,
                attempt,
                epoch,
            } => {
                let place = RangeSpec {
                    partition: self.partition.clone(),
                    start,
                    attempt,
                    layout: self.options.layout,
                    unfit: self.options.unfit,
                    most: self.options.ranges.files,
                };
                self.files = Some(Files::new(place, self.store.clone(), self.format.clone()));
                if self.consumer.position(&self.partition)? != Some(start) {
                    self.consumer.seek_behind(&self.partition, start, epoch)?;
                }
                self.consumer.resume(&self.partition)?;
                self.fill(None, target).await
            }
            Step::Go { until } => self.fill(until, target).await,
            Step::Close => {
                let Some(files) = self.files.take() else {
                    return Ok(Input::Failed);
                };
                // What was read before the topic is found to be the same is of the same, if it was fetched under its id.
                self.look_for_the_topic(self.io.now().monotonic).await?;
                let read = self.consumer.topic_id(&self.partition)?;
                self.source.compare(read).await?;
                self.with_timeout(files.freeze_columns()).await?;
                if files.is_obsolete() {
                    return Ok(self.discard_range());
                }
                let timeout = self.options.store_timeout;
                Ok(Input::Closed(files.close(&self.io, timeout).await?))
            }
            Step::Decide(decision) => {
                let name = self.name(&decision_name(self.partition.partition, decision.start));
                let put = self.store.put_new(&name, decision.format().into());
                let put = self.with_timeout(put).await?;
                if put {
                    self.progress.count(&decision);
                    self.tell_of_gap(&decision);
                }
                self.sweeps |= !put;
                self.decided = put && !decision.files.is_empty();
                Ok(Input::Decided(put))
            }
            Step::Settle(decision) => {
                // Others have loaded here since the last turn.
                self.sweeps |= !self.decided && self.newest != Some(decision.start);
                self.settle(&decision).await?;
                self.newest = Some(decision.start);
                Ok(Input::Done)
            }
            Step::Lose { from, to } => {
                self.lose(from, to).await?;
                Ok(Input::Done)
            }
            Step::Wait(wait) => {
                let _ = self.io.timeout(wait, self.stop.wait()).await;
                Ok(Input::Done)
            }
            Step::End | Step::Stop(_) => Ok(Input::Done),
        }
    }

    /// Records are left out by those alone who asked for it, and they hear of it.
    fn tell_of_gap(&mut self, decision: &Decision) {
        let Decision { start, end, .. } = decision;
        if decision.gap {
            let why = self.damage.take().map(|damage| damage.to_string());
            let why = why.unwrap_or_else(|| "they were deleted before they were loaded".into());
            tracing::warn!(partition = %self.partition, start, end, why, "records are left out");
        }
    }

    /// Fails if there is no such topic any more, or another one of its name. What a broker was asked after `since` is news enough.
    async fn look_for_the_topic(&mut self, since: Instant) -> Result<(), LoadError> {
        self.source.confirm(since).await?;
        self.seen = self.io.now().monotonic;
        Ok(())
    }

    /// An offset as the partition's leader knows it.
    async fn offset(&self, spec: OffsetSpec) -> Result<i64, LoadError> {
        let wanted = BTreeMap::from([(self.partition.clone(), spec)]);
        let mut answers = self.consumer.list_offsets(&wanted).await;
        let answer = answers.remove(&self.partition);
        Ok(answer.ok_or(PartitionError::NoLeader)??.offset)
    }

    async fn measure(&mut self) -> Result<Input, LoadError> {
        let log_start = self.offset(OffsetSpec::Earliest).await?;
        // Before a time is looked for: what is written meanwhile is behind it.
        let end = self.offset(OffsetSpec::Latest).await?;
        self.progress.end.store(end, Ordering::Relaxed);
        let origin = match self.origin {
            Origin::At(origin) => origin,
            Origin::Of(OffsetSpec::Earliest) => log_start,
            Origin::Of(OffsetSpec::Latest) => end,
            Origin::Of(time) => match self.offset(time).await? {
                // No record is as young as was asked for.
                ..0 => end,
                origin => origin,
            },
        };
        // Whoever has to try again begins there as well.
        self.origin = Origin::At(origin);
        Ok(Input::Measured {
            log_start,
            origin,
            end,
        })
    }

    /// Reads what is there and writes it to the range's files.
    async fn fill(
        &mut self,
        until: Option<Instant>,
        target: Option<i64>,
    ) -> Result<Input, LoadError> {
        if self.stop.is_set() {
            return Ok(Input::Finish);
        }
        let now = self.io.now().monotonic;
        let wait = until.map_or(POLL, |until| until.since(now).min(POLL));
        let polled = tokio::select! {
            biased;
            polled = self.consumer.poll(wait) => polled,
            () = self.stop.wait() => return Ok(Input::Finish),
        };
        let mut records = match polled {
            Ok(records) => records,
            // Whether that lasts, and where there is something again, is found out below.
            Err(ConsumerError::Corrupt {
                fault: BatchFault::Refused | BatchFault::Batch(BatchError::TooShort { .. }),
                ..
            }) => Vec::new(),
            Err(error) => return self.unread(error).await,
        };
        if !records.is_empty() {
            self.seen = self.io.now().monotonic;
            self.stall = None;
        } else if self.io.now().monotonic.since(self.seen) >= LOOK_INTERVAL {
            let stop = self.stop.clone();
            let looked = tokio::select! {
                biased;
                looked = self.look(target) => looked?,
                // What is damaged may be long.
                () = stop.wait() => return Ok(Input::Finish),
            };
            if let Some(ended) = looked {
                return Ok(ended);
            }
        }
        let position = self.consumer.position_and_epoch(&self.partition)?;
        if let Some(target) = target {
            let wanted = |record: &ConsumerRecord| record.offset < target;
            records.truncate(records.partition_point(wanted));
        }
        self.with_timeout(self.format.prepare(&records)).await?;
        let Some(mut files) = self.files.take() else {
            return Ok(Input::Failed);
        };
        let written = files.write(&records);
        let written = self.with_timeout(written).await;
        // Checked first: a record may be invalid only for the column types that were replaced.
        if files.is_obsolete() {
            return Ok(self.discard_range());
        }
        let written = written?;
        self.progress
            .taken
            .fetch_add(written as u64, Ordering::Relaxed);
        let left = records.get(written).map(|record| record.offset);
        let (records, bytes, last) = (files.records, files.bytes(), files.end);
        // A range that does not take the next record ends before it, as one that has all the files it may.
        let count = match left.is_some() || files.is_full() {
            true => usize::MAX,
            false => files.count(),
        };
        self.files = Some(files);
        let Some(next) = left.or(position.map(|(offset, _)| offset)) else {
            return Ok(Input::Timer);
        };
        let next = target.map_or(next, |target| next.min(target));
        // Who wrote what is before its end is known where the last record is, or where the reader stands. More may have been read.
        let mut known = last.into_iter().chain(position);
        let epoch = known.find(|(offset, _)| *offset == next);
        self.progress.read.store(next, Ordering::Relaxed);
        if let Some(end) = self.consumer.high_watermark(&self.partition)? {
            self.progress.end.fetch_max(end, Ordering::Relaxed);
        }
        Ok(Input::Filled {
            next,
            epoch: epoch.map_or(-1, |(_, epoch)| epoch),
            records,
            bytes,
            files: count,
        })
    }

    /// Finds out why nothing comes. Gives what ends the range, if anything does.
    async fn look(&mut self, target: Option<i64>) -> Result<Option<Input>, LoadError> {
        // Partitions that have nothing new look at about the same time.
        let recently = self.seen.after(LOOK_INTERVAL / 2);
        self.look_for_the_topic(recently).await?;
        let offset = self.consumer.position(&self.partition)?.unwrap_or(0);
        let mut end = self.progress.end.load(Ordering::Relaxed);
        if target.is_none() {
            // Whoever cannot read the newest batch has not heard of it, nor of records that the log has lost.
            let asked = self.offset(OffsetSpec::Latest);
            let asked = self.io.timeout(LOOK_INTERVAL / 2, asked).await;
            end = asked.and_then(Result::ok).unwrap_or(end);
        }
        if offset >= end {
            self.stall = None;
            return Ok(None);
        }
        let now = self.io.now().monotonic;
        let stall = self.stall.filter(|stall| stall.offset == offset);
        let stall = *self.stall.insert(stall.unwrap_or(Stall::new(offset, now)));
        let error = match self.look_for_damage(offset, end).await {
            Err(error) if !error.is_final() => error,
            found => return found,
        };
        let patience = self.options.patience;
        if patience.is_none_or(|patience| now.since(stall.since) < patience) {
            tracing::warn!(partition = %self.partition, %error, "the load waits for it");
            return Ok(self.gives_way().then_some(Input::Finish));
        }
        // What was read before it is loaded. It may be good again tomorrow, so it is never passed over.
        self.damage = Some(error);
        Ok(Some(Input::Damaged { next: None }))
    }

    /// Whether what comes next is damaged. Fails if that cannot be said.
    async fn look_for_damage(&mut self, offset: i64, end: i64) -> Result<Option<Input>, LoadError> {
        let look = StallProbe::new(&self.io, &self.partition, &self.options)?;
        let ProbeResult::Damage(why) = look.at(offset).await? else {
            return Err(look.unread(offset, "it is there, but a reader does not get it"));
        };
        let looks = self.stall.as_mut().map_or(0, Stall::count);
        if looks < LOOKS_AT_DAMAGE {
            return Ok(None);
        }
        // It costs some searching, which is of use to nobody else.
        let next = match self.options.ranges.skip_gaps {
            true => look.behind(offset, end).await?,
            false => None,
        };
        self.damage = Some(LoadError::Damaged {
            partition: self.partition.clone(),
            offset,
            why,
        });
        Ok(Some(Input::Damaged { next }))
    }

    /// What it means for the range that nothing could be read.
    async fn unread(&mut self, error: ConsumerError) -> Result<Input, LoadError> {
        match error {
            ConsumerError::OffsetOutOfRange { .. } => Ok(Input::Gone),
            // Of a damaged one whose checksum is right it is known where the next one begins.
            ConsumerError::Corrupt {
                partition,
                offset,
                next: None,
                fault: why @ BatchFault::Compression { .. },
            } => {
                self.damage = Some(LoadError::TooLarge {
                    partition,
                    offset,
                    why: why.to_string(),
                });
                Ok(Input::Damaged { next: None })
            }
            ConsumerError::Corrupt { next, .. } => {
                self.damage = Some(error.into());
                Ok(Input::Damaged { next })
            }
            ConsumerError::LogTruncated { diverged_at, .. } => {
                let start = self.files.as_ref().map_or(0, Files::start);
                if diverged_at < start {
                    if !self.options.ranges.skip_gaps {
                        return Err(error.into());
                    }
                    self.lose(diverged_at, start).await?;
                    // What is loaded stays so. Without an epoch nobody compares it with the log again.
                    self.consumer.seek(&self.partition, start)?;
                }
                tracing::warn!(partition = %self.partition, %error, "the range is read anew");
                Ok(Input::Failed)
            }
            error => Err(error.into()),
        }
    }

    /// Writes down that the log has lost records that are loaded. What it has at their offsets since then is in no file.
    async fn lose(&self, from: i64, to: i64) -> Result<(), LoadError> {
        let lost = Decision {
            start: from,
            end: to,
            attempt: 0,
            epoch: -1,
            gap: true,
            files: Vec::new(),
        };
        let name = self.name(&lost_name(self.partition.partition, to));
        let put = self.store.put_new(&name, lost.format().into());
        self.with_timeout(put).await?;
        tracing::warn!(partition = %self.partition, start = from, end = to, "the log has lost what was loaded; what it has there now is left out");
        Ok(())
    }

    /// Gives the files of a decision their final names, and removes what was left for its range by others.
    async fn settle(&mut self, decision: &Decision) -> Result<(), LoadError> {
        let partition = self.partition.partition;
        let mut naming = Vec::new();
        for (number, file) in decision.files.iter().enumerate() {
            let from = temporary_name(partition, decision.start, decision.attempt, number);
            naming.push(self.publish(from, &file.path).boxed());
        }
        run_concurrently(naming).await?;
        if self.sweeps {
            self.sweep(decision.start).await;
            // Behind the last range of others, one that died may have begun the next.
            self.sweeps = !self.decided;
        }
        Ok(())
    }

    /// Moves a temporary file to `path`, the name in its decision, or to that name's replacement
    /// if the decision is of format version 1.
    async fn publish(&self, temporary: String, path: &str) -> Result<(), StoreError> {
        let migrated = migrated_dead_letter_name(path, self.format.extension());
        let to = migrated.as_deref().unwrap_or(path);
        let mut exists = self.rename(&temporary, to).await?;
        if migrated.is_some() {
            exists |= self.rename(path, to).await?;
        }
        if !exists {
            // Users may compact or delete files after they are loaded.
            let file = self.name(to);
            tracing::warn!(file, "it was loaded, and has been removed since");
        }
        Ok(())
    }

    /// Renames a file below the topic's directory. Returns whether the target exists.
    async fn rename(&self, from: &str, to: &str) -> Result<bool, StoreError> {
        let times = if self.store.copies() { SLOW_OP_TIMEOUT_FACTOR } else { 1 };
        let timeout = self.options.store_timeout * times;
        let (from, to) = (self.name(from), self.name(to));
        with_timeout(&self.io, timeout, self.store.rename(&from, &to)).await
    }

    /// Removes what loaders have left behind that died: files of ranges up to `start` that were not decided on, and parts of
    /// decisions. If one of those is still being written, its loader tries again.
    async fn sweep(&self, start: i64) {
        let partition = self.partition.partition;
        for inside in [
            temporary_name(partition, 0, 0, 0),
            decision_name(partition, Decision::ORIGIN),
        ] {
            let folder = self.name(inside.rsplit_once('/').map_or("", |(folder, _)| folder));
            let names = self.with_timeout(self.store.list(&folder)).await;
            for name in names.unwrap_or_default() {
                let of = name
                    .split_once('-')
                    .and_then(|(of, _)| of.parse::<i64>().ok());
                if of.is_some_and(|of| of <= start) || name.ends_with(".tmp") {
                    let _ = self
                        .with_timeout(self.store.remove(&format!("{folder}/{name}")))
                        .await;
                }
            }
        }
    }
}
