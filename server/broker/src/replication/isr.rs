//! Sends ISR changes to the controller (AlterPartition, KIP-497, KIP-903).

use std::{
    collections::BTreeMap,
    mem,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use ottla_core::{
    controller::{Request, Response},
    limits::REPLICA_RETRY_MIN,
    partition::{IsrAnswer, IsrChange, TopicPartition},
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Uuid,
    messages::{
        AlterPartitionRequest, AlterPartitionResponse,
        alter_partition_request::{BrokerState, PartitionData, TopicData},
    },
};
use tokio::sync::Notify;

use super::Shared;
use crate::buggify;

/// The ISR changes that local leaders have proposed and that are not sent yet.
pub(super) struct IsrChanges {
    waiting: Mutex<BTreeMap<TopicPartition, IsrChange>>,
    wakeup: Notify,
    is_stopped: AtomicBool,
}

impl IsrChanges {
    pub(super) fn start<I: Io>(shared: &Arc<Shared<I>>) -> Arc<Self> {
        let changes = Arc::new(Self {
            waiting: Mutex::default(),
            wakeup: Notify::new(),
            is_stopped: AtomicBool::new(false),
        });
        let (task, shared) = (Arc::clone(&changes), Arc::clone(shared));
        let io = shared.io.clone();
        io.spawn_detached("isr", Box::pin(async move { task.run(&shared).await }));
        changes
    }

    pub(super) fn add(&self, name: TopicPartition, change: IsrChange) {
        self.waiting().insert(name, change);
        self.wakeup.notify_one();
    }

    /// Stops the task that sends the requests.
    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Release);
        self.wakeup.notify_one();
    }

    fn waiting(&self) -> MutexGuard<'_, BTreeMap<TopicPartition, IsrChange>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends one request at a time, with all changes that were queued while the previous one was in
    /// flight.
    async fn run<I: Io>(&self, shared: &Shared<I>) {
        while !self.is_stopped.load(Ordering::Acquire) {
            let changes = mem::take(&mut *self.waiting());
            if changes.is_empty() {
                self.wakeup.notified().await;
                continue;
            }
            let (request, ids) = self.request(shared, &changes);
            let request = Request::AlterPartition {
                request,
                with_epochs: true,
            };
            buggify::pause!(shared.io, LATE_ALTER_PARTITION);
            let results = match shared.metadata.controller.submit(request).await {
                _ if buggify::REPEATED_ALTER_PARTITION.is_forced() => BTreeMap::new(),
                Ok(Response::AlterPartition(response)) => {
                    let sent = changes
                        .iter()
                        .filter_map(|(name, it)| Some(((*ids.get(name)?, name.partition), it)));
                    results(&response, &sent.collect())
                }
                _ => BTreeMap::new(),
            };
            buggify::pause!(shared.io, LATE_ALTER_PARTITION_RESPONSE);
            let mut needs_retry = false;
            for (name, change) in changes {
                let id = ids.get(&name).copied().unwrap_or_default();
                let result = results.get(&(id, name.partition));
                let partition = shared.storage.get(&name);
                tracing::debug!(partition = %name, ?change, ?result, "AlterPartition completed");
                match (result, partition) {
                    (Some(result), Some(partition)) => {
                        partition.on_alter_partition_response(change, *result)
                    }
                    (None, Some(partition))
                        if partition.pending_requests().isr.as_ref() == Some(&change) =>
                    {
                        needs_retry = true;
                        // Keep a newer change if there is one.
                        self.waiting().entry(name).or_insert(change);
                    }
                    _ => {}
                }
            }
            if needs_retry {
                shared.io.sleep(REPLICA_RETRY_MIN).await;
            }
        }
    }

    fn request<I: Io>(
        &self,
        shared: &Shared<I>,
        changes: &BTreeMap<TopicPartition, IsrChange>,
    ) -> (AlterPartitionRequest, BTreeMap<TopicPartition, Uuid>) {
        let mut topics: Vec<TopicData> = Vec::new();
        let mut ids = BTreeMap::new();
        for (name, change) in changes {
            let Some(partition) = shared.storage.get(name) else {
                continue;
            };
            let topic_id = partition.topic_id();
            ids.insert(name.clone(), topic_id);
            let member = |&(broker_id, broker_epoch): &(i32, i64)| BrokerState {
                broker_id,
                broker_epoch,
                ..Default::default()
            };
            let data = PartitionData {
                partition_index: name.partition,
                leader_epoch: change.epoch,
                new_isr_with_epochs: change.isr.iter().map(member).collect(),
                partition_epoch: change.version,
                ..Default::default()
            };
            match topics.last_mut().filter(|topic| topic.topic_id == topic_id) {
                Some(topic) => topic.partitions.push(data),
                None => topics.push(TopicData {
                    topic_id,
                    partitions: vec![data],
                    ..Default::default()
                }),
            }
        }
        let request = AlterPartitionRequest {
            broker_id: shared.metadata.cache.node_id(),
            broker_epoch: shared.metadata.cache.broker_epoch(),
            topics,
            ..Default::default()
        };
        (request, ids)
    }
}

/// The controller's result for each partition. Partitions that must be retried are omitted.
fn results(
    response: &AlterPartitionResponse,
    sent: &BTreeMap<(Uuid, i32), &IsrChange>,
) -> BTreeMap<(Uuid, i32), IsrAnswer> {
    let mut results = BTreeMap::new();
    if response.error_code != ErrorCode::None as i16 {
        return results;
    }
    for topic in &response.topics {
        for partition in &topic.partitions {
            let Some(change) = sent.get(&(topic.topic_id, partition.partition_index)) else {
                continue;
            };
            let result = match ErrorCode::from(partition.error_code) {
                ErrorCode::None => change.accepted_as(partition.partition_epoch, &partition.isr),
                ErrorCode::IneligibleReplica | ErrorCode::InvalidRequest => IsrAnswer::Refused,
                ErrorCode::NotController | ErrorCode::UnknownServerError => continue,
                _ => IsrAnswer::Outdated,
            };
            results.insert((topic.topic_id, partition.partition_index), result);
        }
    }
    results
}
