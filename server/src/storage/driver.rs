//! The task of one partition: it executes the machine's effects and reports their results.

use std::{
    collections::VecDeque,
    io,
    pin::pin,
    sync::{Arc, Weak},
};

use futures_util::future::{Either, select};
use ottla_core::{
    limits::{PARTITION_REOPEN_DELAY_MAX, PARTITION_REOPEN_DELAY_MIN},
    partition::{EffectId, FlushPolicy, Input, Partition},
    time::Instant,
};
use ottla_io::Io;

use super::{
    Shared,
    effect_executor::{Done, EffectExecutor},
    hosted_partition::{HostedPartition, NO_TRUNCATION},
    log_location::PauseRequest,
    recovery,
};

/// What woke the task.
enum Event {
    Done(Done),
    Wakeup,
    Timer,
}

/// Runs until the partition is closed, deleted or dropped.
pub(super) async fn run<I: Io>(hosted: Arc<HostedPartition<I>>, storage: Weak<Shared<I>>) {
    let mut executor = EffectExecutor::new();
    let mut location = hosted.location();
    let mut timer: Option<(Instant, _)> = None;
    let mut backoff = PARTITION_REOPEN_DELAY_MIN;
    loop {
        if hosted.state().ended {
            executor.drain().await;
            return;
        }
        let (closed, reopen, is_paused): (bool, Option<i64>, bool) = {
            let mut state = hosted.state();
            let mut none = VecDeque::new();
            let is_paused = state.pause_request.is_some();
            // Started effects continue: a sync may still be queued after the running one.
            let effects = if is_paused {
                &mut none
            } else {
                &mut state.effects
            };
            executor.fill(&location, effects);
            let closed = state
                .machine
                .as_ref()
                .is_some_and(|machine| machine.is_closed());
            (closed && state.effects.is_empty(), state.reopen, is_paused)
        };
        if closed && executor.is_idle() {
            return;
        }
        if let Some(cut_to) = reopen {
            // Reopening replaces the files, so the mover must inspect them again.
            hosted.state().pause_request = None;
            executor.drain().await;
            if lower_checkpoint(&hosted, &storage).await && reopen_partition(&hosted, cut_to).await
            {
                backoff = PARTITION_REOPEN_DELAY_MIN;
            } else {
                // A wake-up, such as for a deletion, ends the back-off early. The resulting retry
                // does not increase the back-off.
                let sleep_backoff = hosted.io.sleep(backoff);
                if let Either::Left(_) =
                    select(pin!(sleep_backoff), pin!(hosted.wakeup.notified())).await
                {
                    backoff = (backoff * 2).min(PARTITION_REOPEN_DELAY_MAX);
                }
            }
            continue;
        }
        if is_paused && executor.is_idle() {
            let pause_request = hosted.state().pause_request.take();
            if let Some(PauseRequest { paused, resumed }) = pause_request {
                // The mover may have stopped waiting.
                let _ = paused.send(());
                let _ = resumed.await;
            }
            location = hosted.location();
            continue;
        }
        let due = {
            let mut state = hosted.state();
            let timer = state.machine.as_ref().and_then(Partition::next_timer);
            state.wakes_at = timer.map(|(due, _)| due);
            state.wakes_at
        };
        if timer.as_ref().map(|(at, _)| *at) != due {
            timer = due.map(|at| (at, Box::pin(hosted.io.sleep_until(at))));
        }
        let event = {
            let work = async {
                let (done, wakeup) = (pin!(executor.next()), pin!(hosted.wakeup.notified()));
                match select(done, wakeup).await {
                    Either::Left((done, _)) => Event::Done(done),
                    Either::Right(((), _)) => Event::Wakeup,
                }
            };
            match &mut timer {
                None => work.await,
                Some((_, sleep)) => match select(pin!(work), sleep).await {
                    Either::Left((event, _)) => event,
                    Either::Right(((), _)) => Event::Timer,
                },
            }
        };
        match event {
            Event::Wakeup => {}
            Event::Timer => {
                timer = None;
                hosted.send(Input::Timer);
            }
            Event::Done(done) => report(&hosted, &mut executor, done).await,
        }
    }
}

async fn report<I: Io>(
    hosted: &Arc<HostedPartition<I>>,
    executor: &mut EffectExecutor,
    done: Done,
) {
    match done {
        Done::Changed(through, Ok(())) => {
            let mut state = hosted.state();
            state.step(&hosted.io, Input::Changed { through });
            state.on_write_completed();
        }
        Done::Synced(through, Ok(())) => synced(hosted, through),
        Done::Synced(through, Err(error)) => sync_failed(hosted, through, &error),
        Done::Changed(through, Err(error)) => {
            let location = hosted.location();
            tracing::error!(
                partition = %hosted.name, dir = %location.dir.display(), effect = through.0, %error,
                "failed to write to the log"
            );
            // Effects queued after the failed change are dropped, unless the machine emits them
            // again. The result of a running sync is reported first.
            if let Some(Done::Synced(through, result)) = executor.drain_syncs().await {
                match result {
                    Ok(()) => synced(hosted, through),
                    Err(error) => return sync_failed(hosted, through, &error),
                }
            }
            let full = error.kind() == io::ErrorKind::StorageFull;
            let mut state = hosted.state();
            state.effects.clear();
            state.step(&hosted.io, Input::ChangeFailed { full });
            if full {
                state.on_disk_full(hosted.io.now().monotonic);
            }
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

fn sync_failed<I: Io>(hosted: &Arc<HostedPartition<I>>, through: EffectId, error: &io::Error) {
    let location = hosted.location();
    tracing::error!(
        partition = %hosted.name, dir = %location.dir.display(), effect = through.0, %error,
        "sync failed; taking the partition offline and reopening it"
    );
    let mut state = hosted.state();
    state.effects.clear();
    state.step(&hosted.io, Input::SyncFailed);
}

/// Lowers the checkpointed recovery point before a log is truncated below it. Otherwise crash
/// recovery would treat the records that replace the truncated ones as synced. Returns false if the
/// write fails.
pub(super) async fn lower_checkpoint<I: Io>(
    hosted: &Arc<HostedPartition<I>>,
    storage: &Weak<Shared<I>>,
) -> bool {
    let is_lower = {
        let mut state = hosted.state();
        let log_state = state.log_state();
        // The checkpointed log start offset must not be above the new records either.
        log_state.recovery_point < state.checkpointed_recovery_point
            || log_state.log_start < state.checkpointed_log_start
    };
    if !is_lower {
        return true;
    }
    let Some(storage) = storage.upgrade() else {
        return false;
    };
    let written = storage.checkpoint_directory_of(hosted).await;
    if let Err(error) = &written {
        tracing::error!(partition = %hosted.name, %error, "failed to write the checkpoints; postponing the log truncation");
    }
    written.is_ok()
}

/// Reopens a partition whose files cannot be trusted, and truncates its log to `cut_to`. Returns
/// false on failure.
pub(super) async fn reopen_partition<I: Io>(hosted: &Arc<HostedPartition<I>>, cut_to: i64) -> bool {
    let (log_state, config, opened) = {
        let mut state = hosted.state();
        let log_state = recovery::CheckpointedState {
            cut_to: (cut_to < NO_TRUNCATION).then_some(cut_to),
            ..state.log_state()
        };
        (log_state, state.config.clone(), state.machine.is_some())
    };
    let flush = config.flush;
    let recovery_point = log_state.recovery_point;
    let location = hosted.location();
    location.files.forget_all(location.number);
    match recovery::open(&location, &hosted.name, hosted.node_id, config, log_state).await {
        Ok(machine) => {
            let mut state = hosted.state();
            if state.ended {
                return true;
            }
            state.machine = Some(machine);
            state.reopen = None;
            state.on_reopen_attempt(true);
            if state.configured {
                let config = state.config.clone();
                state.configure(&hosted.io, config);
            }
            if let Some(leadership) = state.leadership.clone() {
                state.apply_leadership(&hosted.io, leadership);
            }
            tracing::info!(partition = %hosted.name, recovery_point, "reopened the partition");
            true
        }
        Err(error) => {
            tracing::error!(partition = %hosted.name, %error, "failed to reopen the partition");
            let mut state = hosted.state();
            state.on_reopen_attempt(false);
            if !opened {
                // It is unknown what was durable before this process started. Recovery rewrites
                // what it finds, so the next attempt's sync is meaningful. Corruption is permanent
                // and is not retried.
                state.reopen = state.reopen.filter(|_| error.is_transient());
            } else if matches!(error, recovery::RecoverError::Sync(_))
                && flush == FlushPolicy::Synced
            {
                // A later sync would prove nothing: records that were unsynced before the failure
                // are lost.
                state.reopen = state.reopen.map(|at| at.min(recovery_point));
            }
            false
        }
    }
}
