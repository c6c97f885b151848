//! DescribeAcls (29).

use std::{collections::BTreeMap, sync::Arc};

use ottla_core::{
    controller::RequestError,
    security::acl::{AclFilter, Operation, PatternType, Permission, ResourceType},
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{
        DescribeAclsRequest, DescribeAclsResponse,
        describe_acls_response::{AclDescription, DescribeAclsResource},
    },
};

use super::no_authorizer::require_authorizer;
use crate::{broker::Broker, context::RequestContext};

const UNKNOWN_CODE: RequestError = RequestError {
    code: ErrorCode::InvalidRequest,
    message: "The filter has an unknown code.",
};

/// Returns this node's ACLs that match the filter, grouped by resource pattern.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: DescribeAclsRequest,
) -> DescribeAclsResponse {
    let filter = AclFilter {
        resource_type: ResourceType(request.resource_type_filter),
        pattern_type: PatternType(request.pattern_type_filter),
        resource_name: request.resource_name_filter,
        principal: request.principal_filter,
        host: request.host_filter,
        operation: Operation(request.operation),
        permission: Permission(request.permission_type),
    };
    let is_known = filter.is_known().then_some(()).ok_or(UNKNOWN_CODE);
    if let Err(error) = require_authorizer(broker).and(is_known) {
        return DescribeAclsResponse {
            error_code: error.code as i16,
            error_message: Some(Str::from_static(error.message)),
            ..Default::default()
        };
    }
    let image = broker.metadata.cache.image();
    let mut patterns: BTreeMap<_, Vec<AclDescription>> = BTreeMap::new();
    for (_, acl) in image.acls().iter().filter(|(_, acl)| filter.matches(acl)) {
        let pattern = (acl.resource_type, acl.pattern_type, &acl.resource_name);
        patterns.entry(pattern).or_default().push(AclDescription {
            principal: acl.principal.clone(),
            host: acl.host.clone(),
            operation: acl.operation.0,
            permission_type: acl.permission.0,
            ..Default::default()
        });
    }
    let resources = patterns
        .into_iter()
        .map(|(pattern, acls)| DescribeAclsResource {
            resource_type: pattern.0.0,
            pattern_type: pattern.1.0,
            resource_name: pattern.2.clone(),
            acls,
            ..Default::default()
        });
    DescribeAclsResponse {
        error_message: None,
        resources: resources.collect(),
        ..Default::default()
    }
}
