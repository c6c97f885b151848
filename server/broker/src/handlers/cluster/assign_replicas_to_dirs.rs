//! AssignReplicasToDirs (73).

use std::sync::Arc;

use ottla_core::controller::{Request, Response};
use ottla_io::Io;
use ottla_wire::messages::{AssignReplicasToDirsRequest, AssignReplicasToDirsResponse};

use crate::{broker::Broker, context::RequestContext, handlers::errors::controller_error_code};

/// Handles AssignReplicasToDirs: records the log directory of each replica (KIP-858).
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: AssignReplicasToDirsRequest,
) -> AssignReplicasToDirsResponse {
    match broker
        .metadata
        .controller
        .submit_local(Request::AssignReplicas(request))
        .await
    {
        Ok(Response::AssignReplicas(response)) => response,
        outcome => AssignReplicasToDirsResponse {
            error_code: controller_error_code(&outcome),
            ..Default::default()
        },
    }
}
