//! ACLs, SCRAM credentials and client quotas.

use std::collections::BTreeMap;

use ottla_core::security::{
    Secret,
    acl::{Acl, AclFilter, Operation, PatternType, Permission, ResourceType},
    scram::ScramMechanism,
};
use ottla_io::Io;
use ottla_wire::{
    Str,
    messages::{
        AlterClientQuotasRequest, AlterUserScramCredentialsRequest, CreateAclsRequest,
        DeleteAclsRequest, DescribeAclsRequest, DescribeClientQuotasRequest,
        DescribeUserScramCredentialsRequest,
        alter_client_quotas_request::{EntityData, EntryData, OpData},
        alter_user_scram_credentials_request::{ScramCredentialDeletion, ScramCredentialUpsertion},
        create_acls_request::AclCreation,
        delete_acls_request::DeleteAclsFilter,
    },
};

use super::{Admin, AdminError};
use crate::error::{BrokerError, RequestError};

/// The owner of quotas: a name for each of `user`, `client-id` or `ip`. `None` is the default
/// entity.
pub type QuotaEntity = BTreeMap<Str, Option<Str>>;

/// The first error among results that each have a code and a message.
macro_rules! check_all {
    ($results:expr) => {
        $results
            .iter()
            .try_for_each(|it| BrokerError::check(it.error_code, it.error_message.as_deref()))
    };
}

/// An [`Acl`] from a resource and an entry of a response.
macro_rules! acl {
    ($resource:expr, $entry:expr) => {
        Acl {
            resource_type: ResourceType($resource.resource_type),
            pattern_type: PatternType($resource.pattern_type),
            resource_name: $resource.resource_name.clone(),
            principal: $entry.principal.clone(),
            host: $entry.host.clone(),
            operation: Operation($entry.operation),
            permission: Permission($entry.permission_type),
        }
    };
}

impl<I: Io> Admin<I> {
    /// Adds ACLs. One that exists already is no error. After an error, the others may have been
    /// added.
    pub async fn create_acls(&self, acls: &[Acl]) -> Result<(), AdminError> {
        let creation = |acl: &Acl| AclCreation {
            resource_type: acl.resource_type.0,
            resource_pattern_type: acl.pattern_type.0,
            resource_name: acl.resource_name.clone(),
            principal: acl.principal.clone(),
            host: acl.host.clone(),
            operation: acl.operation.0,
            permission_type: acl.permission.0,
            ..Default::default()
        };
        let build = |_| CreateAclsRequest {
            creations: acls.iter().map(creation).collect(),
            ..Default::default()
        };
        let response = self
            .call_controller(build, |it| {
                it.results.iter().map(|it| it.error_code).collect()
            })
            .await?;
        Ok(check_all!(response.results)?)
    }

    /// The ACLs that match a filter, in order, as one broker knows them.
    pub async fn describe_acls(&self, filter: &AclFilter) -> Result<Vec<Acl>, AdminError> {
        let build = |_| DescribeAclsRequest {
            resource_type_filter: filter.resource_type.0,
            pattern_type_filter: filter.pattern_type.0,
            resource_name_filter: filter.resource_name.clone(),
            principal_filter: filter.principal.clone(),
            host_filter: filter.host.clone(),
            operation: filter.operation.0,
            permission_type: filter.permission.0,
            ..Default::default()
        };
        let (_, response) = self.call_any_broker(build).await?;
        check_all!([&response])?;
        let resources = response.resources.iter();
        let acls = resources.flat_map(|it| it.acls.iter().map(move |entry| acl!(it, entry)));
        let mut acls: Vec<_> = acls.collect();
        acls.sort_unstable();
        Ok(acls)
    }

    /// Removes the ACLs that match any of the filters, and returns them in order.
    pub async fn delete_acls(&self, filters: &[AclFilter]) -> Result<Vec<Acl>, AdminError> {
        let filter = |filter: &AclFilter| DeleteAclsFilter {
            resource_type_filter: filter.resource_type.0,
            pattern_type_filter: filter.pattern_type.0,
            resource_name_filter: filter.resource_name.clone(),
            principal_filter: filter.principal.clone(),
            host_filter: filter.host.clone(),
            operation: filter.operation.0,
            permission_type: filter.permission.0,
            ..Default::default()
        };
        let build = |_| DeleteAclsRequest {
            filters: filters.iter().map(filter).collect(),
            ..Default::default()
        };
        let response = self
            .call_controller(build, |it| {
                it.filter_results.iter().map(|it| it.error_code).collect()
            })
            .await?;
        check_all!(response.filter_results)?;
        let matching = response
            .filter_results
            .iter()
            .flat_map(|it| &it.matching_acls);
        let mut acls: Vec<_> = matching.map(|it| acl!(it, it)).collect();
        acls.sort_unstable();
        acls.dedup();
        Ok(acls)
    }

    /// The iterations of each SCRAM credential, by user and mechanism.
    pub async fn list_users(&self) -> Result<BTreeMap<(Str, ScramMechanism), i32>, AdminError> {
        let build = |_| DescribeUserScramCredentialsRequest::default();
        let (_, response) = self.call_any_broker(build).await?;
        check_all!([&response])?;
        let credentials = response.results.iter().flat_map(|user| {
            user.credential_infos.iter().filter_map(|info| {
                let mechanism = ScramMechanism::from_code(info.mechanism)?;
                Some(((user.user.clone(), mechanism), info.iterations))
            })
        });
        Ok(credentials.collect())
    }

    /// Creates or replaces a user's SCRAM credential. The password does not leave this process.
    pub async fn set_password(
        &self,
        (user, mechanism): (&str, ScramMechanism),
        password: &Secret,
        iterations: i32,
    ) -> Result<(), AdminError> {
        let (io, password, mut salt) = (&self.client.io, password.clone(), [0; 24]);
        io.fill_random(&mut salt);
        let hash = move || mechanism.salt(password.expose(), &salt, iterations);
        let salted = io.spawn_compute("scram", hash).await;
        let upsertion = ScramCredentialUpsertion {
            name: user.into(),
            mechanism: mechanism as i8,
            iterations,
            salt: salt.to_vec().into(),
            salted_password: salted.map_err(|_| RequestError::NotSent)?.into(),
            ..Default::default()
        };
        self.alter_scram(AlterUserScramCredentialsRequest {
            upsertions: vec![upsertion],
            ..Default::default()
        })
        .await
    }

    /// Deletes a user's SCRAM credential. Open connections stay authenticated.
    pub async fn delete_password(
        &self,
        user: &str,
        mechanism: ScramMechanism,
    ) -> Result<(), AdminError> {
        let deletion = ScramCredentialDeletion {
            name: user.into(),
            mechanism: mechanism as i8,
            ..Default::default()
        };
        self.alter_scram(AlterUserScramCredentialsRequest {
            deletions: vec![deletion],
            ..Default::default()
        })
        .await
    }

    async fn alter_scram(
        &self,
        request: AlterUserScramCredentialsRequest,
    ) -> Result<(), AdminError> {
        let build = |_| request.clone();
        let response = self
            .call_controller(build, |it| {
                it.results.iter().map(|it| it.error_code).collect()
            })
            .await?;
        Ok(check_all!(response.results)?)
    }

    /// All client quotas, by entity and key.
    pub async fn list_quotas(
        &self,
    ) -> Result<BTreeMap<QuotaEntity, BTreeMap<Str, f64>>, AdminError> {
        let build = |_| DescribeClientQuotasRequest::default();
        let (_, response) = self.call_any_broker(build).await?;
        check_all!([&response])?;
        let entries = response.entries.into_iter().flatten().map(|entry| {
            let entity = entry
                .entity
                .into_iter()
                .map(|it| (it.entity_type, it.entity_name));
            let values = entry.values.into_iter().map(|it| (it.key, it.value));
            (entity.collect(), values.collect())
        });
        Ok(entries.collect())
    }

    /// Sets quotas of one entity, and removes those whose value is `None`.
    pub async fn alter_quotas(
        &self,
        entity: &QuotaEntity,
        changes: &[(Str, Option<f64>)],
    ) -> Result<(), AdminError> {
        let part = |(kind, name): (&Str, &Option<Str>)| EntityData {
            entity_type: kind.clone(),
            entity_name: name.clone(),
            ..Default::default()
        };
        let change = |(key, value): &(Str, Option<f64>)| OpData {
            key: key.clone(),
            value: value.unwrap_or_default(),
            remove: value.is_none(),
            ..Default::default()
        };
        let build = |_| AlterClientQuotasRequest {
            entries: vec![EntryData {
                entity: entity.iter().map(part).collect(),
                ops: changes.iter().map(change).collect(),
                ..Default::default()
            }],
            ..Default::default()
        };
        let response = self
            .call_controller(build, |it| {
                it.entries.iter().map(|it| it.error_code).collect()
            })
            .await?;
        Ok(check_all!(response.entries)?)
    }
}
