//! Finds share groups whose dead-letter topic cannot be written, which stops their delivery.

use ottla_client::admin::{Admin, AdminError, ConfigEntry, ConfigResource};
use ottla_core::{
    metadata::features::{DEAD_LETTER_SHARE_VERSION_MIN, SHARE_VERSION},
    share::dead_letters::{AUTO_CREATE, NAME_PREFIX, TOPIC_ENABLE, TOPIC_NAME},
};
use ottla_io::real::RealIo;

use super::{findings::Findings, settings::value};
use crate::dead_letters::topic_of;

/// A dead letter without a copy of its record, with names of a usual length.
const LETTER_BYTES: u64 = 512;

/// `brokers` has the settings of each live broker.
pub(super) async fn check(
    admin: &Admin<RealIo>,
    brokers: &[Vec<ConfigEntry>],
    findings: &mut Findings,
) -> Result<(), AdminError> {
    let level = admin.feature_level(SHARE_VERSION).await?;
    let groups = match admin.list_configured_groups().await {
        // A Kafka without share groups may be too old to list them.
        Err(_) if level == 0 => return Ok(()),
        groups => groups?,
    };
    let topics = admin.list_topics().await?;
    for group in &groups {
        let Some(topic) = topic_of(admin, group).await? else {
            continue;
        };
        if level < DEAD_LETTER_SHARE_VERSION_MIN {
            findings.warning(
                "groups",
                format!("group {group} gets no dead letters at {SHARE_VERSION} {level}"),
                format!("upgrade {SHARE_VERSION} to {DEAD_LETTER_SHARE_VERSION_MIN}"),
            );
            continue;
        }
        let resource = ConfigResource::topic(topic.as_str());
        let entries = match topics.iter().any(|it| *it.name == topic) {
            true => Some(admin.describe_configs(&resource, None).await?),
            false => None,
        };
        let mut problems = brokers
            .iter()
            .filter_map(|it| problem(it, &topic, entries.as_deref()));
        if let Some(problem) = problems.next() {
            let message = format!("the dead-letter topic {topic} of group {group} {problem}");
            let remedy = format!(
                "correct that or delete the group's {TOPIC_NAME}; delivery stops after a rejected record"
            );
            findings.error("groups", message, remedy);
        }
    }
    Ok(())
}

/// Why a broker cannot write to the topic. `topic` is `None` if that does not exist.
pub(crate) fn problem(
    broker: &[ConfigEntry],
    name: &str,
    topic: Option<&[ConfigEntry]>,
) -> Option<String> {
    let is_true =
        |entries, key| value(entries, key).is_some_and(|it| it.eq_ignore_ascii_case("true"));
    if let Some(prefix) = value(broker, NAME_PREFIX).filter(|it| !name.starts_with(it)) {
        return Some(format!("does not start with {prefix} ({NAME_PREFIX})"));
    }
    let Some(topic) = topic else {
        return (!is_true(broker, AUTO_CREATE)).then(|| "does not exist".to_owned());
    };
    let bytes_max = value(topic, "max.message.bytes").and_then(|it| it.parse::<u64>().ok());
    if !is_true(topic, TOPIC_ENABLE) {
        Some(format!(
            "does not accept dead letters without {TOPIC_ENABLE}=true"
        ))
    } else if value(topic, "cleanup.policy").is_some_and(|it| it.contains("compact")) {
        Some("is compacted, so it rejects dead letters without a key".to_owned())
    } else {
        let is_small = bytes_max.is_some_and(|it| it < LETTER_BYTES);
        is_small.then(|| "rejects dead letters: its max.message.bytes is too small".to_owned())
    }
}
