//! The share coordinator: hosts `ottla_core::share::StateShard` on `__share_group_state`.

use std::{sync::Arc, time::Duration};

use ottla_core::{
    config::{Layers, Value},
    limits::GROUP_LOAD_READ_BYTES,
    metadata::{MetadataDelta, MetadataImage},
    share::{
        Event, Operation, Prune, SHARE_STATE_TOPIC, ShardConfig, ShareKey, StateShard, StoredState,
    },
};
use ottla_io::Io;
use ottla_wire::{ErrorCode, Uuid};

use super::{
    shard::{Host, Report, ShardSettings},
    shards::Shards,
};
use crate::storage::{Storage, TopicPartition};

struct ShareHost<I: Io> {
    io: I,
    storage: Storage<I>,
    settings: ShardSettings,
    config: ShardConfig,
}

impl<I: Io> Host for ShareHost<I> {
    type Machine = StateShard;
    const TOPIC: &'static str = SHARE_STATE_TOPIC;

    fn settings(&self) -> ShardSettings {
        self.settings
    }

    fn new_machine(&self, _: i32) -> StateShard {
        StateShard::new(self.config)
    }

    fn perform(&self, partition: &TopicPartition, Prune(offset): Prune, _: Report<Event>) {
        if let Some(handle) = self
            .storage
            .get(partition)
            .filter(|it| it.log_start() < offset)
        {
            let prune = async move {
                if let Err(error) = handle.delete_records(offset).await {
                    tracing::debug!(partition = %handle.name(), %error, "cannot prune share state; retrying at the next interval");
                }
            };
            self.io.spawn_detached("prune-share-state", Box::pin(prune));
        }
    }
}

/// A handle to this node's share coordinator. Clones share the state.
#[derive(Clone)]
pub(crate) struct ShareStates<I: Io> {
    shards: Arc<Shards<I, ShareHost<I>>>,
}

impl<I: Io> ShareStates<I> {
    pub(crate) fn new(io: I, storage: Storage<I>, node_id: i32, layers: &Layers<'_>) -> Self {
        let number = |key| match layers.broker_value(key) {
            Some(Value::Integer(value)) => value.unsigned_abs(),
            _ => 1,
        };
        let host = ShareHost {
            io: io.clone(),
            storage: storage.clone(),
            settings: ShardSettings {
                node_id,
                commit_timeout: Duration::from_millis(number("share.coordinator.write.timeout.ms")),
                load_read_bytes: GROUP_LOAD_READ_BYTES
                    .min(number("share.coordinator.load.buffer.size") as usize),
            },
            config: ShardConfig::from_layers(layers),
        };
        Self {
            shards: Arc::new(Shards::new(io, storage, host)),
        }
    }

    /// Applies a metadata change, after storage has.
    pub(crate) fn publish(&self, image: &MetadataImage, delta: &MetadataDelta) {
        self.shards.update(image, || None);
        let deleted: Vec<Uuid> = delta.deleted_topics().map(|(id, _)| id).collect();
        if !deleted.is_empty() {
            self.shards
                .all()
                .iter()
                .for_each(|shard| shard.send(Event::TopicsDeleted(deleted.clone())));
        }
    }

    /// Handles an operation. A deposed coordinator could return stale state, so a read needs this
    /// node's leadership confirmed.
    pub(crate) async fn handle(
        &self,
        key: ShareKey,
        operation: Operation,
        is_leased: impl FnOnce() -> bool,
    ) -> Result<StoredState, ErrorCode> {
        let shard = self
            .shards
            .of(&key.to_string())
            .ok_or(ErrorCode::NotCoordinator)?;
        let is_write = matches!(operation, Operation::Write(_));
        let response = shard.request((key, operation), true).await?;
        let response = match response.release_if_committed(|it| is_write && it.is_ok()) {
            Ok(written) => Some(written),
            Err(read) => shard.confirm(read, is_leased()).await,
        };
        response.ok_or(ErrorCode::NotCoordinator)?
    }

    pub(crate) fn shutdown(&self) {
        self.shards.shutdown();
    }
}
