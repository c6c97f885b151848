//! ListPartitionReassignments (46).

use std::sync::Arc;

use ottla_core::controller::{Request, Response};
use ottla_io::Io;
use ottla_wire::messages::{ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse};

use crate::{broker::Broker, context::RequestContext, handlers::errors::controller_error};

/// Handles ListPartitionReassignments by sending it to the controller.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: ListPartitionReassignmentsRequest,
) -> ListPartitionReassignmentsResponse {
    let request = Request::ListReassignments(request);
    let (error_code, error_message) = match broker.metadata.controller.submit_local(request).await {
        Ok(Response::ListReassignments(response)) => return response,
        outcome => controller_error(&outcome),
    };
    ListPartitionReassignmentsResponse {
        error_code,
        error_message,
        ..Default::default()
    }
}
