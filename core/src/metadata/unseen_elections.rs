//! The replicas for which a snapshot may hide an unclean election. Kafka's snapshots record none.
//!
//! | event | result |
//! | --- | --- |
//! | a partition record without the tagged field, after leader epoch 0 | each replica outside the ISR and the ELR is listed with that epoch |
//! | a partition record with the field | the field is the list |
//! | a replica joins the ISR, or is removed | it leaves the list |

use alloc::{boxed::Box, vec::Vec};

use ottla_wire::RawTaggedField;

use super::PartitionImage;

/// The field's tag, far from the tags that Kafka assigns. Another layout needs another tag.
const UNSEEN_ELECTIONS_TAG: u32 = 0x6f7c;
/// A broker id and a leader epoch.
const ENTRY_BYTES: usize = 8;

impl PartitionImage {
    /// The last leader epoch that may have begun with an unclean election which `broker` missed.
    pub(super) fn unseen_epoch(&self, broker: i32) -> Option<i32> {
        Some(self.unseen_elections.iter().find(|it| it.0 == broker)?.1)
    }

    /// The replicas that an election may have left behind.
    fn left_behind(&self) -> impl Iterator<Item = i32> {
        self.replicas.iter().copied().filter(|id| {
            self.leader_epoch > 0
                && !self.is_in_sync(*id)
                && !self.eligible_leader_replicas.contains(id)
        })
    }

    /// Called with the fields of the record that created this partition.
    pub(super) fn read_unseen_elections(&mut self, fields: &[RawTaggedField]) {
        let entry = |bytes: &[u8]| {
            let (id, epoch) = bytes.split_first_chunk()?;
            Some((
                i32::from_be_bytes(*id),
                i32::from_be_bytes(*epoch.first_chunk()?),
            ))
        };
        self.unseen_elections = match fields.iter().find(|it| it.tag == UNSEEN_ELECTIONS_TAG) {
            Some(field) => field.data.chunks(ENTRY_BYTES).filter_map(entry).collect(),
            None => self
                .left_behind()
                .map(|id| (id, self.leader_epoch))
                .collect(),
        };
    }

    /// The list after a change of the partition.
    pub(super) fn remaining_unseen_elections(&self) -> Box<[(i32, i32)]> {
        let entries = self.unseen_elections.iter().copied();
        entries
            .filter(|it| self.left_behind().any(|id| id == it.0))
            .collect()
    }

    /// `None` if a record without the field says the same.
    pub(super) fn unseen_elections_field(&self) -> Option<RawTaggedField> {
        self.left_behind().next()?;
        let numbers = self.unseen_elections.iter().flat_map(|it| [it.0, it.1]);
        Some(RawTaggedField {
            tag: UNSEEN_ELECTIONS_TAG,
            data: Vec::from_iter(numbers.flat_map(i32::to_be_bytes)).into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use ottla_wire::{Uuid, metadata::PartitionChangeRecord};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_kafkas_snapshot_lists_a_replica_and_only_until_it_is_in_sync(
            steps in prop::collection::vec(any::<[bool; 3]>(), 1..10),
        ) {
            let (mut partition, mut expected) = (PartitionImage::held_by(&[1, 2]), None);
            for [elects, is_in_sync, is_kafkas] in steps {
                partition.merge(&PartitionChangeRecord {
                    leader: if elects { 1 } else { -2 },
                    isr: Some((1..=1 + i32::from(is_in_sync)).collect()),
                    ..Default::default()
                });
                expected = expected.filter(|_| !is_in_sync);
                prop_assert_eq!(partition.unseen_epoch(2), expected);
                let mut record = partition.to_record(Uuid::ZERO, 0, i16::MAX);
                if is_kafkas {
                    record.unknown_tagged_fields.clear();
                    expected = Some(record.leader_epoch).filter(|it| *it > 0 && !is_in_sync);
                }
                partition = PartitionImage::from_record(&record);
                prop_assert_eq!([1, 2].map(|id| partition.unseen_epoch(id)), [None, expected]);
                if let Some(epoch) = expected {
                    let field = partition.unseen_elections_field().unwrap();
                    prop_assert_eq!(&field.data[..], [0, 0, 0, 2, 0, 0, 0, epoch.to_be_bytes()[3]]);
                }
            }
        }
    }
}
