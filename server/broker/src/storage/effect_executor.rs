//! Executes a partition's effects, in the order that its [`EffectQueue`] decides.

use std::{
    collections::VecDeque,
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicI64, AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use ottla_core::{
    journal::{
        Job, Release,
        queue::{Change, EffectQueue, SyncStep, SyncWork, Syncs, WriteRun},
    },
    limits::{JOURNAL_APPEND_BYTES_MAX, TAIL_AGE_MAX},
    log::{Effect, FileName, FileSuffix},
    partition::{EffectId, PartitionConfig},
};
use ottla_io::{Disk, File, Io, OpenMode};
use tokio::sync::Notify;

use super::{
    directory::remove_if_exists,
    files::{OpenFiles, Slot},
    fingerprints,
    journal::DirectoryJournal,
    outbox::{Generation, ReplicaOutbox},
    reserve::Reserves,
    tail::ActiveSegment,
};

/// The result of one effect, or of several that were merged.
#[derive(Debug)]
pub(super) enum Done {
    /// The result of all changes up to this one.
    Changed(EffectId, io::Result<()>),
    /// The result of all syncs up to this one.
    Synced(EffectId, io::Result<()>),
    /// The result of work for the journal. An error means that a sync failed.
    Journal(io::Result<()>),
}

/// A partition's directory, and the resources of its log directory.
pub(super) struct LogLocation<I: Io> {
    pub(super) io: I,
    pub(super) files: Arc<OpenFiles<I>>,
    pub(super) number: u64,
    pub(super) dir: PathBuf,
    /// How long deleted files stay, in milliseconds.
    pub(super) delete_delay: Arc<AtomicU64>,
    /// [`Directory::anchor_advanced`](super::directory::Directory::anchor_advanced).
    pub(super) anchor_advanced: Arc<Notify>,
    /// Where the partition signals pending requests to other nodes.
    pub(super) outbox: Arc<ReplicaOutbox>,
    /// Marked when a topic's high watermark changes.
    pub(super) high_watermarks: Arc<Generation>,
    pub(super) verifications: super::Verifications,
    /// The disk space reserved for metadata.
    pub(super) reserves: Arc<Reserves>,
    pub(super) journal: Arc<DirectoryJournal>,
    /// See [`ottla_core::journal::recovery::released`].
    pub(super) released: Arc<std::sync::Mutex<Option<ottla_core::journal::Token>>>,
    pub(super) active: Arc<ActiveSegment>,
    /// The offset below which sockets may refer to the segments' pages.
    pub(super) sent_end: Arc<AtomicI64>,
    /// The index of the log directory.
    pub(super) directory: usize,
    /// Whether this is the metadata log.
    pub(super) is_metadata: bool,
    /// Whether other nodes may have replicas.
    pub(super) is_in_cluster: bool,
}

impl<I: Io> Clone for LogLocation<I> {
    fn clone(&self) -> Self {
        Self {
            io: self.io.clone(),
            files: Arc::clone(&self.files),
            number: self.number,
            dir: self.dir.clone(),
            delete_delay: Arc::clone(&self.delete_delay),
            anchor_advanced: Arc::clone(&self.anchor_advanced),
            outbox: Arc::clone(&self.outbox),
            high_watermarks: Arc::clone(&self.high_watermarks),
            verifications: self.verifications.clone(),
            reserves: Arc::clone(&self.reserves),
            journal: Arc::clone(&self.journal),
            released: Arc::clone(&self.released),
            active: Arc::clone(&self.active),
            sent_end: Arc::clone(&self.sent_end),
            directory: self.directory,
            is_metadata: self.is_metadata,
            is_in_cluster: self.is_in_cluster,
        }
    }
}

impl<I: Io> LogLocation<I> {
    pub(super) fn delete_delay(&self) -> Duration {
        Duration::from_millis(self.delete_delay.load(Ordering::Relaxed))
    }

    /// Applies the partition's `file.delete.delay.ms`, if set.
    pub(super) fn configure(&self, config: &PartitionConfig) {
        if let Some(delay) = config.file_delete_delay {
            self.delete_delay.store(as_millis(delay), Ordering::Relaxed);
        }
    }
}

impl<I: Io> LogLocation<I> {
    /// Whether the space reserve allows more records. The write itself may still hit a full disk.
    pub(super) async fn accepts_records(&self) -> bool {
        self.is_metadata || self.reserves.allows_write(self.directory, &self.io).await
    }

    /// If a change to the metadata log hit a full disk, releases the reserve and executes `again`.
    async fn with_reserve(&self, changed: io::Result<()>, again: Option<Effect>) -> io::Result<()> {
        match (changed, again) {
            (Err(error), Some(effect))
                if error.kind() == io::ErrorKind::StorageFull
                    && Box::pin(self.reserves.release_for_metadata(&self.io)).await =>
            {
                Box::pin(perform(self, effect)).await
            }
            (changed, _) => changed,
        }
    }
}

pub(super) fn as_millis(delay: Duration) -> u64 {
    u64::try_from(delay.as_millis()).unwrap_or(u64::MAX)
}

/// Where a small append may go.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AppendPath {
    Segment,
    /// To the segment and the journal.
    Journaled,
    /// To the tail and the journal.
    Gathered,
}

/// The effects in flight.
pub(super) struct EffectExecutor {
    running_change: Option<BoxFuture<'static, Done>>,
    running_sync: Option<BoxFuture<'static, Done>>,
    running_background: Option<BoxFuture<'static, Done>>,
    /// Completes when the tail is due to be written.
    tail_timer: Option<BoxFuture<'static, ()>>,
    is_tail_due: bool,
    queue: EffectQueue<EffectId>,
    /// Wakes the partition's task.
    wakeup: Arc<Notify>,
}

impl EffectExecutor {
    pub(super) fn new(wakeup: Arc<Notify>) -> Self {
        Self {
            running_change: None,
            running_sync: None,
            running_background: None,
            tail_timer: None,
            is_tail_due: false,
            queue: EffectQueue::IDLE,
            wakeup,
        }
    }

    /// Whether nothing is in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.queue.is_idle()
    }

    /// Starts as many of `effects` as the ordering rules allow.
    pub(super) fn fill<I: Io>(
        &mut self,
        location: &Arc<LogLocation<I>>,
        effects: &mut VecDeque<(EffectId, Effect)>,
        path: AppendPath,
    ) {
        // An append also waits for the syncs of a roll before it, and of the journal's token.
        let is_append = |it: &Effect| matches!(it, Effect::Write { file, .. } if matches!(file, FileName::Log(_)));
        if effects.iter().any(|(_, effect)| is_append(effect)) {
            location.expect_appends();
        }
        if self.tail_timer.is_none() && !self.is_tail_due && !location.active.tail().is_empty() {
            self.tail_timer = Some(location.io.sleep(TAIL_AGE_MAX).boxed());
        }
        let job = || {
            let is_tail_due = std::mem::take(&mut self.is_tail_due);
            let job = location.next_journal_job();
            job.or(is_tail_due.then_some(Job::WriteTail))
        };
        let (change, sync) = self.queue.start(effects, || location.begin_release(), job);
        if let Some(change) = change {
            let location = Arc::clone(location);
            self.running_change =
                Some(match change {
                    Change::Writes(id, runs) => Box::pin(async move {
                        Done::Changed(id, write_runs(&location, runs, path).await)
                    }),
                    Change::Other(id, effect) => Box::pin(async move {
                        if let Effect::Create(FileName::Log(_)) = effect {
                            location.free_unused_space().await;
                        }
                        let again = location.is_metadata.then(|| effect.clone());
                        let changed = perform(&location, effect).await;
                        Done::Changed(id, location.with_reserve(changed, again).await)
                    }),
                });
        }
        if let Some(work) = sync {
            let is_background = work.is_background();
            self.start_sync(Arc::clone(location), work);
            if is_background {
                self.fill(location, effects, path);
            }
        }
    }

    /// See [`EffectQueue::prepare_pause`].
    pub(super) fn prepare_pause<I: Io>(&mut self, location: &Arc<LogLocation<I>>) {
        if let Some(work) = self.queue.prepare_pause(|| location.begin_release()) {
            self.start_sync(Arc::clone(location), work);
        }
    }

    fn start_sync<I: Io>(&mut self, location: Arc<LogLocation<I>>, work: SyncWork<EffectId>) {
        let slot = match work.is_background() {
            true => &mut self.running_background,
            false => &mut self.running_sync,
        };
        *slot = Some(match work {
            SyncWork::Syncs(id, syncs) => {
                async move { Done::Synced(id, sync_all(&location, syncs).await) }.boxed()
            }
            SyncWork::Job(job) => {
                let wakeup = Arc::clone(&self.wakeup);
                async move { Done::Journal(location.perform_journal_job(job, wakeup).await) }
                    .boxed()
            }
            SyncWork::Release => {
                async move { Done::Journal(location.release_journal().await) }.boxed()
            }
        });
    }

    /// The next completion. Never returns if nothing is in flight.
    pub(super) async fn next(&mut self) -> Done {
        let done = std::future::poll_fn(|cx| {
            if let Some(done) = self.poll_syncs(cx) {
                return Poll::Ready(done);
            }
            if let Some(done) = poll_slot(&mut self.running_change, cx) {
                self.queue.on_changed();
                return Poll::Ready(done);
            }
            if poll_slot(&mut self.tail_timer, cx).is_some() {
                self.is_tail_due = true;
                return Poll::Ready(Done::Journal(Ok(())));
            }
            Poll::Pending
        });
        done.await
    }

    fn poll_syncs(&mut self, cx: &mut Context<'_>) -> Option<Done> {
        let background = poll_slot(&mut self.running_background, cx);
        (background.inspect(|_| self.queue.on_background_ended()))
            .or_else(|| poll_slot(&mut self.running_sync, cx).inspect(|_| self.queue.on_synced()))
    }

    /// Waits for the next of the running syncs, if any, and drops the queued ones.
    pub(super) async fn drain_sync(&mut self) -> Option<Done> {
        self.queue.take_waiting();
        let done = std::future::poll_fn(|cx| match self.poll_syncs(cx) {
            None if self.running_sync.is_some() || self.running_background.is_some() => {
                Poll::Pending
            }
            done => Poll::Ready(done),
        });
        done.await
    }

    /// Waits for the running effects and drops the queued ones, before the files are closed.
    pub(super) async fn drain(&mut self) {
        while self.drain_sync().await.is_some() {}
        if let Some(running) = self.running_change.take() {
            running.await;
            self.queue.on_changed();
        }
    }
}

/// Empties a slot whose future has completed.
fn poll_slot<T>(slot: &mut Option<BoxFuture<'static, T>>, cx: &mut Context<'_>) -> Option<T> {
    let Poll::Ready(done) = slot.as_mut()?.poll_unpin(cx) else {
        return None;
    };
    *slot = None;
    Some(done)
}

async fn write_runs<I: Io>(
    location: &LogLocation<I>,
    runs: Vec<WriteRun>,
    path: AppendPath,
) -> io::Result<()> {
    let has_records = runs.iter().any(|run| matches!(run.file, FileName::Log(_)));
    if has_records && !location.accepts_records().await {
        return Err(io::ErrorKind::StorageFull.into());
    }
    for WriteRun {
        file,
        at,
        end,
        pieces,
    } in runs
    {
        if let FileName::Log(segment) = file {
            if path == AppendPath::Gathered && location.gather((segment, at), &pieces).await? {
                continue;
            }
            location.write_tail().await?;
        }
        let is_small = end - at <= JOURNAL_APPEND_BYTES_MAX as u64;
        let copy = (path != AppendPath::Segment && is_small).then(|| pieces.clone());
        let again = location.is_metadata.then(|| Effect::Write {
            file,
            at,
            pieces: pieces.clone(),
        });
        if let FileName::ProducerSnapshot(offset) = file {
            Box::pin(fingerprints::record(location, offset, &pieces)).await;
        }
        let written = location.write(file, at, pieces).await;
        location.with_reserve(written, again).await?;
        if let FileName::Log(segment) = file {
            location.on_segment_write((segment, at), end - at, copy.as_deref());
        }
    }
    Ok(())
}

async fn sync_all<I: Io>(location: &LogLocation<I>, syncs: Syncs) -> io::Result<()> {
    for step in syncs.steps() {
        match step {
            SyncStep::Appends(segment) => location.sync_appends(segment).await?,
            SyncStep::Segment(segment) => location.sync_segment(segment).await?,
            SyncStep::File(name) => location.sync_file(name).await?,
            SyncStep::Directory => match location.begin_release() {
                Release::Done => location.sync_dir().await?,
                _ => location.release_journal().await?,
            },
        }
    }
    Ok(())
}

/// Executes a single effect.
pub(super) async fn perform<I: Io>(location: &LogLocation<I>, effect: Effect) -> io::Result<()> {
    let _slot = match effect {
        Effect::Create(_) | Effect::Truncate { .. } | Effect::Recut { .. } => location.slot().await,
        _ => None,
    };
    match effect {
        Effect::Create(name) => create(location, name).await,
        Effect::Write { file, at, pieces } => {
            if let FileName::ProducerSnapshot(offset) = file {
                Box::pin(fingerprints::record(location, offset, &pieces)).await;
            }
            location.write(file, at, pieces).await
        }
        Effect::Sync(name) => location.sync_file(name).await,
        Effect::SyncDir => location.sync_dir().await,
        Effect::Truncate { file, len } => match location.open(file, OpenMode::Read).await {
            Ok(opened) if opened.len().await? > len => {
                // A cached mapping must not extend past the new end.
                location.files.invalidate(location.number, file);
                opened.truncate(len).await
            }
            Ok(_) => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        },
        Effect::Recut { file, len } => {
            let opened = location.open(file, OpenMode::Create).await?;
            // A cached mapping must not extend past the new end.
            location.files.invalidate(location.number, file);
            // Truncating a file to its apparent length would do nothing.
            opened.truncate(len + 1).await?;
            opened.truncate(len).await
        }
        Effect::Replace { file, contents } => replace(location, file, contents).await,
        Effect::Delete(names) => delete(location, names).await,
        Effect::Remove(names) => {
            for name in names {
                remove_if_exists(&location.io, &location.dir.join(&name)).await?;
                if let Some((file, None)) = FileName::parse(&name) {
                    location.files.forget(location.number, file);
                }
            }
            // Cached files must be opened again: they may be gone or recreated.
            location.files.invalidate_all(location.number);
            Ok(())
        }
        Effect::Unmark { file, mark } => {
            let marked = location.dir.join(file.with_suffix(mark));
            location
                .io
                .disk()
                .rename(&marked, &location.path(file))
                .await?;
            location.files.forget(location.number, file);
            Ok(())
        }
        Effect::MarkAsSwap(file) => {
            let [from, to] = [FileSuffix::Cleaned, FileSuffix::Swap]
                .map(|it| location.dir.join(file.with_suffix(it)));
            location.io.disk().rename(&from, &to).await
        }
        Effect::Swap(steps) => swap(location, steps).await,
    }
}

/// Creates a new file instead of truncating: a reader may have the old one mapped.
async fn create<I: Io>(location: &LogLocation<I>, name: FileName) -> io::Result<()> {
    location.files.forget(location.number, name);
    match location.open(name, OpenMode::CreateNew).await {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        created => return created.map(drop),
    }
    remove_if_exists(&location.io, &location.path(name)).await?;
    location.files.forget(location.number, name);
    location.open(name, OpenMode::Create).await.map(drop)
}

async fn replace<I: Io>(
    location: &LogLocation<I>,
    file: FileName,
    contents: Bytes,
) -> io::Result<()> {
    if let FileName::ProducerSnapshot(offset) = file {
        Box::pin(fingerprints::record(
            location,
            offset,
            std::slice::from_ref(&contents),
        ))
        .await;
    }
    let _slot = location.slot().await;
    location.files.forget(location.number, file);
    let replaced = location
        .io
        .disk()
        .replace(&location.path(file), contents)
        .await;
    location.files.forget(location.number, file);
    replaced
}

/// An error loses its kind, because the partition cannot roll a swap back as it would a write.
fn swap<I: Io>(location: &LogLocation<I>, steps: Vec<Effect>) -> BoxFuture<'_, io::Result<()>> {
    Box::pin(async {
        for step in steps {
            perform(location, step).await.map_err(io::Error::other)?;
        }
        Ok(())
    })
}

/// Renames files at once and removes them after a delay, so that planned reads can still use the
/// files that they have open.
async fn delete<I: Io>(location: &LogLocation<I>, names: Vec<FileName>) -> io::Result<()> {
    let disk = location.io.disk();
    let mut renamed = Vec::with_capacity(names.len());
    for name in names {
        let to = location.dir.join(name.with_suffix(FileSuffix::Deleted));
        match disk.rename(&location.path(name), &to).await {
            Ok(()) => renamed.push(to),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        location.files.forget(location.number, name);
    }
    let (io, removal_lock) = (location.io.clone(), location.files.removal_lock());
    let delay = location.delete_delay();
    location.io.spawn_detached(
        "delete-segment",
        async move {
            io.sleep(delay).await;
            for path in renamed {
                let _guard = removal_lock.lock().await;
                // Any remains are removed when the partition is next opened.
                if let Err(error) = io.disk().remove_file_gradually(&path).await
                    && error.kind() != io::ErrorKind::NotFound
                {
                    tracing::warn!(path = %path.display(), %error, "failed to remove a file of a deleted segment");
                }
            }
        }
        .boxed(),
    );
    Ok(())
}

impl<I: Io> LogLocation<I> {
    pub(super) fn path(&self, name: FileName) -> PathBuf {
        self.dir.join(name.to_string())
    }

    /// Syncs a file. A missing file is ignored.
    pub(super) async fn sync_file(&self, name: FileName) -> io::Result<()> {
        let _slot = match self.files.is_unsynced(self.number, name) {
            true => None,
            false => self.slot().await,
        };
        self.files.sync((self.number, &self.dir), name).await
    }

    async fn sync_dir(&self) -> io::Result<()> {
        let _slot = self.slot().await;
        self.io.disk().sync_dir(&self.dir).await
    }

    /// The metadata log takes none, so that no heartbeat or election waits for the partitions.
    pub(super) async fn slot(&self) -> Slot<'_> {
        match self.is_metadata {
            true => None,
            false => self.files.slot().await,
        }
    }

    /// Opens a file, and takes a slot unless it was open. So an append to an open segment waits
    /// for no other partition.
    pub(super) async fn open_in_slot(
        &self,
        name: FileName,
        mode: OpenMode,
    ) -> io::Result<(<I::Disk as Disk>::File, Slot<'_>)> {
        if let Some(file) = self.files.cached(self.number, name) {
            return Ok((file, None));
        }
        let opening = async {
            let slot = self.slot().await;
            Ok((self.open(name, mode).await?, slot))
        };
        Box::pin(opening).await
    }

    pub(super) async fn write(
        &self,
        name: FileName,
        at: u64,
        pieces: Vec<Bytes>,
    ) -> io::Result<()> {
        let (file, _slot) = self.open_in_slot(name, OpenMode::Create).await?;
        file.write_at(at, pieces).await?;
        self.files.on_written(self.number, name, file).await;
        Ok(())
    }

    pub(super) async fn open(
        &self,
        name: FileName,
        mode: OpenMode,
    ) -> io::Result<<I::Disk as Disk>::File> {
        self.files.get(self.number, &self.dir, name, mode).await
    }
}
