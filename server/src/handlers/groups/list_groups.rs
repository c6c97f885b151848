//! ListGroups (16).

use std::sync::Arc;

use ottla_core::{
    group::ListGroups,
    security::acl::{Operation, ResourceType},
};
use ottla_io::Io;
use ottla_wire::{
    Str,
    messages::{ListGroupsRequest, ListGroupsResponse, list_groups_response::ListedGroup},
};

use crate::{broker::Broker, context::RequestContext, security::Access};

/// Lists the groups that this broker coordinates, that match the state and type filters, and that
/// the caller may describe.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: ListGroupsRequest,
) -> ListGroupsResponse {
    let filter = ListGroups {
        states: request.states_filter,
        types: request.types_filter,
    };
    let access = broker.access(context);
    let sees_all = access.has(Operation::DESCRIBE, Access::CLUSTER);
    let is_visible =
        |id: &str| sees_all || access.has(Operation::DESCRIBE, (ResourceType::GROUP, id));
    match broker.groups.list(&filter).await {
        Ok(groups) => ListGroupsResponse {
            groups: groups
                .into_iter()
                .filter(|g| is_visible(&g.group_id))
                .map(|g| ListedGroup {
                    group_id: g.group_id,
                    protocol_type: g.protocol_type,
                    group_state: Str::from_static(g.state),
                    group_type: Str::from_static(g.group_type),
                    ..Default::default()
                })
                .collect(),
            ..Default::default()
        },
        Err(error) => ListGroupsResponse {
            error_code: error.code(),
            ..Default::default()
        },
    }
}
