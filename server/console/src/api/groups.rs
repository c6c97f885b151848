//! Groups, their members and their lag.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::{join, join_all};
use ottla_client::{
    BrokerError, ErrorCode, OffsetSpec, Str, TopicPartition,
    admin::{AdminError, GroupDescription, GroupListing, MemberDescription},
};
use serde_json::{Value, json};

use super::{
    Long, Named, Reply,
    paging::Query,
    total,
    usage::{self, PerPartition},
};
use crate::{error::ApiError, identity::Identity};

/// The protocol type of a share group.
pub(super) const SHARE: &str = "share";

/// A group's position in a partition.
#[derive(Clone, Copy, Default)]
pub(super) struct Position {
    /// The committed offset, or a share group's start offset.
    pub(super) offset: Option<i64>,
    /// Only the coordinator of a share group reports lag.
    reported_lag: Option<i64>,
}

type Positions = BTreeMap<TopicPartition, Position>;

impl Position {
    fn lag(self, end: Option<&i64>) -> Option<i64> {
        let computed = || Some(end?.saturating_sub(self.offset?).max(0));
        self.reported_lag.or_else(computed)
    }
}

pub(super) async fn positions(
    identity: &Identity,
    group: &Str,
    protocol_type: &str,
) -> Result<Positions, AdminError> {
    let position = |offset, reported_lag| Position {
        offset,
        reported_lag,
    };
    let (admin, group) = (&identity.reader, group.clone());
    Ok(if protocol_type == SHARE {
        let offsets = admin.list_share_offsets(group).await?.into_iter();
        offsets
            .map(|(key, it)| (key, position(it.start_offset, it.lag)))
            .collect()
    } else {
        let offsets = admin.list_group_offsets(group, None).await?.into_iter();
        offsets
            .map(|(key, it)| (key, position(Some(it.offset), None)))
            .collect()
    })
}

/// The lag over the partitions that have an offset; `None` if there are none.
fn total_lag(positions: &Positions, ends: &PerPartition) -> Option<Long> {
    let mut started = positions
        .iter()
        .filter(|it| it.1.offset.is_some())
        .peekable();
    started.peek()?;
    total(started.map(|(key, it)| it.lag(ends.get(key))))
}

fn topics<'a>(partitions: impl Iterator<Item = &'a TopicPartition>) -> BTreeSet<&'a str> {
    partitions.map(|it| it.topic.as_str()).collect()
}

/// The end offsets of those `partitions` that still exist and have a leader.
async fn end_offsets(identity: &Identity, partitions: BTreeSet<&TopicPartition>) -> PerPartition {
    let names = topics(partitions.iter().copied());
    let names: Vec<Str> = names.into_iter().map(Str::from).collect();
    let described = identity.reader.describe_topics(&names).await;
    let existing = Vec::from_iter(described.unwrap_or_default().into_values().flatten());
    let mut online = usage::online(&existing);
    online.retain(|it| partitions.contains(it));
    usage::offsets(identity, &online, OffsetSpec::Latest).await
}

async fn member_count(identity: &Identity, group: &GroupListing) -> Option<usize> {
    if group.state == "Empty" {
        return Some(0);
    }
    let described = identity.reader.describe_group(group.group_id.clone()).await;
    Some(described.ok()?.members.len())
}

pub(super) async fn list(identity: &Identity, query: Query) -> Reply {
    let groups = identity.reader.list_groups().await?;
    let page = query.select(groups, |group| group.group_id.to_string());
    let details = join_all(page.rows.iter().map(|group| {
        let positions = positions(identity, &group.group_id, &group.protocol_type);
        join(positions, member_count(identity, group))
    }));
    let details = details.await;
    let consumed = details.iter().flat_map(|it| &it.0).flat_map(BTreeMap::keys);
    let consumed = consumed.collect();
    let ends = end_offsets(identity, consumed).await;
    let rows = page.rows.iter().zip(&details);
    Ok(page.to_json(rows.map(|(group, (positions, members))| {
        let positions = positions.as_ref().ok();
        json!({
            "name": group.group_id.as_str(),
            "state": group.state.as_str(),
            "type": group.group_type.as_str(),
            "coordinator": group.coordinator,
            "members": members,
            "topics": positions.map(|it| topics(it.keys()).len()),
            "lag": positions.and_then(|it| total_lag(it, &ends)),
        })
    })))
}

/// Describes a group that must exist.
pub(super) async fn existing(
    identity: &Identity,
    name: &str,
) -> Result<GroupDescription, ApiError> {
    let described = match identity.reader.describe_group(name).await {
        Ok(group) if group.state == "Dead" => {
            Err(BrokerError::new(ErrorCode::GroupIdNotFound).into())
        }
        other => other,
    };
    described.map_err(|error| ApiError::from(error).about(format_args!("group {name}")))
}

pub(super) async fn describe(identity: &Identity, query: Query) -> Reply {
    let group = existing(identity, &query.name).await?;
    let mut positions = positions(identity, &group.group_id, &group.protocol_type).await?;
    let mut owners: BTreeMap<&TopicPartition, Vec<&str>> = BTreeMap::new();
    for member in &group.members {
        for key in &member.assignment {
            positions.entry(key.clone()).or_default();
            owners.entry(key).or_default().push(&member.client_id);
        }
    }
    let ends = end_offsets(identity, positions.keys().collect()).await;
    let page = query.select(positions.iter().collect(), |it| it.0.to_string());
    let rows = page.rows.iter().map(|&(key, position)| {
        json!({
            "topic": key.topic.as_str(),
            "partition": key.partition,
            "offset": position.offset.map(Long),
            "end": ends.get(key).copied().map(Long),
            "lag": position.lag(ends.get(key)).map(Long),
            "clients": owners.get(key).map_or(&[][..], Vec::as_slice),
        })
    });
    Ok(json!({
        "state": group.state.as_str(),
        "protocolType": group.protocol_type.as_str(),
        "assignor": group.protocol.as_str(),
        "coordinator": group.coordinator,
        "lag": total_lag(&positions, &ends),
        "topics": topics(positions.keys()),
        "members": Value::from_iter(group.members.iter().map(member)),
        "partitions": page.to_json(rows),
    }))
}

fn member(member: &MemberDescription) -> Value {
    json!({
        "id": member.member_id.as_str(),
        "instanceId": member.group_instance_id.as_deref(),
        "clientId": member.client_id.as_str(),
        "host": member.host.trim_start_matches('/'),
        "partitions": member.assignment.len(),
    })
}

pub(super) async fn delete(identity: &Identity, Named { name }: Named) -> Reply {
    identity.writer.delete_group(name).await?;
    Ok(json!({}))
}
