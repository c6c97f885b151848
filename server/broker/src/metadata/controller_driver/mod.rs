//! The controller's driver: one task that steps the controller and executes its outputs.
//!
//! `effects` applies committed changes to this node, `snapshots` writes and deletes snapshots,
//! `balancing` drives the balancer, and `member` alternates between following and leading on a node
//! of a multi-node cluster.

mod balancing;
mod clock;
mod effects;
mod member;
mod snapshots;

use std::{
    collections::{BTreeMap, VecDeque},
    future::Future,
    path::PathBuf,
    sync::Arc,
};

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use ottla_balancer::Balancer;
use ottla_core::{
    controller::{
        AppendRejection, Controller, Input, Output, ReportOrder, Request, RequestError, Response,
        Seed,
    },
    limits::METADATA_BATCH_BYTES_MAX,
    metadata::ReplayError,
    partition::Ticket,
    recorder::ControllerInput,
    time::{Instant, Now},
};
use ottla_io::{Io, clock::wait_for_timer};
use ottla_wire::{metadata::MetadataRecord, raft::VotersRecord};
use tokio::sync::{mpsc, oneshot, watch};

pub(super) use self::member::Member;
use self::{
    effects::Effects,
    snapshots::{SnapshotTask, snapshot_finished},
};
use super::{BrokerStatus, ControllerEvent, LoadError, Metadata, publish::Publisher};
use crate::{
    quorum::{
        DecodeBatchError, EncodeBatchError, Leader, VoterChangeDriver, VoterRequest, encode_batch,
        encode_control,
    },
    recorder::Tap,
    storage::{Acks, AppendError, AppendOptions, Appended, Origin, ReadError, Storage},
};

/// A fatal error of the metadata task.
#[derive(Debug, thiserror::Error)]
pub(super) enum DriveError {
    /// A record from the log or from the controller is inconsistent with the image.
    #[error(transparent)]
    Replay(#[from] ReplayError),
    /// A record read from the log cannot be replayed.
    #[error("the metadata log: the record at offset {offset}: {error}")]
    Record { offset: i64, error: ReplayError },
    /// Records cannot be encoded.
    #[error(transparent)]
    Encode(#[from] EncodeBatchError),
    /// The log cannot be written.
    #[error("the metadata log cannot be written: {0}")]
    Append(#[from] AppendError),
    /// Committed records cannot be read.
    #[error("the metadata log cannot be read: {0}")]
    Read(#[from] ReadError),
    /// A snapshot fetched from the leader cannot be loaded.
    #[error("cannot reload the metadata from a snapshot: {0}")]
    Load(#[from] LoadError),
    /// Committed records cannot be decoded.
    #[error("the metadata log: {0}")]
    Decode(#[from] DecodeBatchError),
    /// The log assigned a different base offset than the controller expected.
    #[error("the metadata log assigned offset {got}, expected {expected}")]
    Offset { expected: i64, got: i64 },
}

/// The result of an append, with its expected base offset and its size.
struct AppendOutcome {
    result: Result<Appended, AppendError>,
    expected: i64,
    bytes: u64,
}

/// An encoded batch that is waiting to be appended.
struct Batch {
    base_offset: i64,
    bytes: Bytes,
    /// The batch's VotersRecord and its offset, if it has one.
    voters: Option<(i64, VotersRecord)>,
}

type Responder = oneshot::Sender<Result<Response, RequestError>>;

pub(super) struct Driver<I: Io> {
    io: I,
    pub(super) metadata: Metadata<I>,
    pub(super) controller: Controller,
    tap: Tap,
    pub(super) publisher: Publisher<I>,
    dir: PathBuf,
    last_timestamp: i64,
    /// The epoch in which this node is or was leader.
    epoch: i32,
    /// The only append in flight. Later batches wait and are appended together, so that the log
    /// never holds a batch that depends on a rejected one.
    appending: Option<BoxFuture<'static, AppendOutcome>>,
    batches: VecDeque<Batch>,
    /// The log rejected the last append. The error is logged once, not for every request.
    is_rejecting: bool,
    waiting: BTreeMap<Ticket, Responder>,
    /// `None` on a standalone node.
    pub(super) voter_changes: Option<VoterChangeDriver<I>>,
    next_ticket: u64,
    snapshot: Option<SnapshotTask>,
    effects: Effects,
    /// Whether changes are applied to the local partitions; false during startup.
    is_live: bool,
}

impl<I: Io> Driver<I> {
    pub(super) fn new(
        io: I,
        metadata: Metadata<I>,
        controller: Controller,
        publisher: Publisher<I>,
        dir: PathBuf,
        (last_timestamp, epoch): (i64, i32),
    ) -> Self {
        Self {
            io,
            metadata,
            controller,
            tap: publisher.storage.recorder().tap(None),
            publisher,
            dir,
            last_timestamp,
            epoch,
            appending: None,
            batches: VecDeque::new(),
            is_rejecting: false,
            waiting: BTreeMap::new(),
            voter_changes: None,
            next_ticket: 0,
            snapshot: None,
            effects: Effects::default(),
            is_live: false,
        }
    }

    /// Steps the controller and waits for all resulting appends and effects. Only for startup, when
    /// there are no other requests. A failed append is fatal here.
    pub(super) async fn step_and_drain(&mut self, input: Input) -> Result<(), DriveError> {
        self.step(input)?;
        while let Some(appending) = &mut self.appending {
            let done = appending.await;
            if let Err(error) = done.result {
                return Err(error.into());
            }
            self.appended(done)?;
        }
        self.finish_effects().await
    }

    /// Like [`Driver::step_and_drain`], for a request. Returns its response.
    pub(super) async fn call(
        &mut self,
        request: Request,
    ) -> Result<Result<Response, RequestError>, DriveError> {
        let (sender, mut answer) = oneshot::channel();
        let input = self.request(request, sender);
        self.step_and_drain(input).await?;
        Ok(answer
            .try_recv()
            .unwrap_or_else(|_| Err(RequestError::not_controller())))
    }

    /// Serves requests until all senders are dropped or the log fails. With `member`, the node
    /// alternates between following and leading the quorum.
    pub(super) async fn run(
        mut self,
        mut requests: mpsc::Receiver<ControllerEvent>,
        member: Option<Member<I>>,
    ) {
        let mut guard = EndGuard {
            status: Arc::clone(&self.metadata.status),
            is_ended: false,
        };
        self.run_to_end(&mut requests, member).await;
        guard.is_ended = true;
    }

    async fn run_to_end(
        &mut self,
        requests: &mut mpsc::Receiver<ControllerEvent>,
        member: Option<Member<I>>,
    ) {
        let brokers = self
            .metadata
            .cache
            .image()
            .brokers()
            .map(|one| one.id)
            .collect();
        self.metadata.controller.reach_brokers(&self.io, &brokers);
        let ended = match member {
            None => self.serve(requests, None).await,
            Some(mut member) => self.run_member(&mut member, requests).await,
        };
        // Committed changes must be applied, whatever ended the loop.
        let ended = ended.and(self.finish_effects().await);
        if let Err(error) = ended {
            tracing::error!(%error, "the metadata task failed; this node must stop");
            let mut out = Vec::new();
            let _ = self.step_controller(self.io.now(), Input::AppendFailed, &mut out);
            for output in out {
                if let Output::Reply { ticket, answer } = output {
                    self.reply(ticket, answer);
                }
            }
            self.metadata.status.fail(error.to_string());
            self.voter_changes = None;
            requests.close();
            while let Some(event) = requests.recv().await {
                event.reject();
            }
        }
    }

    /// Serves requests as the active controller, until all senders are dropped or this node loses
    /// leadership of the epoch in `led`.
    async fn serve(
        &mut self,
        requests: &mut mpsc::Receiver<ControllerEvent>,
        mut led: Option<(&mut watch::Receiver<Leader>, i32)>,
    ) -> Result<(), DriveError> {
        let node_id = self.metadata.cache.node_id();
        let mut reports = ReportOrder::new(led.as_ref().map_or(self.epoch, |it| it.1));
        let mut balancer = Balancer::default();
        loop {
            self.append_voter_change()?;
            let timer = self.sleep_until(self.controller.next_timer().map(|(at, _)| at));
            let reopen = self.sleep_until(self.next_reopen());
            let appending = async {
                match &mut self.appending {
                    Some(appending) => appending.await,
                    None => std::future::pending().await,
                }
            };
            let deposed = async {
                match &mut led {
                    Some((leader, epoch)) => {
                        let deposed = |now: &Leader| (now.epoch, now.id) != (*epoch, Some(node_id));
                        let _ = leader.wait_for(deposed).await;
                    }
                    None => std::future::pending().await,
                }
            };
            let snapshot = snapshot_finished(&mut self.snapshot);
            tokio::select! {
                biased;
                () = deposed => return Ok(()),
                done = appending => {
                    if done.result.is_err() {
                        balancer.on_append_refused();
                    }
                    self.appended(done)?;
                }
                unopened = self.effects.partitions_updated() => self.on_partitions_updated(unopened)?,
                Some(request) = next_voter_request(&mut self.voter_changes) => {
                    if let Some(voter_changes) = &mut self.voter_changes {
                        voter_changes.on_request(request);
                    }
                }
                event = requests.recv() => match event {
                    None => return Ok(()),
                    Some(ControllerEvent::Request(Request::Heartbeat(request), sender)) => {
                        self.on_heartbeat(&mut balancer, request, sender)?;
                    }
                    Some(ControllerEvent::Request(request, sender)) => {
                        self.on_request(&mut reports, request, sender).await?;
                    }
                    Some(ControllerEvent::BrokerLost(broker_id, is_gone)) => {
                        self.step(Input::BrokerLost { broker_id, is_gone })?;
                    }
                },
                outcome = snapshot => self.snapshot_done(outcome).await?,
                () = timer => self.step(Input::Timer)?,
                () = reopen => self.reopen(),
            }
        }
    }

    async fn on_request(
        &mut self,
        reports: &mut ReportOrder,
        request: Request,
        sender: Responder,
    ) -> Result<(), DriveError> {
        if !has_space_for(&request, &self.publisher.storage).await {
            self.reject_disk_full(sender);
            return Ok(());
        }
        if let Request::AssignReplicas(report) = &request
            && let Err(error) = reports.admit(self.controller.image(), report)
        {
            // The requester may be gone.
            let _ = sender.send(Err(error));
            return Ok(());
        }
        let input = self.request(request, sender);
        self.step(input)
    }

    /// Completes at `at`; never if it is `None`.
    fn sleep_until(&self, at: Option<Instant>) -> impl Future<Output = ()> + Send + use<I> {
        let io = self.io.clone();
        async move { wait_for_timer(&io, at).await }
    }

    /// Rejects a request and yields leadership: another controller may have more disk space.
    fn reject_disk_full(&self, sender: Responder) {
        // The requester may be gone.
        let _ = sender.send(Err(RequestError::append_rejected(AppendRejection::Full)));
        if let Some(quorum) = self.metadata.raft.quorum() {
            quorum.yield_leadership();
        }
    }

    fn request(&mut self, request: Request, sender: Responder) -> Input {
        let ticket = Ticket(self.next_ticket);
        self.next_ticket += 1;
        self.waiting.insert(ticket, sender);
        let seed = Seed([self.io.random_u64(), self.io.random_u64()]);
        Input::Request {
            ticket,
            request,
            seed,
        }
    }

    fn appended(&mut self, done: AppendOutcome) -> Result<(), DriveError> {
        self.appending = None;
        let AppendOutcome {
            result,
            expected,
            bytes,
        } = done;
        let appended = match result {
            Ok(appended) => appended,
            Err(error) => return self.on_append_rejected(error),
        };
        self.is_rejecting = false;
        if appended.base_offset != expected {
            return Err(DriveError::Offset {
                expected,
                got: appended.base_offset,
            });
        }
        let last_offset = appended.last_offset;
        self.step(Input::Committed { last_offset, bytes })
    }

    /// Handles a rejected append. Queued batches depend on it, so they are dropped too.
    fn on_append_rejected(&mut self, error: AppendError) -> Result<(), DriveError> {
        let why = match error {
            AppendError::Full => AppendRejection::Full,
            AppendError::Batch(_) | AppendError::Log(_) => AppendRejection::Invalid,
            error => return Err(error.into()),
        };
        if !std::mem::replace(&mut self.is_rejecting, true) {
            tracing::error!(%error, "the metadata log rejected an append; metadata changes are failing");
        }
        self.drop_batches();
        self.step(Input::AppendRefused { why })?;
        if let (AppendRejection::Full, Some(quorum)) = (why, self.metadata.raft.quorum()) {
            quorum.yield_leadership();
        }
        Ok(())
    }

    /// Steps the controller and executes its outputs. It never blocks, so other requests are served
    /// meanwhile.
    fn step(&mut self, input: Input) -> Result<(), DriveError> {
        let mut out = Vec::new();
        self.step_controller(self.io.now(), input, &mut out)?;
        let mut effects = Vec::new();
        for output in out {
            match output {
                Output::Append {
                    base_offset,
                    records,
                } => self.append(base_offset, &records)?,
                // This response depends on no earlier output of the step.
                Output::Reply { ticket, answer } if effects.is_empty() => {
                    self.reply(ticket, answer);
                }
                output => effects.push(output),
            }
        }
        self.enqueue_effects(effects)?;
        self.start_append();
        Ok(())
    }

    fn step_controller(
        &mut self,
        now: Now,
        input: Input,
        out: &mut Vec<Output>,
    ) -> Result<(), ReplayError> {
        let input = ControllerInput::Step(input);
        self.tap.step(&mut self.controller, now, input, out)?;
        Ok(())
    }

    fn append(&mut self, base_offset: i64, records: &[MetadataRecord]) -> Result<(), DriveError> {
        let now = self.io.now().wall.0;
        let version = self.controller.image().metadata_version();
        let bytes = encode_batch(records, version, base_offset, self.epoch, now)?;
        self.last_timestamp = self.last_timestamp.max(now);
        let voters = None;
        self.batches.push_back(Batch {
            base_offset,
            bytes,
            voters,
        });
        Ok(())
    }

    /// Appends the records of the next voter change, if one is due. They take effect on append.
    fn append_voter_change(&mut self) -> Result<(), DriveError> {
        let changes = self.voter_changes.as_mut();
        let reserve = || {
            let (controller, input) = (&mut self.controller, ControllerInput::Reserve);
            let offset = self
                .tap
                .step(controller, self.io.now(), input, &mut Vec::new());
            offset.expect("only a step can fail")
        };
        let Some(append) = changes.and_then(|it| it.take_append(reserve)) else {
            return Ok(());
        };
        let (base_offset, now) = (append.base_offset, self.io.now().wall.0);
        self.batches.push_back(Batch {
            base_offset,
            bytes: encode_control(&append.records, base_offset, self.epoch, now)?,
            voters: Some(append.voters),
        });
        self.start_append();
        Ok(())
    }

    fn on_voters_committed(&mut self, last_offset: i64) {
        if let Some(voter_changes) = &mut self.voter_changes {
            voter_changes.on_committed(last_offset);
        }
    }

    /// Appends as many queued batches as fit in one append, unless one is in flight.
    fn start_append(&mut self) {
        if self.appending.is_some() {
            return;
        }
        let Some(first) = self.batches.pop_front() else {
            return;
        };
        let expected = first.base_offset;
        let mut voter_records: Vec<_> = first.voters.into_iter().collect();
        let mut all = BytesMut::from(first.bytes);
        while let Some(next) = self
            .batches
            .pop_front_if(|next| all.len() + next.bytes.len() <= METADATA_BATCH_BYTES_MAX)
        {
            all.extend_from_slice(&next.bytes);
            voter_records.extend(next.voters);
        }
        let bytes = all.len() as u64;
        let appending = self.append_as_leader(self.epoch, all.freeze());
        if let Some(quorum) = self
            .metadata
            .raft
            .quorum()
            .filter(|_| !voter_records.is_empty())
        {
            quorum.on_records_appended(expected, voter_records);
        }
        self.appending = Some(Box::pin(async move {
            AppendOutcome {
                result: appending.await,
                expected,
                bytes,
            }
        }));
    }

    /// Appends batches as leader of `epoch`. The append fails if another epoch has started.
    fn append_as_leader(
        &self,
        epoch: i32,
        batches: Bytes,
    ) -> impl Future<Output = Result<Appended, AppendError>> + Send + 'static {
        let options = AppendOptions {
            acks: Acks::All,
            origin: Origin::RaftLeader,
            expected_leader_epoch: Some(epoch),
        };
        self.metadata.raft.log().append_with(batches, options)
    }

    /// Abandons the append in flight and all queued batches.
    fn abandon_appends(&mut self) {
        self.appending = None;
        self.drop_batches();
    }

    fn drop_batches(&mut self) {
        self.batches.clear();
        if let Some(voter_changes) = &mut self.voter_changes {
            voter_changes.abort();
        }
    }

    fn reply(&mut self, ticket: Ticket, answer: Result<Response, RequestError>) {
        if let Some(sender) = self.waiting.remove(&ticket) {
            // The requester may be gone.
            let _ = sender.send(answer);
        }
    }
}

/// Whether there is disk space for a request. The reserve is for deletions and configuration
/// changes, which can free space, and not for requests that add data.
async fn has_space_for<I: Io>(request: &Request, storage: &Storage<I>) -> bool {
    let adds = match request {
        Request::CreateTopics(request) => !request.validate_only,
        Request::CreatePartitions(request) => !request.validate_only,
        Request::AllocateProducerIds { .. } => true,
        _ => false,
    };
    !adds || storage.can_metadata_grow().await
}

/// The next submitted voter change; `None` on a standalone node.
async fn next_voter_request<I: Io>(
    voter_changes: &mut Option<VoterChangeDriver<I>>,
) -> Option<VoterRequest> {
    voter_changes.as_mut()?.next_request().await
}

/// Reports a fatal error if the metadata task ends unexpectedly. After such a bug no request would
/// ever get a response.
struct EndGuard {
    status: Arc<BrokerStatus>,
    is_ended: bool,
}

impl Drop for EndGuard {
    fn drop(&mut self) {
        if !self.is_ended {
            let why = "the metadata task ended unexpectedly";
            self.status.fail(why.to_owned());
        }
    }
}
