//! AlterPartitionReassignments (45).

use std::sync::Arc;

use ottla_core::controller::{Request, Response};
use ottla_io::Io;
use ottla_wire::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
};

use crate::{broker::Broker, context::RequestContext, handlers::errors::controller_error};

/// Handles AlterPartitionReassignments by sending it to the controller.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: AlterPartitionReassignmentsRequest,
) -> AlterPartitionReassignmentsResponse {
    let request = Request::AlterReassignments(request);
    let (error_code, error_message) = match broker.metadata.controller.submit_local(request).await {
        Ok(Response::AlterReassignments(response)) => return response,
        outcome => controller_error(&outcome),
    };
    AlterPartitionReassignmentsResponse {
        error_code,
        error_message,
        ..Default::default()
    }
}
