//! The share coordinator's APIs, which brokers call: InitializeShareGroupState (83),
//! ReadShareGroupState (84), WriteShareGroupState (85), DeleteShareGroupState (86) and
//! ReadShareGroupStateSummary (87).

use std::sync::Arc;

use ottla_core::share::{Operation, ShareKey, StateBatch, StoredState};
use ottla_io::Io;
use ottla_wire::{ErrorCode, messages::*};

use crate::{broker::Broker, context::RequestContext, handlers::fan_out::fan_out};

/// `None` stands for an invalid operation.
async fn perform<I: Io>(
    broker: &Broker<I>,
    key: ShareKey,
    operation: Option<Operation>,
) -> Result<StoredState, ErrorCode> {
    let operation = operation
        .filter(|_| key.partition >= 0)
        .ok_or(ErrorCode::InvalidRequest)?;
    let exists = broker
        .metadata
        .cache
        .image()
        .partition_by_id(key.topic_id, key.partition)
        .is_some();
    if !exists && operation != Operation::Delete {
        return Err(ErrorCode::UnknownTopicOrPartition);
    }
    let persister = &broker.shares.persister;
    persister
        .local
        .handle(key, operation, || persister.is_leased())
        .await
}

/// Defines a handler that performs one operation for each partition, concurrently.
macro_rules! handler {
    ($name:ident: $request:ident => $response:ident, $schema:ident::$topic:ident,
     |$data:pat_param| $operation:expr, |$state:pat_param| { $($field:ident: $value:expr),* }) => {
        pub(crate) async fn $name<I: Io>(broker: &Arc<Broker<I>>, _: &RequestContext, request: $request) -> $response {
            let group = &request.group_id;
            let results = fan_out(request.topics.iter().flat_map(|topic| {
                topic.partitions.iter().map(move |data| async move {
                    let (partition, $data) = (data.partition, data);
                    let key = ShareKey { group: group.clone(), topic_id: topic.topic_id, partition };
                    let result = perform(broker, key, $operation).await;
                    let error = result.as_ref().err().copied();
                    let $state = result.unwrap_or_default();
                    $schema::PartitionResult {
                        partition,
                        error_code: error.map_or(0, |code| code as i16),
                        error_message: error.map(|code| code.name().into()),
                        $($field: $value,)*
                        ..Default::default()
                    }
                })
            }));
            let mut results = results.await.into_iter();
            let topics = request.topics.iter().map(|topic| {
                let partitions = results.by_ref().take(topic.partitions.len()).collect();
                $schema::$topic { topic_id: topic.topic_id, partitions, ..Default::default() }
            });
            $response { results: topics.collect(), ..Default::default() }
        }
    };
}

handler! {
    initialize: InitializeShareGroupStateRequest => InitializeShareGroupStateResponse,
    initialize_share_group_state_response::InitializeStateResult,
    |it| Some(Operation::Initialize { state_epoch: it.state_epoch, start_offset: it.start_offset }),
    |_| {}
}

handler! {
    read: ReadShareGroupStateRequest => ReadShareGroupStateResponse,
    read_share_group_state_response::ReadStateResult,
    |it| Some(Operation::Read(it.leader_epoch)),
    |state| {
        state_epoch: state.state_epoch,
        start_offset: state.start_offset,
        state_batches: state.batches.iter().map(|it| read_share_group_state_response::StateBatch {
            first_offset: it.first,
            last_offset: it.last,
            delivery_state: it.state as i8,
            delivery_count: it.delivery_count,
            ..Default::default()
        }).collect()
    }
}

handler! {
    write: WriteShareGroupStateRequest => WriteShareGroupStateResponse,
    write_share_group_state_response::WriteStateResult,
    |it| parse_change(it).map(Operation::Write), |_| {}
}

handler! {
    delete: DeleteShareGroupStateRequest => DeleteShareGroupStateResponse,
    delete_share_group_state_response::DeleteStateResult,
    |_| Some(Operation::Delete), |_| {}
}

handler! {
    summary: ReadShareGroupStateSummaryRequest => ReadShareGroupStateSummaryResponse,
    read_share_group_state_summary_response::ReadStateSummaryResult,
    |_| Some(Operation::Summary),
    |state| {
        state_epoch: state.state_epoch,
        leader_epoch: state.leader_epoch,
        start_offset: state.start_offset,
        delivery_complete_count: state.complete_count
    }
}

fn parse_change(data: &write_share_group_state_request::PartitionData) -> Option<StoredState> {
    let batches = data.state_batches.iter().map(|it| {
        StateBatch::parse(
            (it.first_offset, it.last_offset),
            it.delivery_state,
            it.delivery_count,
        )
    });
    Some(StoredState {
        state_epoch: data.state_epoch,
        leader_epoch: data.leader_epoch,
        start_offset: data.start_offset,
        complete_count: data.delivery_complete_count,
        batches: batches.collect::<Option<_>>()?,
    })
}
