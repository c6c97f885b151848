//! Access control lists.

use ottla_client::{
    ErrorCode,
    admin::AdminError,
    security::acl::{Acl, AclFilter, Operation, PatternType, Permission, ResourceType},
};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Reply, paging::Query};
use crate::{error::ApiError, identity::Identity};

/// An ACL with the names that Kafka's tools use.
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Binding {
    principal: String,
    host: String,
    resource_type: String,
    pattern_type: String,
    resource_name: String,
    operation: String,
    permission: String,
}

impl From<&Acl> for Binding {
    fn from(acl: &Acl) -> Self {
        Self {
            principal: acl.principal.to_string(),
            host: acl.host.to_string(),
            resource_type: acl.resource_type.to_string(),
            pattern_type: acl.pattern_type.to_string(),
            resource_name: acl.resource_name.to_string(),
            operation: acl.operation.to_string(),
            permission: acl.permission.to_string(),
        }
    }
}

impl TryFrom<Binding> for Acl {
    type Error = ApiError;

    /// Rejects `Any` and `Match`, with which a deletion would remove more than one ACL.
    fn try_from(binding: Binding) -> Result<Self, ApiError> {
        let invalid = |field: &str| ApiError::invalid(format!("{field} is not valid in an ACL"));
        Ok(Self {
            resource_type: ResourceType::parse(&binding.resource_type)
                .filter(|it| *it != ResourceType::ANY)
                .ok_or_else(|| invalid("the resource type"))?,
            pattern_type: PatternType::parse(&binding.pattern_type)
                .filter(|it| [PatternType::LITERAL, PatternType::PREFIXED].contains(it))
                .ok_or_else(|| invalid("the pattern type"))?,
            operation: Operation::parse(&binding.operation)
                .filter(|it| *it != Operation::ANY)
                .ok_or_else(|| invalid("the operation"))?,
            permission: Permission::parse(&binding.permission)
                .filter(|it| *it != Permission::ANY)
                .ok_or_else(|| invalid("the permission"))?,
            resource_name: binding.resource_name.into(),
            principal: binding.principal.into(),
            host: binding.host.into(),
        })
    }
}

pub(super) async fn list(identity: &Identity, query: Query) -> Reply {
    let (acls, is_enabled) = match identity.reader.describe_acls(&AclFilter::ANY).await {
        Err(AdminError::Broker(it)) if it.code == ErrorCode::SecurityDisabled => (vec![], false),
        other => (other?, true),
    };
    let page = query.select(acls, |acl| {
        format!(
            "{} {} {}",
            acl.principal, acl.resource_type, acl.resource_name
        )
    });
    let mut reply = page.to_json(page.rows.iter().map(|acl| json!(Binding::from(acl))));
    reply["enabled"] = is_enabled.into();
    Ok(reply)
}

pub(super) async fn create(identity: &Identity, binding: Binding) -> Reply {
    identity.writer.create_acls(&[binding.try_into()?]).await?;
    Ok(json!({}))
}

pub(super) async fn delete(identity: &Identity, binding: Binding) -> Reply {
    let acl = Acl::try_from(binding)?;
    let filter = AclFilter {
        resource_type: acl.resource_type,
        pattern_type: acl.pattern_type,
        resource_name: Some(acl.resource_name),
        principal: Some(acl.principal),
        host: Some(acl.host),
        operation: acl.operation,
        permission: acl.permission,
    };
    let deleted = identity.writer.delete_acls(&[filter]).await?;
    Ok(json!({"deleted": deleted.len()}))
}
