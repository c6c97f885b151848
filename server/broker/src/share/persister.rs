//! Sends an operation to the share coordinator of its partition, on this node or another.

use std::{sync::Arc, time::Duration};

use ottla_core::{
    group::partition_for,
    share::{Operation, SHARE_STATE_TOPIC, ShareKey, StoredState},
};
use ottla_io::Io;
use ottla_wire::{ErrorCode, Str};

use super::requests::{Delete, EndOffset, Initialize, Read, Summary, Write};
use crate::{channel::Channel, coordinator::ShareStates, metadata::Metadata};

/// How long an operation is retried. A coordinator's failover usually takes less.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
const BACKOFF_MIN: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(500);

pub(crate) struct Persister<I: Io> {
    io: I,
    metadata: Metadata<I>,
    pub(crate) local: ShareStates<I>,
    initialize: Arc<Channel<I, Initialize>>,
    read: Arc<Channel<I, Read>>,
    write: Arc<Channel<I, Write>>,
    delete: Arc<Channel<I, Delete>>,
    summary: Arc<Channel<I, Summary>>,
    end_offset: Arc<Channel<I, EndOffset>>,
}

impl<I: Io> Persister<I> {
    pub(super) fn new(io: I, metadata: Metadata<I>, local: ShareStates<I>) -> Self {
        Self {
            initialize: Channel::new(&io, &metadata),
            read: Channel::new(&io, &metadata),
            write: Channel::new(&io, &metadata),
            delete: Channel::new(&io, &metadata),
            summary: Channel::new(&io, &metadata),
            end_offset: Channel::new(&io, &metadata),
            io,
            metadata,
            local,
        }
    }

    pub(crate) fn is_leased(&self) -> bool {
        self.metadata.status.is_leased(self.io.now().monotonic)
    }

    /// Performs an operation, and retries while its coordinator is unavailable.
    pub(crate) async fn call(
        &self,
        key: &ShareKey,
        operation: Operation,
    ) -> Result<StoredState, ErrorCode> {
        use ErrorCode::{CoordinatorLoadInProgress, CoordinatorNotAvailable, NotCoordinator};
        let (deadline, mut backoff) = (self.io.now().monotonic.after(RETRY_TIMEOUT), BACKOFF_MIN);
        loop {
            match self.call_once(key.clone(), operation.clone()).await {
                Some(Err(CoordinatorLoadInProgress | CoordinatorNotAvailable | NotCoordinator))
                | None => {}
                Some(result) => return result,
            }
            if self.io.now().monotonic >= deadline {
                return Err(CoordinatorNotAvailable);
            }
            self.io.sleep(backoff).await;
            backoff = BACKOFF_MAX.min(2 * backoff);
        }
    }

    async fn call_once(
        &self,
        key: ShareKey,
        operation: Operation,
    ) -> Option<Result<StoredState, ErrorCode>> {
        let coordinator = {
            let image = self.metadata.cache.image();
            let Some(topic) = image.topic(SHARE_STATE_TOPIC) else {
                return matches!(operation, Operation::Summary | Operation::Delete)
                    .then(|| Ok(StoredState::default()));
            };
            topic
                .partition(partition_for(&key.to_string(), topic.partition_count()))?
                .leader()?
        };
        if coordinator == self.metadata.cache.node_id() {
            return Some(self.local.handle(key, operation, || self.is_leased()).await);
        }
        match operation {
            Operation::Initialize {
                state_epoch,
                start_offset,
            } => {
                self.initialize
                    .call(coordinator, Initialize(key, (state_epoch, start_offset)))
                    .await
            }
            Operation::Read(leader_epoch) => {
                self.read.call(coordinator, Read(key, leader_epoch)).await
            }
            Operation::Write(change) => self.write.call(coordinator, Write(key, change)).await,
            Operation::Delete => self.delete.call(coordinator, Delete(key, ())).await,
            Operation::Summary => self.summary.call(coordinator, Summary(key, ())).await,
        }
    }

    /// Asks a partition's leader for its high watermark.
    pub(crate) async fn remote_end_offset(
        &self,
        leader: i32,
        topic: Str,
        partition: i32,
    ) -> Option<i64> {
        self.end_offset
            .call(leader, EndOffset(topic, partition))
            .await
    }
}
