//! Produce (0): validates batches and appends them to partitions.
//!
//! Pipelined requests of one connection append in the order of their arrival, which idempotent
//! producers rely on (see [`crate::validation`]). The handler then waits for what `acks` promises.
//! With acks=all it waits for at most the request's timeout, or longer for the sync of a partition
//! with one replica.

use std::{future::pending, pin::pin, sync::Arc, time::Duration};

use futures_util::future::{BoxFuture, Either, FutureExt, select};
use ottla_core::{
    batch::{Batches, RecordViolation, Rules, ValidationError},
    time::{Instant, Timestamp},
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str, Uuid,
    messages::{
        ProduceRequest, ProduceResponse,
        produce_request::PartitionProduceData,
        produce_response::{
            BatchIndexAndErrorMessage, PartitionProduceResponse, TopicProduceResponse,
        },
    },
};

use super::{errors, leader_hints, topics};
use crate::{
    broker::Broker,
    context::RequestContext,
    storage::{Acks, AppendError, Appended, PartitionHandle, TopicCompression, TopicPartition},
    validation::{Job, Verdict},
};

/// From this version on topics are named by id.
const TOPIC_IDS: i16 = 13;

/// How long an append with acks=all to a partition with one replica is waited for at least. A request's time-out is for
/// others to follow: what is left to wait for is this node's own sync.
const SYNC_PATIENCE_MIN: Duration = Duration::from_secs(30);

/// The client that may write to internal topics: Kafka's own tools.
const ADMIN_CLIENT: &str = "__admin_client";

/// A partition's response, or the append that will produce it.
enum Answer {
    Ready(PartitionProduceResponse),
    Waiting {
        index: i32,
        bytes: usize,
        timestamp_violations: Vec<RecordViolation>,
        appended: BoxFuture<'static, Result<Appended, AppendError>>,
    },
}

/// One topic of a request, with a value for each of its partitions.
type Topic<T> = (Str, Uuid, Vec<T>);

/// A hosted partition that a request appends to.
struct Target<I: Io> {
    partition: PartitionHandle<I>,
    acks: Acks,
    /// The size of the records as the producer sent them.
    bytes: usize,
}

/// A partition's index, and its target or the reason why there is none.
type Resolved<I> = (i32, Result<Target<I>, Refusal>);

/// Why a partition's records are refused before the log sees them.
#[derive(Clone)]
struct Refusal {
    code: ErrorCode,
    message: String,
    /// The records that are wrong, with what is wrong with each.
    records: Vec<RecordViolation>,
}

impl Refusal {
    fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            records: Vec::new(),
        }
    }
}

impl From<ValidationError> for Refusal {
    fn from(error: ValidationError) -> Self {
        let mut refusal = Self::new(error.code(), error.to_string());
        if let ValidationError::Violations(records) = error {
            refusal.records = records;
        }
        refusal
    }
}

/// Answers a request. For one with acks=0 nobody reads the answer, but an error in it closes the
/// connection.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: ProduceRequest,
) -> ProduceResponse {
    let now = broker.io.now();
    let since = now.monotonic;
    let timeout = Duration::from_millis(request.timeout_ms.max(0).unsigned_abs().into());
    let acks = match request.acks {
        0 => Some(Acks::None),
        1 => Some(Acks::Leader),
        -1 => Some(Acks::All),
        _ => None,
    };
    let (topics, jobs) = resolve(broker, context, request, acks, now.wall);
    let connection = context.connection.id;
    let (verdicts, turn) = broker.validation.run(&broker.io, connection, jobs).await;
    let begun = append_all(broker, topics, verdicts);
    drop(turn);
    let patience = match acks {
        Some(Acks::All) => broker.io.sleep(timeout).left_future(),
        _ => pending().right_future(),
    };
    let mut deadline = pin!(patience.fuse());
    let mut is_late = false;
    let mut responses = Vec::with_capacity(begun.len());
    for (name, topic_id, answers) in begun {
        let mut partition_responses = Vec::with_capacity(answers.len());
        for answer in answers {
            partition_responses.push(match answer {
                Answer::Ready(response) => response,
                Answer::Waiting {
                    index,
                    bytes,
                    timestamp_violations,
                    appended,
                } => {
                    let waited = match is_late {
                        true => Err(appended),
                        false => match select(appended, &mut deadline).await {
                            Either::Left((result, _)) => Ok(result),
                            Either::Right(((), appended)) => Err(appended),
                        },
                    };
                    let result = match waited {
                        Ok(result) => Some(result),
                        Err(appended) => {
                            is_late = true;
                            let place = (&name, topic_id, index);
                            let more = patience_left(broker, since, place);
                            broker.io.timeout(more, appended).await
                        }
                    };
                    count(broker, since, bytes, result.as_ref());
                    respond(index, result, timestamp_violations)
                }
            });
        }
        responses.push(TopicProduceResponse {
            name,
            topic_id,
            partition_responses,
            ..Default::default()
        });
    }
    let mut response = ProduceResponse {
        responses,
        ..Default::default()
    };
    leader_hints::add_to_produce(broker, context, &mut response);
    response
}

/// Looks up the partitions of a request, and returns a validation job for each that has a target.
///
/// Only the records keep the request's frame alive, so its memory is released once they are
/// written.
fn resolve<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: ProduceRequest,
    acks: Option<Acks>,
    now: Timestamp,
) -> (Vec<Topic<Resolved<I>>>, Vec<Job>) {
    let acks = match acks {
        None => Err(Refusal::new(
            ErrorCode::InvalidRequiredAcks,
            format!("acks is {}, expected -1, 0 or 1", request.acks),
        )),
        Some(_) if names_twice(&request) => Err(Refusal::new(
            ErrorCode::InvalidRequest,
            "the request names a partition twice",
        )),
        Some(acks) => Ok(acks),
    };
    let (mut resolved, mut jobs) = (Vec::with_capacity(request.topic_data.len()), Vec::new());
    for topic in request.topic_data {
        let by_id = context.api_version >= TOPIC_IDS;
        let name = topics::resolve(broker, &topic.name, topic.topic_id, by_id)
            .and_then(|name| check_topic(context, name));
        let mut target = |data: PartitionProduceData| {
            let acks = acks.clone()?;
            let partition = name
                .clone()
                .map(|name| TopicPartition::new(name, data.index))
                .and_then(|name| topics::held(broker, &name, topic.topic_id))
                .map_err(|code| Refusal::new(code, ""))?;
            let records = data.records.unwrap_or_default();
            let (bytes, rules) = (records.len(), rules(&partition, context, now));
            jobs.push(Job { records, rules });
            Ok(Target {
                partition,
                acks,
                bytes,
            })
        };
        let partitions = topic.partition_data.into_iter();
        let partitions = partitions.map(|data| (data.index, target(data))).collect();
        resolved.push((topic.name.detach(), topic.topic_id, partitions));
    }
    (resolved, jobs)
}

fn rules<I: Io>(partition: &PartitionHandle<I>, context: &RequestContext, now: Timestamp) -> Rules {
    let config = partition.config();
    let mut rules = Rules::new(&config.log, now);
    rules.produce_version = context.api_version;
    if let TopicCompression::Codec(codec, level) = config.compression {
        rules.compression = Some((codec, level));
    }
    rules
}

/// Starts the append of each valid batch. `verdicts` has one entry for each target.
fn append_all<I: Io>(
    broker: &Arc<Broker<I>>,
    topics: Vec<Topic<Resolved<I>>>,
    verdicts: Vec<Verdict>,
) -> Vec<Topic<Answer>> {
    let mut verdicts = verdicts.into_iter();
    let mut start = |index, target: Target<I>| {
        let aborted = || Refusal::new(ErrorCode::RequestTimedOut, "validation was aborted");
        let verdict = verdicts.next().ok_or_else(aborted)?;
        let validated =
            verdict.inspect_err(|_| _ = broker.metrics.records.refused_batches.inc())?;
        Ok(Answer::Waiting {
            index,
            bytes: target.bytes,
            timestamp_violations: validated.timestamp_violations,
            appended: target
                .partition
                .produce(validated.batch, target.acks)
                .boxed(),
        })
    };
    let mut answer = |(index, target): Resolved<I>| {
        let started = target.and_then(|target| start(index, target));
        started.unwrap_or_else(|refusal| Answer::Ready(refused(index, refusal)))
    };
    let topics = topics.into_iter();
    topics
        .map(|(name, id, partitions)| (name, id, partitions.into_iter().map(&mut answer).collect()))
        .collect()
}

/// Whether a partition is named more than once. Kafka takes the last of them alone, and nobody would know which.
fn names_twice(request: &ProduceRequest) -> bool {
    let named = request.topic_data.iter().flat_map(|topic| {
        let partitions = topic.partition_data.iter();
        partitions.map(|data| (topic.topic_id, topic.name.as_str(), data.index))
    });
    let is_one =
        matches!(request.topic_data.as_slice(), [topic] if topic.partition_data.len() == 1);
    !is_one && !topics::twice(named).is_empty()
}

/// How much longer than its request's time-out an append may take: only this node's own sync is waited for longer.
fn patience_left<I: Io>(
    broker: &Arc<Broker<I>>,
    since: Instant,
    (name, id, index): (&Str, Uuid, i32),
) -> Duration {
    let image = broker.metadata.image();
    let topic = image.topic_by_id(id).or_else(|| image.topic(name));
    let partition = topic.and_then(|topic| topic.partition(index));
    match partition.is_some_and(|partition| partition.replicas.len() == 1) {
        true => SYNC_PATIENCE_MIN.saturating_sub(broker.io.now().monotonic.since(since)),
        false => Duration::ZERO,
    }
}

/// Whether clients may write to the topic.
fn check_topic(context: &RequestContext, name: Arc<str>) -> Result<Arc<str>, ErrorCode> {
    let is_internal = matches!(
        name.as_ref(),
        "__consumer_offsets" | "__transaction_state" | "__share_group_state"
    );
    if is_internal && context.client_id() != ADMIN_CLIENT {
        return Err(ErrorCode::InvalidTopicException);
    }
    Ok(name)
}

/// Counts what became of an append.
fn count<I: Io>(
    broker: &Arc<Broker<I>>,
    since: Instant,
    bytes: usize,
    result: Option<&Result<Appended, AppendError>>,
) {
    let metrics = &broker.metrics.records;
    if let Some(Ok(_)) = result {
        metrics.produced_bytes.inc_by(bytes as u64);
        metrics.produced_batches.inc();
        metrics
            .append_seconds
            .observe(broker.io.now().monotonic.since(since).as_secs_f64());
    } else {
        metrics.refused_batches.inc();
    }
}

fn respond(
    index: i32,
    result: Option<Result<Appended, AppendError>>,
    timestamp_violations: Vec<RecordViolation>,
) -> PartitionProduceResponse {
    match result {
        None => refused(index, Refusal::new(ErrorCode::RequestTimedOut, "")),
        Some(Ok(appended)) => PartitionProduceResponse {
            index,
            error_code: ErrorCode::None as i16,
            base_offset: appended.base_offset,
            log_append_time_ms: appended.log_append_time.0,
            log_start_offset: appended.log_start,
            ..Default::default()
        },
        Some(Err(error)) => {
            let mut refusal = Refusal::new(errors::of_append(&error), error.to_string());
            if refusal.code == ErrorCode::InvalidTimestamp {
                refusal.records = timestamp_violations;
            }
            refused(index, refusal)
        }
    }
}

fn refused(index: i32, refusal: Refusal) -> PartitionProduceResponse {
    let record_errors = refusal
        .records
        .into_iter()
        .map(|record| BatchIndexAndErrorMessage {
            batch_index: record.index,
            batch_index_error_message: Some(Str::from(record.violation.to_string())),
            ..Default::default()
        });
    PartitionProduceResponse {
        index,
        error_code: refusal.code as i16,
        base_offset: -1,
        log_append_time_ms: -1,
        log_start_offset: -1,
        record_errors: record_errors.collect(),
        error_message: (!refusal.message.is_empty()).then(|| Str::from(refusal.message.as_str())),
        ..Default::default()
    }
}

/// Whether anything in an answer is an error.
#[must_use]
pub fn has_errors(response: &ProduceResponse) -> bool {
    let partitions = response
        .responses
        .iter()
        .flat_map(|topic| &topic.partition_responses);
    partitions
        .into_iter()
        .any(|partition| partition.error_code != ErrorCode::None as i16)
}
