//! Topics and partitions in the metadata image.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;

use ottla_wire::metadata::{PartitionChangeRecord, PartitionRecord};
use ottla_wire::{RawTaggedField, Str, Uuid};
use serde::{Deserialize, Serialize};

use super::IsrHistory;

/// A topic and its partitions.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TopicImage {
    /// The name, which may be reused after the topic is deleted.
    pub name: Str,
    /// The id, which is never reused.
    pub id: Uuid,
    /// The partitions, by index.
    pub partitions: BTreeMap<i32, PartitionImage>,
}

impl TopicImage {
    /// The partition with this index, if it exists.
    #[must_use]
    pub fn partition(&self, index: i32) -> Option<&PartitionImage> {
        self.partitions.get(&index)
    }

    /// Adds or replaces a partition. Keys in ascending order leave the map's nodes half empty, so
    /// a large one is packed each time it has grown by up to an eighth.
    pub(super) fn insert_partition(
        &mut self,
        index: i32,
        partition: PartitionImage,
    ) -> Option<PartitionImage> {
        let before = self.partitions.insert(index, partition);
        let len = self.partitions.len();
        if before.is_none() && len >= 64 && len.is_multiple_of(1 << (len.ilog2() - 3)) {
            self.partitions = BTreeMap::from_iter(core::mem::take(&mut self.partitions));
        }
        before
    }

    /// The number of partitions.
    #[must_use]
    pub fn partition_count(&self) -> i32 {
        i32::try_from(self.partitions.len()).unwrap_or(i32::MAX)
    }

    /// The replication factor of the first partition, which represents the topic.
    #[must_use]
    pub fn replication_factor(&self) -> i16 {
        let first = self.partitions.values().next();
        let replicas = first.map_or(0, PartitionImage::replication_factor);
        i16::try_from(replicas).unwrap_or(i16::MAX)
    }
}

/// A partition's replicas, ISR and leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionImage {
    /// The broker ids of the replicas, preferred leader first.
    pub replicas: Box<[i32]>,
    /// The log directory of each replica, in the order of `replicas` (KIP-858).
    pub directories: Box<[Uuid]>,
    /// The broker ids of the in-sync replicas.
    pub isr: Box<[i32]>,
    /// Replicas that a reassignment removes.
    pub removing_replicas: Box<[i32]>,
    /// Replicas that a reassignment adds.
    pub adding_replicas: Box<[i32]>,
    /// Replicas outside the ISR that are known to have all committed records (KIP-966).
    pub eligible_leader_replicas: Box<[i32]>,
    /// The last leader of a leaderless partition. Kafka's controllers elect it if the ISR and the
    /// ELR are both empty (KIP-966).
    pub last_known_elr: Box<[i32]>,
    /// The leader; -1 if there is none.
    pub leader: i32,
    /// Whether the leader is still recovering from an unclean election.
    pub recovering: bool,
    /// Incremented on every leader change.
    pub leader_epoch: i32,
    /// Incremented on every change to the partition.
    pub partition_epoch: i32,
    /// The leader epoch of the last unclean election that the user asked for. Recordings have it
    /// after the controller's state, whose layout is fixed.
    #[doc(hidden)]
    #[serde(skip)]
    pub unclean_epoch: Option<i32>,
    /// Recordings have it beside `unclean_epoch`.
    #[doc(hidden)]
    #[serde(skip)]
    pub isr_history: IsrHistory,
    /// The broker and the last directory of each lost replica, if known. Recordings omit it.
    #[doc(hidden)]
    #[serde(skip)]
    pub lost_from: Box<[(i32, Uuid)]>,
    /// Each replica that may have missed an unclean election, and the last possible epoch of that.
    #[doc(hidden)]
    #[serde(skip)]
    pub unseen_elections: Box<[(i32, i32)]>,
}

impl PartitionImage {
    /// The number of replicas. During a reassignment, the number of target replicas.
    #[must_use]
    pub fn replication_factor(&self) -> usize {
        self.replicas.len() - self.removing_replicas.len()
    }

    /// The leader, if there is one.
    #[must_use]
    pub fn leader(&self) -> Option<i32> {
        (self.leader >= 0).then_some(self.leader)
    }

    /// Whether `broker` holds a replica.
    #[must_use]
    pub fn has_replica(&self, broker: i32) -> bool {
        self.replicas.contains(&broker)
    }

    /// Whether `broker` is in the ISR.
    #[must_use]
    pub fn is_in_sync(&self, broker: i32) -> bool {
        self.isr.contains(&broker)
    }

    /// The log directory in which `broker` holds its replica; `None` if it holds none.
    #[must_use]
    pub fn directory(&self, broker: i32) -> Option<Uuid> {
        let at = self.replicas.iter().position(|&r| r == broker)?;
        Some(
            self.directories
                .get(at)
                .copied()
                .unwrap_or(Uuid::MIGRATING_DIR),
        )
    }

    /// Whether the replica on `broker` is assigned to [`Uuid::LOST_DIR`], and so is offline.
    #[must_use]
    pub fn is_lost(&self, broker: i32) -> bool {
        self.directory(broker) == Some(Uuid::LOST_DIR)
    }

    /// Whether the last ISR member, which stays in the ISR without ELR, may have lost records.
    pub(crate) fn has_unverified_isr(&self) -> bool {
        self.leader().is_none() && self.recovering && !self.isr.is_empty()
    }

    /// Whether `change` elects a leader that may lack committed records.
    #[doc(hidden)]
    #[must_use]
    pub fn is_unclean_election(&self, change: &PartitionChangeRecord) -> bool {
        let (leader, state) = (change.leader, change.leader_recovery_state);
        let was_complete =
            self.is_in_sync(leader) || self.eligible_leader_replicas.contains(&leader);
        unclean_epoch(&change.unknown_tagged_fields).is_some()
            || leader >= 0 && !was_complete && (state == 1 || state < 0 && self.recovering)
    }

    /// Like [`PartitionImage::is_unclean_election`], except for the last leader that Kafka's
    /// controllers elect by themselves.
    pub(crate) fn is_requested_unclean_election(&self, change: &PartitionChangeRecord) -> bool {
        let is_automatic = self.eligible_leader_replicas.is_empty()
            && *self.last_known_elr == [change.leader]
            && unclean_epoch(&change.unknown_tagged_fields).is_none();
        self.is_unclean_election(change) && !is_automatic
    }

    /// A partition with all replicas in the ISR, led by the first.
    #[cfg(test)]
    pub(crate) fn held_by(replicas: &[i32]) -> Self {
        Self {
            replicas: replicas.into(),
            directories: replicas.iter().map(|_| Uuid::UNASSIGNED_DIR).collect(),
            isr: replicas.into(),
            removing_replicas: Box::new([]),
            adding_replicas: Box::new([]),
            eligible_leader_replicas: Box::new([]),
            last_known_elr: Box::new([]),
            leader: replicas[0],
            recovering: false,
            leader_epoch: 0,
            partition_epoch: 0,
            unclean_epoch: None,
            isr_history: IsrHistory::default(),
            lost_from: Box::new([]),
            unseen_elections: Box::new([]),
        }
    }

    pub(super) fn from_record(record: &PartitionRecord) -> Self {
        let mut partition = Self {
            replicas: record.replicas.as_slice().into(),
            directories: record.directories.as_slice().into(),
            isr: record.isr.as_slice().into(),
            removing_replicas: record.removing_replicas.as_slice().into(),
            adding_replicas: record.adding_replicas.as_slice().into(),
            eligible_leader_replicas: record
                .eligible_leader_replicas
                .as_deref()
                .unwrap_or_default()
                .into(),
            last_known_elr: record.last_known_elr.as_deref().unwrap_or_default().into(),
            leader: record.leader,
            recovering: record.leader_recovery_state == 1,
            leader_epoch: record.leader_epoch,
            partition_epoch: record.partition_epoch,
            unclean_epoch: unclean_epoch(&record.unknown_tagged_fields),
            isr_history: IsrHistory::decode(record),
            lost_from: super::lost_from::decode(&record.unknown_tagged_fields),
            unseen_elections: Box::new([]),
        };
        partition.read_unseen_elections(&record.unknown_tagged_fields);
        // Records from before KIP-858 name no directories.
        if partition.directories.is_empty() {
            partition.directories = partition
                .replicas
                .iter()
                .map(|_| Uuid::MIGRATING_DIR)
                .collect();
        }
        partition
    }

    /// Applies a change record. The leader epoch is bumped whenever the record names a leader, even
    /// the current one.
    pub(crate) fn merge(&mut self, change: &PartitionChangeRecord) {
        if self.is_requested_unclean_election(change) {
            self.unclean_epoch = Some(self.leader_epoch + 1);
        }
        self.track_isr_history(change);
        self.track_lost_replicas(change);
        if let Some(replicas) = &change.replicas {
            if change.directories.is_none() {
                self.directories = replicas
                    .iter()
                    .map(|&replica| self.directory(replica).unwrap_or(Uuid::UNASSIGNED_DIR))
                    .collect();
            }
            self.replicas = replicas.as_slice().into();
        }
        if let Some(directories) = &change.directories {
            self.directories = directories.as_slice().into();
        }
        let lists = [
            (&mut self.isr, &change.isr),
            (&mut self.removing_replicas, &change.removing_replicas),
            (&mut self.adding_replicas, &change.adding_replicas),
            (
                &mut self.eligible_leader_replicas,
                &change.eligible_leader_replicas,
            ),
            (&mut self.last_known_elr, &change.last_known_elr),
        ];
        for (list, changed) in lists {
            if let Some(changed) = changed {
                *list = changed.as_slice().into();
            }
        }
        if change.leader != NO_LEADER_CHANGE {
            self.leader = change.leader;
            self.leader_epoch += 1;
        }
        if change.leader_recovery_state >= 0 {
            self.recovering = change.leader_recovery_state == 1;
        }
        self.partition_epoch += 1;
        self.unseen_elections = self.remaining_unseen_elections();
    }
}

/// The `leader` value of a record that does not change the leader.
const NO_LEADER_CHANGE: i32 = -2;

/// The tag of [`unclean_election_field`], far from the tags that Kafka assigns.
const UNCLEAN_ELECTION_TAG: u32 = 0x6f78;

/// The tagged field of a partition record or change that has [`PartitionImage::unclean_epoch`].
/// Kafka ignores it.
pub(crate) fn unclean_election_field(leader_epoch: i32) -> RawTaggedField {
    RawTaggedField {
        tag: UNCLEAN_ELECTION_TAG,
        data: leader_epoch.to_be_bytes().to_vec().into(),
    }
}

fn unclean_epoch(fields: &[RawTaggedField]) -> Option<i32> {
    let field = fields.iter().find(|it| it.tag == UNCLEAN_ELECTION_TAG)?;
    Some(i32::from_be_bytes(*field.data.first_chunk()?))
}
