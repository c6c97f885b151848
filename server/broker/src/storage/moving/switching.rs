//! Switches a partition to its copy in the target directory. Appends are paused meanwhile.

use std::{
    future::Future,
    io,
    path::Path,
    sync::{Arc, atomic::Ordering},
};

use ottla_core::{limits::MOVE_WRITE_PAUSE_MAX, partition::Input, replica::CheckpointedState};
use ottla_io::{Disk, Io};

use super::{
    FutureDir,
    copying::{AttemptError, Mover},
    mark_active,
};
use crate::storage::{Shared, Uuid, checkpoints::CheckpointFiles, effect_executor::LogLocation};

impl<I: Io> Mover<I> {
    /// Copies the remainder, and makes the copy the partition's log.
    pub(super) async fn switch(&self) -> Result<(), AttemptError> {
        let shared = self.storage.upgrade().ok_or(AttemptError::Cancelled)?;
        let name = &self.hosted.name;
        let to = &shared.directories[self.pending.to];
        // Checkpoint the log start offset in the target before the copy gets the partition's name.
        let log_state = self.hosted.state().replica.log_state();
        to.unopened().insert(name.clone(), log_state);
        shared
            .checkpoint(self.pending.to, CheckpointFiles::All)
            .await?;
        {
            let _partition_lock = shared.partition_locks.lock_partition(name).await;
            if shared.closed.load(Ordering::Acquire) || self.is_stopped() {
                to.forget(name);
                return Err(AttemptError::Cancelled);
            }
            let future_dir = self
                .pending
                .state()
                .future_dir
                .clone()
                .ok_or(AttemptError::Cancelled)?;
            self.switch_to(&shared, &future_dir, log_state).await?;
            shared.moves.pending().remove(name);
        }
        // A running checkpoint writer may have listed the partitions before this one arrived.
        let _checkpoint_guard = to.checkpoint_lock.lock().await;
        to.unopened().remove(name);
        tracing::info!(partition = %name, directory = %to.path.display(), "moved the partition to another log directory");
        Ok(())
    }

    async fn switch_to(
        &self,
        shared: &Shared<I>,
        future_dir: &FutureDir,
        log_state: CheckpointedState,
    ) -> Result<(), AttemptError> {
        let (io, name) = (&shared.io, &self.hosted.name);
        let from = self.hosted.location();
        let (before, to) = (
            &shared.directories[from.directory],
            &shared.directories[self.pending.to],
        );
        // From here on, DeleteRecords waits until it can checkpoint in the partition's final
        // directory.
        let checkpoint_lock = io.timeout(MOVE_WRITE_PAUSE_MAX, before.checkpoint_lock.lock());
        let Some(_checkpoint_guard) = checkpoint_lock.await else {
            return Err(AttemptError::retry(
                "timed out waiting for a checkpoint write",
            ));
        };
        let pause_guard = self.hosted.pause_writes(future_dir.reopen_count);
        let Some(pause_guard) = io
            .timeout(MOVE_WRITE_PAUSE_MAX, pause_guard)
            .await
            .flatten()
        else {
            self.hosted.take_pause_request();
            // Let the effects that were queued meanwhile start.
            self.hosted.wakeup.notify_one();
            return Err(AttemptError::retry(
                "failed to pause writes to the partition",
            ));
        };
        if self.hosted.state().replica.log_state().log_start != log_state.log_start {
            return Err(AttemptError::retry(
                "the log start offset changed during the move",
            ));
        }
        let rest = self.copy_rest(&from, &future_dir.dir);
        match io.timeout(MOVE_WRITE_PAUSE_MAX, rest).await {
            Some(Ok(())) => {}
            Some(Err(AttemptError::Retry(error))) => return Err(AttemptError::Restart(error)),
            Some(Err(error)) => return Err(error),
            None => return Err(AttemptError::TimedOut),
        }
        let dir = to.path.join(name.to_string());
        let renamed = async {
            io.disk().rename(&future_dir.dir, &dir).await?;
            io.disk().sync_dir(&to.path).await
        };
        if let Err(error) = with_timeout(io, renamed).await {
            self.mark_active_or_reopen(&from.dir, future_dir.id).await;
            return Err(AttemptError::Restart(error));
        }
        let location = LogLocation {
            number: shared.next_number.fetch_add(1, Ordering::Relaxed),
            dir: dir.clone(),
            anchor_advanced: Arc::clone(&to.anchor_advanced),
            journal: Arc::clone(&to.journal),
            released: Arc::default(),
            active: Arc::default(),
            directory: self.pending.to,
            ..LogLocation::clone(&from)
        };
        // A reader that finds a file missing retries at the new location.
        self.hosted.set_location(location, log_state);
        if let Some(entry) = shared.partitions().get_mut(name) {
            entry.directory = self.pending.to;
            entry.counted = to.count_partition();
        }
        before.stale().insert(name.clone());
        shared.files.forget_all(from.number);
        let removed = shared.discard(&from.dir, from.delete_delay());
        if let Err(error) = with_timeout(io, removed).await {
            tracing::error!(dir = %from.dir.display(), %error, "failed to delete the source directory of a moved partition");
            self.mark_active_or_reopen(&dir, future_dir.id).await;
        }
        drop(pause_guard);
        Ok(())
    }

    /// Marks the directory in which the log continues, because both may have the partition's name
    /// after a power loss. If that fails, the partition goes offline. Reopening it writes the
    /// marker before anything else.
    async fn mark_active_or_reopen(&self, dir: &Path, id: Uuid) {
        let marked = mark_active(&self.hosted.io, dir, id);
        if let Err(error) = with_timeout(&self.hosted.io, marked).await {
            tracing::error!(
                partition = %self.hosted.name, dir = %dir.display(), %error,
                "failed to write to both log directories of a move; taking the partition offline and reopening it"
            );
            self.hosted.send(Input::SyncFailed);
        }
    }
}

/// Runs I/O that blocks other work, with a timeout. After a timeout the I/O may still complete.
pub(super) async fn with_timeout<I: Io>(
    io: &I,
    work: impl Future<Output = io::Result<()>> + Send,
) -> io::Result<()> {
    let done = io.timeout(MOVE_WRITE_PAUSE_MAX, work).await;
    done.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()))
}
