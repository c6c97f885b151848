//! The task that performs what the controller decides.

use std::{
    collections::{BTreeMap, VecDeque},
    future::Future,
    path::PathBuf,
    sync::{Arc, PoisonError},
};

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use ottla_core::{
    controller::{AnswerError, Controller, Input, Output, Refusal, Request, Response, Seed},
    limits::METADATA_BATCH_BYTES_MAX,
    marks,
    metadata::ReplayError,
    partition::Ticket,
    time::Instant,
};
use ottla_io::{Disk, Io, Task};
use ottla_wire::{metadata::MetadataRecord, raft::VotersRecord};
use tokio::sync::{mpsc, oneshot, watch};

use super::{
    Asked, Shared,
    effects::Effects,
    load::LoadError,
    member::Member,
    publish::Publisher,
    quorum::quorum_records,
    records::{DecodeBatchError, EncodeBatchError, encode_batch},
    snapshot::{SnapshotContents, SnapshotError, SnapshotId, list_snapshots, write_snapshot},
    voters::VoterChanges,
};
use crate::{
    quorum::Leader,
    storage::{Acks, AppendError, AppendOptions, Appended, Origin, ReadError, Storage},
};

/// How many snapshots are kept: the newest, and the one before it in case the newest is damaged.
const SNAPSHOTS_KEPT: usize = 2;

/// Why the driver ends.
#[derive(Debug, thiserror::Error)]
pub(super) enum DriveError {
    /// The log holds, or the controller made, what cannot be.
    #[error(transparent)]
    Replay(#[from] ReplayError),
    /// A record that the log gave cannot be replayed.
    #[error("the metadata log: the record at offset {offset}: {error}")]
    Record {
        /// Its offset.
        offset: i64,
        /// What is wrong.
        error: ReplayError,
    },
    /// Records cannot be encoded.
    #[error(transparent)]
    Encode(#[from] EncodeBatchError),
    /// The log cannot be written.
    #[error("the metadata log cannot be written: {0}")]
    Append(#[from] AppendError),
    /// What is settled in the log cannot be read.
    #[error("the metadata log cannot be read: {0}")]
    Read(#[from] ReadError),
    /// The snapshot that this node got instead of the log cannot be loaded.
    #[error("the metadata cannot be loaded anew: {0}")]
    Load(#[from] LoadError),
    /// What is settled in the log makes no sense.
    #[error("the metadata log: {0}")]
    Decode(#[from] DecodeBatchError),
    /// The log gave another offset than the controller reckoned with.
    #[error("the metadata log gave offset {got}, expected {expected}")]
    Offset {
        /// What the controller reckoned with.
        expected: i64,
        /// What the log gave.
        got: i64,
    },
}

/// What became of an append.
struct Done {
    result: Result<Appended, AppendError>,
    expected: i64,
    bytes: u64,
}

/// A batch that is made and not yet given to the log.
pub(super) struct Batch {
    pub(super) base_offset: i64,
    pub(super) bytes: Bytes,
    /// The voters that it names, and the offset of the record that does.
    pub(super) voters: Option<(i64, VotersRecord)>,
}

/// A snapshot on its way to the disk.
type Writing = Task<Result<SnapshotId, SnapshotError>>;

type Waiting = oneshot::Sender<Result<Response, AnswerError>>;

pub(super) struct Driver<I: Io> {
    pub(super) io: I,
    pub(super) shared: Arc<Shared<I>>,
    pub(super) controller: Controller,
    pub(super) publisher: Publisher<I>,
    pub(super) folder: PathBuf,
    pub(super) last_timestamp: i64,
    /// Under which this node leads.
    pub(super) epoch: i32,
    /// The one append under way. The batches that are made meanwhile wait, and go together: none may
    /// be in the log that rests on one which the log refused.
    appending: Option<BoxFuture<'static, Done>>,
    pub(super) batches: VecDeque<Batch>,
    /// The log refused the last append: said once, not for every request.
    is_refusing: bool,
    waiting: BTreeMap<Ticket, Waiting>,
    pub(super) voter_changes: VoterChanges,
    next_ticket: u64,
    pub(super) snapshot: Option<Writing>,
    pub(super) effects: Effects,
    /// Whether changes go to this node's partitions; not while the node starts.
    pub(super) is_live: bool,
}

impl<I: Io> Driver<I> {
    pub(super) fn new(
        io: I,
        shared: Arc<Shared<I>>,
        controller: Controller,
        publisher: Publisher<I>,
        folder: PathBuf,
        (last_timestamp, epoch): (i64, i32),
    ) -> Self {
        Self {
            io,
            shared,
            controller,
            publisher,
            folder,
            last_timestamp,
            epoch,
            appending: None,
            batches: VecDeque::new(),
            is_refusing: false,
            waiting: BTreeMap::new(),
            voter_changes: VoterChanges::default(),
            next_ticket: 0,
            snapshot: None,
            effects: Effects::default(),
            is_live: false,
        }
    }

    /// Performs an input and everything that follows from it, to the end. Only for the start, when
    /// nobody else asks: a node that cannot write its own first records cannot go on.
    pub(super) async fn settle(&mut self, input: Input) -> Result<(), DriveError> {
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

    /// As [`Driver::settle`], for a request; gives its answer.
    pub(super) async fn ask(
        &mut self,
        request: Request,
    ) -> Result<Result<Response, AnswerError>, DriveError> {
        let (sender, mut answer) = oneshot::channel();
        let input = self.request(request, sender);
        self.settle(input).await?;
        Ok(answer
            .try_recv()
            .unwrap_or_else(|_| Err(AnswerError::not_controller())))
    }

    /// Serves requests until there is nobody left who could ask, or the log fails; in turn with others where the quorum
    /// has more members.
    pub(super) async fn run(mut self, mut requests: mpsc::Receiver<Asked>, member: Option<Member>) {
        let mut guard = EndGuard {
            shared: Arc::clone(&self.shared),
            is_ended: false,
        };
        self.run_to_end(&mut requests, member).await;
        guard.is_ended = true;
    }

    async fn run_to_end(&mut self, requests: &mut mpsc::Receiver<Asked>, member: Option<Member>) {
        let brokers = self.shared.image().brokers().map(|one| one.id).collect();
        super::probe::reach_brokers(&self.io, &self.shared, &brokers);
        let ended = match member {
            None => self.serve(requests, None).await,
            Some(mut member) => self.take_part(&mut member, requests).await,
        };
        // What is committed counts, whatever ended.
        let ended = ended.and(self.finish_effects().await);
        if let Err(error) = ended {
            tracing::error!(%error, "the metadata cannot be changed any more");
            let mut out = Vec::new();
            let _ = self
                .controller
                .step(self.io.now(), Input::AppendFailed, &mut out);
            for output in out {
                if let Output::Reply { ticket, answer } = output {
                    self.reply(ticket, answer);
                }
            }
            self.shared
                .failed
                .send_replace(Some(error.to_string().into()));
            self.voter_changes.give_up();
            requests.close();
            while let Some(asked) = requests.recv().await {
                asked.refuse();
            }
        }
    }

    /// Decides what is asked, until there is nobody who could ask or, under an epoch of a quorum, it is over.
    pub(super) async fn serve(
        &mut self,
        requests: &mut mpsc::Receiver<Asked>,
        mut led: Option<(&mut watch::Receiver<Leader>, i32)>,
    ) -> Result<(), DriveError> {
        let node_id = self.shared.settings.node_id;
        loop {
            let timer = self.sleep_until(self.controller.next_timer().map(|(at, _)| at));
            let reopen = self.sleep_until(self.next_reopen());
            let appending = async {
                match &mut self.appending {
                    Some(appending) => appending.await,
                    None => std::future::pending().await,
                }
            };
            let over = async {
                match &mut led {
                    Some((leader, epoch)) => {
                        let over = |now: &Leader| (now.epoch, now.id) != (*epoch, Some(node_id));
                        let _ = leader.wait_for(over).await;
                    }
                    None => std::future::pending().await,
                }
            };
            let snapshot = written(&mut self.snapshot);
            tokio::select! {
                biased;
                () = over => return Ok(()),
                done = appending => self.appended(done)?,
                unopened = self.effects.followed() => self.followed(unopened)?,
                asked = requests.recv() => {
                    let input = match asked {
                        None => return Ok(()),
                        Some(Asked::Voters(change, answered, sender)) => {
                            self.voter_changes.ask(change, answered, sender);
                            self.start_voter_change()?;
                            self.start_append();
                            continue;
                        }
                        Some(Asked::Request(request, sender)) => {
                            if !has_room_for(&request, &self.publisher.storage).await {
                                self.refuse_for_room(sender);
                                continue;
                            }
                            self.request(request, sender)
                        }
                        Some(Asked::BrokerLost(broker_id, is_gone)) => {
                            Input::BrokerLost { broker_id, is_gone }
                        }
                    };
                    self.step(input)?;
                }
                outcome = snapshot => self.snapshot_done(outcome).await?,
                () = timer => self.step(Input::Timer)?,
                () = reopen => self.reopen(),
            }
        }
    }

    /// Completes at `at`; never for none.
    pub(super) fn sleep_until(
        &self,
        at: Option<Instant>,
    ) -> impl Future<Output = ()> + Send + use<I> {
        let io = self.io.clone();
        async move {
            match at {
                Some(at) => io.sleep_until(at).await,
                None => std::future::pending().await,
            }
        }
    }

    /// Another controller may have more room.
    fn refuse_for_room(&self, sender: Waiting) {
        // A requester that is gone needs no answer.
        let _ = sender.send(Err(AnswerError::refused(Refusal::Full)));
        if let Some(quorum) = self.shared.quorum() {
            quorum.yield_lead();
        }
    }

    fn request(&mut self, request: Request, sender: Waiting) -> Input {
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

    fn appended(&mut self, done: Done) -> Result<(), DriveError> {
        self.appending = None;
        let Done {
            result,
            expected,
            bytes,
        } = done;
        let appended = match result {
            Ok(appended) => appended,
            Err(error) => return self.refused(error),
        };
        self.is_refusing = false;
        if appended.base_offset != expected {
            return Err(DriveError::Offset {
                expected,
                got: appended.base_offset,
            });
        }
        let last_offset = appended.last_offset;
        self.step(Input::Committed { last_offset, bytes })
    }

    /// The log took nothing of an append. What waits behind it rests on it, so it goes as well.
    fn refused(&mut self, error: AppendError) -> Result<(), DriveError> {
        let why = match error {
            AppendError::Full => Refusal::Full,
            AppendError::Batch(_) | AppendError::Log(_) => Refusal::Invalid,
            error => return Err(error.into()),
        };
        if !std::mem::replace(&mut self.is_refusing, true) {
            tracing::error!(%error, "changes of the metadata are refused");
        }
        self.forget_batches();
        self.step(Input::AppendRefused { why })?;
        if let (Refusal::Full, Some(quorum)) = (why, self.shared.quorum()) {
            quorum.yield_lead();
        }
        Ok(())
    }

    /// Has the controller take a step, and performs what comes of it. Nothing is waited for: others ask meanwhile.
    pub(super) fn step(&mut self, input: Input) -> Result<(), DriveError> {
        let mut out = Vec::new();
        self.controller.step(self.io.now(), input, &mut out)?;
        let mut effects = Vec::new();
        for output in out {
            match output {
                Output::Append {
                    base_offset,
                    records,
                } => self.append(base_offset, &records)?,
                // It rests on nothing that may still be under way.
                Output::Reply { ticket, answer } if effects.is_empty() => {
                    self.reply(ticket, answer);
                }
                output => effects.push(output),
            }
        }
        self.take_effect(effects)?;
        self.start_voter_change()?;
        self.start_append();
        Ok(())
    }

    pub(super) fn append(
        &mut self,
        base_offset: i64,
        records: &[MetadataRecord],
    ) -> Result<(), DriveError> {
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

    /// Gives the log the batches that wait, as many as one append may hold, if nothing is under way.
    pub(super) fn start_append(&mut self) {
        if self.appending.is_some() {
            return;
        }
        let Some(first) = self.batches.pop_front() else {
            return;
        };
        let expected = first.base_offset;
        let mut named: Vec<_> = first.voters.into_iter().collect();
        let mut all = BytesMut::from(first.bytes);
        while let Some(next) = self
            .batches
            .pop_front_if(|next| all.len() + next.bytes.len() <= METADATA_BATCH_BYTES_MAX)
        {
            all.extend_from_slice(&next.bytes);
            named.extend(next.voters);
        }
        let bytes = all.len() as u64;
        let appending = self.write_under(self.epoch, all.freeze());
        if let Some(quorum) = self.shared.quorum().filter(|_| !named.is_empty()) {
            quorum.log_goes_on(expected, named);
        }
        self.appending = Some(Box::pin(async move {
            Done {
                result: appending.await,
                expected,
                bytes,
            }
        }));
    }

    /// Writes to the log what belongs to an epoch that this node leads. Another one may have begun meanwhile.
    pub(super) fn write_under(
        &self,
        epoch: i32,
        batches: Bytes,
    ) -> impl Future<Output = Result<Appended, AppendError>> + Send + 'static {
        let options = AppendOptions {
            acks: Acks::All,
            origin: Origin::RaftLeader,
            expected_leader_epoch: Some(epoch),
        };
        self.shared.log.append_with(batches, options)
    }

    /// What was appended is no concern of this node any more.
    pub(super) fn forget_appends(&mut self) {
        self.appending = None;
        self.forget_batches();
    }

    fn forget_batches(&mut self) {
        self.batches.clear();
        if let Some(offset) = self.voter_changes.give_up()
            && let Some(quorum) = self.shared.quorum()
        {
            // They count if the record is in the log after all.
            quorum.log_is_cut(offset);
        }
    }

    pub(super) fn reply(&mut self, ticket: Ticket, answer: Result<Response, AnswerError>) {
        if let Some(sender) = self.waiting.remove(&ticket) {
            // A requester that is gone needs no answer.
            let _ = sender.send(answer);
        }
    }

    pub(super) fn start_snapshot(&mut self, end_offset: i64) {
        // Of a transaction that is open the image has nothing yet, and a snapshot would end it.
        let is_open = self.publisher.transactions.open_since().is_some();
        let Some(epoch) = self.shared.log.epoch_of(end_offset - 1) else {
            return;
        };
        // A start would find a gap between the log, which could not be written, and the snapshot.
        let is_ahead = end_offset > self.shared.log.log_end();
        if self.snapshot.is_some() || is_open || is_ahead {
            return;
        }
        let id = SnapshotId { end_offset, epoch };
        let contents = {
            let image = self
                .shared
                .image
                .read()
                .unwrap_or_else(PoisonError::into_inner);
            SnapshotContents {
                last_contained_timestamp: self.last_timestamp,
                quorum: quorum_records(self.shared.voters_at(end_offset).as_deref()),
                records: image.to_records(),
                metadata_version: image.metadata_version(),
            }
        };
        let (io, path) = (self.io.clone(), self.folder.join(id.file_name()));
        self.snapshot = Some(self.io.spawn("metadata-snapshot", async move {
            let now = io.now().wall.0;
            write_snapshot(io.disk(), &path, &contents, id.epoch, now).await?;
            Ok(id)
        }));
    }

    /// A snapshot that cannot be written costs only a longer start: it is tried again later.
    pub(super) async fn snapshot_done(
        &mut self,
        outcome: Option<Result<SnapshotId, SnapshotError>>,
    ) -> Result<(), DriveError> {
        self.snapshot = None;
        match outcome {
            Some(Ok(id)) => {
                if let Some(quorum) = self.shared.quorum() {
                    quorum.has_snapshot(id);
                }
                marks::METADATA_SNAPSHOT_MADE.reach();
                self.step(Input::SnapshotTaken {
                    end_offset: id.end_offset,
                })?;
                self.clean().await;
            }
            Some(Err(error)) => tracing::error!(%error, "a metadata snapshot cannot be written"),
            None => tracing::error!("the writing of a metadata snapshot was cut short"),
        }
        Ok(())
    }

    /// Removes old snapshots, and the log that no kept snapshot needs.
    fn clean(&self) -> impl Future<Output = ()> + Send + use<I> {
        clean(
            self.io.clone(),
            self.folder.clone(),
            Arc::clone(&self.shared),
        )
    }
}

/// What was in reserve is for deletions and configurations, which make room, and not for what adds to what is there.
async fn has_room_for<I: Io>(request: &Request, storage: &Storage<I>) -> bool {
    let adds = match request {
        Request::CreateTopics(request) => !request.validate_only,
        Request::CreatePartitions(request) => !request.validate_only,
        Request::AllocateProducerIds { .. } => true,
        _ => false,
    };
    !adds || storage.has_room_for_more().await
}

/// Completes when the snapshot is written; never for none. Without an outcome its writing was cut short.
pub(super) async fn written(
    snapshot: &mut Option<Writing>,
) -> Option<Result<SnapshotId, SnapshotError>> {
    match snapshot {
        Some(task) => task.await.ok(),
        None => std::future::pending().await,
    }
}

/// Says that the metadata failed if its task ends without having said why: a fault of ours, after
/// which no change would ever be answered.
struct EndGuard<I: Io> {
    shared: Arc<Shared<I>>,
    is_ended: bool,
}

impl<I: Io> Drop for EndGuard<I> {
    fn drop(&mut self) {
        if !self.is_ended {
            let why = "the metadata's task ended unexpectedly";
            self.shared.failed.send_replace(Some(why.into()));
        }
    }
}

async fn clean<I: Io>(io: I, folder: PathBuf, shared: Arc<Shared<I>>) {
    let snapshots = match list_snapshots(io.disk(), &folder).await {
        Ok(snapshots) => snapshots,
        Err(error) => {
            tracing::warn!(%error, "the metadata snapshots cannot be listed");
            return;
        }
    };
    let Some(kept_from) = snapshots.len().checked_sub(SNAPSHOTS_KEPT) else {
        return;
    };
    let oldest = snapshots[kept_from].end_offset;
    if oldest > shared.log.log_start()
        && let Err(error) = shared.log.delete_records(oldest).await
    {
        tracing::warn!(%error, "the start of the metadata log cannot be moved");
        return;
    }
    for id in &snapshots[..kept_from] {
        let path = folder.join(id.file_name());
        if let Err(error) = io.disk().remove_file(&path).await {
            tracing::warn!(path = %path.display(), %error, "an old snapshot cannot be removed");
        }
    }
}
