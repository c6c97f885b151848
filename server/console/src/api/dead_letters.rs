//! Lists a share group's dead letters, and sends a record again.

use ottla_tools::dead_letters::{self, DeadLetter, LetterId, Reader, RecoveryError};
use serde::Deserialize;
use serde_json::json;

use super::{Long, Named, Reply, produce, usage};
use crate::{error::ApiError, identity::Identity};

/// The newest records of the dead-letter topic that a list searches, over all its partitions.
const RECORDS_MAX: i64 = 1_000;

/// The group's dead-letter topic and a reader of it. `None` if it has none.
async fn open(identity: &Identity, group: &str) -> Result<Option<(String, Reader)>, ApiError> {
    let Some(topic) = dead_letters::topic_of(&identity.reader, group).await? else {
        return Ok(None);
    };
    let client = identity.new_client().map_err(ApiError::upstream)?;
    let reader = Reader::new(client, group, &topic);
    Ok(Some((topic, reader)))
}

pub(super) async fn list(identity: &Identity, request: Named) -> Reply {
    let Some((topic, mut reader)) = open(identity, &request.name).await? else {
        return Ok(json!({"topic": null, "rows": [], "isCut": false}));
    };
    let partitions = usage::describe_topic(identity, &topic)
        .await?
        .partitions
        .len();
    let partitions = i32::try_from(partitions).unwrap_or(i32::MAX).max(1);
    let last = (RECORDS_MAX / i64::from(partitions)).max(1);
    let listed = reader.list(partitions, last).await;
    let (letters, is_cut) = listed.map_err(ApiError::upstream)?;
    let row = |it: &DeadLetter| {
        json!({"letter": it.id.to_string(), "timestamp": Long(it.timestamp),
               "topic": it.source.topic.as_str(), "partition": it.source.partition,
               "offset": Long(it.offset), "deliveryCount": it.delivery_count, "cause": it.cause})
    };
    let rows = Vec::from_iter(letters.iter().rev().map(row));
    Ok(json!({"topic": topic, "rows": rows, "isCut": is_cut}))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ResendRequest {
    group: String,
    letter: String,
}

pub(super) async fn resend(identity: &Identity, request: ResendRequest) -> Reply {
    let id: LetterId = request.letter.parse().map_err(ApiError::invalid)?;
    let opened = open(identity, &request.group).await?;
    let none = || ApiError::invalid("the group has no dead-letter topic");
    let (_, mut reader) = opened.ok_or_else(none)?;
    let (_, record) = reader
        .recover(id, false)
        .await
        .map_err(|error| match error {
            RecoveryError::Failed(cause) => ApiError::upstream(cause),
            RecoveryError::Refused(why) => ApiError::invalid(why),
        })?;
    produce::send(identity, record).await
}
