//! The requests with which a tenant administers its user, logs in, and probes its rights.

use bytes::Bytes;
use ottla_core::security::{
    Secret,
    acl::Acl,
    sasl::{ClientExchange, ClientStep, PasswordHash},
    scram::{ITERATIONS_MIN, ScramMechanism},
};
use ottla_wire::messages::{
    alter_client_quotas_request::{EntityData, EntryData, OpData},
    alter_user_scram_credentials_request::ScramCredentialUpsertion,
    create_acls_request::AclCreation,
    delete_acls_request::DeleteAclsFilter,
    produce_request::{PartitionProduceData, TopicProduceData},
    *,
};

use crate::workload::raw::{RawClient, RawError};

pub(super) const MECHANISM: ScramMechanism = ScramMechanism::Sha256;

/// No topic has this partition, so an allowed request for it has no effect.
pub(super) const NO_PARTITION: i32 = 9999;

pub(super) fn set_password(user: &str, password: &str) -> AlterUserScramCredentialsRequest {
    let upsertion = ScramCredentialUpsertion {
        name: user.into(),
        mechanism: MECHANISM as i8,
        iterations: ITERATIONS_MIN,
        salt: user.to_owned().into(),
        salted_password: MECHANISM
            .salt(password, user.as_bytes(), ITERATIONS_MIN)
            .into(),
        ..Default::default()
    };
    AlterUserScramCredentialsRequest {
        upsertions: vec![upsertion],
        ..Default::default()
    }
}

pub(super) fn set_produce_quota(user: &str, bytes_per_second: u32) -> AlterClientQuotasRequest {
    let entry = EntryData {
        entity: vec![EntityData {
            entity_type: "user".into(),
            entity_name: Some(user.into()),
            ..Default::default()
        }],
        ops: vec![OpData {
            key: "producer_byte_rate".into(),
            value: bytes_per_second.into(),
            ..Default::default()
        }],
        ..Default::default()
    };
    AlterClientQuotasRequest {
        entries: vec![entry],
        ..Default::default()
    }
}

pub(super) fn create_acls(acls: &[Acl]) -> CreateAclsRequest {
    let creations = acls.iter().map(|acl| AclCreation {
        resource_type: acl.resource_type.0,
        resource_name: acl.resource_name.clone(),
        resource_pattern_type: acl.pattern_type.0,
        principal: acl.principal.clone(),
        host: acl.host.clone(),
        operation: acl.operation.0,
        permission_type: acl.permission.0,
        ..Default::default()
    });
    CreateAclsRequest {
        creations: creations.collect(),
        ..Default::default()
    }
}

pub(super) fn delete_acl(acl: &Acl) -> DeleteAclsRequest {
    let filter = DeleteAclsFilter {
        resource_type_filter: acl.resource_type.0,
        resource_name_filter: Some(acl.resource_name.clone()),
        pattern_type_filter: acl.pattern_type.0,
        principal_filter: Some(acl.principal.clone()),
        host_filter: Some(acl.host.clone()),
        operation: acl.operation.0,
        permission_type: acl.permission.0,
        ..Default::default()
    };
    DeleteAclsRequest {
        filters: vec![filter],
        ..Default::default()
    }
}

pub(super) fn produce(topic: &str, index: i32, records: Bytes) -> ProduceRequest {
    let partition = PartitionProduceData {
        index,
        records: Some(records),
        ..Default::default()
    };
    ProduceRequest {
        acks: 1,
        timeout_ms: 1000,
        topic_data: vec![TopicProduceData {
            name: topic.into(),
            partition_data: vec![partition],
            ..Default::default()
        }],
        ..Default::default()
    }
}

/// Returns whether the broker accepted the login.
pub(super) async fn log_in(
    client: &mut RawClient,
    (user, password): (&str, &str),
    is_token: bool,
    hash: &mut PasswordHash,
) -> Result<bool, RawError> {
    let handshake = SaslHandshakeRequest {
        mechanism: MECHANISM.name().into(),
    };
    client.call(&handshake, 1).await?;
    let mut exchange = ClientExchange::scram(
        MECHANISM,
        (user, &Secret::from(password)),
        is_token,
        b"nonce",
    );
    let mut token = Bytes::new();
    // A wrong password cannot verify the server's signature, so only the error codes count.
    while let Ok(ClientStep::Send(message, next)) = exchange.step(&token, hash) {
        let request = SaslAuthenticateRequest {
            auth_bytes: message.into(),
            ..Default::default()
        };
        let response = client.call(&request, 2).await?;
        if response.error_code != 0 {
            return Ok(false);
        }
        (exchange, token) = (next, response.auth_bytes);
    }
    Ok(true)
}
