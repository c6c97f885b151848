//! ACLs, SCRAM credentials, quotas and delegation tokens.

use ottla_wire::messages::{
    alter_client_quotas_request::{EntityData, EntryData, OpData},
    alter_user_scram_credentials_request::{ScramCredentialDeletion, ScramCredentialUpsertion},
    create_acls_request::AclCreation,
    delete_acls_request::DeleteAclsFilter,
    *,
};

use super::*;
use crate::{
    security::{Principal, scram::ScramMechanism},
    time::Timestamp,
};

const INVALID: i16 = ErrorCode::InvalidRequest as i16;

/// Allows `User:ann` to read a topic.
fn acl(topic: &str, pattern_type: i8) -> AclCreation {
    AclCreation {
        resource_type: 2,
        resource_name: topic.into(),
        resource_pattern_type: pattern_type,
        principal: "User:ann".into(),
        host: "*".into(),
        operation: 3,
        permission_type: 3,
        ..Default::default()
    }
}

fn create_acls(creations: &[AclCreation]) -> Request {
    Request::CreateAcls(CreateAclsRequest {
        creations: creations.to_vec(),
        ..Default::default()
    })
}

fn set_password(user: &str, iterations: i32) -> Request {
    let upsertion = ScramCredentialUpsertion {
        name: user.into(),
        mechanism: 1,
        iterations,
        salted_password: vec![1; 32].into(),
        ..Default::default()
    };
    Request::AlterScram(AlterUserScramCredentialsRequest {
        upsertions: vec![upsertion],
        ..Default::default()
    })
}

fn set_quota((kind, name): (&str, &str), key: &str, value: f64) -> AlterClientQuotasRequest {
    let entry = EntryData {
        entity: vec![EntityData {
            entity_type: kind.into(),
            entity_name: Some(name.into()),
            ..Default::default()
        }],
        ops: vec![OpData {
            key: key.into(),
            value,
            ..Default::default()
        }],
        ..Default::default()
    };
    AlterClientQuotasRequest {
        entries: vec![entry],
        ..Default::default()
    }
}

impl Fixture {
    fn codes(&mut self, request: Request) -> Vec<i16> {
        match self.call(request).unwrap() {
            Response::CreateAcls(it) => it.results.iter().map(|it| it.error_code).collect(),
            Response::AlterScram(it) => it.results.iter().map(|it| it.error_code).collect(),
            Response::AlterQuotas(it) => it.entries.iter().map(|it| it.error_code).collect(),
            other => panic!("{other:?}"),
        }
    }

    fn acl_names(&self) -> Vec<String> {
        let acls = self.published.acls().iter();
        let mut names: Vec<_> = acls.map(|(_, acl)| acl.resource_name.to_string()).collect();
        names.sort();
        names
    }
}

#[test]
fn valid_acls_are_stored_once_beside_invalid_ones() {
    let mut fixture = Fixture::leading();
    let untyped = AclCreation {
        principal: "ann".into(),
        ..acl("b", 3)
    };
    let request = create_acls(&[acl("a", 3), acl("a", 3), acl("", 3), acl("b", 2), untyped]);
    for _ in 0..2 {
        assert_eq!(
            fixture.codes(request.clone()),
            [0, 0, INVALID, INVALID, INVALID]
        );
        assert_eq!(fixture.acl_names(), ["a"]);
    }
}

#[test]
fn match_filter_deletes_the_acls_that_cover_a_name() {
    let mut fixture = Fixture::leading();
    fixture.codes(create_acls(&[
        acl("ab", 3),
        acl("a", 4),
        acl("*", 3),
        acl("a", 3),
        acl("abc", 4),
    ]));
    let filter = DeleteAclsFilter {
        resource_type_filter: 2,
        resource_name_filter: Some("ab".into()),
        pattern_type_filter: 2,
        principal_filter: None,
        host_filter: None,
        operation: 1,
        permission_type: 1,
        ..Default::default()
    };
    let request = DeleteAclsRequest {
        filters: vec![filter; 2],
        ..Default::default()
    };
    let Ok(Response::DeleteAcls(response)) = fixture.call(Request::DeleteAcls(request)) else {
        panic!("the request failed");
    };
    assert!(
        response
            .filter_results
            .iter()
            .all(|it| it.matching_acls.len() == 3)
    );
    assert_eq!(fixture.acl_names(), ["a", "abc"]);
}

#[test]
fn credential_is_validated_stored_and_deleted() {
    let mut fixture = Fixture::leading();
    let unacceptable = ErrorCode::UnacceptableCredential as i16;
    for (user, iterations, code) in [
        ("ann", 4095, unacceptable),
        ("ann", 16385, unacceptable),
        ("", 4096, unacceptable),
        ("ann", 4096, 0),
    ] {
        assert_eq!(fixture.codes(set_password(user, iterations)), [code]);
        let stored = fixture
            .published
            .scram_credential("ann", ScramMechanism::Sha256);
        assert_eq!(stored.is_some(), code == 0);
    }
    let deletion = ScramCredentialDeletion {
        name: "ann".into(),
        mechanism: 1,
        ..Default::default()
    };
    let request = Request::AlterScram(AlterUserScramCredentialsRequest {
        deletions: vec![deletion],
        ..Default::default()
    });
    assert_eq!(fixture.codes(request.clone()), [0]);
    assert_eq!(fixture.codes(request), [ErrorCode::ResourceNotFound as i16]);
}

#[test]
fn only_quotas_that_kafka_can_load_are_stored() {
    let mut fixture = Fixture::leading();
    for (entity, key, value) in [
        (("user", "ann"), "producer_byte_rate", 0.0),
        (("user", "ann"), "producer_byte_rate", 1.5),
        (("user", "ann"), "request_percentage", f64::NAN),
        (("user", "ann"), "connection_creation_rate", 1.0),
        (("user", ""), "producer_byte_rate", 1.0),
        (("group", "ann"), "producer_byte_rate", 1.0),
        (("ip", "10.0.0.1"), "producer_byte_rate", 1.0),
        (("ip", "10.0.0.1"), "connection_creation_rate", 3e9),
    ] {
        let request = Request::AlterQuotas(set_quota(entity, key, value));
        assert_eq!(
            fixture.codes(request),
            [INVALID],
            "{entity:?} {key} {value}"
        );
    }
    for validate_only in [true, false] {
        let request = AlterClientQuotasRequest {
            validate_only,
            ..set_quota(("user", "ann"), "request_percentage", 0.5)
        };
        assert_eq!(fixture.codes(Request::AlterQuotas(request)), [0]);
        assert_eq!(
            fixture.published.client_quotas().count(),
            usize::from(!validate_only)
        );
    }
}

#[test]
fn uncommitted_changes_are_reverted_with_the_leadership() {
    let mut fixture = Fixture::leading();
    fixture.codes(set_password("ann", 4096));
    fixture.start(create_acls(&[acl("a", 3)]));
    fixture.start(set_password("ann", 8192));
    fixture.start(Request::AlterQuotas(set_quota(
        ("user", "ann"),
        "producer_byte_rate",
        1.0,
    )));
    assert_ne!(*fixture.controller.image(), fixture.published);
    fixture.step(Input::AppendFailed);
    assert_eq!(*fixture.controller.image(), fixture.published);
}

#[test]
fn token_is_renewed_by_its_owner_within_its_lifetime() {
    let (ann, bob) = (Principal::new("User", "ann"), Principal::new("User", "bob"));
    let request = CreateDelegationTokenRequest {
        max_lifetime_ms: 5000,
        ..Default::default()
    };
    let create = Request::CreateToken((request, ann.clone()).into());
    let mut fixture = Fixture::leading();
    let disabled = fixture.call(create.clone()).unwrap_err();
    assert_eq!(disabled.code, ErrorCode::DelegationTokenAuthDisabled);
    let file = &mut fixture.controller.settings.file;
    file.insert("delegation.token.secret.key".into(), "key".into());
    let Ok(Response::TokenCreated(token)) = fixture.call(create) else {
        panic!("the request failed");
    };
    let mut renew = |now, hmac: &[u8], by: &Principal, renew_period_ms| {
        fixture.now.wall = Timestamp(now);
        let request = RenewDelegationTokenRequest {
            hmac: hmac.to_vec().into(),
            renew_period_ms,
            ..Default::default()
        };
        match fixture.call(Request::RenewToken((request, by.clone()).into())) {
            Ok(Response::TokenExpiry(expiry)) => Ok(expiry.0),
            other => Err(other.unwrap_err().code),
        }
    };
    assert_eq!(
        renew(0, b"other", &ann, 1),
        Err(ErrorCode::DelegationTokenNotFound)
    );
    assert_eq!(
        renew(0, &token.hmac, &bob, 1),
        Err(ErrorCode::DelegationTokenOwnerMismatch)
    );
    assert_eq!(renew(100, &token.hmac, &ann, 9000), Ok(5000));
    assert_eq!(renew(200, &token.hmac, &ann, 1000), Ok(1200));
    assert_eq!(
        renew(1201, &token.hmac, &ann, 1000),
        Err(ErrorCode::DelegationTokenExpired)
    );
}

#[test]
fn network_needs_its_metadata_version_and_a_valid_notation() {
    let hosts = [
        "10.0.0.0/8",
        "::/0",
        "10.0.0.0/33",
        "host/8",
        "::ffff:10.0.0.0/104",
        "",
    ];
    let request = create_acls(&hosts.map(|host| AclCreation {
        host: host.into(),
        ..acl("a", 3)
    }));
    let mut fixture = super::controllers::leading_at(features::CIDR_METADATA_VERSION_MIN);
    assert_eq!(
        fixture.codes(request.clone()),
        [0, 0, INVALID, INVALID, INVALID, INVALID]
    );
    let mut fixture = super::controllers::leading_at(features::CIDR_METADATA_VERSION_MIN - 1);
    assert_eq!(
        fixture.codes(request)[0],
        ErrorCode::UnsupportedVersion as i16
    );
}
