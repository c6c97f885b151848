//! CreateAcls and DeleteAcls.

use alloc::{collections::BTreeSet, format, vec::Vec};

use ottla_wire::{
    ErrorCode,
    messages::{
        CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse,
        create_acls_request::AclCreation,
        create_acls_response::AclCreationResult,
        delete_acls_request::DeleteAclsFilter,
        delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl},
    },
    metadata::RemoveAccessControlEntryRecord,
};

use super::{ApiError, Decision, RequestError, Response, Seed, request::fields};
use crate::{
    limits::{ACL_COMPARISONS_MAX, RECORDS_PER_METADATA_REQUEST_MAX},
    metadata::{MetadataImage, features::CIDR_METADATA_VERSION_MIN},
    security::acl::{
        Acl, AclFilter, CLUSTER_NAME, Operation, PatternType, Permission, ResourceType, is_network,
    },
};

/// An ACL that exists already counts as created.
pub(super) fn create_acls(
    image: &MetadataImage,
    request: &CreateAclsRequest,
    mut seed: Seed,
) -> Decision {
    let (acls, mut added, mut records) = (image.acls(), BTreeSet::new(), Vec::new());
    let results = request.creations.iter().map(|creation| {
        let acl = validate(creation).and_then(|acl| check_host(image, acl));
        if let Ok(acl) = &acl
            && !acls.contains(acl)
            && added.insert(acl.clone())
        {
            let mut id = seed.uuid();
            while acls.has_id(id) {
                id = seed.uuid();
            }
            records.push(acl.to_record(id).into());
        }
        let (error_code, error_message) = fields(acl);
        AclCreationResult {
            error_code,
            error_message,
            ..Default::default()
        }
    });
    let response = Response::CreateAcls(CreateAclsResponse {
        results: results.collect(),
        ..Default::default()
    });
    Decision { records, response }
}

/// Each filter reports all ACLs that it matches, also those that an earlier filter matched.
pub(super) fn delete_acls(
    image: &MetadataImage,
    request: &DeleteAclsRequest,
) -> Result<Decision, RequestError> {
    let acls = image.acls();
    if acls.iter().count().saturating_mul(request.filters.len()) > ACL_COMPARISONS_MAX {
        return Err(RequestError::too_large());
    }
    let (mut removed, mut reported) = (BTreeSet::new(), 0);
    let mut response = DeleteAclsResponse::default();
    for filter in request.filters.iter().map(filter_of) {
        let mut result = DeleteAclsFilterResult::default();
        let known = filter.is_known().then_some(());
        let known = known.ok_or_else(|| invalid("The filter has an unknown code."));
        let matching = acls
            .iter()
            .filter(|it| known.is_ok() && filter.matches(it.1));
        for (id, acl) in matching {
            removed.insert(id);
            result.matching_acls.push(matching_acl(acl));
        }
        reported += result.matching_acls.len();
        if reported > 2 * RECORDS_PER_METADATA_REQUEST_MAX {
            return Err(RequestError::too_large());
        }
        (result.error_code, result.error_message) = fields(known);
        response.filter_results.push(result);
    }
    let removal = |id| RemoveAccessControlEntryRecord {
        id,
        ..Default::default()
    };
    Ok(Decision {
        records: removed.into_iter().map(|id| removal(id).into()).collect(),
        response: Response::DeleteAcls(response),
    })
}

fn invalid(message: impl Into<alloc::string::String>) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message)
}

fn check_host(image: &MetadataImage, acl: Acl) -> Result<Acl, ApiError> {
    match acl.host.as_str() {
        "" => Err(invalid("Host pattern cannot be null or empty")),
        host if !host.contains('/') => Ok(acl),
        // An older node would not apply the ACL, although it may deny access.
        _ if image.metadata_version() < CIDR_METADATA_VERSION_MIN => Err(ApiError::new(
            ErrorCode::UnsupportedVersion,
            "CIDR-based ACL host patterns require metadata version 4.4-IV1 or higher.",
        )),
        host if is_network(host) => Ok(acl),
        host => Err(invalid(format!(
            "Invalid CIDR notation '{host}': expected an address and a prefix length, such as \
             10.0.0.0/8"
        ))),
    }
}

fn validate(creation: &AclCreation) -> Result<Acl, ApiError> {
    let acl = Acl {
        resource_type: ResourceType(creation.resource_type),
        pattern_type: PatternType(creation.resource_pattern_type),
        resource_name: creation.resource_name.detach(),
        principal: creation.principal.detach(),
        host: creation.host.detach(),
        operation: Operation(creation.operation),
        permission: Permission(creation.permission_type),
    };
    let problem = if !acl.resource_type.is_known() || acl.resource_type == ResourceType::ANY {
        format!("Invalid resource type {}.", acl.resource_type)
    } else if ![PatternType::LITERAL, PatternType::PREFIXED].contains(&acl.pattern_type) {
        format!("Invalid pattern type {}.", acl.pattern_type)
    } else if !acl.operation.is_known() || acl.operation == Operation::ANY {
        format!("Invalid operation {}.", acl.operation)
    } else if ![Permission::ALLOW, Permission::DENY].contains(&acl.permission) {
        format!("Invalid permission type {}.", acl.permission)
    } else if acl.resource_type == ResourceType::CLUSTER && acl.resource_name != *CLUSTER_NAME {
        format!("The name of the cluster resource must be {CLUSTER_NAME}.")
    } else if acl.resource_name.is_empty() {
        "The resource name must not be empty.".into()
    } else if !acl.principal.contains(':') {
        "The principal must have the form TYPE:NAME, such as User:alice.".into()
    } else {
        return Ok(acl);
    };
    Err(invalid(problem))
}

fn filter_of(filter: &DeleteAclsFilter) -> AclFilter {
    AclFilter {
        resource_type: ResourceType(filter.resource_type_filter),
        pattern_type: PatternType(filter.pattern_type_filter),
        resource_name: filter.resource_name_filter.clone(),
        principal: filter.principal_filter.clone(),
        host: filter.host_filter.clone(),
        operation: Operation(filter.operation),
        permission: Permission(filter.permission_type),
    }
}

fn matching_acl(acl: &Acl) -> DeleteAclsMatchingAcl {
    DeleteAclsMatchingAcl {
        error_message: None,
        resource_type: acl.resource_type.0,
        pattern_type: acl.pattern_type.0,
        resource_name: acl.resource_name.clone(),
        principal: acl.principal.clone(),
        host: acl.host.clone(),
        operation: acl.operation.0,
        permission_type: acl.permission.0,
        ..Default::default()
    }
}
