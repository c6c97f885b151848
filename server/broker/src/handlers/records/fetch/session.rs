//! Applies a Fetch request and its results to the broker's fetch sessions (KIP-227).

use std::iter::repeat_n;

use ottla_core::fetch::{
    Context, PartitionRequest, PartitionResponseSummary, Request, SessionError, SessionResponse,
};
use ottla_io::Io;
use ottla_wire::{ErrorCode, Str, Uuid, messages::FetchRequest};

use crate::broker::{Broker, FetchSessionKey};

/// Creates, continues or closes the request's session.
pub(super) fn begin<I: Io>(
    broker: &Broker<I>,
    request: &FetchRequest,
    by_id: bool,
    is_replica: bool,
) -> Result<Context<FetchSessionKey>, ErrorCode> {
    let request = session_request(request, by_id, is_replica);
    let mut sessions = broker.fetch_sessions.lock();
    sessions
        .begin(broker.io.now().monotonic, request)
        .map_err(error_code)
}

/// Records the results in the session, which selects the partitions of the response.
pub(super) fn finish<I: Io>(
    broker: &Broker<I>,
    session: &Context<FetchSessionKey>,
    summaries: &[PartitionResponseSummary],
) -> Result<SessionResponse, ErrorCode> {
    let (now, mut random) = (broker.io.now().monotonic, [0; 4]);
    // This is a system call.
    if session.may_create_session() {
        broker.io.fill_random(&mut random);
    }
    let random = u32::from_le_bytes(random);
    let mut sessions = broker.fetch_sessions.lock();
    sessions
        .finish(now, session, summaries, random)
        .map_err(error_code)
}

fn session_request(
    request: &FetchRequest,
    by_id: bool,
    is_replica: bool,
) -> Request<FetchSessionKey> {
    // The session outlives the request, and must not keep the frame alive.
    let name = |topic: &Str| if by_id { Str::new() } else { topic.detach() };
    let key = |topic: Str, topic_id: Uuid, partition| FetchSessionKey {
        topic,
        topic_id: if by_id { topic_id } else { Uuid::ZERO },
        partition,
    };
    let partitions = request.topics.iter().flat_map(|topic| {
        let names = repeat_n(name(&topic.topic), topic.partitions.len());
        topic
            .partitions
            .iter()
            .zip(names)
            .map(move |(partition, name)| {
                let requested = PartitionRequest {
                    fetch_offset: partition.fetch_offset,
                    max_bytes: partition.partition_max_bytes,
                    current_leader_epoch: partition.current_leader_epoch,
                    last_fetched_epoch: partition.last_fetched_epoch,
                    log_start_offset: partition.log_start_offset,
                    high_watermark: partition.high_watermark,
                };
                (key(name, topic.topic_id, partition.partition), requested)
            })
    });
    let mut listed = Vec::with_capacity(request.topics.iter().map(|it| it.partitions.len()).sum());
    listed.extend(partitions);
    let forgotten = request.forgotten_topics_data.iter().flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(move |partition| key(name(&topic.topic), topic.topic_id, *partition))
    });
    Request {
        session_id: request.session_id,
        epoch: request.session_epoch,
        uses_topic_ids: by_id,
        privileged: is_replica,
        partitions: listed,
        forgotten: forgotten.collect(),
    }
}

fn error_code(error: SessionError) -> ErrorCode {
    match error {
        SessionError::NotFound { .. } => ErrorCode::FetchSessionIdNotFound,
        SessionError::InvalidEpoch { .. } => ErrorCode::InvalidFetchSessionEpoch,
        SessionError::TopicIds { .. } => ErrorCode::FetchSessionTopicIdError,
    }
}
