//! AlterPartition (56).

use std::sync::Arc;

use ottla_core::controller::{Request, Response};
use ottla_io::Io;
use ottla_wire::messages::{AlterPartitionRequest, AlterPartitionResponse};

use crate::{broker::Broker, context::RequestContext, handlers::errors::controller_error_code};

/// The first AlterPartition version with broker epochs (KIP-903).
const WITH_EPOCHS: i16 = 3;

/// Handles AlterPartition: a leader's request to change the ISR.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: AlterPartitionRequest,
) -> AlterPartitionResponse {
    let request = Request::AlterPartition {
        request,
        with_epochs: context.api_version >= WITH_EPOCHS,
    };
    match broker.metadata.controller.submit_local(request).await {
        Ok(Response::AlterPartition(response)) => response,
        outcome => AlterPartitionResponse {
            error_code: controller_error_code(&outcome),
            ..Default::default()
        },
    }
}
