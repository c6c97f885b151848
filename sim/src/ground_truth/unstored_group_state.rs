//! Invariant: whatever a heartbeat response of a consumer, share or streams group confirms is
//! committed in the offsets topic. Otherwise the next coordinator fences the member, or gives its
//! partitions to a second one.
//!
//! A coordinator writes only the newest value of each record. A response may therefore confirm what
//! the member's next heartbeat, or its removal, has replaced while that response was waiting.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ottla_wire::{
    Decoder, Message, Str,
    group::*,
    messages::{
        ApiKey, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, RequestHeader,
        ResponseHeader, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse,
        StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse,
    },
};

use super::{losses::topic_of, wrong_compaction::Models};
use crate::{comparisons, event::StoredRecord, probes::Exchange, settings::OFFSETS};

pub(super) const NAME: &str = "unstored_group_state";
pub(super) const PROMISE: &str = "The epochs, subscription, topology and assignment that a heartbeat response confirms are committed in the offsets topic. A changed subscription raises the group epoch.";

/// What a record says about its group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fact {
    /// The group epoch is at least this one.
    GroupEpoch(i32),
    /// So is the epoch of the target assignment.
    AssignmentEpoch(i32),
    Topology,
    MemberEpoch(Str, i32),
    Subscription(Str, BTreeSet<Str>),
    /// A member's epoch, and its partitions or active tasks in that epoch.
    Assignment(Str, i32, BTreeSet<(String, i32)>),
}

/// A heartbeat that has no response yet.
struct Heartbeat {
    group: Str,
    member: Str,
    facts: Vec<Fact>,
}

#[derive(Default)]
pub(super) struct StoredGroups {
    /// The facts of all committed records so far, by group. A deposed coordinator may repeat any.
    facts: BTreeMap<Str, BTreeSet<Fact>>,
    /// The next offset to read in each partition.
    positions: BTreeMap<String, i64>,
    /// Each member's stored subscription, and the group epoch at its record.
    subscriptions: BTreeMap<(Str, Str), (BTreeSet<Str>, i32)>,
    /// The last stored epoch of each group.
    epochs: BTreeMap<Str, i32>,
    /// The request of each member that nothing has superseded since, by group and member id.
    newest: BTreeMap<(Str, Str), (u64, i32)>,
    /// By connection and correlation id.
    requests: BTreeMap<(u64, i32), Heartbeat>,
}

/// Flattens a list of topics or subtopologies with their partitions.
macro_rules! partitions {
    ($list:expr, $id:ident) => {
        $list
            .iter()
            .flat_map(|it| {
                it.partitions
                    .iter()
                    .map(|index| (it.$id.to_string(), *index))
            })
            .collect()
    };
}

impl StoredGroups {
    /// Returns the violation, if the frame is one. A frame that does not decode is not.
    pub(super) fn on_frame(
        &mut self,
        models: &Models,
        (connection, is_response): (u64, bool),
        exchange: Exchange,
        frame: Bytes,
    ) -> Option<String> {
        let key = (connection, exchange.correlation_id);
        if !is_response {
            let heartbeat = decode_request(exchange, frame)?;
            let member = (heartbeat.group.clone(), heartbeat.member.clone());
            self.newest.insert(member, key);
            self.requests.insert(key, heartbeat);
            return None;
        }
        let mut heartbeat = self.requests.remove(&key)?;
        add_response(&mut heartbeat, exchange, frame)?;
        if let Some(violation) = self.read(models) {
            return Some(violation);
        }
        let Heartbeat {
            group,
            member,
            facts,
        } = heartbeat;
        self.newest
            .get(&(group.clone(), member))
            .filter(|it| **it == key)?;
        comparisons::count(NAME);
        let stored = self.facts.entry(group.clone()).or_default();
        let missing = facts.iter().find(|it| !implies(stored, it))?;
        Some(format!(
            "a heartbeat response of group {group} confirms {missing:?}, which is not committed"
        ))
    }

    /// Adds the records that were committed since the last call. Returns the first violation.
    fn read(&mut self, models: &Models) -> Option<String> {
        for (dir, model) in models.by_dir.iter().filter(|it| topic_of(it.0) == OFFSETS) {
            let position = self.positions.insert(dir.clone(), model.end).unwrap_or(0);
            for record in model.log.records.range(position..).map(|it| &it.1.record) {
                if let Some(member) = removed_member(record) {
                    self.newest.remove(&member);
                    self.subscriptions.remove(&member);
                }
                let Some((group, facts)) = facts_of(record) else {
                    continue;
                };
                let violation = facts.iter().find_map(|it| self.check_order(&group, it));
                self.facts.entry(group).or_default().extend(facts);
                if violation.is_some() {
                    return violation;
                }
            }
        }
        None
    }

    /// A changed subscription needs a new target assignment, and therefore a new group epoch. That
    /// epoch is written first.
    fn check_order(&mut self, group: &Str, fact: &Fact) -> Option<String> {
        match fact {
            Fact::GroupEpoch(epoch) => _ = self.epochs.insert(group.clone(), *epoch),
            Fact::Subscription(member, topics) => {
                let (key, epoch) = ((group.clone(), member.clone()), *self.epochs.get(group)?);
                let before = self.subscriptions.insert(key, (topics.clone(), epoch))?;
                if before.0 != *topics && before.1 == epoch {
                    return Some(format!(
                        "{member} of group {group} has changed its subscription to {topics:?}, but the group stays in epoch {epoch}"
                    ));
                }
            }
            _ => {}
        }
        None
    }
}

fn implies(stored: &BTreeSet<Fact>, fact: &Fact) -> bool {
    let last = match fact {
        Fact::GroupEpoch(_) => &Fact::GroupEpoch(i32::MAX),
        Fact::AssignmentEpoch(_) => &Fact::AssignmentEpoch(i32::MAX),
        _ => fact,
    };
    stored.range(fact..=last).next().is_some()
}

fn decode_request(Exchange { api, version, .. }: Exchange, frame: Bytes) -> Option<Heartbeat> {
    let decoder = &mut Decoder::new(frame);
    RequestHeader::decode(decoder, api.request_header_version(version)).ok()?;
    let (group, member, topics) = match api {
        ApiKey::ConsumerGroupHeartbeat => {
            let it = ConsumerGroupHeartbeatRequest::decode(decoder, version).ok()?;
            (it.group_id, it.member_id, it.subscribed_topic_names)
        }
        ApiKey::ShareGroupHeartbeat => {
            let it = ShareGroupHeartbeatRequest::decode(decoder, version).ok()?;
            (it.group_id, it.member_id, it.subscribed_topic_names)
        }
        ApiKey::StreamsGroupHeartbeat => {
            let it = StreamsGroupHeartbeatRequest::decode(decoder, version).ok()?;
            (it.group_id, it.member_id, None)
        }
        _ => return None,
    };
    // In version 0 the coordinator may choose the member id.
    let topics = topics.filter(|_| !member.is_empty());
    let facts = topics.map(|it| Fact::Subscription(member.clone(), it.into_iter().collect()));
    Some(Heartbeat {
        group,
        member,
        facts: facts.into_iter().collect(),
    })
}

/// Adds what a response confirms. `None` if it has an error, or the member has left.
fn add_response(heartbeat: &mut Heartbeat, exchange: Exchange, frame: Bytes) -> Option<()> {
    let (Exchange { api, version, .. }, decoder) = (exchange, &mut Decoder::new(frame));
    ResponseHeader::decode(decoder, api.response_header_version(version)).ok()?;
    let (code, member, epoch, assigned) = match api {
        ApiKey::ConsumerGroupHeartbeat => {
            let it = ConsumerGroupHeartbeatResponse::decode(decoder, version).ok()?;
            let assigned = it
                .assignment
                .map(|it| partitions!(it.topic_partitions, topic_id));
            (it.error_code, it.member_id, it.member_epoch, assigned)
        }
        ApiKey::ShareGroupHeartbeat => {
            let it = ShareGroupHeartbeatResponse::decode(decoder, version).ok()?;
            let assigned = it
                .assignment
                .map(|it| partitions!(it.topic_partitions, topic_id));
            (it.error_code, it.member_id, it.member_epoch, assigned)
        }
        _ => {
            let it = StreamsGroupHeartbeatResponse::decode(decoder, version).ok()?;
            heartbeat.facts.push(Fact::Topology);
            let assigned = it.active_tasks.map(|it| partitions!(it, subtopology_id));
            (it.error_code, None, it.member_epoch, assigned)
        }
    };
    let member = member.unwrap_or_else(|| heartbeat.member.clone());
    heartbeat.facts.extend([
        Fact::GroupEpoch(epoch),
        Fact::AssignmentEpoch(epoch),
        Fact::MemberEpoch(member.clone(), epoch),
    ]);
    // Every group starts in epoch 1, without a record.
    let is_initial = |it: &Fact| matches!(it, Fact::GroupEpoch(1) | Fact::AssignmentEpoch(1));
    heartbeat.facts.retain(|it| !is_initial(it));
    let assignment = assigned.map(|it| Fact::Assignment(member, epoch, it));
    heartbeat.facts.extend(assignment);
    (code == 0 && epoch > 0).then_some(())
}

/// The group and the id of the member that a tombstone removes.
fn removed_member(record: &StoredRecord) -> Option<(Str, Str)> {
    use CoordinatorKey as Key;
    let key = record.key.clone().filter(|_| record.value.is_none())?;
    match Key::decode(key).ok()? {
        Key::ConsumerGroupCurrentMemberAssignment(it) => Some((it.group_id, it.member_id)),
        Key::ShareGroupCurrentMemberAssignment(it) => Some((it.group_id, it.member_id)),
        Key::StreamsGroupCurrentMemberAssignment(it) => Some((it.group_id, it.member_id)),
        _ => None,
    }
}

/// The group and the fact of a record with an epoch.
macro_rules! epoch {
    ($decoder:ident, $key:ident, $fact:ident, $schema:ident.$field:ident) => {{
        let value = $schema::decode($decoder, 0).ok()?;
        ($key.group_id, vec![Fact::$fact(value.$field)])
    }};
}

/// The same for a member's metadata.
macro_rules! subscription {
    ($decoder:ident, $key:ident, $schema:ident) => {{
        let topics = $schema::decode($decoder, 0).ok()?.subscribed_topic_names;
        let fact = Fact::Subscription($key.member_id, topics.into_iter().collect());
        ($key.group_id, vec![fact])
    }};
}

/// The same for a member's current assignment.
macro_rules! current {
    ($decoder:ident, $key:ident, $schema:ident.$list:ident.$id:ident) => {{
        let (member, it) = ($key.member_id, $schema::decode($decoder, 0).ok()?);
        let epoch = Fact::MemberEpoch(member.clone(), it.member_epoch);
        let assigned = Fact::Assignment(member, it.member_epoch, partitions!(it.$list, $id));
        ($key.group_id, vec![epoch, assigned])
    }};
}

/// The group of a record, and its facts. A tombstone has none.
fn facts_of(record: &StoredRecord) -> Option<(Str, Vec<Fact>)> {
    use CoordinatorKey as Key;
    let value = &mut Decoder::new(record.value.clone().filter(|it| it.len() > 2)?.slice(2..));
    Some(match Key::decode(record.key.clone()?).ok()? {
        Key::ConsumerGroupMetadata(key) => {
            epoch!(value, key, GroupEpoch, ConsumerGroupMetadataValue.epoch)
        }
        Key::ShareGroupMetadata(key) => {
            epoch!(value, key, GroupEpoch, ShareGroupMetadataValue.epoch)
        }
        Key::StreamsGroupMetadata(key) => {
            epoch!(value, key, GroupEpoch, StreamsGroupMetadataValue.epoch)
        }
        // The three types have the same schema.
        Key::ConsumerGroupTargetAssignmentMetadata(ConsumerGroupTargetAssignmentMetadataKey {
            group_id,
        })
        | Key::ShareGroupTargetAssignmentMetadata(ShareGroupTargetAssignmentMetadataKey {
            group_id,
        })
        | Key::StreamsGroupTargetAssignmentMetadata(StreamsGroupTargetAssignmentMetadataKey {
            group_id,
        }) => {
            let value = ConsumerGroupTargetAssignmentMetadataValue::decode(value, 0).ok()?;
            (
                group_id,
                vec![Fact::AssignmentEpoch(value.assignment_epoch)],
            )
        }
        Key::ConsumerGroupMemberMetadata(key) => {
            subscription!(value, key, ConsumerGroupMemberMetadataValue)
        }
        Key::ShareGroupMemberMetadata(key) => {
            subscription!(value, key, ShareGroupMemberMetadataValue)
        }
        Key::ConsumerGroupCurrentMemberAssignment(key) => current!(
            value,
            key,
            ConsumerGroupCurrentMemberAssignmentValue
                .assigned_partitions
                .topic_id
        ),
        Key::ShareGroupCurrentMemberAssignment(key) => current!(
            value,
            key,
            ShareGroupCurrentMemberAssignmentValue
                .assigned_partitions
                .topic_id
        ),
        Key::StreamsGroupCurrentMemberAssignment(key) => current!(
            value,
            key,
            StreamsGroupCurrentMemberAssignmentValue
                .active_tasks
                .subtopology_id
        ),
        Key::StreamsGroupTopology(key) => (key.group_id, vec![Fact::Topology]),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_epoch_of_a_group_implies_an_earlier_one_but_that_of_a_member_does_not() {
        let member = |epoch| Fact::MemberEpoch("m".into(), epoch);
        let stored = [Fact::GroupEpoch(5), Fact::AssignmentEpoch(4), member(4)].into();
        for fact in [Fact::GroupEpoch(3), Fact::AssignmentEpoch(4), member(4)] {
            assert!(implies(&stored, &fact), "{fact:?}");
        }
        for fact in [
            Fact::GroupEpoch(6),
            Fact::AssignmentEpoch(5),
            member(3),
            Fact::Topology,
        ] {
            assert!(!implies(&stored, &fact), "{fact:?}");
        }
    }
}
