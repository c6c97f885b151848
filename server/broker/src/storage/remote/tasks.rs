//! Runs each partition's [`RemoteTask`]: a leader's manager, or a follower's restore.

use std::{
    collections::BTreeMap,
    io,
    ops::Range,
    pin::pin,
    sync::{Arc, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    FutureExt as _,
    future::{BoxFuture, Either, select},
};
use ottla_core::{
    log::remote::{
        Action, CompareStep, Comparison, Corrupt, Entry, Found, Input, Inspected, Inspection,
        Likeness, Manifest, Overlap, PartitionKey, RemoteLogManager, RemoteSegment, Replay,
        ReplayStep, Restore, RestoreStep, Stop, Upload,
        changes::Change,
        claim::{Access, Claim, Intent},
        names,
    },
    partition::{self, RemoteInput, RemoteTask},
};
use ottla_io::{Io, Task, objects::Version};
use tokio::sync::Notify;

use super::{Operation, Remote, upload::upload_all};
use crate::storage::{PartitionHandle, Shared, Storage};

/// The back-off after a failure doubles between these bounds.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(5);

/// The least time between two checks of a stopped partition.
const STOPPED_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// What the tasks need from the cluster's metadata. Failures are already reported.
pub(crate) trait Cluster: Send + Sync {
    /// Compares the store's owner with the ledger.
    fn access(&self, intent: Intent) -> BoxFuture<'_, io::Result<Access>>;

    fn entry(&self, partition: PartitionKey) -> Entry;

    /// Succeeds once this broker's metadata has the change.
    fn record(&self, change: Change) -> BoxFuture<'_, io::Result<()>>;
}

/// A task that ends when this is dropped.
pub(super) struct Aborting<T>(pub(super) Task<T>);

impl<T> Drop for Aborting<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The number of uploads in flight, and their task.
type Uploads = (usize, Aborting<Vec<RemoteSegment>>);

struct Running {
    task: RemoteTask,
    /// The log's reopen count. A manager's uploads are void if the log has changed under it.
    reopen_count: u64,
    handle: Aborting<()>,
    wakeup: Arc<Notify>,
}

/// The running tasks. They end when this is dropped.
pub(crate) struct PartitionTasks<I: Io> {
    storage: Weak<Shared<I>>,
    remote: Arc<Remote<I>>,
    cluster: Arc<dyn Cluster>,
    running: BTreeMap<PartitionKey, Running>,
}

impl<I: Io> PartitionTasks<I> {
    pub(crate) fn new(
        storage: &Storage<I>,
        remote: Arc<Remote<I>>,
        cluster: Arc<dyn Cluster>,
    ) -> Self {
        Self {
            storage: Arc::downgrade(&storage.shared),
            remote,
            cluster,
            running: BTreeMap::new(),
        }
    }

    pub(crate) fn stop_all(&mut self) {
        self.running.clear();
    }

    /// Starts, wakes and ends tasks, as the partitions now require.
    pub(crate) fn reconcile(&mut self) {
        let mut previous = std::mem::take(&mut self.running);
        let partitions = self
            .storage
            .upgrade()
            .map(|shared| Storage { shared }.iter());
        for partition in partitions.unwrap_or_default() {
            let (reopen_count, _) = partition.file_versions();
            let needed = partition.query(|it| Ok((it.remote_task(), it.is_remote_task_urgent())));
            let Ok((Some(task), is_urgent)) = needed else {
                continue;
            };
            let key = partition.remote_key();
            let is_current = |it: &mut Running| {
                (it.task, it.reopen_count) == (task, reopen_count)
                    && (&mut it.handle.0).now_or_never().is_none()
            };
            let running = previous.remove(&key).take_if(is_current);
            let running = running.unwrap_or_else(|| self.start(partition, task, reopen_count));
            if is_urgent {
                running.wakeup.notify_one();
            }
            self.running.insert(key, running);
        }
    }

    fn start(&self, partition: PartitionHandle<I>, task: RemoteTask, reopen_count: u64) -> Running {
        let wakeup = Arc::<Notify>::default();
        let job = Job {
            remote: Arc::clone(&self.remote),
            cluster: Arc::clone(&self.cluster),
            key: partition.remote_key(),
            partition,
            reopen_count,
            wakeup: Arc::clone(&wakeup),
            version: None,
            claim: None,
            stop: None,
            backoff: BACKOFF_MIN,
        };
        let handle = Aborting(self.remote.io.spawn("remote-log", job.run(task)));
        Running {
            task,
            reopen_count,
            handle,
            wakeup,
        }
    }
}

struct Job<I: Io> {
    remote: Arc<Remote<I>>,
    cluster: Arc<dyn Cluster>,
    partition: PartitionHandle<I>,
    key: PartitionKey,
    reopen_count: u64,
    wakeup: Arc<Notify>,
    /// The version of the manifest that this task has last read or written.
    version: Option<Version>,
    /// The claim under which it has done so.
    claim: Option<Claim>,
    /// Why tiering has stopped, and whether that has been logged.
    stop: Option<(Stop, bool)>,
    backoff: Duration,
}

impl<I: Io> Job<I> {
    async fn run(mut self, task: RemoteTask) {
        match task {
            RemoteTask::Lead(epoch) => self.lead(epoch).await,
            RemoteTask::Restore { epoch, offset } => {
                let started = self.remote.io.now().monotonic;
                let (offset, snapshot) = loop {
                    let is_overdue = self.remote.io.now().monotonic.since(started) > BACKOFF_MAX;
                    match self.find_restart_point(epoch, offset, is_overdue).await {
                        Some(found) => break found,
                        None => self.back_off().await,
                    }
                };
                self.send(RemoteInput::Restored {
                    task,
                    offset,
                    snapshot,
                });
                self.remote.wakeup.notify_one();
            }
            _ => {}
        }
    }

    fn send(&self, input: RemoteInput) {
        self.partition
            .hosted
            .send(partition::Input::Remote(Box::new(input)));
    }

    async fn back_off(&mut self) {
        self.remote.io.sleep(self.backoff).await;
        let max = self
            .remote
            .settings()
            .task_interval
            .clamp(BACKOFF_MIN, BACKOFF_MAX);
        self.backoff = (2 * self.backoff).min(max);
    }

    async fn lead(&mut self, epoch: i32) {
        let (io, sweep_interval) = (self.remote.io.clone(), self.remote.store.request_timeout());
        let mut manager = RemoteLogManager::new(epoch, io.random_u64(), sweep_interval)
            .with_delete_delay(self.remote.delete_delay);
        let (mut uploads, mut is_first, mut obstacle) = (None, true, None);
        loop {
            if let Some(manifest) = manager.manifest() {
                let is_first = std::mem::take(&mut is_first);
                obstacle = self.serve(epoch, manifest, is_first, obstacle).await;
            }
            let Some((action, readable)) = self.next_action(&mut manager, epoch) else {
                return;
            };
            if manager.is_rebuilding() {
                self.send(RemoteInput::Rebuilding);
            }
            if let Some(stored_end) = manager.take_stored_end() {
                self.send(RemoteInput::Compared { epoch, stored_end });
            }
            let (input, has_succeeded) = match action {
                Action::Upload(started) => {
                    uploads = Some((started.len(), self.start_uploads(started)));
                    continue;
                }
                Action::Wait
                    if manager.manifest().is_some() && self.partition.awaits_producers() =>
                {
                    self.wait_for_producers(epoch, &manager, obstacle).await;
                    continue;
                }
                Action::Wait => {
                    let Some((segments, is_complete)) = self.wait(&mut uploads).await else {
                        if uploads.is_none() && self.is_manifest_replaced().await {
                            return;
                        }
                        continue;
                    };
                    (Input::Uploaded(segments), is_complete)
                }
                Action::Stop(stop, readable) => {
                    uploads = None;
                    manager.step(io.now().monotonic, Input::Uploaded(Vec::new()));
                    self.pause(stop, RemoteInput::Stopped(epoch, readable))
                        .await;
                    continue;
                }
                Action::RaiseEpoch(to) => return self.raise_epoch(epoch, to).await,
                Action::Advance(from, to) => return self.advance(epoch, from, to),
                action => match self.perform(action).await {
                    Err(error) if error.get_ref().is_some_and(|it| it.is::<Corrupt>()) => {
                        let input = RemoteInput::Stopped(epoch, None);
                        self.pause(Stop::DamagedManifest, input).await;
                        continue;
                    }
                    Ok(Input::Failed) | Err(_) => (Input::Failed, false),
                    Ok(input) => (input, true),
                },
            };
            manager.step(io.now().monotonic, input);
            if !has_succeeded {
                if let Some(readable) = readable {
                    self.send(RemoteInput::Unrecorded(readable));
                }
                self.back_off().await;
            }
        }
    }

    /// Gives the partition the manifest, and its producers if it waits for them. `obstacle` and the
    /// result are what keeps it from them.
    async fn serve(
        &mut self,
        epoch: i32,
        manifest: &Arc<Manifest>,
        is_first: bool,
        obstacle: Option<Stop>,
    ) -> Option<Stop> {
        if obstacle.is_none() {
            self.publish(manifest, is_first);
        }
        let found = self
            .restore_producers(epoch, manifest)
            .await
            .unwrap_or(obstacle);
        if obstacle.is_some() && found.is_none() {
            self.publish(manifest, false);
        }
        found
    }

    async fn wait_for_producers(
        &mut self,
        epoch: i32,
        manager: &RemoteLogManager,
        obstacle: Option<Stop>,
    ) {
        let stopped = RemoteInput::Stopped(epoch, manager.manifest().cloned());
        match obstacle {
            Some(stop) => self.pause(stop, stopped).await,
            None => self.back_off().await,
        }
    }

    /// The next action, and the records to serve if it fails. `None` if this task is outdated.
    fn next_action(
        &self,
        manager: &mut RemoteLogManager,
        epoch: i32,
    ) -> Option<(Action, Option<Arc<Manifest>>)> {
        let state = self.partition.hosted.state();
        let partition = state
            .partition()
            .filter(|_| state.replica.reopen_count() == self.reopen_count);
        let local = partition?.local_log(epoch)?;
        let action = manager.next_action(self.remote.io.expiry_now(), &local);
        Some((action, manager.announced(&local)))
    }

    /// An idle leader checks its manifest only while a follower may be waiting for it.
    async fn is_manifest_replaced(&self) -> bool {
        let is_awaited = self.partition.query(|it| {
            Ok(it.manifest().is_some() && it.replication().replicas().iter().any(|it| !it.counts))
        });
        let name = names::in_partition(self.key, names::MANIFEST);
        is_awaited == Ok(true)
            && self
                .remote
                .store
                .get(&name)
                .await
                .is_ok_and(|it| it.map(|it| it.1) != self.version)
    }

    async fn raise_epoch(&mut self, from: i32, to: i32) {
        let _ = self
            .cluster
            .record(Change::RaiseEpoch(self.key, from, to))
            .await;
        self.back_off().await;
    }

    fn advance(&self, epoch: i32, from: i64, to: i64) {
        tracing::warn!(
            partition = %self.partition.name(), from, to,
            "tiered storage has later records than this leader; the log continues after them"
        );
        self.send(RemoteInput::Advance { epoch, from, to });
        self.remote.wakeup.notify_one();
    }

    fn publish(&mut self, manifest: &Arc<Manifest>, is_first: bool) {
        self.send(RemoteInput::Committed(Arc::clone(manifest)));
        let partition = self.partition.name();
        if let Some((_, true)) = self.stop.take() {
            tracing::info!(%partition, "tiering has resumed");
        }
        if is_first && let Ok(Some(gap)) = self.partition.query(|it| Ok(it.remote_gaps().next())) {
            tracing::error!(
                %partition, from = gap.start, to = gap.end,
                "tiered storage lacks records, and consumers get an error there: restore the objects, or delete the records up to the gap's end"
            );
        }
    }

    /// Reports that tiering has stopped, and waits until the next check.
    async fn pause(&mut self, stop: Stop, input: RemoteInput) {
        let previous = self.stop.filter(|it| it.0 == stop);
        // A leader may see its successor's manifest before it learns of the election.
        let is_certain = stop != Stop::OtherCopy || previous.is_some();
        self.stop = Some((stop, is_certain));
        if !is_certain {
            return self.remote.io.sleep(STOPPED_INTERVAL_MIN).await;
        }
        if previous != self.stop {
            tracing::error!(partition = %self.partition.name(), "tiering has stopped: {stop}");
            if self.partition.query(|it| Ok(it.may_reuse_remote_offset())) == Ok(true) {
                tracing::error!(partition = %self.partition.name(), "writes are rejected meanwhile, because the store may have records at their offsets");
            } else if self.partition.awaits_producers() {
                tracing::error!(partition = %self.partition.name(), "writes are rejected meanwhile, because only the store has this partition's producers");
            }
        }
        let directory = names::partition_directory(self.key);
        self.remote
            .store
            .report(Operation::Load, &directory, io::Error::other(stop));
        self.send(input);
        self.remote.io.sleep(STOPPED_INTERVAL_MIN).await;
        self.wait(&mut None).await;
    }

    fn start_uploads(&self, uploads: Vec<Upload>) -> Aborting<Vec<RemoteSegment>> {
        let (remote, partition) = (Arc::clone(&self.remote), self.partition.clone());
        let task = async move { upload_all(&remote, &partition, uploads).await };
        Aborting(self.remote.io.spawn("remote-uploads", task))
    }

    /// Waits for the next task interval, a client or the uploads. Returns their segments if they
    /// have ended, and whether all have succeeded.
    async fn wait(&mut self, uploads: &mut Option<Uploads>) -> Option<(Vec<RemoteSegment>, bool)> {
        let idle = self
            .remote
            .io
            .timeout(self.remote.settings().task_interval, self.wakeup.notified());
        let Some((count, task)) = uploads else {
            idle.await;
            self.backoff = BACKOFF_MIN;
            return None;
        };
        let (count, segments) = match select(&mut task.0, pin!(idle)).await {
            Either::Left((segments, _)) => (*count, segments.unwrap_or_default()),
            Either::Right(_) => return None,
        };
        *uploads = None;
        let is_complete = segments.len() == count;
        Some((segments, is_complete))
    }

    async fn perform(&mut self, action: Action) -> io::Result<Input> {
        let (store, directory) = (&self.remote.store, names::partition_directory(self.key));
        Ok(match action {
            Action::Load => Input::Found(Box::new(self.load().await?)),
            Action::Record(entry) => {
                store.probe(self.partition.hosted.node_id).await?;
                if self.claim.is_none() {
                    self.claim = self.cluster.access(Intent::Write).await?.claim();
                }
                let claim = self.claim.ok_or(io::ErrorKind::PermissionDenied)?;
                self.cluster
                    .record(Change::Entry(self.key, claim, entry))
                    .await?;
                Input::Recorded
            }
            Action::Inspect(inspection) => Input::Inspected(self.inspect(*inspection).await?),
            Action::Compare(overlap) => {
                let likeness = self.compare(&overlap).await?;
                Input::Compared(overlap, likeness)
            }
            Action::Survey(manifest, offset) => {
                let mut survey = Replay::survey(&manifest, offset, self.remote.io.now().wall);
                let _ = self.run_replay(&mut survey).await?;
                Input::Surveyed(survey.skipped())
            }
            Action::Commit(manifest) => {
                self.check_owner().await?;
                let name = names::in_partition(self.key, names::MANIFEST);
                self.version = store
                    .put_if(&name, manifest.encode(), self.version.as_ref())
                    .await?;
                self.version
                    .as_ref()
                    .map_or(Input::Failed, |_| Input::Committed)
            }
            Action::Delete(names) => {
                self.check_owner().await?;
                store.delete_all(&directory, &names).await?;
                Input::Deleted
            }
            Action::List => Input::Listed(store.list(&directory).await?),
            _ => Input::Failed,
        })
    }

    /// Another cluster may have taken the store over, or another store may have been mounted.
    async fn check_owner(&self) -> io::Result<()> {
        let claim = self.cluster.access(Intent::Read).await?.claim();
        claim
            .map(drop)
            .ok_or_else(|| io::ErrorKind::PermissionDenied.into())
    }

    /// `None` if the object is missing.
    async fn read_object(&self, object: &str, range: Range<u64>) -> io::Result<Option<Bytes>> {
        let remote = &self.remote;
        let bytes = match remote.store.get_range(object, range).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read?,
        };
        remote
            .throttle(
                &remote.fetch_throttle,
                |it| it.fetch_bytes_per_second,
                bytes.len() as u64,
            )
            .await;
        Ok(Some(bytes))
    }

    async fn inspect(&self, mut inspection: Inspection) -> io::Result<Option<Inspected>> {
        let object = names::in_partition(self.key, &inspection.name());
        tracing::warn!(partition = %self.partition.name(), object, "the manifest is missing or outdated; reading an object that it lacks");
        while let Some(bytes) = self.read_object(&object, inspection.range()).await? {
            if !inspection.supply(bytes) {
                return Ok(inspection.finish(self.remote.io.now().wall));
            }
        }
        Ok(None)
    }

    async fn compare(&self, overlap: &Overlap) -> io::Result<Likeness> {
        let object = names::in_partition(self.key, &overlap.name());
        tracing::info!(partition = %self.partition.name(), object, "comparing the local log with an object");
        let local_failure = |error| {
            let error = io::Error::other(format!("cannot read the local log: {error}"));
            self.remote.store.report(Operation::Load, &object, error)
        };
        let (mut comparison, mut read) = (Comparison::new(overlap), None);
        loop {
            read = Some(match comparison.step(read) {
                CompareStep::ReadLocal(it) => {
                    let file = self.partition.hosted.open(it.file).await;
                    let file = file.map_err(local_failure)?;
                    file.read_at(it.at, it.len).await.map_err(local_failure)?
                }
                CompareStep::ReadRemote(range) => {
                    self.read_object(&object, range).await?.unwrap_or_default()
                }
                CompareStep::Done(likeness) => return Ok(likeness),
            });
        }
    }

    async fn load(&mut self) -> io::Result<Found> {
        let (store, name) = (
            &self.remote.store,
            names::in_partition(self.key, names::MANIFEST),
        );
        let access = self.cluster.access(Intent::Read).await?;
        let (bytes, version) = store.get(&name).await?.unzip();
        (self.version, self.claim) = (version, access.claim());
        let manifest = bytes.as_ref().map(Manifest::decode).transpose();
        let manifest = manifest
            .map_err(|corrupt| store.report(Operation::Load, &name, io::Error::other(corrupt)))?;
        let entry = self.cluster.entry(self.key);
        Ok(Found {
            access,
            manifest,
            entry,
        })
    }

    /// Gives a leader that continues after remote records the producer state there, if it waits.
    /// Returns what keeps it waiting for an operator.
    async fn restore_producers(&self, epoch: i32, manifest: &Manifest) -> io::Result<Option<Stop>> {
        if !self.partition.awaits_producers() {
            return Ok(None);
        }
        let (task, offset) = (RemoteTask::Lead(epoch), self.partition.log_start());
        let restore = |snapshot| {
            self.send(RemoteInput::Restored {
                task,
                offset,
                snapshot,
            })
        };
        Ok(self.replay(manifest, offset).await?.map(restore).err())
    }

    /// The producer snapshot at `offset`.
    async fn replay(
        &self,
        manifest: &Manifest,
        offset: i64,
    ) -> io::Result<Result<Option<Bytes>, Stop>> {
        let entry = self.cluster.entry(self.key);
        let mut replay = Replay::new(manifest, &entry, offset, self.remote.io.now().wall);
        self.run_replay(&mut replay).await
    }

    async fn run_replay(&self, replay: &mut Replay<'_>) -> io::Result<Result<Option<Bytes>, Stop>> {
        let object = |it: RemoteSegment| names::in_partition(self.key, &it.name());
        let mut read = None;
        loop {
            read = match replay.step(read) {
                ReplayStep::Read(segment, range) => {
                    let bytes = self.read_object(&object(segment), range).await?;
                    Some(bytes.unwrap_or_default())
                }
                ReplayStep::Done(snapshot) => return Ok(Ok(snapshot)),
                ReplayStep::Stop(segment, stop) => {
                    let store = &self.remote.store;
                    store.report(Operation::Fetch, &object(segment), io::Error::other(stop));
                    return Ok(Err(stop));
                }
            };
        }
    }

    /// Where an empty follower starts, and the producer state there. `None` means to try again.
    async fn find_restart_point(
        &mut self,
        epoch: i32,
        offset: i64,
        is_overdue: bool,
    ) -> Option<(i64, Option<Bytes>)> {
        let mut restore = Restore::new(self.load().await.ok()?, epoch, offset);
        let store = &self.remote.store;
        loop {
            match restore.step() {
                RestoreStep::Read(segment) => {
                    let name = names::in_partition(self.key, &segment.name());
                    let read = match store.get_range(&name, segment.snapshot_range()).await {
                        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Bytes::new()),
                        read => read,
                    };
                    if let Some(corrupt) = restore.on_read(read.ok()) {
                        store.report(Operation::Fetch, &name, io::Error::other(corrupt));
                    }
                }
                RestoreStep::Replay(manifest) => {
                    let stop = match self.replay(&manifest, offset).await.ok()? {
                        Ok(snapshot) => return Some((offset, snapshot)),
                        Err(stop) => stop,
                    };
                    if self.stop.replace((stop, true)) != Some((stop, true)) {
                        tracing::error!(partition = %self.partition.name(), "cannot follow the leader: {stop}");
                    }
                    return None;
                }
                RestoreStep::Done(offset, snapshot) => return Some((offset, snapshot)),
                RestoreStep::Stale if is_overdue => {
                    let why = "the leader has not written its manifest to this store";
                    let name = names::in_partition(self.key, names::MANIFEST);
                    store.report(Operation::Load, &name, io::Error::other(why));
                    return None;
                }
                RestoreStep::Stale | RestoreStep::Retry => return None,
            }
        }
    }
}
