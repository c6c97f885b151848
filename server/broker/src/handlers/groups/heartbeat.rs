//! Heartbeat (12).

use std::sync::Arc;

use ottla_core::group::{Request, Response, request::Heartbeat};
use ottla_io::Io;
use ottla_wire::messages::{HeartbeatRequest, HeartbeatResponse};

use super::shared::{call_coordinator, code};
use crate::{broker::Broker, context::RequestContext};

/// Renews a member's session. The error code signals a rebalance.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: HeartbeatRequest,
) -> HeartbeatResponse {
    let group = request.group_id.clone();
    let requested = Request::Heartbeat(Heartbeat {
        group_id: request.group_id,
        generation_id: request.generation_id,
        member_id: request.member_id,
        group_instance_id: request.group_instance_id,
    });
    let Response::Heartbeat(result) = call_coordinator(broker, context, &group, requested).await
    else {
        unreachable!("the response type matches the request")
    };
    HeartbeatResponse {
        error_code: code(&result),
        ..Default::default()
    }
}
