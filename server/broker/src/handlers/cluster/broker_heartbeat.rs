//! BrokerHeartbeat (63).

use std::sync::Arc;

use ottla_core::controller::{Request, Response};
use ottla_io::Io;
use ottla_wire::messages::{BrokerHeartbeatRequest, BrokerHeartbeatResponse};

use crate::{broker::Broker, context::RequestContext, handlers::errors::controller_error_code};

/// Handles BrokerHeartbeat. If the connection later closes, the controller soon considers the
/// broker dead.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: BrokerHeartbeatRequest,
) -> BrokerHeartbeatResponse {
    let broker_id = request.broker_id;
    match broker
        .metadata
        .controller
        .submit_local(Request::Heartbeat(request))
        .await
    {
        Ok(Response::Heartbeat(response)) => {
            // A connection belongs to one broker.
            let _ = context.connection.broker_id.set(broker_id);
            response
        }
        outcome => BrokerHeartbeatResponse {
            error_code: controller_error_code(&outcome),
            ..Default::default()
        },
    }
}
