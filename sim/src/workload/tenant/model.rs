//! A naive model of Kafka's ACL semantics, for one principal. It shares no code with the broker.

use ottla_core::security::acl::{
    Acl, CLUSTER_NAME, Operation, PatternType, Permission, ResourceType,
};

use crate::random::SimRandom;

/// The topic that tenants try to create.
pub(super) const NEW_TOPIC: &str = "tenant-topic";
/// The group that tenants try to use.
pub(super) const GROUP: &str = "tenant-group";
/// The transactional id that tenants try to use.
pub(super) const TRANSACTIONAL_ID: &str = "tenant-transaction";

/// The ACLs of one user.
pub(super) struct Model {
    pub(super) acls: Vec<Acl>,
    /// The address of the user's connections.
    pub(super) host: String,
}

impl Model {
    pub(super) fn allows(&self, operation: Operation, kind: ResourceType, name: &str) -> bool {
        let applies = |acl: &&Acl| {
            let has_name = match acl.pattern_type == PatternType::PREFIXED {
                true => name.starts_with(&*acl.resource_name),
                false => [name, "*"].contains(&&*acl.resource_name),
            };
            acl.resource_type == kind && has_name && [&*self.host, "*"].contains(&&*acl.host)
        };
        let has = |permission, operations: &[Operation]| {
            let mut acls = self.acls.iter().filter(applies);
            acls.any(|acl| acl.permission == permission && operations.contains(&acl.operation))
        };
        let implying = [
            Operation::READ,
            Operation::WRITE,
            Operation::DELETE,
            Operation::ALTER,
        ];
        !has(Permission::DENY, &[operation, Operation::ALL])
            && (has(Permission::ALLOW, &[operation, Operation::ALL])
                || operation == Operation::DESCRIBE && has(Permission::ALLOW, &implying)
                || operation == Operation::DESCRIBE_CONFIGS
                    && has(Permission::ALLOW, &[Operation::ALTER_CONFIGS]))
    }

    /// An ACL that applies to one of the tenant's resources, or nearly does.
    pub(super) fn random_acl(&self, user: &str, topic: &str, random: &mut SimRandom) -> Acl {
        let (resource_type, name) = random.pick(&[
            (ResourceType::TOPIC, topic),
            (ResourceType::TOPIC, topic),
            (ResourceType::TOPIC, NEW_TOPIC),
            (ResourceType::GROUP, GROUP),
            (ResourceType::TRANSACTIONAL_ID, TRANSACTIONAL_ID),
            (ResourceType::CLUSTER, CLUSTER_NAME),
        ]);
        let prefix = &name[..=random.index(name.len())];
        // A wildcard would also match the marker.
        let any = if resource_type == ResourceType::TRANSACTIONAL_ID {
            name
        } else {
            "*"
        };
        let (pattern_type, name) = random.pick(&[
            (PatternType::LITERAL, name),
            (PatternType::LITERAL, any),
            (PatternType::LITERAL, prefix),
            (PatternType::PREFIXED, prefix),
        ]);
        let is_cluster = resource_type == ResourceType::CLUSTER;
        Acl {
            resource_type,
            pattern_type: if is_cluster {
                PatternType::LITERAL
            } else {
                pattern_type
            },
            resource_name: if is_cluster { CLUSTER_NAME } else { name }.into(),
            principal: format!("User:{user}").into(),
            host: random.pick(&["*", "*", &self.host, "192.0.2.1"]).into(),
            operation: random.pick(&[
                Operation::ALL,
                Operation::ALL,
                Operation::READ,
                Operation::WRITE,
                Operation::CREATE,
                Operation::DELETE,
                Operation::ALTER,
                Operation::DESCRIBE,
                Operation::ALTER_CONFIGS,
                Operation::DESCRIBE_CONFIGS,
            ]),
            permission: match random.chance(1, 4) {
                true => Permission::DENY,
                false => Permission::ALLOW,
            },
        }
    }
}
