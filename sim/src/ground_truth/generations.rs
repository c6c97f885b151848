//! Numbers the generations of a classic group across its deletions.
//!
//! The coordinator deletes an empty group without offsets, and the next member starts it again at
//! generation 1. A stalled member may report its assignment after that, so its member id, and not
//! the time, shows which of the two groups it means.

use bytes::Bytes;
use ottla_wire::{
    Decoder, Message, Str,
    group::{CoordinatorKey, GroupMetadataKey, GroupMetadataValue},
};

use super::GroundTruth;

impl GroundTruth {
    /// The generations of the groups with this id that were deleted before `member` joined.
    pub(crate) fn deleted_generations(&self, group: Str, member: &Str) -> i32 {
        let key = CoordinatorKey::GroupMetadata(GroupMetadataKey { group });
        let key = key.to_bytes().ok();
        let values = (self.models.by_dir.iter())
            .filter(|(dir, _)| dir.starts_with("__consumer_offsets-"))
            .flat_map(|(_, model)| model.log.records.values())
            .filter(|it| it.record.key == key)
            .map(|it| it.record.value.as_ref().map(decode));
        count(values, member)
    }
}

fn decode(value: &Bytes) -> GroupMetadataValue {
    let mut decoder = Decoder::new(value.clone());
    let version = decoder.i16().expect("a group record has a version");
    GroupMetadataValue::decode(&mut decoder, version).expect("a committed group record is valid")
}

/// `values` are the group's committed records, with `None` for a tombstone. Deleting a group that
/// has members is a bug, so it does not count.
fn count(values: impl Iterator<Item = Option<GroupMetadataValue>>, member: &Str) -> i32 {
    let (mut deleted, mut deletable) = (0, 0);
    for value in values {
        match value {
            None => deleted += std::mem::take(&mut deletable),
            Some(group) if group.members.is_empty() => deletable = group.generation,
            Some(group) if group.members.iter().any(|it| it.member_id == *member) => break,
            Some(_) => deletable = 0,
        }
    }
    deleted
}

#[cfg(test)]
mod tests {
    use ottla_wire::group::group_metadata_value::MemberMetadata;

    use super::*;

    #[test]
    fn only_deletions_of_an_empty_group_before_the_member_count() {
        let group = |generation, member: Option<&'static str>| {
            let member = member.map(|id| MemberMetadata {
                member_id: id.into(),
                ..MemberMetadata::default()
            });
            Some(GroupMetadataValue {
                generation,
                members: member.into_iter().collect(),
                ..GroupMetadataValue::default()
            })
        };
        let log = [
            group(1, Some("a")),
            group(2, None),
            None,
            None,
            group(1, None),
            group(2, Some("b")),
            None,
            group(1, Some("c")),
            group(3, None),
            None,
        ];
        let counts = ["a", "b", "c", "d"].map(|id| count(log.iter().cloned(), &id.into()));
        assert_eq!(counts, [0, 2, 2, 5]);
    }
}
