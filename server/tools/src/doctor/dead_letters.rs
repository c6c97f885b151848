//! Finds share groups whose dead-letter topic cannot be written, which stops their delivery.

use ottla_client::{
    Str,
    admin::{Admin, AdminError, ConfigResource},
};
use ottla_core::{
    metadata::features::{DEAD_LETTER_SHARE_VERSION_MIN, SHARE_VERSION},
    share::dead_letters::{TOPIC_ENABLE, TOPIC_NAME},
};
use ottla_io::real::RealIo;

use super::findings::Findings;
use crate::dead_letters::topic_of;

/// `creates_topics` says whether the brokers create a missing dead-letter topic.
pub(super) async fn check(
    admin: &Admin<RealIo>,
    creates_topics: bool,
    findings: &mut Findings,
) -> Result<(), AdminError> {
    if admin.feature_level(SHARE_VERSION).await? < DEAD_LETTER_SHARE_VERSION_MIN {
        return Ok(());
    }
    let (groups, topics) = (admin.list_groups().await?, admin.list_topics().await?);
    for group in groups
        .iter()
        .filter(|it| it.group_type.eq_ignore_ascii_case("share"))
    {
        let Some(topic) = topic_of(admin, &group.group_id).await? else {
            continue;
        };
        let (problem, remedy) = match topics.iter().any(|it| *it.name == topic) {
            false if creates_topics => continue,
            false => ("does not exist", "create it with"),
            true if is_enabled(admin, topic.as_str().into()).await? => continue,
            true => ("does not accept dead letters", "set"),
        };
        let message = format!(
            "the dead-letter topic {topic} of group {} {problem}, so delivery stops after a rejected record",
            group.group_id
        );
        let remedy = format!("{remedy} {TOPIC_ENABLE}=true, or delete the group's {TOPIC_NAME}");
        findings.error("groups", message, remedy);
    }
    Ok(())
}

async fn is_enabled(admin: &Admin<RealIo>, topic: Str) -> Result<bool, AdminError> {
    let resource = ConfigResource::topic(topic);
    let entries = admin.describe_configs(&resource, None).await?;
    let entry = entries.iter().find(|it| it.name == TOPIC_ENABLE);
    Ok(entry
        .and_then(|it| it.value.as_deref())
        .is_some_and(|it| it.eq_ignore_ascii_case("true")))
}
