//! DeleteGroups (42).

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use ottla_core::group::{GroupError, Request, Response};
use ottla_io::Io;
use ottla_wire::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, delete_groups_response::DeletableGroupResult,
};

use ottla_wire::{ErrorCode, Str};

use super::{
    share_offsets::delete_state,
    shared::{call_coordinator, code},
};
use crate::{broker::Broker, context::RequestContext};

/// Each deletion in flight takes about 3 KB.
const CONCURRENT_DELETIONS_MAX: usize = 1024;

/// Deletes the groups concurrently, so that groups of one offsets partition share appends.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: DeleteGroupsRequest,
) -> DeleteGroupsResponse {
    let deletions = request.groups_names.into_iter().map(|group_id| async move {
        let error_code = delete(broker, context, &group_id).await;
        DeletableGroupResult {
            group_id,
            error_code,
            ..Default::default()
        }
    });
    let results = stream::iter(deletions).buffered(CONCURRENT_DELETIONS_MAX);
    DeleteGroupsResponse {
        results: results.collect().await,
        ..Default::default()
    }
}

async fn delete<I: Io>(broker: &Arc<Broker<I>>, context: &RequestContext, group_id: &Str) -> i16 {
    let attempt = async || match call_coordinator(
        broker,
        context,
        group_id,
        Request::Delete(group_id.clone()),
    )
    .await
    {
        Response::Delete(result) => result,
        _ => unreachable!("the response type matches the request"),
    };
    let result = attempt().await;
    if result != Err(GroupError::NonEmptyGroup) {
        return code(&result);
    }
    // A share group is not empty until its state is deleted.
    match Box::pin(delete_state(broker, context, group_id, None)).await {
        Ok(codes) => match codes.into_values().find(|it| !it.is_none()) {
            Some(error) => error as i16,
            None => code(&attempt().await),
        },
        Err((ErrorCode::GroupIdNotFound, _)) => code(&result),
        Err((error, _)) => error as i16,
    }
}
