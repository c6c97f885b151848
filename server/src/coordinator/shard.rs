//! One `__consumer_offsets` partition, and the task that drives its group state machine.

use std::{
    any::Any,
    collections::{BTreeMap, BTreeSet, VecDeque},
    future::Future,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use futures_util::FutureExt;
use ottla_core::{
    batch::BatchError,
    group::{
        AppendFailure, Client, GroupError, GroupShard, Input, Output, Record, Request, Response,
        Ticket,
    },
    limits::{BATCH_HEADER_BYTES, GROUP_APPEND_BYTES_MAX, GROUP_RELOAD_DELAY},
    log,
    time::Instant,
};
use ottla_io::Io;
use ottla_wire::{Str, Uuid, records::BatchBuilder};
use tokio::sync::{
    Notify,
    oneshot::{self, error::TryRecvError},
};

use super::{
    GroupSettings,
    load::{load, wait_until_committed},
};
use crate::{
    buggify,
    storage::{Acks, AppendError, AppendOptions, Appended, Origin, PartitionHandle},
};

/// A handle to the shard of a partition that this node leads. Clones share the state.
pub(super) struct Shard<I: Io> {
    shared: Arc<Shared<I>>,
}

impl<I: Io> Clone for Shard<I> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
        }
    }
}

struct Shared<I: Io> {
    io: I,
    handle: PartitionHandle<I>,
    leader_epoch: i32,
    settings: GroupSettings,
    state: Mutex<State>,
    /// Wakes the task when records are queued, the next timer is earlier, or the shard stops.
    changed: Notify,
}

struct State {
    machine: GroupShard,
    waiting: BTreeMap<Ticket, oneshot::Sender<Response>>,
    next_ticket: u64,
    /// Appends that the machine requested and that have not started.
    queue: VecDeque<(u64, Vec<Record>)>,
    /// The time at which the task wakes up next.
    wake_at: Option<Instant>,
    /// The batch size limit that was last passed to the machine.
    batch_bytes_max: usize,
    stopped: bool,
    /// Since when loading has been failing or waiting for the high watermark.
    stalled_since: Option<Instant>,
    /// A panic has invalidated the in-memory state, and the task must create a new machine.
    panicked: bool,
    /// A buffer that is reused between steps.
    outputs: Vec<Output>,
}

struct InFlight {
    /// The sequence number and record count of each machine append in the batch.
    parts: Vec<(u64, usize)>,
    done: Pin<Box<dyn Future<Output = Result<Appended, AppendError>> + Send>>,
}

/// Why the task stopped driving a loaded machine.
enum Ended {
    /// Leadership has moved, or the broker is shutting down.
    Stopped,
    /// The machine's state may differ from the log, so it must be reloaded.
    Reload,
}

impl<I: Io> Shard<I> {
    /// Starts the task that loads the partition and serves its groups. `topics` are the ids of all
    /// topics at the time this node became leader.
    pub(super) fn start(
        io: I,
        handle: PartitionHandle<I>,
        leader_epoch: i32,
        settings: GroupSettings,
        topics: Arc<BTreeSet<Uuid>>,
    ) -> Self {
        let state = Mutex::new(State {
            machine: GroupShard::new(settings.groups.clone()),
            waiting: BTreeMap::new(),
            next_ticket: 0,
            queue: VecDeque::new(),
            wake_at: None,
            batch_bytes_max: GROUP_APPEND_BYTES_MAX,
            stopped: false,
            stalled_since: None,
            panicked: false,
            outputs: Vec::new(),
        });
        let shared = Arc::new(Shared {
            io,
            handle,
            leader_epoch,
            settings,
            state,
            changed: Notify::new(),
        });
        // Only on the first load: a reload may find commits for topics created since.
        shared.step(Input::KnownTopics(topics));
        let task = Arc::clone(&shared);
        shared
            .io
            .spawn_detached("group-shard", Box::pin(async move { task.serve().await }));
        Self { shared }
    }

    pub(super) fn leader_epoch(&self) -> i32 {
        self.shared.leader_epoch
    }

    /// Whether this node still leads the partition in the shard's epoch. The shard is stopped only
    /// some time after leadership moves.
    pub(super) fn is_leader(&self) -> bool {
        self.shared.handle.is_leader_in_epoch(self.leader_epoch())
    }

    pub(super) fn has_topic_id(&self, topic_id: Uuid) -> bool {
        self.shared.handle.topic_id() == topic_id
    }

    /// Whether loading has been blocked for longer than the commit timeout, so that its end cannot
    /// be predicted.
    pub(super) fn is_load_stalled(&self) -> bool {
        let Shared { io, settings, .. } = &*self.shared;
        let since = self.shared.lock().stalled_since;
        since.is_some_and(|since| io.now().monotonic.since(since) > settings.commit_timeout)
    }

    /// Confirms that no other node has become leader of the partition.
    pub(super) async fn is_confirmed(&self, is_leased: bool) -> bool {
        let confirmed = self.shared.handle.confirm_leadership(is_leased);
        // Leadership may have moved since the confirmation.
        confirmed.await.is_ok() && self.is_leader()
    }

    /// Stops the task and fails pending requests.
    pub(super) fn stop(&self) {
        self.shared.lock().stopped = true;
        self.shared.step(Input::Unload);
        self.shared.changed.notify_one();
    }

    pub(super) fn topics_deleted(&self, topics: Vec<(Str, Uuid)>) {
        self.shared.step(Input::TopicsDeleted(topics));
    }

    /// See `Groups::end_transaction`.
    pub(super) async fn end_transaction(
        &self,
        marker: Bytes,
        (producer_id, committed): (i64, bool),
    ) -> Result<(), AppendError> {
        let options = AppendOptions {
            acks: Acks::All,
            origin: Origin::Coordinator,
            expected_leader_epoch: Some(self.leader_epoch()),
        };
        let written = self.shared.handle.append_with(marker, options);
        let shared = Arc::clone(&self.shared);
        // Use a separate task: the caller may give up before the marker is durable, and the machine
        // must still learn of it.
        let ending = async move {
            written.await?;
            shared.step(Input::TransactionEnded {
                producer_id,
                committed,
            });
            Ok::<_, AppendError>(())
        };
        let ended = self.shared.io.spawn("end-transaction", ending);
        ended.await.unwrap_or(Err(AppendError::Storage))
    }

    /// Simulates a panic of the machine.
    #[cfg(test)]
    pub(super) fn inject_panic(&self) {
        self.shared
            .on_panic(&mut self.shared.lock(), Box::new("for a test"));
    }

    /// Passes a request to the machine and waits for the response.
    ///
    /// A write that is not committed within `offsets.commit.timeout.ms` gets
    /// COORDINATOR_NOT_AVAILABLE, although it may be committed later. An OffsetFetch that waits for
    /// such a write gets COORDINATOR_LOAD_IN_PROGRESS, the only error on which consumers retry it
    /// (KAFKA-17267).
    pub(super) async fn handle_request(&self, client: Client, request: Request) -> Response {
        let (sender, mut receiver) = oneshot::channel();
        let not_coordinator = request.error_response(GroupError::NotCoordinator);
        let timeout_error = match request {
            Request::OffsetFetch(_) => GroupError::CoordinatorLoadInProgress,
            _ => GroupError::CoordinatorNotAvailable,
        };
        let timeout_response =
            waits_for_the_log(&request).then(|| request.error_response(timeout_error));
        let assignment = match &request {
            Request::Sync(sync) => Some((sync.group_id.detach(), sync.generation_id)),
            _ => None,
        };
        let ticket = {
            let mut state = self.shared.lock();
            let ticket = Ticket(state.next_ticket);
            state.next_ticket += 1;
            state.waiting.insert(ticket, sender);
            self.shared.step_locked(
                &mut state,
                Input::Request {
                    ticket,
                    client,
                    request,
                },
            );
            ticket
        };
        // Most responses are immediate and need no timer.
        match receiver.try_recv() {
            Ok(response) => return response,
            Err(TryRecvError::Closed) => return not_coordinator,
            Err(TryRecvError::Empty) => {}
        }
        let Some(timeout_response) = timeout_response else {
            return receiver.await.unwrap_or(not_coordinator);
        };
        let timeout = self.shared.settings.commit_timeout;
        match self.shared.io.timeout(timeout, receiver).await {
            Some(response) => response.unwrap_or(not_coordinator),
            None => {
                self.shared.lock().waiting.remove(&ticket);
                if let Some((group, generation)) = assignment {
                    self.shared
                        .step(Input::AssignmentLate { group, generation });
                }
                timeout_response
            }
        }
    }
}

/// Whether a request can only be waiting for the log. A JoinGroup waits for other members, and so
/// does a SyncGroup without assignments.
fn waits_for_the_log(request: &Request) -> bool {
    match request {
        Request::Join(_) => false,
        Request::Sync(request) => !request.assignments.is_empty(),
        _ => true,
    }
}

impl<I: Io> Shared<I> {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn step(&self, input: Input) {
        self.step_locked(&mut self.lock(), input);
    }

    /// Steps the machine. Responses are sent immediately, and appends are queued for the task.
    fn step_locked(&self, state: &mut State, input: Input) {
        if state.panicked {
            state.waiting.clear();
            return;
        }
        let mut outputs = std::mem::take(&mut state.outputs);
        let (now, machine) = (self.io.now(), &mut state.machine);
        let step = AssertUnwindSafe(|| machine.step(now, input, &mut outputs));
        if let Err(panic) = catch_unwind(step) {
            return self.on_panic(state, panic);
        }
        for output in outputs.drain(..) {
            match output {
                Output::Append { sequence, records } => state.queue.push_back((sequence, records)),
                Output::Reply { ticket, response } => {
                    if let Some(sender) = state.waiting.remove(&ticket) {
                        // The client may have disconnected.
                        let _ = sender.send(response);
                    }
                }
                Output::AdvanceLogStart { .. } => {}
            }
        }
        state.outputs = outputs;
        let timer = state.machine.next_timer().map(|(at, _)| at);
        // A later timer needs no wake-up: the task wakes, finds nothing due, and sleeps again.
        let sooner = match (timer, state.wake_at) {
            (Some(timer), Some(wake_at)) => timer < wake_at,
            (Some(_), None) => true,
            (None, _) => false,
        };
        if sooner || !state.queue.is_empty() {
            self.changed.notify_one();
        }
    }

    /// Recovers from a panic, which must not disable the partition's groups permanently. Pending
    /// requests get NOT_COORDINATOR, and the task reloads the log.
    fn on_panic(&self, state: &mut State, panic: Box<dyn Any + Send>) {
        let partition = self.handle.name();
        tracing::error!(%partition, "the group coordinator panicked; reloading its groups");
        state.panicked = true;
        state.waiting.clear();
        state.queue.clear();
        self.changed.notify_one();
        // Rethrow in a separate task. That is harmless in production, but fails a simulator run.
        let raise = async move { resume_unwind(panic) };
        self.io.spawn_detached("group-shard-panic", Box::pin(raise));
    }

    /// Loads and serves the partition until the shard stops. Reloads it after a panic or an append
    /// with an unknown outcome.
    async fn serve(&self) {
        loop {
            match AssertUnwindSafe(self.serve_once()).catch_unwind().await {
                Ok(Ended::Stopped) => return,
                Ok(Ended::Reload) => {}
                Err(panic) => self.on_panic(&mut self.lock(), panic),
            }
            if !self.reset() {
                return;
            }
            self.io.sleep(GROUP_RELOAD_DELAY).await;
        }
    }

    async fn serve_once(&self) -> Ended {
        match self.load().await {
            Ok(()) => self.serve_loaded().await,
            Err(error) => {
                let partition = self.handle.name();
                match error.is_not_leader() {
                    true => tracing::debug!(%partition, "lost leadership while loading the groups"),
                    false => tracing::error!(%partition, %error, "cannot load the groups"),
                }
                self.mark_stalled();
                Ended::Reload
            }
        }
    }

    /// Replaces the machine with an empty one. Returns false if the shard is stopped.
    fn reset(&self) -> bool {
        let mut state = self.lock();
        if state.stopped {
            return false;
        }
        self.step_locked(&mut state, Input::Unload);
        state.queue.clear();
        state.machine = GroupShard::new(self.settings.groups.clone());
        state.batch_bytes_max = GROUP_APPEND_BYTES_MAX;
        state.panicked = false;
        true
    }

    fn mark_stalled(&self) {
        let now = self.io.now().monotonic;
        self.lock().stalled_since.get_or_insert(now);
    }

    async fn load(&self) -> Result<(), super::load::LoadError> {
        self.update_batch_bytes_max(&mut self.lock());
        let read_bytes = buggify::TINY_GROUP_LOAD.choose(self.settings.load_read_bytes, 1);
        let end = load(&self.io, &self.handle, read_bytes, |inputs| {
            let mut state = self.lock();
            for input in inputs {
                self.step_locked(&mut state, input);
            }
        })
        .await?;
        self.mark_stalled();
        wait_until_committed(&self.handle, end).await?;
        self.lock().stalled_since = None;
        self.step(Input::LoadDone);
        Ok(())
    }

    async fn serve_loaded(&self) -> Ended {
        let mut in_flight: Option<InFlight> = None;
        loop {
            let wake_at = {
                let mut state = self.lock();
                if state.stopped {
                    return Ended::Stopped;
                }
                if state.panicked {
                    return Ended::Reload;
                }
                if in_flight.is_none() {
                    in_flight = self.begin_append(&mut state);
                }
                state.wake_at = state.machine.next_timer().map(|(at, _)| at);
                state.wake_at
            };
            tokio::select! {
                biased;
                done = append_finished(&mut in_flight) => {
                    buggify::pause!(self.io, LATE_COORDINATOR_COMMIT);
                    if let Some(ended) = self.report(in_flight.take(), done) {
                        return ended;
                    }
                }
                () = self.changed.notified() => {}
                () = self.until(wake_at) => self.step(Input::Timer),
            }
        }
    }

    async fn until(&self, wake_at: Option<Instant>) {
        match wake_at {
            Some(at) => self.io.sleep_until(at).await,
            None => std::future::pending().await,
        }
    }

    /// Passes the batch size limit to the machine if it has changed.
    fn update_batch_bytes_max(&self, state: &mut State) {
        let log = self.handle.config().log;
        let whole = log.max_message_bytes.min(log.segment_bytes) as usize;
        let bytes = GROUP_APPEND_BYTES_MAX.min(whole.saturating_sub(BATCH_HEADER_BYTES));
        if bytes != state.batch_bytes_max {
            state.batch_bytes_max = bytes;
            self.step_locked(state, Input::BatchBytesMax(bytes));
        }
    }

    /// Starts appending as many queued appends as fit in one batch. An oversized append goes alone,
    /// so that its rejection affects no other.
    fn begin_append(&self, state: &mut State) -> Option<InFlight> {
        if !state.queue.is_empty() {
            self.update_batch_bytes_max(state);
        }
        let now = self.io.now().wall.0;
        let mut batch = BatchBuilder::new();
        let mut parts = Vec::new();
        let mut bytes = 0;
        while let Some((_, records)) = state.queue.front() {
            let size: usize = records.iter().map(Record::size).sum();
            if !parts.is_empty() && bytes + size > state.batch_bytes_max {
                break;
            }
            let Some((sequence, records)) = state.queue.pop_front() else {
                break;
            };
            let pushed = records
                .iter()
                .try_for_each(|r| batch.push(now, Some(&r.key), r.value.as_deref()));
            if let Err(error) = pushed {
                // This needs 2 GiB of records. They are first in their batch, so the failure is
                // reported in order.
                tracing::warn!(%error, "a group's records do not fit a batch");
                let failure = AppendFailure::TooLarge;
                self.step_locked(state, Input::AppendFailed { sequence, failure });
                batch = BatchBuilder::new();
                continue;
            }
            bytes += size;
            parts.push((sequence, records.len()));
        }
        if parts.is_empty() {
            return None;
        }
        let options = AppendOptions {
            acks: Acks::All,
            origin: Origin::Coordinator,
            expected_leader_epoch: Some(self.leader_epoch),
        };
        // Start the append under the lock, so that the log has the order of the queue.
        let done = Box::pin(self.handle.append_with(batch.build(), options));
        Some(InFlight { parts, done })
    }

    /// Reports the result of an append to the machine.
    fn report(
        &self,
        in_flight: Option<InFlight>,
        done: Result<Appended, AppendError>,
    ) -> Option<Ended> {
        let parts = in_flight.map(|it| it.parts).unwrap_or_default();
        let mut state = self.lock();
        match done {
            Ok(appended) => {
                let mut offset = appended.base_offset;
                for (sequence, records) in parts {
                    self.step_locked(&mut state, Input::Committed { sequence, offset });
                    offset += i64::try_from(records).unwrap_or(i64::MAX);
                }
                None
            }
            Err(error) => {
                let partition = self.handle.name();
                tracing::warn!(%partition, %error, "cannot append to the offsets partition");
                let (failure, needs_reload) = classify_append_error(&error);
                for (sequence, _) in parts {
                    self.step_locked(&mut state, Input::AppendFailed { sequence, failure });
                }
                needs_reload.then_some(Ended::Reload)
            }
        }
    }
}

/// Maps an append error to the failure that the machine sees, and to whether the shard must reload.
/// No reload is needed if the append was rejected or rolled back, because the log end is then
/// known.
pub(super) fn classify_append_error(error: &AppendError) -> (AppendFailure, bool) {
    match error {
        AppendError::NotEnoughReplicas { .. } => (AppendFailure::NotAvailable, false),
        AppendError::Full => (AppendFailure::Full, false),
        AppendError::Batch(BatchError::TooLarge { .. })
        | AppendError::Log(log::AppendError::TooLarge { .. }) => (AppendFailure::TooLarge, false),
        _ => (AppendFailure::NotLeader, true),
    }
}

/// Completes when the append in flight does; never if there is none.
async fn append_finished(in_flight: &mut Option<InFlight>) -> Result<Appended, AppendError> {
    match in_flight {
        Some(it) => it.done.as_mut().await,
        None => std::future::pending().await,
    }
}
