//! Records that this broker stores without acting on them: SCRAM credentials, ACLs, client quotas
//! and delegation tokens.
//!
//! They are stored unchanged, keyed so that a removal record finds them, and written to the next
//! snapshot. Credentials and quotas can be listed.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use ottla_wire::metadata::{
    AccessControlEntryRecord, ClientQuotaRecord, DelegationTokenRecord, MetadataRecord,
    UserScramCredentialRecord,
};
use ottla_wire::{Str, Uuid};

use super::image::MetadataImage;

/// The entity of a quota: sorted pairs of type (`user`, `client-id`, `ip`) and name. A missing name
/// is the default entity of its type.
pub type QuotaEntity = Vec<(Str, Option<Str>)>;

/// The identity of an opaque record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OpaqueKey {
    /// A user's credential, by user and mechanism.
    Scram(Str, i8),
    /// An ACL, by id.
    Acl(Uuid),
    /// A quota, by the entity's sorted parts and the quota's key.
    Quota(QuotaEntity, Str),
    /// A delegation token, by id.
    Token(Str),
}

pub(super) type OpaqueRecords = BTreeMap<OpaqueKey, MetadataRecord>;

impl MetadataImage {
    /// The client quotas as entity, key and value, grouped by entity.
    pub fn client_quotas(&self) -> impl Iterator<Item = (&QuotaEntity, &Str, f64)> {
        self.opaque.iter().filter_map(|entry| match entry {
            (OpaqueKey::Quota(entity, key), MetadataRecord::ClientQuota(quota)) => {
                Some((entity, key, quota.value))
            }
            _ => None,
        })
    }

    /// The SCRAM credentials of users, by name and mechanism.
    pub fn scram_credentials(&self) -> impl Iterator<Item = &UserScramCredentialRecord> {
        self.opaque.values().filter_map(|record| match record {
            MetadataRecord::UserScramCredential(credential) => Some(credential),
            _ => None,
        })
    }
}

/// The key that a record affects and its new value, which is `None` for a removal. Returns `None`
/// for other record types.
pub(super) fn change(record: &MetadataRecord) -> Option<(OpaqueKey, Option<MetadataRecord>)> {
    Some(match record {
        MetadataRecord::UserScramCredential(r) => (
            OpaqueKey::Scram(r.name.detach(), r.mechanism),
            Some(detach_scram(r).into()),
        ),
        MetadataRecord::RemoveUserScramCredential(r) => {
            (OpaqueKey::Scram(r.name.detach(), r.mechanism), None)
        }
        MetadataRecord::AccessControlEntry(r) => (OpaqueKey::Acl(r.id), Some(detach_acl(r).into())),
        MetadataRecord::RemoveAccessControlEntry(r) => (OpaqueKey::Acl(r.id), None),
        MetadataRecord::ClientQuota(r) => {
            let record = detach_quota(r);
            let mut entity: QuotaEntity = record
                .entity
                .iter()
                .map(|e| (e.entity_type.clone(), e.entity_name.clone()))
                .collect();
            entity.sort_unstable();
            let key = OpaqueKey::Quota(entity, record.key.clone());
            (key, (!record.remove).then(|| record.into()))
        }
        MetadataRecord::DelegationToken(r) => (
            OpaqueKey::Token(r.token_id.detach()),
            Some(detach_token(r).into()),
        ),
        MetadataRecord::RemoveDelegationToken(r) => (OpaqueKey::Token(r.token_id.detach()), None),
        _ => return None,
    })
}

fn detach_scram(record: &UserScramCredentialRecord) -> UserScramCredentialRecord {
    let copy = bytes::Bytes::copy_from_slice;
    UserScramCredentialRecord {
        name: record.name.detach(),
        salt: copy(&record.salt),
        stored_key: copy(&record.stored_key),
        server_key: copy(&record.server_key),
        ..record.clone()
    }
}

fn detach_acl(record: &AccessControlEntryRecord) -> AccessControlEntryRecord {
    AccessControlEntryRecord {
        resource_name: record.resource_name.detach(),
        principal: record.principal.detach(),
        host: record.host.detach(),
        ..record.clone()
    }
}

fn detach_quota(record: &ClientQuotaRecord) -> ClientQuotaRecord {
    let mut record = record.clone();
    record.key = record.key.detach();
    for part in &mut record.entity {
        part.entity_type = part.entity_type.detach();
        part.entity_name = part.entity_name.as_ref().map(Str::detach);
    }
    record
}

fn detach_token(record: &DelegationTokenRecord) -> DelegationTokenRecord {
    let mut record = record.clone();
    record.owner = record.owner.detach();
    record.requester = record.requester.detach();
    record.token_id = record.token_id.detach();
    for renewer in &mut record.renewers {
        *renewer = renewer.detach();
    }
    record
}
