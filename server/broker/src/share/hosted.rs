//! The driver of one [`SharePartition`]: the machine behind a mutex, and a task that loads it,
//! writes its changes and expires its locks.

use std::{
    future::pending,
    sync::{Arc, Mutex, MutexGuard, PoisonError, atomic::AtomicUsize},
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use ottla_core::{
    partition::{Isolation, OffsetSpec},
    share::{Acknowledgement, OffsetReset, Operation, ShareKey, SharePartition, StoredState},
};
use ottla_io::Io;
use ottla_wire::ErrorCode;
use tokio::sync::{Notify, watch};

use super::Shares;
use crate::storage::PartitionHandle;

/// How long an acknowledgement waits for its write. Clients time out after 30 s.
const ACKNOWLEDGEMENT_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// Assumed until the first read.
const INITIAL_RECORD_BYTES: usize = 256;

/// An error, and its message for the client.
pub(crate) type Failure = (ErrorCode, &'static str);

enum Phase {
    Loading,
    Active(Box<SharePartition>),
    /// The error for clients, and the last durable version.
    Ended(ErrorCode, u64),
}

pub(super) struct Hosted<I: Io> {
    pub(super) key: ShareKey,
    pub(super) handle: PartitionHandle<I>,
    pub(super) leader_epoch: i32,
    phase: Mutex<Phase>,
    wakeup: Notify,
    /// Changes when a waiting fetch or acknowledgement may proceed.
    pub(super) progress: watch::Sender<()>,
    /// Held from choosing an offset to acquiring, so that two fetches do not read the same records.
    pub(super) reader: tokio::sync::Mutex<()>,
    /// The bytes per record in the last read, which size the next.
    pub(super) record_bytes: AtomicUsize,
}

impl<I: Io> Hosted<I> {
    pub(super) fn new(key: ShareKey, handle: PartitionHandle<I>, leader_epoch: i32) -> Arc<Self> {
        Arc::new(Self {
            key,
            handle,
            leader_epoch,
            phase: Mutex::new(Phase::Loading),
            wakeup: Notify::new(),
            progress: watch::Sender::new(()),
            reader: tokio::sync::Mutex::new(()),
            record_bytes: AtomicUsize::new(INITIAL_RECORD_BYTES),
        })
    }

    fn phase(&self) -> MutexGuard<'_, Phase> {
        self.phase.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn wake(&self) {
        self.wakeup.notify_one();
    }

    pub(super) fn end(&self, error: ErrorCode) {
        let mut phase = self.phase();
        *phase = match &*phase {
            Phase::Loading => Phase::Ended(error, 0),
            Phase::Active(machine) => Phase::Ended(error, machine.durable_version()),
            Phase::Ended(..) => return,
        };
        self.progress.send_replace(());
        self.wake();
    }

    /// Calls the machine, and wakes what its changes concern. `None` while it is loading.
    pub(super) fn update<T>(
        &self,
        step: impl FnOnce(&mut SharePartition) -> T,
    ) -> Result<Option<T>, ErrorCode> {
        let mut phase = self.phase();
        let machine = match &mut *phase {
            Phase::Loading => return Ok(None),
            Phase::Active(machine) => machine,
            Phase::Ended(error, _) => return Err(*error),
        };
        let observe = |it: &SharePartition| (it.version(), it.durable_version(), it.deadline());
        let (before, result, after) = (observe(machine), step(machine), observe(machine));
        if (before.0, before.2) != (after.0, after.2) {
            self.wake();
        }
        if (before.0, before.1) != (after.0, after.1) {
            self.progress.send_replace(());
        }
        Ok(Some(result))
    }

    /// Fails if the version can no longer become durable.
    fn is_durable(&self, version: u64) -> Result<bool, ErrorCode> {
        match &*self.phase() {
            Phase::Loading => Ok(false),
            Phase::Active(machine) => Ok(machine.durable_version() >= version),
            Phase::Ended(error, durable) => (*durable >= version).then_some(true).ok_or(*error),
        }
    }

    pub(super) async fn run(self: Arc<Self>, shares: Arc<Shares<I>>) {
        let error = match self.load(&shares).await {
            Ok(()) => self.serve(&shares).await,
            Err(error) => error,
        };
        shares
            .state()
            .partitions
            .extract_if(&self.key..=&self.key, |_, it| Arc::ptr_eq(it, &self))
            .for_each(drop);
        self.end(error);
    }

    /// Fails if the partition must be dropped.
    fn check_needed(&self, shares: &Shares<I>) -> Result<(), ErrorCode> {
        let mut state = shares.state();
        let is_idle = self.update(|it| it.is_idle())?.unwrap_or(true);
        if is_idle
            && !state
                .sessions
                .uses(&self.key.group, (self.key.topic_id, self.key.partition))
        {
            // Under the lock, so that a new session starts a new task.
            state
                .partitions
                .extract_if(&self.key..=&self.key, |_, it| std::ptr::eq(&**it, self))
                .for_each(drop);
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        drop(state);
        self.handle
            .is_leader_in_epoch(self.leader_epoch)
            .then_some(())
            .ok_or(ErrorCode::NotLeaderOrFollower)
    }

    async fn load(&self, shares: &Shares<I>) -> Result<(), ErrorCode> {
        loop {
            self.check_needed(shares)?;
            let read = shares
                .persister
                .call(&self.key, Operation::Read(self.leader_epoch))
                .await;
            let config = shares.config(&self.key.group);
            if let Ok(stored) = &read
                && let Some(initial) = self
                    .initial_offset(&shares.io, stored, config.offset_reset)
                    .await
            {
                let mut phase = self.phase();
                if matches!(*phase, Phase::Loading) {
                    *phase = Phase::Active(
                        SharePartition::new(config, stored, self.leader_epoch, initial).into(),
                    );
                }
                self.progress.send_replace(());
                return Ok(());
            }
            shares.io.sleep(RETRY_BACKOFF).await;
            read.err().and_then(permanent_error).map_or(Ok(()), Err)?;
        }
    }

    async fn initial_offset(
        &self,
        io: &I,
        stored: &StoredState,
        reset: OffsetReset,
    ) -> Option<i64> {
        let list = |spec| {
            self.handle
                .list_offset(spec, Isolation::ReadUncommitted, Some(self.leader_epoch))
        };
        let spec = match reset {
            _ if stored.start_offset >= 0 => return Some(stored.start_offset),
            OffsetReset::Earliest => OffsetSpec::Earliest,
            OffsetReset::Latest => OffsetSpec::Latest,
            OffsetReset::ByDuration(age) => {
                let age = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
                OffsetSpec::Timestamp(io.now().wall.0.saturating_sub(age).max(0))
            }
        };
        // The end is listed first, so that a record appended between the two is not skipped.
        let end = list(OffsetSpec::Latest).await.ok()?.offset;
        Some(list(spec).await.ok()?.offset).map(|offset| if offset < 0 { end } else { offset })
    }

    async fn serve(&self, shares: &Shares<I>) -> ErrorCode {
        let mut write: Option<BoxFuture<'_, Result<StoredState, ErrorCode>>> = None;
        loop {
            let config = shares.config(&self.key.group);
            let next = self.check_needed(shares).and_then(|()| {
                self.update(|machine| {
                    machine.config = config;
                    (machine.start_write(), machine.deadline())
                })
            });
            let (change, deadline) = match next {
                Ok(next) => next.unwrap_or_default(),
                Err(error) => return error,
            };
            if let Some(change) = change {
                write = Some(self.write(shares, change).boxed());
            }
            let written = async {
                if let Some(write) = &mut write {
                    write.await
                } else {
                    pending().await
                }
            };
            let expired = async {
                if let Some(at) = deadline {
                    shares.io.sleep_until(at).await
                } else {
                    pending().await
                }
            };
            tokio::select! {
                biased;
                result = written => {
                    write = None;
                    if let Some(error) = result.as_ref().err().copied().and_then(permanent_error) {
                        return error;
                    }
                    let _ = self.update(|machine| machine.on_written(result.is_ok()));
                }
                () = expired => drop(self.update(|machine| machine.expire_locks(shares.io.now().monotonic))),
                () = self.wakeup.notified() => {}
            }
        }
    }

    async fn write(
        &self,
        shares: &Shares<I>,
        change: StoredState,
    ) -> Result<StoredState, ErrorCode> {
        crate::buggify::pause!(shares.io, LATE_SHARE_STATE_WRITE);
        let result = shares
            .persister
            .call(&self.key, Operation::Write(change))
            .await;
        if result.is_err() {
            shares.io.sleep(RETRY_BACKOFF).await;
        }
        result
    }
}

/// What clients get if the coordinator's error means that a retry cannot succeed.
fn permanent_error(error: ErrorCode) -> Option<ErrorCode> {
    match error {
        ErrorCode::FencedLeaderEpoch | ErrorCode::FencedStateEpoch => {
            Some(ErrorCode::NotLeaderOrFollower)
        }
        // The group has not initialized the partition, or has deleted its state.
        ErrorCode::InvalidRequest => Some(ErrorCode::UnknownServerError),
        _ => None,
    }
}

impl<I: Io> Shares<I> {
    /// Applies acknowledgements now. The future completes when they are durable.
    pub(crate) fn acknowledge(
        &self,
        key: &ShareKey,
        member: &str,
        batches: &[Acknowledgement<'_>],
    ) -> impl Future<Output = Result<(), Failure>> + Send + use<I> {
        const GONE: &str = "The share partition is not loaded on this broker.";
        let (io, hosted) = (self.io.clone(), self.state().partitions.get(key).cloned());
        let applied = hosted
            .ok_or((ErrorCode::UnknownTopicOrPartition, GONE))
            .and_then(|hosted| {
                let step = |it: &mut SharePartition| {
                    it.acknowledge(io.now().monotonic, member, batches)
                        .map(|()| it.version())
                };
                let result = hosted.update(step).map_err(|error| (error, GONE))?;
                Ok((
                    result.ok_or((ErrorCode::InvalidRecordState, GONE))??,
                    hosted,
                ))
            });
        async move {
            let (version, hosted) = applied?;
            let mut progress = hosted.progress.subscribe();
            let durable = async {
                while !hosted.is_durable(version).map_err(|error| (error, GONE))? {
                    let _ = progress.changed().await;
                }
                Ok(())
            };
            let timed_out = (
                ErrorCode::CoordinatorNotAvailable,
                "The share coordinator has not stored the acknowledgements in time.",
            );
            io.timeout(ACKNOWLEDGEMENT_TIMEOUT, durable)
                .await
                .unwrap_or(Err(timed_out))
        }
    }
}
