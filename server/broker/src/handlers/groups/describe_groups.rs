//! DescribeGroups (15).

use std::{collections::BTreeSet, sync::Arc};

use ottla_core::{
    group::{GroupError, GroupState, Request, Response},
    security::acl::ResourceType,
};
use ottla_io::Io;
use ottla_wire::{
    Str,
    messages::{
        DescribeGroupsRequest, DescribeGroupsResponse,
        describe_groups_response::{DescribedGroup, DescribedGroupMember},
    },
};

use super::shared::call_coordinator;
use crate::{broker::Broker, context::RequestContext};

/// Describes each group. Before version 6 an unknown group is reported as Dead, without an error
/// (KIP-1043).
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    context: &RequestContext,
    request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    let mut response = DescribeGroupsResponse::default();
    // Duplicate group ids get one result.
    let (mut groups, mut seen) = (request.groups, BTreeSet::new());
    groups.retain(|id| seen.insert(id.clone()));
    for group_id in groups {
        let requested = Request::Describe(group_id.clone());
        let result = call_coordinator(broker, context, &group_id, requested).await;
        let mut group = describe(group_id, result, context.api_version >= 6);
        if request.include_authorized_operations && group.error_code == 0 {
            let (image, resource) = (
                broker.metadata.cache.image(),
                (ResourceType::GROUP, &*group.group_id),
            );
            group.authorized_operations = broker.access(context).operations(&image, resource);
        }
        response.groups.push(group);
    }
    response
}

fn describe(group_id: Str, result: Response, reports_not_found: bool) -> DescribedGroup {
    match result {
        Response::Describe(Ok(it)) => DescribedGroup {
            group_id,
            group_state: Str::from_static(it.state),
            protocol_type: it.protocol_type,
            protocol_data: it.protocol,
            members: it
                .members
                .into_iter()
                .map(|m| DescribedGroupMember {
                    member_id: m.member_id,
                    group_instance_id: m.group_instance_id,
                    client_id: m.client_id,
                    client_host: m.client_host,
                    member_metadata: m.metadata,
                    member_assignment: m.assignment,
                    ..Default::default()
                })
                .collect(),
            ..Default::default()
        },
        Response::Describe(Err(GroupError::GroupIdNotFound)) => {
            let mut group = DescribedGroup {
                group_state: Str::from_static(GroupState::Dead.name()),
                ..Default::default()
            };
            if reports_not_found {
                group.error_code = GroupError::GroupIdNotFound.code();
                group.error_message = Some(Str::from(format!("Group {group_id} not found.")));
            }
            DescribedGroup { group_id, ..group }
        }
        Response::Describe(Err(error)) => DescribedGroup {
            group_id,
            error_code: error.code(),
            ..Default::default()
        },
        _ => unreachable!("the response type matches the request"),
    }
}
