//! DescribeClientQuotas (48), KIP-546.

use std::{collections::BTreeMap, sync::Arc};

use ottla_core::metadata::{MetadataImage, QuotaEntity};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{
        DescribeClientQuotasRequest, DescribeClientQuotasResponse,
        describe_client_quotas_request::ComponentData,
        describe_client_quotas_response::{EntityData, EntryData, ValueData},
    },
};

use crate::{broker::Broker, context::RequestContext};

const IP: &str = "ip";

/// The entity types that can have quotas. `ip` cannot be combined with the others.
const TYPES: [&str; 3] = ["user", "client-id", IP];

/// A filter's condition on the name of one entity type.
enum NameMatch<'a> {
    /// An exact name, or `None` for the default entity.
    Named(Option<&'a Str>),
    /// Any name, including the default entity.
    Any,
}

type Filter<'a> = BTreeMap<&'a str, NameMatch<'a>>;

/// Handles DescribeClientQuotas: returns the stored quotas that match the filter.
pub async fn handle<I: Io>(
    broker: &Arc<Broker<I>>,
    _context: &RequestContext,
    request: DescribeClientQuotasRequest,
) -> DescribeClientQuotasResponse {
    let entries = read_filter(&request.components)
        .map(|filter| find(&broker.metadata.cache.image(), &filter, request.strict));
    match entries {
        Ok(entries) => DescribeClientQuotasResponse {
            entries: Some(entries),
            ..Default::default()
        },
        Err((error, message)) => DescribeClientQuotasResponse {
            error_code: error as i16,
            error_message: Some(message.into()),
            entries: None,
            ..Default::default()
        },
    }
}

fn read_filter(components: &[ComponentData]) -> Result<Filter<'_>, (ErrorCode, String)> {
    let invalid = |message: &str| Err((ErrorCode::InvalidRequest, message.to_owned()));
    let mut filter = Filter::new();
    for component in components {
        let kind = component.entity_type.as_str();
        if kind.is_empty() {
            return invalid("The entity type must not be empty.");
        }
        if filter.contains_key(kind) {
            return invalid(&format!("The filter has a duplicate entity type: {kind}."));
        }
        if !TYPES.contains(&kind) {
            let message = format!("Unsupported entity type: {kind}.");
            return Err((ErrorCode::UnsupportedVersion, message));
        }
        let expected = match (component.match_type, &component.match_) {
            (0, Some(name)) => NameMatch::Named(Some(name)),
            (0, None) => return invalid("An exact match requires an entity name."),
            (1, None) => NameMatch::Named(None),
            (2, None) => NameMatch::Any,
            (1 | 2, Some(_)) => return invalid("Only an exact match may have an entity name."),
            (other, _) => return invalid(&format!("Unknown match type: {other}.")),
        };
        filter.insert(kind, expected);
    }
    if filter.contains_key(IP) && filter.len() > 1 {
        return invalid(
            "Invalid entity filter component combination. An ip filter cannot be combined with a user or client-id filter.",
        );
    }
    Ok(filter)
}

/// The entities that match the filter. A strict filter excludes entities with other components.
fn find(image: &MetadataImage, filter: &Filter<'_>, is_strict: bool) -> Vec<EntryData> {
    let is_match = |entity: &QuotaEntity| {
        let has = |(kind, expected): (&&str, &NameMatch<'_>)| {
            let part = entity.iter().find(|(of, _)| of == kind);
            part.is_some_and(|(_, name)| match expected {
                NameMatch::Named(expected) => name.as_ref() == *expected,
                NameMatch::Any => true,
            })
        };
        (!is_strict || entity.len() == filter.len()) && filter.iter().all(has)
    };
    let mut found: Vec<(&QuotaEntity, Vec<ValueData>)> = Vec::new();
    for (entity, key, value) in image.client_quotas().filter(|(of, ..)| is_match(of)) {
        let value = ValueData {
            key: key.clone(),
            value,
            ..Default::default()
        };
        match found.last_mut() {
            Some((last, values)) if *last == entity => values.push(value),
            _ => found.push((entity, vec![value])),
        }
    }
    let entry = |(entity, values): (&QuotaEntity, Vec<ValueData>)| {
        let part = |(entity_type, entity_name): &(Str, Option<Str>)| EntityData {
            entity_type: entity_type.clone(),
            entity_name: entity_name.clone(),
            ..Default::default()
        };
        EntryData {
            entity: entity.iter().map(part).collect(),
            values,
            ..Default::default()
        }
    };
    found.into_iter().map(entry).collect()
}

#[cfg(test)]
mod tests {
    use ottla_core::metadata::MetadataDelta;
    use ottla_wire::metadata::{ClientQuotaRecord, client_quota_record};

    use super::*;

    type Parts<'a> = &'a [(&'a str, Option<&'a str>)];
    type Components<'a> = &'a [(&'a str, i8, Option<&'a str>)];

    /// An image with quotas for these entities. Each quota's value is the entity's index.
    fn image_of(entities: &[Parts<'_>]) -> MetadataImage {
        let mut image = MetadataImage::new();
        let part = |(kind, name): &(&str, Option<&str>)| client_quota_record::EntityData {
            entity_type: (*kind).into(),
            entity_name: name.map(Into::into),
            ..Default::default()
        };
        for (index, parts) in (0_u8..).zip(entities) {
            for key in ["producer_byte_rate", "consumer_byte_rate"] {
                let record = ClientQuotaRecord {
                    entity: parts.iter().map(part).collect(),
                    key: key.into(),
                    value: index.into(),
                    ..Default::default()
                };
                let mut ignored = MetadataDelta::default();
                image.replay(&record.into(), &mut ignored).unwrap();
            }
        }
        image
    }

    fn component((kind, match_type, name): &(&str, i8, Option<&str>)) -> ComponentData {
        ComponentData {
            entity_type: (*kind).into(),
            match_type: *match_type,
            match_: name.map(Into::into),
            ..Default::default()
        }
    }

    #[test]
    fn quotas_are_found_by_name_by_default_and_by_type_strictly_or_not() {
        let image = image_of(&[
            &[("user", Some("ann"))],
            &[("user", None)],
            &[("client-id", Some("app")), ("user", Some("ann"))],
            &[("client-id", None)],
            &[("ip", Some("10.0.0.1"))],
        ]);
        let rows: [(Components<'_>, bool, &[u8]); 9] = [
            (&[], false, &[0, 1, 2, 3, 4]),
            (&[], true, &[]),
            (&[("user", 0, Some("ann"))], false, &[0, 2]),
            (&[("user", 0, Some("ann"))], true, &[0]),
            (&[("user", 1, None)], true, &[1]),
            (&[("user", 2, None)], true, &[0, 1]),
            (&[("user", 2, None)], false, &[0, 1, 2]),
            (&[("user", 2, None), ("client-id", 2, None)], true, &[2]),
            (&[("ip", 0, Some("10.0.0.2"))], false, &[]),
        ];
        for (components, is_strict, expected) in rows {
            let parts: Vec<ComponentData> = components.iter().map(component).collect();
            let found = find(&image, &read_filter(&parts).unwrap(), is_strict);
            let mut indexes: Vec<f64> = found.iter().map(|entry| entry.values[0].value).collect();
            indexes.sort_by(f64::total_cmp);
            let expected: Vec<f64> = expected.iter().map(|&index| index.into()).collect();
            assert_eq!(indexes, expected, "{components:?} {is_strict}");
            assert!(found.iter().all(|entry| entry.values.len() == 2));
        }
    }

    #[test]
    fn invalid_filter_is_rejected() {
        let invalid = ErrorCode::InvalidRequest;
        let rows: [(Components<'_>, ErrorCode); 7] = [
            (&[("", 2, None)], invalid),
            (&[("user", 2, None), ("user", 1, None)], invalid),
            (&[("user", 0, None)], invalid),
            (&[("user", 1, Some("ann"))], invalid),
            (&[("user", 3, None)], invalid),
            (&[("user", 2, None), ("ip", 2, None)], invalid),
            (&[("group", 2, None)], ErrorCode::UnsupportedVersion),
        ];
        for (components, code) in rows {
            let parts: Vec<ComponentData> = components.iter().map(component).collect();
            let rejected = read_filter(&parts).err().map(|(code, _)| code);
            assert_eq!(rejected, Some(code), "{components:?}");
        }
    }
}
