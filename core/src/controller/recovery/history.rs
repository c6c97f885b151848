//! What the metadata log says about past leader epochs. Standby controllers track it too.

use alloc::collections::BTreeMap;

use ottla_wire::{
    Uuid,
    metadata::{MetadataRecord, PartitionChangeRecord},
};
use serde::{Deserialize, Serialize};

use crate::metadata::{MetadataImage, PartitionImage};

/// The past of one partition.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Past {
    /// The leader epoch in which each replica left the ISR. It had no part in later commits.
    /// A snapshot does not have these.
    departures: BTreeMap<i32, i32>,
    /// [`PartitionImage::unclean_epoch`], which recordings omit.
    pub(super) unclean_epoch: Option<i32>,
    /// The last epoch in which the ISR grew from its leader alone. A follower joins only after
    /// it has reached the start of the epoch, so all leaders since agree on the earlier records.
    pub(super) rejoin_epoch: Option<i32>,
}

impl Past {
    /// `None` if the replica is in the ISR, or it is unknown when it left.
    pub(super) fn departure(&self, partition: &PartitionImage, id: i32) -> Option<i32> {
        // The entry of a reverted record stays until the replica really leaves.
        (self.departures.get(&id).copied()).filter(|_| !partition.is_in_sync(id))
    }

    fn on_change(&mut self, before: &PartitionImage, change: &PartitionChangeRecord) {
        // An election in an epoch that has not begun was reverted.
        self.unclean_epoch.take_if(|it| *it > before.leader_epoch);
        if before.is_requested_unclean_election(change) {
            self.unclean_epoch = Some(before.leader_epoch + 1);
        }
        let isr = change.isr.as_deref().unwrap_or(&before.isr);
        let replicas = change.replicas.as_deref().unwrap_or(&before.replicas);
        self.track_rejoin_epoch(before, change.leader, isr);
        (self.departures).extend(before.isr.iter().map(|id| (*id, before.leader_epoch)));
        (self.departures).retain(|id, _| replicas.contains(id) && !isr.contains(id));
    }

    /// The result holds even if the record is reverted: the leader requested the expansion from a
    /// committed state, after the followers had caught up.
    fn track_rejoin_epoch(&mut self, before: &PartitionImage, leader: i32, isr: &[i32]) {
        let has_joined = |id| isr.contains(id);
        if leader >= 0 && !(before.leader().is_some() && before.is_in_sync(leader)) {
            // This leader can have any log.
            self.rejoin_epoch = None;
        } else if *before.isr == [before.leader]
            && isr.len() > 1
            && before.eligible_leader_replicas.iter().all(has_joined)
        {
            self.rejoin_epoch = Some(before.leader_epoch);
        }
    }
}

/// By topic id and partition index. Most partitions need no entry.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct History(BTreeMap<(Uuid, i32), Past>);

impl History {
    /// Called before a record is applied to the image.
    pub(super) fn track(&mut self, image: &MetadataImage, record: &MetadataRecord) {
        match record {
            MetadataRecord::RemoveTopic(topic) => {
                let keys = (topic.topic_id, 0)..=(topic.topic_id, i32::MAX);
                while let Some((&key, _)) = self.0.range(keys.clone()).next() {
                    self.0.remove(&key);
                }
            }
            MetadataRecord::Partition(it) => self.update((it.topic_id, it.partition_id), |past| {
                *past = Past::default();
                past.unclean_epoch = PartitionImage::unclean_epoch_of(it);
            }),
            MetadataRecord::PartitionChange(it) => {
                if let Some(before) = image.partition_by_id(it.topic_id, it.partition_id) {
                    self.update((it.topic_id, it.partition_id), |past| {
                        past.on_change(before, it)
                    });
                }
            }
            _ => {}
        }
    }

    pub(super) fn of(&self, key: (Uuid, i32)) -> Option<&Past> {
        self.0.get(&key)
    }

    fn update(&mut self, key: (Uuid, i32), change: impl FnOnce(&mut Past)) {
        let mut past = self.0.remove(&key).unwrap_or_default();
        change(&mut past);
        if past != Past::default() {
            self.0.insert(key, past);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejoin_epoch_is_kept_while_every_possible_leader_has_its_start() {
        const SAME: i32 = -2;
        type Ids = &'static [i32];
        // The leader, ISR and ELR in epoch 7; the new leader and ISR; the rejoin epoch, 3 before.
        let rows: [(i32, Ids, Ids, i32, Ids, Option<i32>); 9] = [
            (1, &[1], &[], SAME, &[1, 2], Some(7)),
            (1, &[1], &[2], SAME, &[1, 2], Some(7)),
            (1, &[1], &[3], SAME, &[1, 2], Some(3)),
            (1, &[1], &[], SAME, &[1], Some(3)),
            (1, &[1, 3], &[], SAME, &[1, 2, 3], Some(3)),
            (1, &[1, 2], &[], 2, &[2], Some(3)),
            (1, &[1], &[], -1, &[1], Some(3)),
            (1, &[1], &[], 2, &[2], None),
            (-1, &[1], &[], 1, &[1], None),
        ];
        for (leader, isr, elr, new_leader, new_isr, expected) in rows {
            let before = PartitionImage {
                leader,
                leader_epoch: 7,
                isr: isr.into(),
                eligible_leader_replicas: elr.into(),
                ..PartitionImage::held_by(&[1, 2, 3])
            };
            let change = PartitionChangeRecord {
                leader: new_leader,
                isr: Some(new_isr.into()),
                ..PartitionChangeRecord::default()
            };
            let mut past = Past {
                rejoin_epoch: Some(3),
                ..Past::default()
            };
            past.on_change(&before, &change);
            assert_eq!(past.rejoin_epoch, expected, "{before:?} {change:?}");
        }
    }
}
