//! Fetch (1): batches as they lie in the log, with sessions (KIP-227) and long polls.
//!
//! A request waits until `min_bytes` are there, something went wrong that the reader should know, or
//! `max_wait_ms` has passed. It is woken by data, never by a clock in between. What is waited for is
//! planned from memory; files are read once, when the answer is made.
//!
//! The first batch of an answer is given even if it is larger than every limit, so that no reader is
//! ever stuck (KIP-74).

use std::{
    future::Future,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    FutureExt, StreamExt,
    future::{Either, join_all, select},
    stream::FuturesUnordered,
};
use ottla_core::fetch::{Context, Request, SessionError, Sessions, PartitionResponseSummary, PartitionRequest};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str, Uuid,
    messages::{
        FetchRequest, FetchResponse,
        fetch_response::{
            AbortedTransaction, EpochEndOffset, FetchableTopicResponse, PartitionData,
        },
    },
};

use super::{errors, leader_hints, nearest, replica::Replica, topics};
use crate::{
    broker::Broker,
    context::RequestContext,
    net::Room,
    storage::{
        FetchQuery, Isolation, PartitionHandle, QueryError, ReadError, ReadPlan, TopicPartition,
    },
};

/// From this version on topics are named by id.
const TOPIC_IDS: i16 = 13;

/// From this version on consumers may read from replicas that do not lead (KIP-392).
const ANY_REPLICA: i16 = 11;

/// How long a request waits for memory for its answer at least, whatever its `max_wait_ms`.
const ROOM_PATIENCE_MIN: Duration = Duration::from_secs(1);

/// How long a consumer is kept from asking again that is given nothing but the news of a failing disk. Kafka's Java consumer
/// would ask at once, for as long as the metadata names no other leader.
const STORAGE_ERROR_PAUSE: Duration = Duration::from_millis(100);

/// A partition as a session names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    topic: Str,
    topic_id: Uuid,
    partition: i32,
}

/// The fetch sessions of a broker.
pub struct FetchSessions(Mutex<Sessions<Key>>);

impl FetchSessions {
    /// At most `slots` of them: `max.incremental.fetch.session.cache.slots`.
    #[must_use]
    pub fn new(slots: usize, idle_min: Duration) -> Self {
        Self(Mutex::new(Sessions::new(slots, idle_min)))
    }

    /// How many there are, and how many partitions they hold together.
    pub fn counts(&self) -> (usize, usize) {
        let sessions = self.lock();
        (sessions.len(), sessions.partitions())
    }

    fn lock(&self) -> MutexGuard<'_, Sessions<Key>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A partition that is fetched from.
pub(super) struct Reader<I: Io> {
    pub(super) partition: Result<PartitionHandle<I>, ErrorCode>,
    pub(super) wanted: PartitionRequest,
    isolation: Isolation,
    /// Whether its log has no record, and what it tells as the epoch of its last is that of what lies before it.
    is_bare: bool,
    /// Whether a replica that does not lead may answer.
    pub(super) anywhere: bool,
    /// The replica that the reader is sent to.
    pub(super) nearest: Option<i32>,
    /// Whether a rate holds it up.
    pub(super) pace: Pace,
}

/// How fast a replica may copy a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pace {
    /// As fast as it can.
    Free,
    /// At a limited rate.
    Counted,
    /// Not now.
    Held,
}

/// Answers a request.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: FetchRequest,
) -> FetchResponse {
    let is_ours = |id: &Str| *id == *broker.metadata.cluster_id();
    if !request.cluster_id.as_ref().is_none_or(is_ours) {
        return failed(ErrorCode::InconsistentClusterId);
    }
    let by_id = context.api_version >= TOPIC_IDS;
    let replica = Replica::of(&request);
    let is_replica = replica.is_some();
    let begun = broker.fetch_sessions.lock().begin(
        broker.io.now().monotonic,
        session_request(&request, by_id, is_replica),
    );
    let session = match begun {
        Ok(session) => session,
        Err(error) => return failed(session_code(&error)),
    };
    let isolation = match request.isolation_level {
        _ if is_replica => Isolation::LogEnd,
        1 => Isolation::ReadCommitted,
        _ => Isolation::ReadUncommitted,
    };
    let mut readers: Vec<Reader<I>> = session
        .partitions
        .iter()
        .map(|(key, wanted)| Reader {
            partition: find(broker, context, key, by_id),
            wanted: PartitionRequest {
                max_bytes: match wanted.max_bytes {
                    // Kafka's controllers say only how much they want in all.
                    0 if context.connection.is_for_controllers => request.max_bytes,
                    max_bytes => max_bytes,
                },
                ..*wanted
            },
            isolation,
            is_bare: context.connection.is_for_controllers
                && super::replica::is_bare(broker, wanted),

            anywhere: !is_replica && context.api_version >= ANY_REPLICA,
            nearest: None,
            pace: Pace::Free,
        })
        .collect();
    nearest::send_there(broker, context, &request, &mut readers);
    if let Some(replica) = &replica {
        if !context.connection.is_for_controllers {
            replica.check(broker, &mut readers);
        }
        replica.note(broker, &context.connection, &readers);
        if !context.connection.is_for_controllers {
            super::replica::throttle(broker, replica, &mut readers);
        }
    }
    let began = broker.io.now().monotonic;
    // Controllers of Kafka's leave it at 0, and mean to wait.
    let min_bytes = match context.connection.is_for_controllers {
        true => request.min_bytes.max(1),
        false => request.min_bytes,
    };
    let limit = usize::try_from(request.max_bytes)
        .unwrap_or(0)
        .min(broker.settings.fetch_max_bytes);
    // More than the answer can hold is not waited for.
    let min_bytes = usize::try_from(min_bytes).unwrap_or(0).min(limit.max(1));
    wait(broker, max_wait(&request), min_bytes, &readers).await;
    let waited = broker.io.now().monotonic.since(began);
    let patience = max_wait(&request)
        .saturating_sub(waited)
        .max(ROOM_PATIENCE_MIN);
    let wanted = wanted(&readers, limit);
    let memory = match is_replica {
        true => &broker.replica_memory,
        false => &broker.response_memory,
    };
    let room = match wanted {
        0 => None,
        _ => memory.take(&broker.io, wanted, patience).await,
    };
    // It may know by the time that it has read.
    let is_open = context.connection.is_for_controllers && broker.metadata.log().is_high_watermark_unknown();
    let mut answers = read_all(&readers, limit, room).await;
    if !is_replica && tells_only_of_a_disk(&answers) {
        let pause = max_wait(&request).min(STORAGE_ERROR_PAUSE);
        broker.io.sleep(pause).await;
    }
    if !is_replica {
        doubt_ends(broker, &readers, &mut answers).await;
    }
    for (data, _) in &mut answers {
        data.error_code = errors::in_fetch(context.api_version, data.error_code);
    }
    if is_replica {
        super::replica::count(broker, &readers, &answers);
    }
    if context.connection.is_for_controllers {
        super::replica::name_leader(broker, &readers, is_open, &mut answers);
        super::replica::offer_snapshot(broker, &readers, &mut answers);
    }
    let mut response = answer(broker, &session, answers);
    leader_hints::add_to_fetch(broker, context, &mut response);
    response
}

fn session_request(request: &FetchRequest, by_id: bool, is_replica: bool) -> Request<Key> {
    let key = |topic: &Str, topic_id: Uuid, partition| Key {
        // What is kept must not keep the frame.
        topic: if by_id { Str::new() } else { topic.detach() },
        topic_id: if by_id { topic_id } else { Uuid::ZERO },
        partition,
    };
    let partitions = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(move |partition| {
            let wanted = PartitionRequest {
                fetch_offset: partition.fetch_offset,
                max_bytes: partition.partition_max_bytes,
                current_leader_epoch: partition.current_leader_epoch,
                last_fetched_epoch: partition.last_fetched_epoch,
                log_start_offset: partition.log_start_offset,
                high_watermark: partition.high_watermark,
            };
            (
                key(&topic.topic, topic.topic_id, partition.partition),
                wanted,
            )
        })
    });
    let forgotten = request.forgotten_topics_data.iter().flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(move |partition| key(&topic.topic, topic.topic_id, *partition))
    });
    Request {
        session_id: request.session_id,
        epoch: request.session_epoch,
        uses_topic_ids: by_id,
        privileged: is_replica,
        partitions: partitions.collect(),
        forgotten: forgotten.collect(),
    }
}

fn find<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    key: &Key,
    by_id: bool,
) -> Result<PartitionHandle<I>, ErrorCode> {
    if context.connection.is_for_controllers {
        return super::replica::metadata_log(broker, &key.topic, key.topic_id, key.partition);
    }
    let topic = topics::resolve(broker, &key.topic, key.topic_id, by_id)?;
    let name = TopicPartition::new(topic, key.partition);
    topics::held(broker, &name, key.topic_id)
}

impl<I: Io> Reader<I> {
    pub(super) fn plan(&self, max_bytes: usize, at_least_one: bool) -> Result<ReadPlan, ErrorCode> {
        let partition = self.partition.as_ref().map_err(|code| *code)?;
        let known = |epoch: i32| (epoch >= 0).then_some(epoch);
        let plan = partition.plan_fetch(FetchQuery {
            offset: self.wanted.fetch_offset,
            max_bytes,
            at_least_one,
            isolation: self.isolation,
            current_leader_epoch: known(self.wanted.current_leader_epoch),
            last_fetched_epoch: self.last_epoch(),
            anywhere: self.anywhere,
        });
        plan.map_err(|error| errors::of_query(&error))
    }

    /// Whether a replica of the metadata lacks what only a snapshot can tell.
    pub(super) fn needs_snapshot(&self) -> bool {
        let (offset, last) = (self.wanted.fetch_offset, self.last_epoch());
        let partition = self.partition.as_ref();
        partition.is_ok_and(|partition| partition.needs_snapshot(offset, last))
    }

    /// The epoch of the last record that the reader has.
    pub(super) fn last_epoch(&self) -> Option<i32> {
        let last = self.wanted.last_fetched_epoch;
        (last >= 0 && !self.is_bare).then_some(last)
    }

    fn gets_records(&self) -> bool {
        self.nearest.is_none() && self.pace != Pace::Held
    }

    /// Whether it is given records of a segment that is full. What it may be given ends there, or sooner: it would wait for more
    /// in vain.
    fn is_in_full_segment(&self, plan: &ReadPlan) -> bool {
        let offset = self.wanted.fetch_offset;
        let is_there = |partition: &PartitionHandle<I>| partition.is_in_sealed_segment(offset);
        self.gets_records() && !plan.is_empty() && self.partition.as_ref().is_ok_and(is_there)
    }

    /// Has what is written synced, for one who does not wait and asks again instead.
    fn hurry(&self) {
        if let Ok(partition) = &self.partition
            && let Some(offsets) = partition.offsets_if_open()
            && self.wanted.fetch_offset >= offsets.high_watermark
            && offsets.high_watermark < offsets.log_end
        {
            drop(partition.wait_beyond(offsets.high_watermark, self.isolation));
        }
    }

    fn max_bytes(&self) -> usize {
        usize::try_from(self.wanted.max_bytes).unwrap_or(0)
    }

    /// Whether this is a replica that does not know how far its log is settled.
    fn is_behind(&self, plan: &ReadPlan) -> bool {
        let (end, known) = (self.wanted.fetch_offset, self.wanted.high_watermark);
        self.isolation == Isolation::LogEnd && plan.offsets.follower_needs_high_watermark(end, known)
    }

    /// What this reader waits for: more than the plan that it was shown.
    fn news(
        &self,
        shown: &ReadPlan,
    ) -> impl Iterator<Item = impl Future<Output = Result<(), QueryError>>> {
        // Where this node follows, more is there for consumers when more is settled.
        let more = match self.anywhere && !shown.by_leader {
            true => (shown.offsets.high_watermark, Isolation::LocalHighWatermark),
            false => (shown.end, self.isolation),
        };
        let known = self.wanted.high_watermark;
        let hears_of_more = self.isolation == Isolation::LogEnd && known < self.wanted.fetch_offset;
        let settled = hears_of_more.then_some((known, Isolation::LocalHighWatermark));
        let wanted = [Some(more), settled].into_iter().flatten();
        let partition = self.partition.as_ref().ok();
        wanted.filter_map(move |(end, isolation)| Some(partition?.wait_beyond(end, isolation)))
    }
}

fn max_wait(request: &FetchRequest) -> Duration {
    Duration::from_millis(request.max_wait_ms.max(0).unsigned_abs().into())
}

/// About how many bytes the readers get when they get up to `limit`.
fn wanted<I: Io>(readers: &[Reader<I>], limit: usize) -> usize {
    let mut wanted = 0_usize;
    for reader in readers.iter().filter(|reader| reader.gets_records()) {
        let left = limit.saturating_sub(wanted);
        if wanted > 0 && left == 0 {
            break;
        }
        // The first batch is given whatever the limits say (KIP-74).
        let least = usize::from(wanted == 0);
        let max_bytes = reader.max_bytes().min(left).max(least);
        let plan = reader.plan(max_bytes, wanted == 0);
        wanted += plan.map_or(0, |plan| plan.size_hint());
    }
    wanted
}

/// Waits until the request is to be answered.
async fn wait<I: Io>(
    broker: &Arc<Broker<I>>,
    max_wait: Duration,
    min_bytes: usize,
    readers: &[Reader<I>],
) {
    // Longer than that nobody may be heard of.
    let max_wait = max_wait.min(broker.settings.net.connections_max_idle);
    if max_wait.is_zero() || min_bytes == 0 {
        readers.iter().for_each(Reader::hurry);
        return;
    }
    if readers.is_empty() || readers.iter().any(|reader| reader.nearest.is_some()) {
        return;
    }
    let until = broker.io.now().monotonic.after(max_wait);
    let mut deadline = pin!(broker.io.sleep(max_wait).fuse());
    // News that is always there must not keep the deadline from being seen.
    while broker.io.now().monotonic < until {
        let mut there = 0_usize;
        let mut plans = Vec::with_capacity(readers.len());
        for reader in readers {
            // What went wrong is told at once.
            let Ok(plan) = reader.plan(reader.max_bytes(), true) else {
                return;
            };
            if plan.diverging.is_some() || reader.is_behind(&plan) {
                return;
            }
            if reader.gets_records() {
                there = there.saturating_add(plan.size_hint());
            }
            if there >= min_bytes || reader.is_in_full_segment(&plan) {
                return;
            }
            plans.push(plan);
        }
        let mut news: FuturesUnordered<_> = readers
            .iter()
            .zip(&plans)
            .flat_map(|(reader, plan)| reader.news(plan))
            .collect();
        if let Either::Right(_) = select(news.next(), &mut deadline).await {
            return;
        }
    }
}

/// Reads what each partition gives, in order, until the answer is full. Without room no records are
/// given.
async fn read_all<I: Io>(
    readers: &[Reader<I>],
    limit: usize,
    mut room: Option<Room>,
) -> Vec<(PartitionData, PartitionResponseSummary)> {
    let mut left = room.as_ref().map_or(0, |room| limit.min(room.bytes()));
    let mut is_empty = room.is_some();
    let mut answers = Vec::with_capacity(readers.len());
    for reader in readers {
        let max_bytes = reader.max_bytes().min(left);
        let mut answer = read(reader, max_bytes, is_empty)
            .await
            .unwrap_or_else(error_data);
        if let Some(room) = &mut room {
            answer.0.records = answer.0.records.map(|records| room.hold(records));
        }
        let bytes = answer.1.record_bytes;
        left = left.saturating_sub(bytes);
        is_empty &= bytes == 0;
        answers.push(answer);
    }
    answers
}

/// That a log ends before what a reader wants only its leader can say. One that was replaced, and has not heard of it, would have
/// the reader begin again at the first record: it says that it may lead no more.
async fn doubt_ends<I: Io>(
    broker: &Broker<I>,
    readers: &[Reader<I>],
    answers: &mut [(PartitionData, PartitionResponseSummary)],
) {
    let is_leased = broker.metadata.is_leased(broker.io.now().monotonic);
    let confirmed = readers
        .iter()
        .zip(answers)
        .map(|(reader, answer)| async move {
            let is_end = answer.0.error_code == ErrorCode::OffsetOutOfRange as i16
                || answer.0.diverging_epoch.end_offset >= 0;
            if let Ok(partition) = &reader.partition
                && is_end
                && partition.confirm_leadership(is_leased).await.is_err()
            {
                *answer = error_data(ErrorCode::NotLeaderOrFollower);
            }
        });
    join_all(confirmed).await;
}

/// Whether there are no records, and a disk is at fault.
fn tells_only_of_a_disk(answers: &[(PartitionData, PartitionResponseSummary)]) -> bool {
    let is_at_fault = |code| code == ErrorCode::KafkaStorageError as i16;
    answers.iter().all(|(_, told)| told.record_bytes == 0)
        && answers.iter().any(|(data, _)| is_at_fault(data.error_code))
}

async fn read<I: Io>(
    reader: &Reader<I>,
    max_bytes: usize,
    at_least_one: bool,
) -> Result<(PartitionData, PartitionResponseSummary), ErrorCode> {
    let plan = reader.plan(max_bytes, at_least_one)?;
    if let Some(nearest) = reader.nearest {
        let told = PartitionResponseSummary {
            record_bytes: 0,
            high_watermark: plan.offsets.high_watermark,
            log_start: plan.offsets.log_start,
            notable: true,
            error: false,
        };
        return Ok((nearest::answer(nearest, &plan), told));
    }
    let partition = reader.partition.as_ref().map_err(|code| *code)?;
    let code = |error: ReadError| {
        let is_news = match &error {
            ReadError::Query(_) => false,
            ReadError::Io(_) => partition.on_read_error(reader.wanted.fetch_offset),
            ReadError::Damaged(_) => true,
        };
        if is_news {
            tracing::warn!(partition = %partition.name(), %error, "a fetch cannot be read");
        }
        errors::of_read(&error)
    };
    let records = match &plan.diverging {
        None if reader.pace != Pace::Held => partition.read(&plan).await.map_err(code)?,
        _ => Bytes::new(),
    };
    let aborted = match reader.isolation {
        Isolation::ReadCommitted => Some(partition.aborted(&plan, &records).await.map_err(code)?),
        _ => None,
    };
    let offsets = plan.offsets;
    let told = PartitionResponseSummary {
        record_bytes: records.len(),
        high_watermark: offsets.high_watermark,
        log_start: offsets.log_start,
        // What it was told last may not have reached it.
        notable: plan.diverging.is_some() || reader.is_behind(&plan),
        error: false,
    };
    let mut data = PartitionData {
        high_watermark: offsets.high_watermark,
        last_stable_offset: offsets.last_stable,
        log_start_offset: offsets.log_start,
        aborted_transactions: aborted.map(|aborted| {
            let transactions = aborted.into_iter().map(|transaction| AbortedTransaction {
                producer_id: transaction.producer_id,
                first_offset: transaction.first_offset,
                ..Default::default()
            });
            transactions.collect()
        }),
        records: Some(records),
        ..Default::default()
    };
    if let Some(diverging) = plan.diverging {
        data.diverging_epoch = EpochEndOffset {
            epoch: diverging.leader_epoch,
            end_offset: diverging.end_offset,
            ..Default::default()
        };
    }
    Ok((data, told))
}

fn error_data(code: ErrorCode) -> (PartitionData, PartitionResponseSummary) {
    let data = PartitionData {
        error_code: code as i16,
        high_watermark: -1,
        last_stable_offset: -1,
        log_start_offset: -1,
        records: Some(Bytes::new()),
        ..Default::default()
    };
    let told = PartitionResponseSummary {
        record_bytes: 0,
        high_watermark: -1,
        log_start: -1,
        notable: true,
        error: true,
    };
    (data, told)
}

/// Leaves out what the session has told before, and groups the rest by topic.
fn answer<I: Io>(
    broker: &Arc<Broker<I>>,
    session: &Context<Key>,
    answers: Vec<(PartitionData, PartitionResponseSummary)>,
) -> FetchResponse {
    let told: Vec<PartitionResponseSummary> = answers.iter().map(|(_, told)| *told).collect();
    let bytes: usize = told.iter().map(|told| told.record_bytes).sum();
    broker.metrics.records.fetched_bytes.inc_by(bytes as u64);
    let (now, random) = (broker.io.now().monotonic, broker.io.random_u64());
    // The low half is as random as the whole.
    #[allow(clippy::cast_possible_truncation)]
    let random = random as u32;
    let finished = broker
        .fetch_sessions
        .lock()
        .finish(now, session, &told, random);
    let finished = match finished {
        Ok(finished) => finished,
        Err(error) => return failed(session_code(&error)),
    };
    let mut responses: Vec<FetchableTopicResponse> = Vec::new();
    let sent = session
        .partitions
        .iter()
        .zip(answers)
        .zip(finished.sent)
        .filter(|(_, sent)| *sent);
    for (((key, _), (mut data, _)), _) in sent {
        data.partition_index = key.partition;
        match responses.last_mut() {
            Some(last) if last.topic == key.topic && last.topic_id == key.topic_id => {
                last.partitions.push(data);
            }
            _ => responses.push(FetchableTopicResponse {
                topic: key.topic.clone(),
                topic_id: key.topic_id,
                partitions: vec![data],
                ..Default::default()
            }),
        }
    }
    FetchResponse {
        session_id: finished.session_id,
        responses,
        ..Default::default()
    }
}

fn failed(code: ErrorCode) -> FetchResponse {
    FetchResponse {
        error_code: code as i16,
        ..Default::default()
    }
}

fn session_code(error: &SessionError) -> ErrorCode {
    match error {
        SessionError::NotFound { .. } => ErrorCode::FetchSessionIdNotFound,
        SessionError::InvalidEpoch { .. } => ErrorCode::InvalidFetchSessionEpoch,
        SessionError::TopicIds { .. } => ErrorCode::FetchSessionTopicIdError,
    }
}
