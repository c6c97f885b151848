//! AlterUserScramCredentials (KIP-554).

use alloc::{collections::BTreeMap, vec::Vec};

use ottla_wire::{
    ErrorCode, Str,
    messages::{
        AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
        alter_user_scram_credentials_request::{ScramCredentialDeletion, ScramCredentialUpsertion},
        alter_user_scram_credentials_response::AlterUserScramCredentialsResult,
    },
    metadata::{MetadataRecord, RemoveUserScramCredentialRecord},
};

use super::{ApiError, Decision, Response, request::fields};
use crate::{
    metadata::MetadataImage,
    security::scram::{Credential, ITERATIONS_MAX, ITERATIONS_MIN, ScramMechanism},
};

/// 3.5-IV2, the first `metadata.version` with SCRAM records.
const METADATA_VERSION_MIN: i16 = 11;

/// As in Kafka, a request may change only one credential of each user.
pub(super) fn alter_scram(
    image: &MetadataImage,
    request: &AlterUserScramCredentialsRequest,
) -> Decision {
    let deletions = request.deletions.iter();
    let deletions = deletions.map(|it| (&it.name, delete_credential(image, it)));
    let upsertions = request.upsertions.iter();
    let upsertions = upsertions.map(|it| (&it.name, upsert_credential(image, it)));
    let mut changes: BTreeMap<&Str, Result<MetadataRecord, ApiError>> = BTreeMap::new();
    for (user, change) in deletions.chain(upsertions) {
        let message = "A user credential cannot be altered twice in the same request";
        let duplicate = || Err(ApiError::new(ErrorCode::DuplicateResource, message));
        let known = changes.entry(user).and_modify(|first| {
            if first.is_ok() {
                *first = duplicate();
            }
        });
        known.or_insert(change);
    }
    let mut records = Vec::new();
    let results = changes.into_iter().map(|(user, change)| {
        let (error_code, error_message) = fields(change.map(|record| records.push(record)));
        AlterUserScramCredentialsResult {
            user: user.clone(),
            error_code,
            error_message,
            ..Default::default()
        }
    });
    let response = Response::AlterScram(AlterUserScramCredentialsResponse {
        results: results.collect(),
        ..Default::default()
    });
    Decision { records, response }
}

fn scram_mechanism(
    image: &MetadataImage,
    user: &str,
    code: i8,
) -> Result<ScramMechanism, ApiError> {
    if image.metadata_version() < METADATA_VERSION_MIN {
        let message = "The current metadata.version does not support SCRAM";
        return Err(ApiError::new(ErrorCode::UnsupportedVersion, message));
    }
    if user.is_empty() {
        let message = "Username must not be empty";
        return Err(ApiError::new(ErrorCode::UnacceptableCredential, message));
    }
    let message = "Unknown SCRAM mechanism";
    let unknown = || ApiError::new(ErrorCode::UnsupportedSaslMechanism, message);
    ScramMechanism::from_code(code).ok_or_else(unknown)
}

fn delete_credential(
    image: &MetadataImage,
    it: &ScramCredentialDeletion,
) -> Result<MetadataRecord, ApiError> {
    let mechanism = scram_mechanism(image, &it.name, it.mechanism)?;
    if image.scram_credential(&it.name, mechanism).is_none() {
        let message = "Attempt to delete a user credential that does not exist";
        return Err(ApiError::new(ErrorCode::ResourceNotFound, message));
    }
    let record = RemoveUserScramCredentialRecord {
        name: it.name.detach(),
        mechanism: it.mechanism,
        ..Default::default()
    };
    Ok(record.into())
}

fn upsert_credential(
    image: &MetadataImage,
    it: &ScramCredentialUpsertion,
) -> Result<MetadataRecord, ApiError> {
    let mechanism = scram_mechanism(image, &it.name, it.mechanism)?;
    let unacceptable = |message| Err(ApiError::new(ErrorCode::UnacceptableCredential, message));
    if it.iterations < ITERATIONS_MIN {
        return unacceptable("Too few iterations");
    }
    if it.iterations > ITERATIONS_MAX {
        return unacceptable("Too many iterations");
    }
    if it.salted_password.is_empty() {
        return unacceptable("The salted password must not be empty.");
    }
    let keys = Credential::from_salted(mechanism, &it.salted_password, &it.salt, it.iterations);
    Ok(keys.into_record(it.name.detach(), mechanism).into())
}
