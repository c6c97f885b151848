//! The task of one partition: it performs the actions of the [`Replica`](replica::Replica),
//! executes the partition's effects and reports their results.

use std::{
    future::Future,
    io,
    pin::{Pin, pin},
    sync::{Arc, Weak},
};

use futures_util::future::{Either, select};
use ottla_core::{
    partition::{EffectId, FlushPolicy, Input, PartitionConfig},
    replica::{self, Action, CheckpointedState},
    time::Instant,
};
use ottla_io::Io;

use super::{
    Shared,
    effect_executor::{AppendPath, Done, EffectExecutor, LogLocation},
    hosted_partition::HostedPartition,
    log_location::PauseRequest,
    recovery,
};
use crate::buggify;

/// What woke the task.
enum Event {
    Done(Done),
    Wakeup,
    Timer,
}

/// Runs until the partition is closed, deleted or dropped. Rare steps are boxed, because every
/// replica holds this future.
pub(super) async fn run<I: Io>(hosted: Arc<HostedPartition<I>>, storage: Weak<Shared<I>>) {
    let mut executor = EffectExecutor::new(Arc::clone(&hosted.wakeup));
    let mut location = hosted.location();
    let mut timer: Option<(Instant, _)> = None;
    loop {
        let (action, due) = next_action(&hosted, &mut executor, &location);
        if timer.as_ref().map(|(at, _)| *at) != due {
            timer = due.map(|at| (at, Box::pin(hosted.io.sleep_until(at))));
        }
        match action {
            Action::Run => match wait(&hosted, &mut executor, &mut timer).await {
                Event::Wakeup => {}
                Event::Timer => {
                    hosted.send(Input::Timer);
                }
                Event::Done(done) => {
                    buggify::pause!(hosted.io, LATE_DISK_COMPLETION);
                    report(&hosted, &mut executor, done).await;
                }
            },
            Action::Pause => {
                Box::pin(pause(&hosted)).await;
                location = hosted.location();
            }
            Action::Drain => executor.drain().await,
            Action::LowerCheckpoint => {
                if !Box::pin(lower_checkpoint(&hosted, &storage)).await {
                    hosted.step(replica::Input::CheckpointFailed);
                }
            }
            Action::Open { log_state, config } => {
                Box::pin(open(&hosted, log_state, *config)).await;
                // An empty follower must get its producer state before the leader deletes more.
                if let Some(remote) = storage.upgrade().and_then(|it| it.remote.get().cloned()) {
                    remote.wakeup.notify_one();
                }
            }
            Action::BackOff => {
                // A wake-up, such as for a deletion, ends the back-off early.
                wait(&hosted, &mut executor, &mut timer).await;
                hosted.step(replica::Input::BackOffEnded);
            }
            Action::Stop => break,
        }
    }
    executor.drain().await;
    // A stray directory is kept, so its segments must be complete.
    // After an error, the next start replays the journal.
    let _ = Box::pin(location.release_journal()).await;
    if hosted.state().replica.is_deleted() {
        location.journal.remove(location.number);
    }
}

/// Starts the queued effects, and returns the replica's next action and timer.
fn next_action<I: Io>(
    hosted: &HostedPartition<I>,
    executor: &mut EffectExecutor,
    location: &Arc<LogLocation<I>>,
) -> (Action, Option<Instant>) {
    let mut state = hosted.state();
    if state.replica.is_pause_requested() {
        // Started effects continue: a sync may still be queued after the running one.
        executor.prepare_pause(location);
    } else if !state.replica.is_stopped() {
        let is_synced = state.replica.config().flush == FlushPolicy::Synced;
        let path = match state.partition() {
            _ if !is_synced || location.is_metadata => AppendPath::Segment,
            Some(partition) if partition.may_gather_writes() => AppendPath::Gathered,
            _ => AppendPath::Journaled,
        };
        executor.fill(location, &mut state.effects, path);
    }
    state.wakes_at = state.replica.next_timer();
    (
        state.replica.next_action(executor.is_idle()),
        state.wakes_at,
    )
}

/// Waits for a completion, a wake-up or the timer. A timer that fires is cleared.
async fn wait<I: Io>(
    hosted: &HostedPartition<I>,
    executor: &mut EffectExecutor,
    timer: &mut Option<(Instant, Pin<Box<impl Future<Output = ()>>>)>,
) -> Event {
    let work = async {
        let (done, wakeup) = (pin!(executor.next()), pin!(hosted.wakeup.notified()));
        match select(done, wakeup).await {
            Either::Left((done, _)) => Event::Done(done),
            Either::Right(((), _)) => Event::Wakeup,
        }
    };
    let Some((_, sleep)) = timer else {
        return work.await;
    };
    if let Either::Left((event, _)) = select(pin!(work), sleep).await {
        return event;
    }
    *timer = None;
    Event::Timer
}

/// Grants the pause request, and waits until the mover has finished with the files.
async fn pause<I: Io>(hosted: &HostedPartition<I>) {
    if let Some(PauseRequest { paused, resumed }) = hosted.take_pause_request() {
        // The mover may have stopped waiting.
        let _ = paused.send(());
        let _ = resumed.await;
    }
}

async fn report<I: Io>(
    hosted: &Arc<HostedPartition<I>>,
    executor: &mut EffectExecutor,
    done: Done,
) {
    match done {
        Done::Changed(through, Ok(())) => {
            hosted.state().step(&hosted.io, Input::Changed { through });
        }
        Done::Synced(through, Ok(())) => synced(hosted, through),
        Done::Synced(_, Err(error)) | Done::Journal(Err(error)) => sync_failed(hosted, &error),
        Done::Journal(Ok(())) => {}
        Done::Changed(through, Err(error)) => {
            let full = error.kind() == io::ErrorKind::StorageFull;
            // Producers retry continually, so only the first rejection is worth logging.
            if !(full && hosted.is_disk_full()) {
                let location = hosted.location();
                tracing::error!(
                    partition = %hosted.name, dir = %location.dir.display(), effect = through.0, %error,
                    "failed to write to the log"
                );
            }
            // Effects queued after the failed change are dropped, unless the machine emits them
            // again. The result of a running sync is reported first.
            while let Some(done) = executor.drain_sync().await {
                match done {
                    Done::Synced(through, Ok(())) => synced(hosted, through),
                    Done::Synced(_, Err(error)) | Done::Journal(Err(error)) => {
                        return sync_failed(hosted, &error);
                    }
                    _ => {}
                }
            }
            let mut state = hosted.state();
            state.effects.clear();
            state.step(&hosted.io, Input::ChangeFailed { full });
        }
    }
}

fn synced<I: Io>(hosted: &Arc<HostedPartition<I>>, through: EffectId) {
    let mut state = hosted.state();
    state.step(&hosted.io, Input::Synced { through });
    if state.has_new_anchor() {
        hosted.location().anchor_advanced.notify_one();
    }
}

fn sync_failed<I: Io>(hosted: &Arc<HostedPartition<I>>, error: &io::Error) {
    let location = hosted.location();
    tracing::error!(
        partition = %hosted.name, dir = %location.dir.display(), %error,
        "sync failed; taking the partition offline and reopening it"
    );
    let mut state = hosted.state();
    state.effects.clear();
    state.step(&hosted.io, Input::SyncFailed);
}

/// Writes the checkpoints before a log is truncated below them. Returns false if the write fails.
pub(super) async fn lower_checkpoint<I: Io>(
    hosted: &Arc<HostedPartition<I>>,
    storage: &Weak<Shared<I>>,
) -> bool {
    let Some(storage) = storage.upgrade() else {
        return false;
    };
    let written = storage.checkpoint_directory_of(hosted).await;
    if let Err(error) = &written {
        tracing::error!(partition = %hosted.name, %error, "failed to write the checkpoints; postponing the log truncation");
    }
    written.is_ok()
}

/// Recovers and truncates the log, and reports the result to the replica.
async fn open<I: Io>(
    hosted: &HostedPartition<I>,
    log_state: CheckpointedState,
    config: PartitionConfig,
) {
    let (flush, recovery_point) = (config.flush, log_state.recovery_point);
    let location = hosted.location();
    location.files.invalidate_all(location.number);
    let origin = (hosted.topic, log_state.first_dirty);
    match recovery::open(
        &location,
        &hosted.name,
        origin,
        hosted.node_id,
        config,
        log_state,
    )
    .await
    {
        Ok(partition) => {
            let mut state = hosted.state();
            state.step_replica(&hosted.io, replica::Input::Opened(Box::new(partition)));
            if !state.replica.is_stopped() {
                tracing::info!(partition = %hosted.name, recovery_point, "reopened the partition");
            }
        }
        Err(error) => {
            if !matches!(error, recovery::RecoverError::InsideBatch(_)) {
                tracing::error!(partition = %hosted.name, %error, "failed to reopen the partition");
            }
            hosted.step(replica::Input::OpenFailed(error.as_failure(flush)));
        }
    }
}
