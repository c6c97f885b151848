//! Moves partitions between this node's log directories while they serve requests (KIP-113).
//!
//! [`copying`] copies a partition in the background into a directory with Kafka's `-future` suffix.
//! That name lets the next start resume the move. [`switching`] pauses appends briefly, copies the
//! remainder, and renames the copy to the partition's name.
//! `docs/adr/0019-moves-between-directories.md` gives the order of the durable steps.

mod copying;
mod switching;

use std::{
    collections::BTreeMap,
    io, mem,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::FutureExt;
use ottla_core::{
    log::moving::{self, Copied, MOVE_MARKER_FILE, MoveMarker},
    partition::TopicPartition,
    replication::Throttle,
    time::Instant,
};
use ottla_io::{Disk, Io};
use tokio::sync::Notify;

use self::{copying::Mover, switching::with_timeout};
use super::{
    MoveError, Shared, Storage, Uuid, absolute,
    hosted_partition::HostedPartition,
    partition_dirs::{self, METADATA_TOPIC},
    recovery,
};

/// The pending moves.
#[derive(Default)]
pub(super) struct Moves {
    pending: Mutex<BTreeMap<TopicPartition, Arc<Move>>>,
    /// Held by the move that is copying. Moves run one at a time, as in Kafka: each finishes
    /// sooner, and fewer partitions use space on two disks.
    copy_lock: Arc<tokio::sync::Mutex<()>>,
    throttle: Arc<MoveThrottle>,
    /// Set at shutdown: no more moves start.
    is_stopped: AtomicBool,
}

/// The pending move of one partition.
pub(super) struct Move {
    /// The index of the target log directory.
    to: usize,
    state: Mutex<Progress>,
    /// Notified when the move is cancelled, and when the metadata shows the target directory.
    wakeup: Notify,
}

#[derive(Default)]
struct Progress {
    future_dir: Option<FutureDir>,
    copied: Copied,
    /// Abandoned future directories. They stay until a new one exists, so that a restart still
    /// finds the move.
    abandoned: Vec<PathBuf>,
    /// The target directory is being reported to the controller.
    is_reported: bool,
    /// The metadata shows the target directory.
    is_confirmed: bool,
    is_stopped: bool,
}

/// The future directory that is being filled.
#[derive(Clone, Debug)]
struct FutureDir {
    dir: PathBuf,
    id: Uuid,
    /// The partition's reopen count when the copy started. A reopen invalidates the copy.
    reopen_count: u64,
}

/// A replica that is being moved into a log directory.
#[derive(Clone, Debug)]
pub struct FutureReplica {
    /// The partition that is being moved.
    pub name: TopicPartition,
    /// The bytes of the log that are copied.
    pub bytes: u64,
    /// The number of offsets that are not copied yet.
    pub lag: i64,
}

/// A copy of a partition that was found at startup in another log directory.
pub(super) struct FoundCopy {
    pub(super) name: TopicPartition,
    /// The index of the copy's log directory.
    pub(super) directory: usize,
    pub(super) dir: PathBuf,
    /// Whether it is the target of a move that should resume.
    pub(super) should_resume: bool,
}

/// Enforces `replica.alter.log.dirs.io.max.bytes.per.second`.
#[derive(Default)]
struct MoveThrottle(Mutex<ThrottleState>);

#[derive(Default)]
struct ThrottleState {
    rate: Option<u64>,
    throttle: Throttle,
}

impl MoveThrottle {
    fn has_copied(&self, bytes: u64) {
        let mut state = self.lock();
        if state.rate.is_some() {
            state.throttle.moved(bytes);
        }
    }

    /// The delay before the next chunk may be copied.
    fn wait(&self, now: Instant) -> Duration {
        let mut state = self.lock();
        let Some(rate) = state.rate else {
            return Duration::ZERO;
        };
        state.throttle.wait(now, rate)
    }

    fn lock(&self) -> MutexGuard<'_, ThrottleState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Moves {
    /// The target directory of a partition's move, if it is being reported to the controller.
    pub(super) fn reported_target(&self, name: &TopicPartition) -> Option<usize> {
        let pending = self.of(name)?;
        let is_reported = pending.state().is_reported;
        is_reported.then_some(pending.to)
    }

    pub(super) fn is_pending(&self, name: &TopicPartition) -> bool {
        self.of(name).is_some()
    }

    fn of(&self, name: &TopicPartition) -> Option<Arc<Move>> {
        self.pending().get(name).cloned()
    }

    fn pending(&self) -> MutexGuard<'_, BTreeMap<TopicPartition, Arc<Move>>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Move {
    fn state(&self) -> MutexGuard<'_, Progress> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Abandons the copied data.
    fn abandon(&self) {
        let mut state = self.state();
        state.copied = Copied::default();
        let dir = state.future_dir.take().map(|future_dir| future_dir.dir);
        state.abandoned.extend(dir);
    }

    /// Ends the move, on cancellation or shutdown. Returns its future directories.
    fn end(&self) -> Vec<PathBuf> {
        let mut state = self.state();
        state.is_stopped = true;
        let future_dir = state.future_dir.take().map(|future_dir| future_dir.dir);
        let abandoned = mem::take(&mut state.abandoned);
        drop(state);
        self.wakeup.notify_one();
        abandoned.into_iter().chain(future_dir).collect()
    }
}

impl<I: Io> Storage<I> {
    /// Starts moving a partition to the log directory at `path`, while it serves requests. Naming
    /// its current directory cancels a move in progress. A replica that is not here yet will be
    /// created there.
    pub async fn move_to(&self, name: &TopicPartition, path: PathBuf) -> Result<(), MoveError> {
        let shared = &self.shared;
        if partition_dirs::future(name, Uuid::ZERO).is_none() {
            return Err(MoveError::NameTooLong);
        }
        let mut configured = shared.settings.log_dirs.iter();
        let path = configured
            .find(|it| absolute(it) == path)
            .cloned()
            .unwrap_or(path);
        let is_for_data = shared.settings.log_dirs.contains(&path);
        let mut directories = shared.directories.iter();
        let to = directories.position(|directory| directory.path == path);
        let to = match to.filter(|_| is_for_data) {
            Some(to) => to,
            None if self.offline_directories().contains(&path) => return Err(MoveError::Offline),
            None => return Err(MoveError::NoSuchDirectory),
        };
        let _partition_lock = shared.partition_locks.lock_partition(name).await;
        let replica = match self.get(name) {
            Some(replica) if name.topic.as_ref() != METADATA_TOPIC => replica,
            None if self.is_replica_offline(name) => return Err(MoveError::Offline),
            _ if shared.is_cordoned(to) => return Err(MoveError::Cordoned),
            _ => {
                shared.placement.prefer(name, to);
                return Err(MoveError::NotHere);
            }
        };
        // Cancelling a move adds nothing to the directory.
        if shared.is_cordoned(to) && replica.hosted.location().directory != to {
            return Err(MoveError::Cordoned);
        }
        if !replica.is_online() {
            return Err(MoveError::Offline);
        }
        if shared
            .moves
            .of(name)
            .is_some_and(|pending| pending.to == to)
        {
            return Ok(());
        }
        shared.end_move(name).await;
        if replica.hosted.location().directory == to {
            return Ok(());
        }
        if !self.offline_directories().is_empty() {
            // An offline directory may hold a copy from an earlier move.
            return Err(MoveError::Offline);
        }
        shared.begin_move(replica.hosted, to, Vec::new());
        Ok(())
    }

    /// Sets the limit in bytes per second for moves between log directories. `None` is unlimited.
    pub fn limit_moves(&self, rate: Option<u64>) {
        self.shared.moves.throttle.lock().rate = rate;
    }

    /// Whether a partition is being moved, and `before`, its directory in the metadata, is the
    /// source or the target of that move.
    pub(crate) fn is_moving_from(&self, name: &TopicPartition, before: Uuid) -> bool {
        let pending = self.shared.moves.of(name);
        pending.is_some_and(|pending| {
            pending.state().is_reported || self.shared.directories[pending.to].id == before
        })
    }

    /// Lets a move proceed if the metadata assigns the replica to its target. Metadata without
    /// directory assignments also counts, because nothing relies on it.
    pub(crate) fn confirm_move_target(&self, name: &TopicPartition, directory: Uuid) {
        if let Some(pending) = self.shared.moves.of(name) {
            let to = self.shared.directories[pending.to].id;
            let is_confirmed = directory == to || directory == Uuid::MIGRATING_DIR;
            let mut state = pending.state();
            // An assignment left by a failed attempt does not count: it is being reverted.
            state.is_confirmed = state.is_reported && is_confirmed;
            if state.is_confirmed {
                pending.wakeup.notify_one();
            }
        }
    }
}

impl<I: Io> Shared<I> {
    /// The future replicas in a log directory.
    pub(super) fn futures(&self, directory: usize) -> Vec<FutureReplica> {
        let pending = self.moves.pending().clone().into_iter();
        let futures = pending.filter_map(|(name, pending)| {
            if pending.to != directory {
                return None;
            }
            let hosted = Arc::clone(&self.partitions().get(&name)?.hosted);
            let state = hosted.state();
            let log = state.partition()?.log();
            let (bytes, upto) = pending.state().copied.progress(log);
            let lag = log.log_end() - upto;
            Some(FutureReplica { name, bytes, lag })
        });
        futures.collect()
    }

    /// Starts a move. `abandoned` lists the directories of earlier copies.
    fn begin_move(&self, hosted: Arc<HostedPartition<I>>, to: usize, abandoned: Vec<PathBuf>) {
        if self.moves.is_stopped.load(Ordering::Acquire) {
            return;
        }
        let state = Progress {
            abandoned,
            ..Progress::default()
        };
        let pending = Arc::new(Move {
            to,
            state: Mutex::new(state),
            wakeup: Notify::new(),
        });
        let name = hosted.name.clone();
        self.moves.pending().insert(name, Arc::clone(&pending));
        let mover = Mover {
            storage: Weak::clone(&self.me),
            hosted,
            pending,
            copy_lock: Arc::clone(&self.moves.copy_lock),
            throttle: Arc::clone(&self.moves.throttle),
        };
        self.io
            .spawn_detached("move-partition", mover.run().boxed());
    }

    /// Stops copying and rejects new moves. The next start resumes the stopped ones.
    pub(super) async fn stop_moves(&self) {
        self.moves.is_stopped.store(true, Ordering::Release);
        let pending = mem::take(&mut *self.moves.pending());
        for one in pending.values() {
            // The future directories stay.
            one.end();
        }
        drop(self.moves.copy_lock.lock().await);
        for (name, one) in pending {
            self.directories[one.to].forget(&name);
        }
    }

    /// Cancels a partition's move, if any. The caller holds the partition's lock.
    pub(super) async fn end_move(&self, name: &TopicPartition) {
        let Some(pending) = self.moves.pending().remove(name) else {
            return;
        };
        self.directories[pending.to].forget(name);
        for dir in pending.end() {
            self.delete_copy(&dir).await;
        }
        // The target directory may already have been reported to the controller.
        self.outbox.placing.mark_dirty(name);
    }

    /// Resolves a move that was interrupted between its two renames, which leaves the partition in
    /// two directories. Returns the directory with the valid log, and the other copy.
    pub(super) async fn holder(
        &self,
        name: &TopicPartition,
        directories: [usize; 2],
    ) -> Option<(usize, FoundCopy)> {
        let [one, other] =
            directories.map(|index| self.directories[index].path.join(name.to_string()));
        let mut markers = [None; 2];
        for (marker, dir) in markers.iter_mut().zip([&one, &other]) {
            let read = recovery::read_identity(&self.io, &dir.join(MOVE_MARKER_FILE)).await;
            *marker = MoveMarker::parse(&read.ok()?);
        }
        let holder = moving::holder(markers)?;
        let copy = FoundCopy {
            name: name.clone(),
            directory: directories[1 - holder],
            dir: if holder == 0 { other } else { one },
            should_resume: false,
        };
        Some((directories[holder], copy))
    }

    /// Resumes the moves that the last stop interrupted. Each restarts its copy, because it is
    /// unknown how much of it is durable.
    pub(super) async fn resume_moves(&self, copies: Vec<FoundCopy>) {
        for copy in copies {
            let FoundCopy {
                name,
                directory,
                dir,
                should_resume,
            } = copy;
            let hosted = self.partitions().get(&name).map(|p| Arc::clone(&p.hosted));
            let is_in_progress = self.moves.of(&name).is_some();
            match hosted {
                Some(hosted)
                    if should_resume
                        && !is_in_progress
                        && hosted.location().directory != directory =>
                {
                    self.begin_move(hosted, directory, vec![dir]);
                }
                // While the partition is offline, either copy may still be needed.
                Some(hosted) if !should_resume && hosted.state().partition().is_none() => {}
                Some(_) => self.delete_copy(&dir).await,
                None if self.offline.has(&name)
                    || self.offline.mark_offline_if_any_dir_is(&name) => {}
                // The source disk may have been replaced. Keep the copied data for the operator.
                None => {
                    if let Err(error) = self.rename_as_stray(&dir).await {
                        tracing::warn!(dir = %dir.display(), %error, "failed to rename a future replica as stray");
                    }
                }
            }
        }
    }

    /// Ensures that no other log directory has a directory with this partition's name. A failed
    /// switch can leave one.
    async fn clear_name(&self, name: &TopicPartition, here: usize) -> io::Result<()> {
        for (index, directory) in self.directories.iter().enumerate() {
            let dir = directory.path.join(name.to_string());
            if index == here || !exists(&self.io, &dir).await? {
                continue;
            }
            match read_marker(&self.io, &dir).await? {
                Some(marker) if !marker.went_on => self.discard(&dir, Duration::ZERO).await?,
                // The origin of this directory is unknown.
                _ => self.rename_as_stray(&dir).await?,
            }
        }
        Ok(())
    }

    /// Deletes an unusable copy. The wait is bounded, because the metadata publisher or a shutdown
    /// may be blocked on it.
    async fn delete_copy(&self, dir: &Path) {
        match with_timeout(&self.io, self.discard(dir, Duration::ZERO)).await {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(dir = %dir.display(), %error, "failed to delete an abandoned future replica");
            }
            _ => {}
        }
    }
}

async fn exists<I: Io>(io: &I, path: &Path) -> io::Result<bool> {
    match io.disk().metadata(path).await {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Reads the marker of the last move that involved this directory.
async fn read_marker<I: Io>(io: &I, dir: &Path) -> io::Result<Option<MoveMarker>> {
    match io.disk().read(&dir.join(MOVE_MARKER_FILE)).await {
        Ok(contents) => Ok(MoveMarker::parse(&contents)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Marks this directory as the active copy, before anything is written to it. Another directory may
/// have the partition's name too, and the next start could choose either.
pub(super) async fn ensure_marked_active<I: Io>(io: &I, dir: &Path) -> io::Result<()> {
    match read_marker(io, dir).await? {
        Some(marker) if !marker.went_on => mark_active(io, dir, marker.id).await,
        _ => Ok(()),
    }
}

async fn mark_active<I: Io>(io: &I, dir: &Path, id: Uuid) -> io::Result<()> {
    let marker = MoveMarker { id, went_on: true };
    io.disk()
        .replace(&dir.join(MOVE_MARKER_FILE), marker.format())
        .await
}
