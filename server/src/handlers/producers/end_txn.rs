//! EndTxn (26): commits or aborts a transaction. The response follows the decision; the markers
//! are written afterwards.

use std::sync::Arc;

use ottla_core::{partition::ProducerIdAndEpoch, transaction::Command};
use ottla_io::Io;
use ottla_wire::messages::{EndTxnRequest, EndTxnResponse};

use super::{change, compatible};
use crate::{broker::Broker, context::RequestContext};

/// The first version that bumps the producer epoch (KIP-890).
const BUMPS_EPOCH: i16 = 5;

pub(crate) async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: EndTxnRequest,
) -> EndTxnResponse {
    let command = Command::End {
        producer: ProducerIdAndEpoch {
            id: request.producer_id,
            epoch: request.producer_epoch,
        },
        commit: request.committed,
        bumps_epoch: context.api_version >= BUMPS_EPOCH,
    };
    match change(broker, &request.transactional_id, command).await {
        Ok(next) => EndTxnResponse {
            producer_id: next.id,
            producer_epoch: next.epoch,
            ..Default::default()
        },
        Err(code) => EndTxnResponse {
            error_code: compatible(code, context.api_version >= 2),
            ..Default::default()
        },
    }
}
