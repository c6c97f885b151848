//! The released names of the storage API.

use std::{io, path::PathBuf, sync::Arc};

use ottla_core::partition::{IsrAnswer, IsrChange, LeaderLog, ReplicaFetch};
use ottla_io::Io;

use crate::storage::{
    CreateError, Leadership, Offsets, PartitionConfig, PartitionHandle, PendingRequests,
    ReplicaFault, ReplicaOutbox, Storage, TopicPartition, Uuid,
};

#[deprecated(note = "use `ReplicaOutbox`")]
#[doc(hidden)]
pub type Wishes = ReplicaOutbox;

#[deprecated(note = "use `PendingRequests`")]
#[doc(hidden)]
pub type Wanted = PendingRequests;

#[deprecated(note = "use `ReplicaFault`")]
#[doc(hidden)]
pub type Unfit = ReplicaFault;

impl<I: Io> Storage<I> {
    #[deprecated(note = "use `outbox`")]
    #[doc(hidden)]
    pub fn wishes(&self) -> &Arc<ReplicaOutbox> {
        self.outbox()
    }

    #[deprecated(note = "use `offline_directories`")]
    #[doc(hidden)]
    pub fn lost_directories(&self) -> &[PathBuf] {
        self.offline_directories()
    }

    #[deprecated(note = "use `rename_as_stray`")]
    #[doc(hidden)]
    pub async fn set_aside(&self, name: &TopicPartition) -> io::Result<bool> {
        self.rename_as_stray(name).await
    }

    #[deprecated(note = "use `open_replica`")]
    #[doc(hidden)]
    pub async fn hold(
        &self,
        name: TopicPartition,
        topic_id: Uuid,
        config: impl Into<PartitionConfig> + Send,
        leadership: Leadership,
    ) -> Result<PartitionHandle<I>, CreateError> {
        self.open_replica(name, topic_id, config, leadership).await
    }
}

impl<I: Io> PartitionHandle<I> {
    #[deprecated(note = "use `pending_requests`")]
    #[doc(hidden)]
    pub fn wanted(&self) -> PendingRequests {
        self.pending_requests()
    }

    #[deprecated(note = "use `read_replica_candidates`")]
    #[doc(hidden)]
    pub fn others_with(&self, offset: i64) -> Vec<(i32, i64)> {
        self.read_replica_candidates(offset)
    }

    #[deprecated(note = "use `fault`")]
    #[doc(hidden)]
    pub fn unfit(&self) -> Option<ReplicaFault> {
        self.fault()
    }

    #[deprecated(note = "use `await_high_watermark`")]
    #[doc(hidden)]
    pub async fn settle(&self) {
        self.await_high_watermark().await;
    }

    #[deprecated(note = "use `offsets_if_open`")]
    #[doc(hidden)]
    pub fn opened(&self) -> Option<Offsets> {
        self.offsets_if_open()
    }

    #[deprecated(note = "use `maximal_isr`")]
    #[doc(hidden)]
    pub fn counted(&self) -> Option<(i32, i32, Vec<i32>)> {
        self.maximal_isr()
    }

    #[deprecated(note = "use `on_fetch_response`")]
    #[doc(hidden)]
    pub fn leader_answered(&self, topic_id: Uuid, to: ReplicaFetch, leader: LeaderLog) -> bool {
        self.on_fetch_response(topic_id, to, leader)
    }

    #[deprecated(note = "use `on_alter_partition_response`")]
    #[doc(hidden)]
    pub fn isr_answered(&self, to: IsrChange, answer: IsrAnswer) {
        self.on_alter_partition_response(to, answer);
    }

    #[deprecated(note = "use `is_leader_in_epoch`")]
    #[doc(hidden)]
    pub fn is_led_under(&self, epoch: i32) -> bool {
        self.is_leader_in_epoch(epoch)
    }

    #[deprecated(note = "use `is_high_watermark_unknown`")]
    #[doc(hidden)]
    pub fn has_open_end(&self) -> bool {
        self.is_high_watermark_unknown()
    }
}
