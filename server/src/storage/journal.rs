//! Drives a log directory's [`Journal`]: writes its frames, and performs the partitions' syncs,
//! token files and replays.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use ottla_core::{
    journal::{self, Entry, FrameWrite, JOURNAL_FILE, Job, Journal, PartitionId, Release, Token},
    log::{FileName, Listed},
    marks,
};
use ottla_io::{Disk, File, Io, OpenMode};
use tokio::sync::Notify;

use super::{directory::remove_if_exists, effect_executor::LogLocation};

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
}

struct State {
    machine: Journal,
    /// Wakes the task of each partition that has a token.
    wakeups: BTreeMap<PartitionId, Arc<Notify>>,
    /// The file's entries, while an unrestored partition keeps new ones out.
    scanned: Option<Arc<[Entry]>>,
    /// The number of completed frame writes, which outdate a scan.
    frames: u64,
    is_stopped: bool,
}

impl DirectoryJournal {
    pub(super) fn new(dir: &Path, bytes: u64) -> Self {
        Self {
            dir: dir.to_owned(),
            state: Mutex::new(State {
                machine: Journal::new(bytes),
                wakeups: BTreeMap::new(),
                scanned: None,
                frames: 0,
                is_stopped: false,
            }),
            frame_due: Notify::new(),
            frame_written: Notify::new(),
            scan_lock: tokio::sync::Mutex::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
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
            state.scanned = None;
        }
    }

    /// Writes frames until [`DirectoryJournal::stop`]. Then deletes the file, unless it is needed.
    pub(super) async fn write_frames<I: Io>(self: Arc<Self>, io: I) {
        let (mut file, mut is_failing) = (None, false);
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
            let written = self.write(io.disk(), &mut file, frame).await;
            if let (Err(error), false) = (&written, is_failing) {
                tracing::warn!(dir = %self.dir.display(), %error, "failed to write the journal; syncing segments instead");
            }
            is_failing = written.is_err();
            {
                let mut state = self.state();
                state.machine.on_frame_written(written.is_ok());
                (state.scanned, state.frames) = (None, state.frames + 1);
            }
            self.frame_written.notify_waiters();
        }
        let is_empty = self.state().machine.is_empty();
        if is_empty && let Err(error) = remove_if_exists(&io, &self.dir.join(JOURNAL_FILE)).await {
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
                let file = disk.open(&path, OpenMode::Create).await?;
                disk.sync_dir(&self.dir).await?;
                open_file.insert(file)
            }
        };
        file.write_durably(position, bytes).await
    }

    /// Ends [`DirectoryJournal::write_frames`]. Call this when all partitions are closed.
    pub(super) fn stop(&self) {
        self.state().is_stopped = true;
        self.frame_due.notify_one();
    }

    async fn entries(&self, disk: &impl Disk) -> io::Result<Arc<[Entry]>> {
        let _scan_guard = self.scan_lock.lock().await;
        let frames = match &*self.state() {
            State {
                scanned: Some(entries),
                ..
            } => return Ok(Arc::clone(entries)),
            state => state.frames,
        };
        let file = match disk.read(&self.dir.join(JOURNAL_FILE)).await {
            Err(error) if error.kind() == ErrorKind::NotFound => Bytes::new(),
            read => read?,
        };
        let entries: Arc<[Entry]> = journal::scan(&file).map_err(io::Error::other)?.into();
        let mut state = self.state();
        state.scanned = (state.frames == frames).then(|| Arc::clone(&entries));
        Ok(entries)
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
    /// See [`Journal::on_write`].
    pub(super) fn on_segment_write(&self, at: (i64, u64), pieces: Option<&[Bytes]>) {
        let mut state = self.journal.state();
        let wakeups = state.machine.on_write(self.number, at, pieces);
        let partitions = wakeups.partitions.iter();
        partitions
            .filter_map(|partition| state.wakeups.get(partition))
            .for_each(|wakeup| wakeup.notify_one());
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
        self.sync_segment(segment).await
    }

    async fn sync_segment(&self, segment: i64) -> io::Result<()> {
        let journal = &self.journal;
        (journal.state().machine).begin_segment_sync(self.number, segment);
        let synced = self.sync_file(FileName::Log(segment)).await;
        (journal.state().machine).end_segment_sync(self.number, segment, synced.is_ok());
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
        if let Job::Flush(segment) = job {
            return self.sync_segment(segment).await;
        }
        let (disk, token) = (self.io.disk(), Token::new(self.io.random_u64()));
        let path = self.dir.join(token.file_name());
        // A file that is left after an error has no entries. The next recovery removes it.
        let is_created = disk.open(&path, OpenMode::Create).await.is_ok();
        let synced = match is_created {
            true => disk.sync_dir(&self.dir).await,
            false => Ok(()),
        };
        let token = (is_created && synced.is_ok()).then_some(token);
        let mut state = self.journal.state();
        state.machine.on_acquired(self.number, token);
        state.wakeups.insert(self.number, wakeup);
        synced
    }

    /// See [`Journal::begin_release`].
    pub(super) fn begin_release(&self) -> Release {
        self.journal.state().machine.begin_release(self.number)
    }

    /// Makes the segment independent of the journal. An error means that a sync failed.
    pub(super) async fn release_journal(&self) -> io::Result<()> {
        match self.begin_release() {
            Release::Done => Ok(()),
            Release::Token { token, segment } => {
                if let Some(segment) = segment {
                    self.sync_segment(segment).await?;
                }
                self.remove_tokens(&[token]).await
            }
            Release::Replay => Err(io::Error::other("the journal has not been replayed")),
        }
    }

    /// Restores the segments from the journal, and releases it. `files` lists the directory.
    pub(super) async fn replay_journal(&self, files: &[Listed]) -> io::Result<()> {
        let names = files.iter().map(|file| &file.name);
        let tokens: Vec<Token> = names.filter_map(|name| Token::of_file(name)).collect();
        for &token in &tokens {
            let entries = self.journal.entries(self.io.disk()).await?;
            let mut segments = Vec::new();
            for write in journal::replay(&entries, token) {
                marks::JOURNAL_REPLAYED.reach();
                let name = FileName::Log(write.segment);
                match self.open(name, OpenMode::ReadWrite).await {
                    Ok(file) => file.write_at(write.position, write.pieces).await?,
                    // The operator has deleted the segment.
                    Err(error) if error.kind() == ErrorKind::NotFound => continue,
                    Err(error) => return Err(error),
                }
                segments.push(name);
            }
            segments.dedup();
            for name in segments {
                self.sync_file(name).await?;
            }
        }
        self.remove_tokens(&tokens).await
    }

    async fn remove_tokens(&self, tokens: &[Token]) -> io::Result<()> {
        for token in tokens {
            remove_if_exists(&self.io, &self.dir.join(token.file_name())).await?;
        }
        if !tokens.is_empty() {
            self.io.disk().sync_dir(&self.dir).await?;
        }
        self.journal.remove(self.number);
        Ok(())
    }
}
