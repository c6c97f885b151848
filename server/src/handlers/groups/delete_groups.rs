//! DeleteGroups (42).

use std::sync::Arc;

use futures_util::{StreamExt, stream};
use ottla_core::group::{Request, Response};
use ottla_io::Io;
use ottla_wire::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, delete_groups_response::DeletableGroupResult,
};

use super::shared::{call_coordinator, code};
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
        let requested = Request::Delete(group_id.clone());
        let Response::Delete(result) =
            call_coordinator(broker, context, &group_id, requested).await
        else {
            unreachable!("the response type matches the request")
        };
        DeletableGroupResult {
            group_id,
            error_code: code(&result),
            ..Default::default()
        }
    });
    let results = stream::iter(deletions).buffered(CONCURRENT_DELETIONS_MAX);
    DeleteGroupsResponse {
        results: results.collect().await,
        ..Default::default()
    }
}
