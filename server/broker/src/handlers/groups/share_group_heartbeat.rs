//! ShareGroupHeartbeat (76).

use std::sync::Arc;

use ottla_core::group::server_assigned::{GroupType, Reply, Request};
use ottla_io::Io;
use ottla_wire::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};

use super::{
    server_assigned::{Failure, call, check_enabled, check_topics, failed},
    share_offsets::initialize_subscribed,
};
use crate::{broker::Broker, context::RequestContext};

pub(crate) async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: ShareGroupHeartbeatRequest,
) -> ShareGroupHeartbeatResponse {
    heartbeat(broker, context, request)
        .await
        .unwrap_or_else(|failure| failed!(ShareGroupHeartbeatResponse, failure))
}

async fn heartbeat<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: ShareGroupHeartbeatRequest,
) -> Result<ShareGroupHeartbeatResponse, Failure> {
    check_enabled(broker, GroupType::Share)?;
    check_topics(
        broker,
        context,
        request.subscribed_topic_names.iter().flatten(),
    )?;
    let group = request.group_id.clone();
    let Reply::ShareHeartbeat(response, pending) =
        call(broker, context, Request::ShareHeartbeat(request)).await?
    else {
        unreachable!("the reply type matches the request")
    };
    // A later heartbeat assigns these partitions.
    if let Some(pending) = pending {
        let (own, context, group) = (Arc::clone(broker), context.clone(), group.detach());
        let task = async move { initialize_subscribed(&own, &context, &group, &pending).await };
        broker
            .io
            .spawn_detached("initialize-share-state", Box::pin(task));
    }
    Ok(response)
}
