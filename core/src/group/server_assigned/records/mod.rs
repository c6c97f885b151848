//! The `__consumer_offsets` records of modern groups, in Kafka's format. This file has the keys.

mod decode;
mod encode;

use bytes::Bytes;
use ottla_wire::{EncodeError, Str, group::*};
use serde::{Deserialize, Serialize};

use super::GroupType::{self, Consumer, Share, Streams};

/// One record of a modern group. Kafka requires tombstones in this order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::group) enum Part {
    Current(Str),
    Target(Str),
    AssignmentEpoch,
    Member(Str),
    Regex(Str),
    /// Kafka 4.0 wrote this instead of the metadata hash.
    PartitionMetadata,
    SharePartitions,
    Topology,
    Epoch,
}

impl Part {
    pub(super) fn of_member(id: &Str) -> [Self; 3] {
        [Self::Member, Self::Target, Self::Current].map(|part| part(id.clone()))
    }
}

/// A record of a group, other than an offset.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(in crate::group) enum Key {
    Classic,
    Modern(GroupType, Part),
}

/// Generates both directions from one table of types, parts and key schemas.
macro_rules! keys {
    ($($kind:ident $part:ident $(($field:ident))? => $variant:ident $schema:ident,)*) => {
        /// The key's bytes, or `None` if groups of the type have no such record.
        pub(super) fn encode_key(group: &Str, kind: GroupType, part: &Part) -> Option<Result<Bytes, EncodeError>> {
            let key = match (kind, part) {
                $(($kind, Part::$part $(($field))?) => CoordinatorKey::$variant($schema {
                    group_id: group.clone(),
                    $($field: $field.clone(),)?
                }),)*
                _ => return None,
            };
            Some(key.to_bytes())
        }

        /// The group id and the record that a key names, if it belongs to a modern group.
        pub(in crate::group) fn parse_key(key: &CoordinatorKey) -> Option<(Str, GroupType, Part)> {
            match key {
                $(CoordinatorKey::$variant(key) => {
                    Some((key.group_id.detach(), $kind, Part::$part $((key.$field.detach()))?))
                })*
                _ => None,
            }
        }
    };
}

keys! {
    Consumer Epoch => ConsumerGroupMetadata ConsumerGroupMetadataKey,
    Consumer PartitionMetadata => ConsumerGroupPartitionMetadata ConsumerGroupPartitionMetadataKey,
    Consumer Member(member_id) => ConsumerGroupMemberMetadata ConsumerGroupMemberMetadataKey,
    Consumer AssignmentEpoch => ConsumerGroupTargetAssignmentMetadata ConsumerGroupTargetAssignmentMetadataKey,
    Consumer Target(member_id) => ConsumerGroupTargetAssignmentMember ConsumerGroupTargetAssignmentMemberKey,
    Consumer Current(member_id) => ConsumerGroupCurrentMemberAssignment ConsumerGroupCurrentMemberAssignmentKey,
    Consumer Regex(regular_expression) => ConsumerGroupRegularExpression ConsumerGroupRegularExpressionKey,
    Share Epoch => ShareGroupMetadata ShareGroupMetadataKey,
    Share Member(member_id) => ShareGroupMemberMetadata ShareGroupMemberMetadataKey,
    Share AssignmentEpoch => ShareGroupTargetAssignmentMetadata ShareGroupTargetAssignmentMetadataKey,
    Share Target(member_id) => ShareGroupTargetAssignmentMember ShareGroupTargetAssignmentMemberKey,
    Share Current(member_id) => ShareGroupCurrentMemberAssignment ShareGroupCurrentMemberAssignmentKey,
    Share SharePartitions => ShareGroupStatePartitionMetadata ShareGroupStatePartitionMetadataKey,
    Streams Epoch => StreamsGroupMetadata StreamsGroupMetadataKey,
    Streams Member(member_id) => StreamsGroupMemberMetadata StreamsGroupMemberMetadataKey,
    Streams AssignmentEpoch => StreamsGroupTargetAssignmentMetadata StreamsGroupTargetAssignmentMetadataKey,
    Streams Target(member_id) => StreamsGroupTargetAssignmentMember StreamsGroupTargetAssignmentMemberKey,
    Streams Current(member_id) => StreamsGroupCurrentMemberAssignment StreamsGroupCurrentMemberAssignmentKey,
    Streams Topology => StreamsGroupTopology StreamsGroupTopologyKey,
}

/// The assignment configuration that a streams group's epoch stands for.
const STANDBY_REPLICAS: &str = "num.standby.replicas";

/// The number of the state Stable. Unrevoked and Unreleased follow it.
fn first_state(kind: GroupType) -> i8 {
    (kind == Streams).into()
}
