//! The log directories from which a partition's replicas were lost.
//!
//! An assignment to [`Uuid::LOST_DIR`] overwrites the replica's directory. Without it, an empty log
//! that returns on its own disk would look like one on a new disk. Every node derives it from the
//! partition's changes. Snapshots keep it in a tagged field, which Kafka ignores.
//!
//! A broker that fails to create a replica reports it as intact, which keeps it in the ELR. The
//! controller first withdraws its directory, if it has one. Such a replica is lost from
//! [`Uuid::UNASSIGNED_DIR`], and may return in any directory, like one that was never reported.

use alloc::{boxed::Box, vec::Vec};

use ottla_wire::{RawTaggedField, Uuid, metadata::PartitionChangeRecord};

use super::PartitionImage;

/// The field's tag, far from the tags that Kafka assigns. Another layout needs another tag.
const LOST_FROM_TAG: u32 = 0x6f7a;
/// A broker id and a directory id.
const ENTRY_BYTES: usize = 20;

impl PartitionImage {
    /// Whether the replica on `broker` is lost, and was in `directory` until then.
    pub(crate) fn was_lost_from(&self, broker: i32, directory: Uuid) -> bool {
        self.is_lost(broker) && self.lost_from.contains(&(broker, directory))
    }

    /// The directory of the replica on `broker`, or the one from which it is known to be lost.
    #[doc(hidden)]
    #[must_use]
    pub fn last_directory(&self, broker: i32) -> Option<Uuid> {
        let lost_from = self.lost_from.iter().find(|it| it.0 == broker);
        lost_from.map(|it| it.1).or(self.directory(broker))
    }

    /// Called before `change` is applied.
    pub(super) fn track_lost_replicas(&mut self, change: &PartitionChangeRecord) {
        let Some(directories) = &change.directories else {
            return;
        };
        let replicas = change.replicas.as_deref().unwrap_or(&self.replicas);
        let eligible = change.eligible_leader_replicas.as_deref();
        let eligible = eligible.unwrap_or(&self.eligible_leader_replicas);
        let entry = |(&id, directory): (&i32, &Uuid)| match self.directory(id)? {
            _ if *directory != Uuid::LOST_DIR => None,
            Uuid::LOST_DIR => self.lost_from.iter().copied().find(|it| it.0 == id),
            Uuid::UNASSIGNED_DIR if !eligible.contains(&id) => None,
            before => Some((id, before)),
        };
        self.lost_from = replicas.iter().zip(directories).filter_map(entry).collect();
    }

    pub(super) fn lost_from_field(&self) -> Option<RawTaggedField> {
        let mut data = Vec::new();
        for (id, directory) in &self.lost_from {
            data.extend(id.to_be_bytes());
            data.extend(directory.0);
        }
        (!data.is_empty()).then(|| RawTaggedField {
            tag: LOST_FROM_TAG,
            data: data.into(),
        })
    }
}

/// Reads the field of a partition record.
pub(super) fn decode(fields: &[RawTaggedField]) -> Box<[(i32, Uuid)]> {
    let entry = |bytes: &[u8]| {
        let (id, directory) = bytes.split_first_chunk()?;
        Some((i32::from_be_bytes(*id), Uuid(*directory.first_chunk()?)))
    };
    let fields = fields.iter().filter(|it| it.tag == LOST_FROM_TAG);
    let entries = fields.flat_map(|it| it.data.chunks(ENTRY_BYTES));
    entries.filter_map(entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_of_a_lost_replica_is_kept_until_it_has_another() {
        let (old, new, lost) = (Uuid([7; 16]), Uuid([8; 16]), Uuid::LOST_DIR);
        let mut partition = PartitionImage::held_by(&[1]);
        for (directory, expected) in [
            (old, false),
            (lost, true),
            (lost, true),
            (new, false),
            (lost, false),
        ] {
            partition.merge(&PartitionChangeRecord {
                directories: Some([directory].into()),
                ..Default::default()
            });
            assert_eq!(partition.was_lost_from(1, old), expected);
        }
        let field = partition.lost_from_field().unwrap();
        assert_eq!(field.data, [&[0, 0, 0, 1][..], &[8; 16]].concat());
        assert_eq!(decode(&[field]), partition.lost_from);
    }
}
