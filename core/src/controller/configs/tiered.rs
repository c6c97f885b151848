//! The rules between a topic's keys for tiered storage (KIP-405, KIP-950).

use alloc::{format, string::String};

use ottla_wire::metadata::MetadataRecord;

use super::{ApiError, REMOTE_STORAGE, invalid};
use crate::{
    config::{Entries, Layers, Value},
    controller::is_internal,
    log::remote::{
        KAFKA_METADATA_TOPIC,
        claim::Terms,
        ledger::{ACCEPT_LOSS, KEEP_STORE, Ledger, TAKE_OVER},
    },
    metadata::MetadataImage,
};

/// Checks the new overrides of a topic, which may not exist yet.
pub(super) fn check(
    layers: &Layers<'_>,
    image: &MetadataImage,
    topic: &str,
    after: &Entries,
) -> Result<(), String> {
    const TRUE: Option<Value> = Some(Value::Boolean(true));
    let flag = |key| layers.topic_value(key, after) == TRUE;
    let is_tiered =
        |name: &str| layers.topic_value(REMOTE_STORAGE, image.topic_configs(name)) == TRUE;
    let was_enabled = is_tiered(topic);
    let is_compacted = matches!(
        layers.topic_value("cleanup.policy", after),
        Some(Value::List(policies)) if policies.iter().any(|it| it == "compact")
    );
    let problem = match flag(REMOTE_STORAGE) {
        // No broker would start again.
        _ if topic == KAFKA_METADATA_TOPIC
            && image.topic(topic).is_none()
            && image.topics().any(|it| is_tiered(&it.name)) =>
        {
            "This name is reserved for Apache Kafka's tiered storage, which cannot be used together \
             with Ottla's."
        }
        false if was_enabled && !flag("remote.log.delete.on.disable") => {
            "Disabling remote storage deletes the remote data, so it needs \
             remote.log.delete.on.disable=true. To keep the data and stop uploads, set \
             remote.log.copy.disable=true instead."
        }
        false => return Ok(()),
        true if layers.broker_value("remote.log.storage.system.enable") != TRUE => {
            "Tiered Storage functionality is disabled in the broker. Topic cannot be configured \
             with remote log storage."
        }
        // A coordinator loads only the local log.
        true if is_internal(topic) || topic == KAFKA_METADATA_TOPIC => {
            "Internal topics cannot use remote log storage."
        }
        true if is_compacted => "Remote log storage does not support cleanup.policy=compact.",
        true if !was_enabled && image.topic(KAFKA_METADATA_TOPIC).is_some() => {
            "Apache Kafka has used tiered storage in this cluster. Delete the topic \
             __remote_log_metadata before enabling remote storage."
        }
        true => {
            check_local_limit(layers, after, ("local.retention.bytes", "retention.bytes"))?;
            check_local_limit(layers, after, ("local.retention.ms", "retention.ms"))?;
            check_copy_lag(layers, after, "bytes")?;
            return check_copy_lag(layers, after, "ms");
        }
    };
    Err(problem.into())
}

/// The ledger's record, if the new overrides enable or disable tiered storage.
pub(super) fn switch(
    layers: &Layers<'_>,
    image: &MetadataImage,
    topic: &str,
    after: &Entries,
) -> Option<MetadataRecord> {
    let is_enabled = |it| layers.topic_value(REMOTE_STORAGE, it) == Some(Value::Boolean(true));
    let is_switched = is_enabled(image.topic_configs(topic)) != is_enabled(after);
    let id = image.topic_id(topic).filter(|_| is_switched)?;
    Ledger::of(image).on_switched(id, is_enabled(after))
}

/// The ledger's record for this value of [`TAKE_OVER`].
pub(super) fn take_over(image: &MetadataImage, value: &str) -> Result<MetadataRecord, ApiError> {
    let terms = match value {
        "true" => Terms::Plain,
        ACCEPT_LOSS => Terms::AcceptLoss,
        KEEP_STORE => Terms::KeepStore,
        _ => {
            return Err(invalid(format!(
                "{TAKE_OVER} must be true, {ACCEPT_LOSS} or {KEEP_STORE}."
            )));
        }
    };
    Ok(Ledger::of(image).request_take_over(terms))
}

/// A local limit is -2 to follow the total limit. Any other negative limit is unlimited.
fn check_local_limit(
    layers: &Layers<'_>,
    values: &Entries,
    (local_key, total_key): (&str, &str),
) -> Result<(), String> {
    let number = |key| match layers.topic_value(key, values) {
        Some(Value::Integer(number)) => number,
        _ => -1,
    };
    let (local, total) = (number(local_key), number(total_key));
    let is_read_only =
        layers.topic_value("remote.log.copy.disable", values) == Some(Value::Boolean(true));
    let limit = |number: i64| u64::try_from(number).unwrap_or(u64::MAX);
    let relation = match limit(local).cmp(&limit(total)) {
        _ if local == -2 => return Ok(()),
        core::cmp::Ordering::Greater => "must not exceed",
        core::cmp::Ordering::Less if is_read_only => {
            "must, with remote.log.copy.disable, be -2 or equal"
        }
        _ => return Ok(()),
    };
    Err(format!(
        "{local_key} ({local}) {relation} {total_key} ({total})."
    ))
}

fn check_copy_lag(layers: &Layers<'_>, values: &Entries, unit: &str) -> Result<(), String> {
    let number = |key: &str| match layers.topic_value(key, values) {
        Some(Value::Integer(number)) => number,
        _ => -1,
    };
    let [key, local, total] =
        ["remote.copy.lag", "local.retention", "retention"].map(|it| format!("{it}.{unit}"));
    let retention = match number(&local) {
        -2 => number(&total),
        local => local,
    };
    let lag = number(&key);
    match crate::config::rules::exceeds_retention(lag, (&local, retention)) {
        Some(why) => Err(format!(
            "Invalid value {lag} for configuration {key}: {why}"
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::tiering::tests::image_with_tiered_topic;

    fn entries(text: &str) -> Entries {
        let pairs = text.split_whitespace().filter_map(|it| it.split_once('='));
        pairs
            .map(|(key, value)| (key.into(), value.into()))
            .collect()
    }

    #[test]
    fn tiered_topic_follows_kafkas_rules() {
        let (none, file) = (
            Entries::new(),
            entries("remote.log.storage.system.enable=true"),
        );
        let layers = Layers {
            broker: &none,
            cluster: &none,
            file: &file,
        };
        let (enabled, image) = ("remote.storage.enable=true", image_with_tiered_topic(&[]));
        for (changes, expected) in [
            ("local.retention.ms=1 local.retention.bytes=0", ""),
            ("retention.ms=-1 local.retention.ms=-1 cleanup.policy=", ""),
            ("remote.log.copy.disable=true", ""),
            ("remote.copy.lag.ms=5 local.retention.ms=5", ""),
            (
                "remote.copy.lag.ms=6 local.retention.ms=5",
                "effective value: 5",
            ),
            (
                "remote.copy.lag.bytes=6 retention.bytes=5",
                "local.retention.bytes",
            ),
            (
                "remote.storage.enable=false remote.log.delete.on.disable=true",
                "",
            ),
            (
                "remote.storage.enable=false",
                "needs remote.log.delete.on.disable",
            ),
            ("cleanup.policy=delete,compact", "compact"),
            (
                "local.retention.ms=-1",
                "local.retention.ms (-1) must not exceed",
            ),
            (
                "local.retention.bytes=2 retention.bytes=1",
                "must not exceed",
            ),
            (
                "local.retention.bytes=2 remote.log.copy.disable=true",
                "be -2",
            ),
        ] {
            let after = entries(&format!("{enabled} {changes}"));
            let problem = check(&layers, &image, "t", &after)
                .err()
                .unwrap_or_default();
            assert_eq!(
                problem.is_empty(),
                expected.is_empty(),
                "{changes}: {problem}"
            );
            assert!(problem.contains(expected), "{changes}: {problem}");
        }
        let problem = |topic, config| check(&layers, &image, topic, &entries(config)).unwrap_err();
        assert!(problem("__share_group_state", enabled).contains("Internal topics"));
        assert!(problem(KAFKA_METADATA_TOPIC, "").contains("reserved"));
    }
}
