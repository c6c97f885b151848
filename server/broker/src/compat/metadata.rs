//! Deprecated names in [`crate::metadata`].

use std::sync::{Arc, RwLockReadGuard};

use ottla_core::{
    config::{Entries, Layers, Value},
    controller::{Request, RequestError, Response},
    metadata::{MetadataDelta, MetadataImage},
    partition::PartitionConfig,
    time::Instant,
};
use ottla_io::Io;
use ottla_wire::{Str, Uuid, raft::VotersRecord};
use tokio::sync::{broadcast, watch};

#[doc(no_inline)]
pub use crate::quorum::{
    ControllerEndpoint, DecodeBatchError, EncodeBatchError, LogRecord, QUORUM_STATE, QuorumState,
    SnapshotError, SnapshotId, decode_batches, list_snapshots,
};
use crate::{
    context::RequestContext,
    metadata::{BootstrapSettings, InitialVoters, Metadata, MetadataSettings, Published},
    quorum::{METADATA_PARTITION_DIR, Quorum},
    storage::PartitionHandle,
};

#[deprecated(note = "use `BootstrapSettings`")]
#[doc(hidden)]
pub type Beginning = BootstrapSettings;

#[deprecated(note = "use `InitialVoters`")]
#[doc(hidden)]
pub type FirstVoters = InitialVoters;

#[deprecated(note = "use `quorum::METADATA_PARTITION_DIR`")]
#[doc(hidden)]
pub const METADATA_FOLDER: &str = METADATA_PARTITION_DIR;

#[deprecated(note = "use `ottla_core::metadata::partition_config`")]
#[doc(hidden)]
pub fn partition_config(layers: &Layers<'_>, overrides: &Entries) -> PartitionConfig {
    ottla_core::metadata::partition_config(layers, overrides)
}

impl<I: Io> Metadata<I> {
    #[deprecated(note = "use `status.is_unfenced`")]
    #[doc(hidden)]
    #[must_use]
    pub fn is_admitted(&self) -> bool {
        self.status.is_unfenced()
    }

    #[deprecated(note = "use `status.wait_until_unfenced`")]
    #[doc(hidden)]
    pub async fn admitted(&self) {
        self.status.wait_until_unfenced().await;
    }

    #[deprecated(note = "use `cache.add_listener`")]
    #[doc(hidden)]
    pub fn follow(
        &self,
        follower: impl Fn(&MetadataImage, &MetadataDelta) + Send + Sync + 'static,
    ) {
        self.cache.add_listener(follower);
    }

    #[deprecated(note = "use `cache.image`")]
    #[doc(hidden)]
    pub fn image(&self) -> RwLockReadGuard<'_, MetadataImage> {
        self.cache.image()
    }

    #[deprecated(note = "use `cache.applied_offset`")]
    #[doc(hidden)]
    #[must_use]
    pub fn applied_offset(&self) -> i64 {
        self.cache.applied_offset()
    }

    #[deprecated(note = "use `cache.settings`")]
    #[doc(hidden)]
    #[must_use]
    pub fn settings(&self) -> &MetadataSettings {
        self.cache.settings()
    }

    #[deprecated(note = "use `cache.node_id`")]
    #[doc(hidden)]
    #[must_use]
    pub fn node_id(&self) -> i32 {
        self.cache.node_id()
    }

    #[deprecated(note = "use `cache.cluster_id`")]
    #[doc(hidden)]
    #[must_use]
    pub fn cluster_id(&self) -> &Str {
        self.cache.cluster_id()
    }

    #[deprecated(note = "use `cache.broker_epoch`")]
    #[doc(hidden)]
    #[must_use]
    pub fn broker_epoch(&self) -> i64 {
        self.cache.broker_epoch()
    }

    #[deprecated(note = "use `cache.with_broker_layers`")]
    #[doc(hidden)]
    pub fn with_broker_layers<T>(&self, read: impl FnOnce(&MetadataImage, &Layers<'_>) -> T) -> T {
        self.cache.with_broker_layers(read)
    }

    #[deprecated(note = "use `cache.broker_value`")]
    #[doc(hidden)]
    #[must_use]
    pub fn broker_value(&self, name: &str) -> Option<Value> {
        self.cache.broker_value(name)
    }

    #[deprecated(note = "use `cache.broker_flag`")]
    #[doc(hidden)]
    #[must_use]
    pub fn broker_flag(&self, name: &str) -> bool {
        self.cache.broker_flag(name)
    }

    #[deprecated(note = "use `cache.topic_value`")]
    #[doc(hidden)]
    #[must_use]
    pub fn topic_value(&self, topic: &str, name: &str) -> Option<Value> {
        self.cache.topic_value(topic, name)
    }

    #[deprecated(note = "use `cache.subscribe`")]
    #[doc(hidden)]
    #[must_use]
    pub fn subscribe(&self) -> broadcast::Receiver<Arc<Published>> {
        self.cache.subscribe()
    }

    #[deprecated(note = "use `controller.submit`")]
    #[doc(hidden)]
    pub async fn submit(&self, request: Request) -> Result<Response, RequestError> {
        self.controller.submit(request).await
    }

    #[deprecated(note = "use `controller.submit_for`")]
    #[doc(hidden)]
    pub async fn submit_for(
        &self,
        context: &RequestContext,
        request: Request,
    ) -> Result<Response, RequestError> {
        self.controller.submit_for(context, request).await
    }

    #[deprecated(note = "use `controller.next_producer_id`")]
    #[doc(hidden)]
    pub async fn next_producer_id(&self) -> Result<i64, RequestError> {
        self.controller.next_producer_id().await
    }

    #[deprecated(note = "use `raft.quorum`")]
    #[doc(hidden)]
    #[must_use]
    pub fn quorum(&self) -> Option<&Quorum<I>> {
        self.raft.quorum()
    }

    #[deprecated(note = "use `raft.leader_epoch`")]
    #[doc(hidden)]
    #[must_use]
    pub fn leader_epoch(&self) -> i32 {
        self.raft.leader_epoch()
    }

    #[deprecated(note = "use `raft.voters`")]
    #[doc(hidden)]
    #[must_use]
    pub fn voters(&self) -> Option<Arc<VotersRecord>> {
        self.raft.voters()
    }

    #[deprecated(note = "use `raft.quorum_level`")]
    #[doc(hidden)]
    #[must_use]
    pub fn quorum_level(&self) -> i16 {
        self.raft.quorum_level()
    }

    #[deprecated(note = "use `raft.log`")]
    #[doc(hidden)]
    #[must_use]
    pub fn log(&self) -> &PartitionHandle<I> {
        self.raft.log()
    }

    #[deprecated(note = "use `raft.directory_id`")]
    #[doc(hidden)]
    #[must_use]
    pub fn directory_id(&self) -> Uuid {
        self.raft.directory_id()
    }

    #[deprecated(note = "use `status.is_leased`")]
    #[doc(hidden)]
    #[must_use]
    pub fn is_leased(&self, now: Instant) -> bool {
        self.status.is_leased(now)
    }

    #[deprecated(note = "use `status.failed`")]
    #[doc(hidden)]
    #[must_use]
    pub fn failed(&self) -> watch::Receiver<Option<Arc<str>>> {
        self.status.failed()
    }
}
