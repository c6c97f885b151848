//! Fetch (1): returns batches as they are stored, with sessions (KIP-227) and long polling.
//!
//! A request waits until `min_bytes` are available, a partition has an error, or `max_wait_ms`
//! expires. New data wakes it; it does not poll. Read plans come from memory, and files are read
//! once, when the response is built.
//!
//! The first batch of a response is returned even if it exceeds every limit, so that a fetcher
//! always makes progress (KIP-74).

use std::{future::Future, pin::pin, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{
    FutureExt, StreamExt,
    future::{Either, join_all, select},
    stream::FuturesUnordered,
};
use ottla_core::fetch::{
    Context, PartitionRequest, PartitionResponseSummary, Request, SessionError,
};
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

use super::{leader_hints, replica::Replica, replica_selector};
#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::fetch::*;
use crate::{
    broker::{Broker, FetchSessionKey, ResponsePermit},
    context::RequestContext,
    handlers::{errors, partition_lookup},
    storage::{
        FetchQuery, Isolation, PartitionHandle, QueryError, ReadError, ReadPlan, TopicPartition,
    },
};

/// The first version that identifies topics by id.
const TOPIC_IDS: i16 = 13;

/// The first version in which consumers may fetch from followers (KIP-392).
const ANY_REPLICA: i16 = 11;

/// The minimum time that a request waits for response memory, regardless of `max_wait_ms`.
const MEMORY_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// The delay of a consumer response that has storage errors and no records. The Java consumer would
/// otherwise retry in a tight loop until the metadata has another leader.
const STORAGE_ERROR_BACKOFF: Duration = Duration::from_millis(100);

/// The fetch of one partition.
pub(super) struct PartitionFetch<I: Io> {
    pub(super) partition: Result<PartitionHandle<I>, ErrorCode>,
    pub(super) requested: PartitionRequest,
    isolation: Isolation,
    /// Whether the fetcher's metadata log is empty, so that its last fetched epoch refers to a
    /// snapshot and not to a record.
    has_empty_log: bool,
    /// Whether a follower may serve the fetch.
    pub(super) anywhere: bool,
    /// The replica that the consumer is redirected to.
    pub(super) preferred_replica: Option<i32>,
    pub(super) throttle_state: ThrottleState,
}

/// How the replication throttle (KIP-73) applies to a partition's fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ThrottleState {
    /// No throttle applies.
    Unthrottled,
    /// The records count against the throttled rate.
    WithinQuota,
    /// The rate is exceeded, so the fetch returns no records.
    OverQuota,
}

/// Handles a fetch from a consumer, a follower, or a replica of the metadata log.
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
    let mut fetches: Vec<PartitionFetch<I>> = session
        .partitions
        .iter()
        .map(|(key, requested)| PartitionFetch {
            partition: find(broker, context, key, by_id),
            requested: PartitionRequest {
                max_bytes: match requested.max_bytes {
                    // Kafka's controllers set only the request's total `max_bytes`.
                    0 if context.connection.is_for_controllers => request.max_bytes,
                    max_bytes => max_bytes,
                },
                ..*requested
            },
            isolation,
            has_empty_log: context.connection.is_for_controllers
                && super::replica::has_empty_log(broker, requested),

            anywhere: !is_replica && context.api_version >= ANY_REPLICA,
            preferred_replica: None,
            throttle_state: ThrottleState::Unthrottled,
        })
        .collect();
    replica_selector::select(broker, context, &request, &mut fetches);
    if let Some(replica) = &replica {
        if !context.connection.is_for_controllers {
            replica.check(broker, &mut fetches);
        }
        replica.record_progress(broker, &context.connection, &fetches);
        if !context.connection.is_for_controllers {
            super::replica::throttle(broker, replica, &mut fetches);
        }
    }
    let began = broker.io.now().monotonic;
    // Kafka's controllers send 0 but expect a long poll.
    let min_bytes = match context.connection.is_for_controllers {
        true => request.min_bytes.max(1),
        false => request.min_bytes,
    };
    let limit = usize::try_from(request.max_bytes)
        .unwrap_or(0)
        .min(broker.settings.fetch_max_bytes);
    // Do not wait for more than the response can hold.
    let min_bytes = usize::try_from(min_bytes).unwrap_or(0).min(limit.max(1));
    wait(broker, max_wait(&request), min_bytes, &fetches).await;
    let waited = broker.io.now().monotonic.since(began);
    let memory_timeout = max_wait(&request)
        .saturating_sub(waited)
        .max(MEMORY_TIMEOUT_MIN);
    let bytes = estimate_bytes(&fetches, limit);
    let memory = match is_replica {
        true => &broker.replica_memory,
        false => &broker.response_memory,
    };
    let permit = match bytes {
        0 => None,
        _ => memory.acquire(&broker.io, bytes, memory_timeout).await,
    };
    // Sample this before the read, because the high watermark may become known during it.
    let is_high_watermark_unknown =
        context.connection.is_for_controllers && broker.metadata.log().is_high_watermark_unknown();
    let mut results = read_all(&fetches, limit, permit).await;
    if !is_replica && only_storage_errors(&results) {
        let pause = max_wait(&request).min(STORAGE_ERROR_BACKOFF);
        broker.io.sleep(pause).await;
    }
    if !is_replica {
        confirm_leader_before_out_of_range(broker, &fetches, &mut results).await;
    }
    for (data, _) in &mut results {
        data.error_code = errors::for_fetch_version(context.api_version, data.error_code);
    }
    if is_replica {
        super::replica::record_throttled_bytes(broker, &fetches, &results);
    }
    if context.connection.is_for_controllers {
        super::replica::add_quorum_leader(
            broker,
            &fetches,
            is_high_watermark_unknown,
            &mut results,
        );
        super::replica::offer_snapshot(broker, &fetches, &mut results);
    }
    let mut response = build_response(broker, &session, results);
    leader_hints::add_to_fetch(broker, context, &mut response);
    response
}

fn session_request(
    request: &FetchRequest,
    by_id: bool,
    is_replica: bool,
) -> Request<FetchSessionKey> {
    let key = |topic: &Str, topic_id: Uuid, partition| FetchSessionKey {
        // The session outlives the request, and must not keep the frame alive.
        topic: if by_id { Str::new() } else { topic.detach() },
        topic_id: if by_id { topic_id } else { Uuid::ZERO },
        partition,
    };
    let partitions = request.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(move |partition| {
            let requested = PartitionRequest {
                fetch_offset: partition.fetch_offset,
                max_bytes: partition.partition_max_bytes,
                current_leader_epoch: partition.current_leader_epoch,
                last_fetched_epoch: partition.last_fetched_epoch,
                log_start_offset: partition.log_start_offset,
                high_watermark: partition.high_watermark,
            };
            (
                key(&topic.topic, topic.topic_id, partition.partition),
                requested,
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
    key: &FetchSessionKey,
    by_id: bool,
) -> Result<PartitionHandle<I>, ErrorCode> {
    if context.connection.is_for_controllers {
        return super::replica::metadata_log(broker, &key.topic, key.topic_id, key.partition);
    }
    let topic = partition_lookup::resolve(broker, &key.topic, key.topic_id, by_id)?;
    let name = TopicPartition::new(topic, key.partition);
    partition_lookup::find_hosted(broker, &name, key.topic_id)
}

impl<I: Io> PartitionFetch<I> {
    pub(super) fn plan(&self, max_bytes: usize, at_least_one: bool) -> Result<ReadPlan, ErrorCode> {
        let partition = self.partition.as_ref().map_err(|code| *code)?;
        let known = |epoch: i32| (epoch >= 0).then_some(epoch);
        let plan = partition.plan_fetch(FetchQuery {
            offset: self.requested.fetch_offset,
            max_bytes,
            at_least_one,
            isolation: self.isolation,
            current_leader_epoch: known(self.requested.current_leader_epoch),
            last_fetched_epoch: self.last_epoch(),
            anywhere: self.anywhere,
        });
        plan.map_err(|error| errors::of_query(&error))
    }

    /// Whether a metadata replica can catch up only from a snapshot.
    pub(super) fn needs_snapshot(&self) -> bool {
        let (offset, last) = (self.requested.fetch_offset, self.last_epoch());
        let partition = self.partition.as_ref();
        partition.is_ok_and(|partition| partition.needs_snapshot(offset, last))
    }

    /// The epoch of the fetcher's last record.
    pub(super) fn last_epoch(&self) -> Option<i32> {
        let last = self.requested.last_fetched_epoch;
        (last >= 0 && !self.has_empty_log).then_some(last)
    }

    fn gets_records(&self) -> bool {
        self.preferred_replica.is_none() && self.throttle_state != ThrottleState::OverQuota
    }

    /// Whether the plan returns records of a sealed segment. A read ends with its segment, so
    /// waiting would not yield more.
    fn reads_sealed_segment(&self, plan: &ReadPlan) -> bool {
        let offset = self.requested.fetch_offset;
        let is_sealed = |partition: &PartitionHandle<I>| partition.is_in_sealed_segment(offset);
        self.gets_records() && !plan.is_empty() && self.partition.as_ref().is_ok_and(is_sealed)
    }

    /// Triggers a sync of uncommitted records, for a fetcher that polls instead of waiting.
    fn request_sync(&self) {
        if let Ok(partition) = &self.partition
            && let Some(offsets) = partition.offsets_if_open()
            && self.requested.fetch_offset >= offsets.high_watermark
            && offsets.high_watermark < offsets.log_end
        {
            drop(partition.wait_beyond(offsets.high_watermark, self.isolation));
        }
    }

    fn max_bytes(&self) -> usize {
        usize::try_from(self.requested.max_bytes).unwrap_or(0)
    }

    /// Whether the fetcher is a follower with a stale high watermark.
    fn has_stale_high_watermark(&self, plan: &ReadPlan) -> bool {
        let (end, known) = (self.requested.fetch_offset, self.requested.high_watermark);
        self.isolation == Isolation::LogEnd
            && plan.offsets.follower_needs_high_watermark(end, known)
    }

    /// Futures that complete when the partition has advanced beyond `previous`.
    fn wakeups(
        &self,
        previous: &ReadPlan,
    ) -> impl Iterator<Item = impl Future<Output = Result<(), QueryError>>> {
        // On a follower, consumers can read more when the local high watermark advances.
        let more = match self.anywhere && !previous.by_leader {
            true => (previous.offsets.high_watermark, Isolation::Settled),
            false => (previous.end, self.isolation),
        };
        let known = self.requested.high_watermark;
        let awaits_high_watermark =
            self.isolation == Isolation::LogEnd && known < self.requested.fetch_offset;
        let committed = awaits_high_watermark.then_some((known, Isolation::Settled));
        let targets = [Some(more), committed].into_iter().flatten();
        let partition = self.partition.as_ref().ok();
        targets.filter_map(move |(end, isolation)| Some(partition?.wait_beyond(end, isolation)))
    }
}

fn max_wait(request: &FetchRequest) -> Duration {
    Duration::from_millis(request.max_wait_ms.max(0).unsigned_abs().into())
}

/// Estimates the bytes that the response will hold, up to `limit`.
fn estimate_bytes<I: Io>(fetches: &[PartitionFetch<I>], limit: usize) -> usize {
    let mut total = 0_usize;
    for fetch in fetches.iter().filter(|fetch| fetch.gets_records()) {
        let left = limit.saturating_sub(total);
        if total > 0 && left == 0 {
            break;
        }
        // The first batch is returned regardless of the limits (KIP-74).
        let least = usize::from(total == 0);
        let max_bytes = fetch.max_bytes().min(left).max(least);
        let plan = fetch.plan(max_bytes, total == 0);
        total += plan.map_or(0, |plan| plan.size_hint());
    }
    total
}

/// Waits until the fetch can complete, or `max_wait` expires.
async fn wait<I: Io>(
    broker: &Arc<Broker<I>>,
    max_wait: Duration,
    min_bytes: usize,
    fetches: &[PartitionFetch<I>],
) {
    // No connection may be silent for longer than the idle timeout.
    let max_wait = max_wait.min(broker.settings.net.connections_max_idle);
    if max_wait.is_zero() || min_bytes == 0 {
        fetches.iter().for_each(PartitionFetch::request_sync);
        return;
    }
    if fetches.is_empty()
        || fetches
            .iter()
            .any(|fetch| fetch.preferred_replica.is_some())
    {
        return;
    }
    let until = broker.io.now().monotonic.after(max_wait);
    let mut deadline = pin!(broker.io.sleep(max_wait).fuse());
    // Check the clock too, so that continuous wake-ups cannot hide the deadline.
    while broker.io.now().monotonic < until {
        let mut available = 0_usize;
        let mut plans = Vec::with_capacity(fetches.len());
        for fetch in fetches {
            // An error completes the fetch immediately.
            let Ok(plan) = fetch.plan(fetch.max_bytes(), true) else {
                return;
            };
            if plan.diverging.is_some() || fetch.has_stale_high_watermark(&plan) {
                return;
            }
            if fetch.gets_records() {
                available = available.saturating_add(plan.size_hint());
            }
            if available >= min_bytes || fetch.reads_sealed_segment(&plan) {
                return;
            }
            plans.push(plan);
        }
        let mut wakeups: FuturesUnordered<_> = fetches
            .iter()
            .zip(&plans)
            .flat_map(|(fetch, plan)| fetch.wakeups(plan))
            .collect();
        if let Either::Right(_) = select(wakeups.next(), &mut deadline).await {
            return;
        }
    }
}

/// Reads the partitions in order until the response is full. Without a permit it returns no
/// records.
async fn read_all<I: Io>(
    fetches: &[PartitionFetch<I>],
    limit: usize,
    mut permit: Option<ResponsePermit>,
) -> Vec<(PartitionData, PartitionResponseSummary)> {
    let mut left = permit
        .as_ref()
        .map_or(0, |permit| limit.min(permit.bytes()));
    let mut is_empty = permit.is_some();
    let mut results = Vec::with_capacity(fetches.len());
    for fetch in fetches {
        let max_bytes = fetch.max_bytes().min(left);
        let mut result = read(fetch, max_bytes, is_empty)
            .await
            .unwrap_or_else(error_data);
        if let Some(permit) = &mut permit {
            result.0.records = result.0.records.map(|records| permit.attach(records));
        }
        let bytes = result.1.record_bytes;
        left = left.saturating_sub(bytes);
        is_empty &= bytes == 0;
        results.push(result);
    }
    results
}

/// Confirms leadership before reporting `OFFSET_OUT_OF_RANGE` or a diverging epoch. A stale leader
/// would make the consumer reset to the log start, so it returns `NOT_LEADER_OR_FOLLOWER` instead.
async fn confirm_leader_before_out_of_range<I: Io>(
    broker: &Broker<I>,
    fetches: &[PartitionFetch<I>],
    results: &mut [(PartitionData, PartitionResponseSummary)],
) {
    let is_leased = broker.metadata.is_leased(broker.io.now().monotonic);
    let confirmed = fetches
        .iter()
        .zip(results)
        .map(|(fetch, result)| async move {
            let is_out_of_range = result.0.error_code == ErrorCode::OffsetOutOfRange as i16
                || result.0.diverging_epoch.end_offset >= 0;
            if let Ok(partition) = &fetch.partition
                && is_out_of_range
                && partition.confirm_leadership(is_leased).await.is_err()
            {
                *result = error_data(ErrorCode::NotLeaderOrFollower);
            }
        });
    join_all(confirmed).await;
}

/// Whether the results have no records and at least one storage error.
fn only_storage_errors(results: &[(PartitionData, PartitionResponseSummary)]) -> bool {
    let is_storage_error = |code| code == ErrorCode::KafkaStorageError as i16;
    results.iter().all(|(_, summary)| summary.record_bytes == 0)
        && results
            .iter()
            .any(|(data, _)| is_storage_error(data.error_code))
}

async fn read<I: Io>(
    fetch: &PartitionFetch<I>,
    max_bytes: usize,
    at_least_one: bool,
) -> Result<(PartitionData, PartitionResponseSummary), ErrorCode> {
    let plan = fetch.plan(max_bytes, at_least_one)?;
    if let Some(preferred_replica) = fetch.preferred_replica {
        let summary = PartitionResponseSummary {
            record_bytes: 0,
            high_watermark: plan.offsets.high_watermark,
            log_start: plan.offsets.log_start,
            notable: true,
            error: false,
        };
        return Ok((
            replica_selector::redirect(preferred_replica, &plan),
            summary,
        ));
    }
    let partition = fetch.partition.as_ref().map_err(|code| *code)?;
    let code = |error: ReadError| {
        let should_log = match &error {
            ReadError::Query(_) => false,
            ReadError::Io(_) => partition.on_read_error(fetch.requested.fetch_offset),
            ReadError::Damaged(_) => true,
        };
        if should_log {
            tracing::warn!(partition = %partition.name(), %error, "cannot read records for a fetch");
        }
        errors::of_read(&error)
    };
    let records = match &plan.diverging {
        None if fetch.throttle_state != ThrottleState::OverQuota => {
            partition.read(&plan).await.map_err(code)?
        }
        _ => Bytes::new(),
    };
    let aborted = match fetch.isolation {
        Isolation::ReadCommitted => Some(partition.aborted(&plan, &records).await.map_err(code)?),
        _ => None,
    };
    let offsets = plan.offsets;
    let summary = PartitionResponseSummary {
        record_bytes: records.len(),
        high_watermark: offsets.high_watermark,
        log_start: offsets.log_start,
        // The follower may have missed the previous response.
        notable: plan.diverging.is_some() || fetch.has_stale_high_watermark(&plan),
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
    Ok((data, summary))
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
    let summary = PartitionResponseSummary {
        record_bytes: 0,
        high_watermark: -1,
        log_start: -1,
        notable: true,
        error: true,
    };
    (data, summary)
}

/// Builds the response: omits partitions that are unchanged in the session, and groups the rest by
/// topic.
fn build_response<I: Io>(
    broker: &Arc<Broker<I>>,
    session: &Context<FetchSessionKey>,
    results: Vec<(PartitionData, PartitionResponseSummary)>,
) -> FetchResponse {
    let summary: Vec<PartitionResponseSummary> =
        results.iter().map(|(_, summary)| *summary).collect();
    let bytes: usize = summary.iter().map(|summary| summary.record_bytes).sum();
    broker.metrics.records.fetched_bytes.inc_by(bytes as u64);
    let (now, random) = (broker.io.now().monotonic, broker.io.random_u64());
    // The low 32 bits are uniformly random too.
    #[allow(clippy::cast_possible_truncation)]
    let random = random as u32;
    let finished = broker
        .fetch_sessions
        .lock()
        .finish(now, session, &summary, random);
    let finished = match finished {
        Ok(finished) => finished,
        Err(error) => return failed(session_code(&error)),
    };
    let mut responses: Vec<FetchableTopicResponse> = Vec::new();
    let sent = session
        .partitions
        .iter()
        .zip(results)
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
