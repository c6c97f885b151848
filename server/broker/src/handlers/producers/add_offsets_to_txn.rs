//! AddOffsetsToTxn (25): adds a group's `__consumer_offsets` partition to a transaction.

use std::sync::Arc;

use ottla_core::{group::OFFSETS_TOPIC, partition::ProducerIdAndEpoch, transaction::Command};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode,
    messages::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse},
};

use super::{change, compatible};
use crate::{
    broker::Broker,
    context::RequestContext,
    handlers::groups::find_coordinator::ensure_topic,
    storage::TopicPartition,
    transactions::{
        challenge,
        delayed::{self, Step},
    },
};

pub(crate) async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: AddOffsetsToTxnRequest,
) -> AddOffsetsToTxnResponse {
    // A producer sends this before it looks for the group's coordinator.
    ensure_topic(broker, OFFSETS_TOPIC).await;
    let added = async {
        let index = broker.groups.partition_of(&request.group_id);
        let index = index.ok_or(ErrorCode::CoordinatorLoadInProgress)?;
        let producer = ProducerIdAndEpoch {
            id: request.producer_id,
            epoch: request.producer_epoch,
        };
        let id = &request.transactional_id;
        delayed::check(broker, context, producer, Step::Add { id })?;
        let command = Command::Add {
            producer,
            partitions: vec![TopicPartition::new(OFFSETS_TOPIC, index)],
            bumps_epoch: false,
        };
        let added = change(broker, id, command).await;
        added.inspect(|_| challenge::on_added(broker, context, producer, id))
    };
    let code = added.await.err().unwrap_or(ErrorCode::None);
    AddOffsetsToTxnResponse {
        error_code: compatible(code, context.api_version >= 2),
        ..Default::default()
    }
}
