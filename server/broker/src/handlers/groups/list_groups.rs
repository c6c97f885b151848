//! ListGroups (16).

use std::sync::Arc;

use ottla_core::{
    group::ListGroups,
    security::acl::{Operation, ResourceType},
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{ListGroupsRequest, ListGroupsResponse, list_groups_response::ListedGroup},
};

use crate::{
    broker::Broker, context::RequestContext, handlers::listing::Listing, security::Access,
};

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
    let listed = broker.groups.list(&filter).await.map_err(|it| it.code());
    let listed = listed.and_then(|mut groups| {
        groups.retain(|it| is_visible(&it.group_id));
        let mut listing = Listing::default();
        listing.add::<ListedGroup>(groups.len());
        listing.add_texts(
            groups
                .iter()
                .flat_map(|it| [&it.group_id, &it.protocol_type]),
        );
        (!listing.is_full())
            .then_some(groups)
            .ok_or(ErrorCode::InvalidRequest as i16)
    });
    match listed {
        Ok(groups) => ListGroupsResponse {
            groups: groups
                .into_iter()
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
        Err(error_code) => ListGroupsResponse {
            error_code,
            ..Default::default()
        },
    }
}
