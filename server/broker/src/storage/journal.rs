//! Drives a log directory's [`Journal`]: writes its frames, and performs the partitions' syncs,
//! token files and replays.

mod guard;
mod offline;
mod replay;

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
pub use ottla_core::journal::offline::JournalRecovery;
use ottla_core::{
    journal::{
        Contents, FrameWrite, GUARD_DIR, JOURNAL_FILE, Job, Journal, PartitionId, RELEASED_FILE,
        Release, Token,
        background::{BackgroundPace, Work},
        guard::Guard,
        recovery::{FileOp, Replayer, Step},
    },
    log::{FileName, Listed},
    marks,
};
use ottla_io::{Disk, File, Io, OpenMode};
use tokio::sync::Notify;

pub use self::offline::{accept_lost_tail, recover_journal};
use super::{
    directory::{META_PROPERTIES, remove_if_exists},
    effect_executor::LogLocation,
};

/// Voids what the journal has under the name of `dir`. The caller syncs that directory.
pub(super) async fn mark_released(disk: &impl Disk, dir: &Path) -> io::Result<()> {
    let path = dir.join(RELEASED_FILE);
    disk.open(&path, OpenMode::Create).await.map(drop)
}

fn name_of(dir: &Path) -> &str {
    dir.file_name()
        .and_then(|it| it.to_str())
        .unwrap_or_default()
}

fn wake(wakeups: &BTreeMap<PartitionId, Arc<Notify>>, partitions: &[PartitionId]) {
    let wakeups = partitions.iter().filter_map(|it| wakeups.get(it));
    wakeups.for_each(|it| it.notify_one());
}

/// The journal of one log directory.
pub(super) struct DirectoryJournal {
    dir: PathBuf,
    state: Mutex<State>,
    /// Wakes [`DirectoryJournal::write_frames`].
    frame_due: Notify,
    /// Wakes the syncs that wait for a frame.
    frame_written: Notify,
    /// Held during a scan, so that partitions that recover together share one.
    scan_lock: tokio::sync::Mutex<()>,
    /// The result of [`guard::create`], once this process's file and its guard are durable.
    created: tokio::sync::OnceCell<u64>,
    /// Set at shutdown, when no producer waits for a sync.
    have_appends_ended: AtomicBool,
}

struct State {
    machine: Journal,
    background: BackgroundPace,
    /// Wakes the task of each partition that has a token.
    wakeups: BTreeMap<PartitionId, Arc<Notify>>,
    is_stopped: bool,
    guard: Guard,
    has_create_failed: bool,
}

impl DirectoryJournal {
    /// `properties` is the contents of `meta.properties`.
    pub(super) fn new(dir: &Path, bytes: u64, properties: &[u8]) -> Self {
        Self {
            dir: dir.to_owned(),
            state: Mutex::new(State {
                machine: Journal::new(bytes),
                background: BackgroundPace::default(),
                wakeups: BTreeMap::new(),
                is_stopped: false,
                guard: Guard::new(properties),
                has_create_failed: false,
            }),
            frame_due: Notify::new(),
            frame_written: Notify::new(),
            scan_lock: tokio::sync::Mutex::default(),
            created: tokio::sync::OnceCell::new(),
            have_appends_ended: AtomicBool::new(false),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Looks for what the previous process has left. Returns whether it needed the journal.
    pub(super) async fn inspect(&self, disk: &impl Disk) -> io::Result<bool> {
        let entries = disk.list(&self.dir).await?;
        let has = |name: &str| entries.iter().any(|it| it.name == name);
        (self.state().guard).on_listed(has(GUARD_DIR), has(JOURNAL_FILE));
        Ok(has(GUARD_DIR))
    }

    /// Warns if the journal was bypassed. Called when the partitions are recovered.
    pub(super) async fn on_recovered(&self, disk: &impl Disk) {
        if self.state().guard.is_unexplained() {
            tracing::warn!(
                dir = %self.dir.display(),
                "a journal was in use, but no partition refers to it. That is harmless after `ottla storage recover`, or if the broker crashed while it created or deleted the journal; if files were removed or Kafka has run here since a crash, acknowledged records may be lost"
            );
        }
        if self.state().guard.on_recovered() {
            _ = disk.create_dir_all(&self.dir.join(GUARD_DIR)).await;
        }
    }

    /// Whether the guard exists, in which case the directory is not clean.
    pub(super) fn is_guarded(&self) -> bool {
        self.state().guard.may_exist()
    }

    /// Begins the replay of the partition with these files.
    pub(super) fn replayer<'a>(&self, dir: &'a Path, files: &'a [Listed]) -> Replayer<'a> {
        let mut state = self.state();
        let replayer = Replayer::new(name_of(dir), files, state.guard.is_whole());
        if replayer.has_tokens() {
            state.guard.on_token_found();
        }
        replayer
    }

    /// Whether this process's file exists, or could be created now.
    async fn ensure_created<I: Io>(&self, io: &I) -> bool {
        let created = self.created.get_or_try_init(|| self.create(io)).await;
        if let Err(error) = &created
            && !std::mem::replace(&mut self.state().has_create_failed, true)
        {
            tracing::warn!(dir = %self.dir.display(), %error, "failed to create the journal; syncing segments instead");
        }
        created.is_ok()
    }

    /// Replaces the previous process's file, which no partition needs any more.
    async fn create<I: Io>(&self, io: &I) -> io::Result<u64> {
        let disk = io.disk();
        self.state().guard.begin_create();
        let plain_len = guard::create(disk, &self.dir).await?;
        self.state().guard.on_created();
        let file = disk
            .open(&self.dir.join(JOURNAL_FILE), OpenMode::Create)
            .await?;
        file.truncate(0).await?;
        let contents = self.state().machine.begin_file(io.random_u64());
        file.write_durably(0, contents).await?;
        self.state().machine.forget_scan();
        disk.sync_dir(&self.dir).await?;
        Ok(plain_len)
    }

    async fn delete<I: Io>(
        &self,
        io: &I,
        properties: Option<<I::Disk as Disk>::File>,
    ) -> io::Result<()> {
        remove_if_exists(io, &self.dir.join(JOURNAL_FILE)).await?;
        if self.is_guarded() {
            let created = properties.zip(self.created.get().copied());
            guard::remove(io.disk(), &self.dir, created).await?;
        }
        self.state().guard.on_deleted();
        Ok(())
    }

    /// See [`Journal::mark_lost`].
    pub(super) fn mark_lost(&self, partition: PartitionId) {
        self.state().machine.mark_lost(partition);
    }

    /// See [`Journal::is_lost`].
    pub(super) fn is_lost(&self, partition: PartitionId) -> bool {
        self.state().machine.is_lost(partition)
    }

    /// See [`Journal::hold`].
    pub(super) fn hold(&self, partition: PartitionId) {
        self.state().machine.hold(partition);
    }

    /// See [`Journal::remove`].
    pub(super) fn remove(&self, partition: PartitionId) {
        let mut state = self.state();
        state.machine.remove(partition);
        state.wakeups.remove(&partition);
        if state.machine.is_empty() {
            state.machine.forget_scan();
        }
    }

    /// Writes frames until [`DirectoryJournal::stop`]. Then deletes the file, unless it is needed.
    pub(super) async fn write_frames<I: Io>(self: Arc<Self>, io: I) {
        let (mut file, mut properties, mut is_failing) = (None, None, false);
        loop {
            // Let the other partitions of a request add their entries to this frame.
            tokio::task::yield_now().await;
            let (frame, is_stopped) = {
                let mut state = self.state();
                (state.machine.take_frame(), state.is_stopped)
            };
            let Some(frame) = frame else {
                if is_stopped {
                    break;
                }
                self.frame_due.notified().await;
                continue;
            };
            crate::buggify::pause!(io, LATE_JOURNAL_FRAME);
            if file.is_none() {
                let path = self.dir.join(META_PROPERTIES);
                properties = io.disk().open(&path, OpenMode::ReadWrite).await.ok();
            }
            let started = io.now().monotonic;
            let written = self.write(io.disk(), &mut file, frame).await;
            (self.state().background).on_journal_write(io.now().monotonic, started);
            if let (Err(error), false) = (&written, is_failing) {
                tracing::warn!(dir = %self.dir.display(), %error, "failed to write the journal; syncing segments instead");
            }
            is_failing = written.is_err();
            self.state().machine.on_frame_written(written.is_ok());
            self.frame_written.notify_waiters();
        }
        let is_needed = self.state().machine.has_tokens();
        if !is_needed && let Err(error) = self.delete(&io, properties).await {
            tracing::warn!(dir = %self.dir.display(), %error, "failed to delete the empty journal");
        }
    }

    async fn write<D: Disk>(
        &self,
        disk: &D,
        open_file: &mut Option<D::File>,
        FrameWrite { position, bytes }: FrameWrite,
    ) -> io::Result<()> {
        let file = match open_file {
            Some(file) => file,
            None => {
                let path = self.dir.join(JOURNAL_FILE);
                open_file.insert(disk.open(&path, OpenMode::ReadWrite).await?)
            }
        };
        file.write_durably(position, bytes).await
    }

    /// Lets the syncs of closing partitions share one sync of the file system.
    pub(super) fn end_appends(&self) {
        self.have_appends_ended.store(true, Ordering::Relaxed);
    }

    /// Ends [`DirectoryJournal::write_frames`]. Call this when all partitions are closed.
    pub(super) fn stop(&self) {
        self.state().is_stopped = true;
        self.frame_due.notify_one();
    }

    /// Reads the file for an unrestored partition, during which at most two more frames are due.
    pub(super) async fn contents(&self, disk: &impl Disk) -> io::Result<Arc<Contents>> {
        let _scan_guard = self.scan_lock.lock().await;
        loop {
            let start = match self.state().machine.scanned() {
                Ok(contents) => return Ok(contents),
                Err(start) => start,
            };
            let contents = replay::read(disk, &self.dir).await?;
            self.state().machine.on_scanned(start, contents);
        }
    }

    /// Waits for the frames that cover a partition's writes. Returns false if they do not.
    async fn wait(&self, partition: PartitionId, segment: i64) -> bool {
        let Some(wait) = self.state().machine.begin_wait(partition, segment) else {
            return false;
        };
        loop {
            let written = self.frame_written.notified();
            let (result, is_due) = {
                let state = self.state();
                (state.machine.end_wait(wait), state.machine.has_due_frame())
            };
            if let Some(is_durable) = result {
                return is_durable;
            }
            if is_due {
                self.frame_due.notify_one();
            }
            written.await;
        }
    }
}

impl<I: Io> LogLocation<I> {
    pub(super) fn released(&self) -> MutexGuard<'_, Option<Token>> {
        self.released.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Compares a directory that was moved by hand with the journal that it has left.
    pub(super) async fn check_former_journal(&self, former: &DirectoryJournal) -> io::Result<()> {
        let (disk, files) = (
            self.io.disk(),
            super::recovery::list(&self.io, &self.dir).await?,
        );
        let contents = former.contents(disk).await?;
        if let Some(token) = former
            .replayer(&self.dir, &files)
            .evidence_of_loss(&contents)
        {
            disk.open(&self.dir.join(token.file_name()), OpenMode::Create)
                .await?;
            disk.sync_dir(&self.dir).await?;
        }
        Ok(())
    }

    /// See [`Journal::on_write`].
    pub(super) fn on_segment_write(&self, at: (i64, u64), len: u64, pieces: Option<&[Bytes]>) {
        let mut state = self.journal.state();
        state.background.on_append(len);
        self.enter(&mut state, at, pieces);
    }

    /// Adds an append to the journal and the tail instead of its segment. Returns whether it did.
    pub(super) async fn gather(&self, at: (i64, u64), pieces: &[Bytes]) -> io::Result<bool> {
        let is_wanted = {
            let machine = &self.journal.state().machine;
            machine.covers(self.number, at.0)
                && (machine.is_crowded() || crate::buggify::EARLY_GATHERING.is_forced())
        };
        let len = pieces.iter().map(Bytes::len).sum();
        if !is_wanted || !self.make_room_in_tail(at, len).await? {
            return Ok(false);
        }
        let mut state = self.journal.state();
        if !state.machine.covers(self.number, at.0) {
            return Ok(false);
        }
        self.enter(&mut state, at, Some(pieces));
        if !state.machine.covers(self.number, at.0) {
            return Ok(false);
        }
        state.background.on_append(len as u64);
        drop(state);
        marks::APPEND_GATHERED.reach();
        self.active.tail().push(at, pieces);
        Ok(true)
    }

    fn enter(&self, state: &mut State, at: (i64, u64), pieces: Option<&[Bytes]>) {
        let wakeups = state.machine.on_write(self.number, at, pieces);
        wake(&state.wakeups, &wakeups.partitions);
        if wakeups.writer {
            self.journal.frame_due.notify_one();
        }
    }

    /// Makes the completed writes to a segment durable, in the journal if possible.
    pub(super) async fn sync_appends(&self, segment: i64) -> io::Result<()> {
        if self.journal.wait(self.number, segment).await {
            marks::SYNCED_IN_JOURNAL.reach();
            return Ok(());
        }
        self.expect_appends();
        let _only_sync = self.active.sync_lock.lock().await;
        if self.journal.state().machine.is_held(self.number) {
            return Err(io::Error::other("an earlier sync of the segment failed"));
        }
        self.sync_segment(segment).await
    }

    /// See [`BackgroundPace::delay`].
    pub(super) fn background_delay(&self, work: Work, bytes: usize) -> Duration {
        (self.journal.state().background).delay(self.io.now().monotonic, work, bytes as u64)
    }

    /// Waits for the [`LogLocation::background_delay`].
    pub(super) async fn pace_background(&self, work: Work, bytes: usize) {
        let delay = self.background_delay(work, bytes);
        if !delay.is_zero() {
            self.io.sleep(delay).await;
        }
    }

    /// See [`Disk::expect_appends`].
    pub(super) fn expect_appends(&self) {
        // The metadata log is never idle, and must not keep the creation of many partitions from
        // sharing one sync.
        if !self.is_metadata && !self.journal.have_appends_ended.load(Ordering::Relaxed) {
            self.io.disk().expect_appends();
        }
    }

    /// Syncs a segment's own file.
    pub(super) async fn sync_segment(&self, segment: i64) -> io::Result<()> {
        (self.journal.state().machine).begin_segment_sync(self.number, segment);
        self.finish_segment_sync(segment).await
    }

    async fn finish_segment_sync(&self, segment: i64) -> io::Result<()> {
        let synced = match self.write_tail().await {
            Ok(()) => self.sync_file(FileName::Log(segment)).await,
            failed => failed,
        };
        let state = &mut *self.journal.state();
        (state.machine).end_segment_sync(self.number, segment, synced.is_ok());
        wake(&state.wakeups, state.machine.next_flushes());
        synced
    }

    /// See [`Journal::next_job`].
    pub(super) fn next_journal_job(&self) -> Option<Job> {
        self.journal.state().machine.next_job(self.number)
    }

    /// Performs a job. `wakeup` wakes the partition's task. An error means that a sync failed.
    pub(super) async fn perform_journal_job(
        &self,
        job: Job,
        wakeup: Arc<Notify>,
    ) -> io::Result<()> {
        match job {
            Job::Acquire => self.acquire_token(wakeup).await,
            Job::WriteTail => self.write_tail().await,
            Job::Flush(segment) => {
                let _only_sync = self.active.sync_lock.lock().await;
                self.journal.state().machine.begin_flush(self.number);
                self.finish_segment_sync(segment).await
            }
        }
    }

    async fn acquire_token(&self, wakeup: Arc<Notify>) -> io::Result<()> {
        debug_assert!(self.active.tail().is_empty(), "a tail outlived its token");
        self.active.reset();
        let (disk, journal) = (self.io.disk(), &self.journal);
        let has_journal = Box::pin(journal.ensure_created(&self.io)).await;
        let _slot = self.slot().await;
        let token = journal.state().machine.issue_token();
        let path = self.dir.join(token.file_name());
        let is_created = has_journal && disk.open(&path, OpenMode::Create).await.is_ok();
        if is_created {
            // The token is valid without its copy.
            let copy = self.dir.join(token.copy_name());
            let released = Token::released_name(*self.released());
            if disk.rename(&self.dir.join(released), &copy).await.is_err() {
                _ = disk.open(&copy, OpenMode::Create).await;
            }
        }
        let synced = match is_created {
            true => disk.sync_dir(&self.dir).await,
            false => Ok(()),
        };
        let token = (is_created && synced.is_ok()).then_some(token);
        let mut state = self.journal.state();
        state.machine.on_acquired(self.number, token);
        state
            .machine
            .name_directory(self.number, name_of(&self.dir));
        if synced.is_err() {
            // The token file must not outlast the journal.
            state.machine.hold(self.number);
        }
        state.wakeups.insert(self.number, wakeup);
        synced
    }

    /// See [`Journal::begin_release`].
    pub(super) fn begin_release(&self) -> Release {
        self.journal.state().machine.begin_release(self.number)
    }

    /// Makes the segment independent of the journal. An error means that a sync failed.
    pub(super) async fn release_journal(&self) -> io::Result<()> {
        match self.begin_release().steps() {
            Some(steps) => self.perform_journal_steps(steps).await,
            None => Err(io::Error::other("the journal has not been replayed")),
        }
    }

    /// Performs a release or a replay. An error means that a sync failed.
    pub(super) async fn perform_journal_steps(&self, steps: Vec<Step>) -> io::Result<()> {
        for step in steps {
            match step {
                Step::SyncSegment(segment) => self.sync_segment(segment).await?,
                Step::File(op) => {
                    let _slot = self.slot().await;
                    if let FileOp::Release(_, token) = op {
                        *self.released() = token;
                    }
                    replay::perform(&self.io, &self.dir, op).await?;
                }
                Step::Leave => self.journal.remove(self.number),
            }
        }
        Ok(())
    }
}
