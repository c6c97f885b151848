//! AlterClientQuotas (KIP-546).

use alloc::{
    collections::{BTreeMap, BTreeSet},
    format,
    string::String,
    vec::Vec,
};
use core::net::IpAddr;

use ottla_wire::{
    ErrorCode,
    messages::{
        AlterClientQuotasRequest, AlterClientQuotasResponse,
        alter_client_quotas_request::{EntryData, OpData},
        alter_client_quotas_response as response,
    },
    metadata::MetadataRecord,
};

use super::{ApiError, Decision, Response, request::fields};
use crate::{
    metadata::{MetadataImage, QuotaEntity, quota_record},
    quota::{CLIENT_ID, IP, QuotaKind, USER},
};

/// The changes of one entity apply completely or not at all.
pub(super) fn alter_quotas(image: &MetadataImage, request: &AlterClientQuotasRequest) -> Decision {
    let mut counts: BTreeMap<QuotaEntity, usize> = BTreeMap::new();
    for entry in &request.entries {
        *counts.entry(entity_of(entry)).or_default() += 1;
    }
    let mut records = Vec::new();
    let entries = request.entries.iter().map(|entry| {
        let entity = entity_of(entry);
        let changes = match counts[&entity] {
            1 => quota_changes(image, &entity, &entry.ops),
            _ => Err("The request has the entity more than once.".into()),
        };
        let changes = changes.map_err(|text| ApiError::new(ErrorCode::InvalidRequest, text));
        let (error_code, error_message) = fields(changes.map(|new| records.extend(new)));
        let parts = entry.entity.iter().map(|part| response::EntityData {
            entity_type: part.entity_type.clone(),
            entity_name: part.entity_name.clone(),
            ..Default::default()
        });
        response::EntryData {
            error_code,
            error_message,
            entity: parts.collect(),
            ..Default::default()
        }
    });
    let response = Response::AlterQuotas(AlterClientQuotasResponse {
        entries: entries.collect(),
        ..Default::default()
    });
    if request.validate_only {
        records.clear();
    }
    Decision { records, response }
}

fn quota_changes(
    image: &MetadataImage,
    entity: &QuotaEntity,
    changes: &[OpData],
) -> Result<Vec<MetadataRecord>, String> {
    let (kinds, current) = (kinds_for(entity)?, image.quotas_of(entity));
    let (mut seen, mut records) = (BTreeSet::new(), Vec::new());
    for change in changes {
        if !seen.insert(&change.key) {
            return Err("The request has a quota key more than once.".into());
        }
        let value = (!change.remove).then_some(change.value);
        if let Some(value) = value {
            check_address(entity)?;
            check_value(kinds, &change.key, value)?;
        }
        if current.and_then(|values| values.get(&change.key)).copied() != value {
            records.push(quota_record(entity, &change.key.detach(), value));
        }
    }
    Ok(records)
}

fn entity_of(entry: &EntryData) -> QuotaEntity {
    let parts = entry.entity.iter();
    let parts = parts.map(|part| (part.entity_type.clone(), part.entity_name.clone()));
    let mut entity: QuotaEntity = parts.collect();
    entity.sort_unstable();
    entity
}

/// The quotas that an entity can have.
fn kinds_for(entity: &QuotaEntity) -> Result<&'static [QuotaKind], String> {
    if entity.iter().any(|(_, name)| name.as_deref() == Some("")) {
        return Err("The name of a quota entity must not be empty.".into());
    }
    let types: Vec<&str> = entity.iter().map(|(kind, _)| &**kind).collect();
    match types[..] {
        [USER] | [CLIENT_ID] | [CLIENT_ID, USER] => Ok(&QuotaKind::OF_CLIENTS),
        [IP] => Ok(&[QuotaKind::Connection]),
        _ => Err("Invalid quota entity combination. It must be a user, a client-id, both of these, or an ip.".into()),
    }
}

/// Kafka also accepts a host name. Ottla does not resolve it, so the quota would have no effect.
fn check_address(entity: &QuotaEntity) -> Result<(), String> {
    match &entity[..] {
        [(kind, Some(name))] if *kind == *IP && name.parse::<IpAddr>().is_err() => {
            Err("The name of an ip entity must be an IP address.".into())
        }
        _ => Ok(()),
    }
}

fn check_value(kinds: &[QuotaKind], key: &str, value: f64) -> Result<(), String> {
    let Some(kind) = kinds.iter().find(|kind| kind.key() == key) else {
        let keys: Vec<_> = kinds.iter().map(|kind| kind.key()).collect();
        return Err(format!("The quota key must be one of {}.", keys.join(", ")));
    };
    let integer_max = match kind {
        QuotaKind::Produce | QuotaKind::Fetch => Some(i64::MAX as f64),
        QuotaKind::Connection => Some(i32::MAX.into()),
        QuotaKind::Request | QuotaKind::Mutation => None,
    };
    match integer_max {
        _ if value.is_nan() || value <= 0.0 => Err(format!("{key} must be greater than 0.")),
        Some(max) if value > max => Err(format!("{key} is too large.")),
        Some(_) if value % 1.0 > 1e-6 => Err(format!("{key} must be a whole number.")),
        _ => Ok(()),
    }
}
