//! Applies committed metadata to the local partitions. They are opened, deleted and reconfigured
//! before the response is sent, so the client's next request sees the change.

use std::{
    collections::BTreeSet,
    sync::{PoisonError, RwLock},
    time::Duration,
};

use futures_util::future::{BoxFuture, join_all};
use ottla_core::{
    config::Layers,
    limits::{PARTITION_REOPEN_DELAY_MAX, PARTITION_REOPEN_DELAY_MIN},
    metadata::{
        ConfigResource, MetadataDelta, MetadataImage, PartitionImage, ReplayError, ResourceType,
        TopicImage, TransactionBuffer,
    },
    time::Instant,
};
use ottla_io::Io;
use ottla_wire::{Uuid, metadata::MetadataRecord};

use super::MetadataSettings;
use super::partition_config::partition_config;
use crate::{
    parallel_io::{IoConcurrency, run_parallel_io},
    replication::log_dir_move_rate,
    storage::{CreateError, Leadership, PartitionConfig, Storage, TopicPartition},
};

/// Kafka's name of the metadata log's topic.
const METADATA_TOPIC: &str = "__cluster_metadata";

/// The concurrency for creating, opening and deleting partitions. Each new partition waits for the
/// disk four times, and concurrent ones share file system syncs.
const IO_CONCURRENCY: IoConcurrency = IoConcurrency {
    tasks: 4,
    ops_per_task: 64,
};

/// The topic id and index of a partition that failed to open.
pub(super) type Unopened = (Uuid, i32);

/// A running update of the local partitions. It returns the partitions that failed to open.
pub(super) type PartitionUpdate = BoxFuture<'static, Vec<Unopened>>;

/// One change to a local partition.
enum Action {
    Open {
        name: TopicPartition,
        topic_id: Uuid,
        leadership: Leadership,
        config: PartitionConfig,
        /// The log directory that the controller has on record; `None` on a standalone node.
        directory: Option<Uuid>,
    },
    Delete {
        name: TopicPartition,
    },
    /// Renames a partition that belongs to no current topic as stray.
    MarkStray {
        name: TopicPartition,
    },
    Configure {
        name: TopicPartition,
        config: PartitionConfig,
    },
}

impl Action {
    /// Whether the action frees a partition name.
    fn frees_name(&self) -> bool {
        matches!(self, Self::Delete { .. } | Self::MarkStray { .. })
    }
}

/// Keeps the local partitions consistent with the published image.
pub(super) struct Publisher<I: Io> {
    pub(super) storage: Storage<I>,
    pub(super) settings: std::sync::Arc<MetadataSettings>,
    pub(super) transactions: TransactionBuffer,
    retries: OpenRetries,
}

/// Partitions that failed to open, for example on a full disk, with the next retry time and its
/// back-off.
#[derive(Debug, Default)]
struct OpenRetries {
    partitions: BTreeSet<Unopened>,
    next: Option<(Instant, Duration)>,
}

impl<I: Io> Publisher<I> {
    pub(super) fn new(storage: Storage<I>, settings: std::sync::Arc<MetadataSettings>) -> Self {
        Self {
            storage,
            settings,
            transactions: TransactionBuffer::default(),
            retries: OpenRetries::default(),
        }
    }

    /// When [`Publisher::take_retries`] is due.
    pub(super) fn next_reopen(&self) -> Option<Instant> {
        self.retries.next.map(|(at, _)| at)
    }

    /// Returns the partitions that failed to open as a delta to apply again, with the back-off that
    /// has elapsed.
    pub(super) fn take_retries(
        &mut self,
        image: &RwLock<MetadataImage>,
    ) -> Option<(MetadataDelta, Duration)> {
        let OpenRetries { partitions, next } = std::mem::take(&mut self.retries);
        let (_, waited) = next?;
        let mut delta = MetadataDelta::default();
        let image = image.read().unwrap_or_else(PoisonError::into_inner);
        for (id, index) in partitions {
            if let Some(topic) = image.topic_by_id(id) {
                delta.mark_partition(topic, index);
            }
        }
        Some((delta, waited))
    }

    /// Schedules a retry of partitions that failed to open. The back-off is twice `waited`, if they
    /// were retried before.
    pub(super) fn schedule_retry(
        &mut self,
        io: &I,
        unopened: Vec<Unopened>,
        waited: Option<Duration>,
    ) {
        if unopened.is_empty() {
            return;
        }
        self.retries.partitions.extend(unopened);
        let delay = waited.map_or(PARTITION_REOPEN_DELAY_MIN, |waited| waited * 2);
        let delay = delay.min(PARTITION_REOPEN_DELAY_MAX);
        let at = io.now().monotonic.after(delay);
        self.retries.next.get_or_insert((at, delay));
    }

    /// Replays committed records into the image and returns the delta.
    pub(super) fn replay(
        &mut self,
        image: &RwLock<MetadataImage>,
        records: &[MetadataRecord],
        last_offset: i64,
    ) -> Result<MetadataDelta, ReplayError> {
        let mut image = image.write().unwrap_or_else(PoisonError::into_inner);
        let mut delta = MetadataDelta::default();
        for record in records {
            self.transactions
                .feed(last_offset, record.clone(), |record| {
                    image.replay(record, &mut delta).map(drop)
                })?;
        }
        Ok(delta)
    }

    /// Replaces the image, and returns a delta of everything that may differ.
    pub(super) fn replace(
        &mut self,
        image: &RwLock<MetadataImage>,
        new: MetadataImage,
    ) -> MetadataDelta {
        self.transactions = TransactionBuffer::default();
        let mut image = image.write().unwrap_or_else(PoisonError::into_inner);
        let delta = MetadataDelta::between(&image, &new);
        *image = new;
        delta
    }

    /// Opens, deletes and reconfigures local partitions for `delta`. Returns `None` if none is
    /// affected. A failure is logged and leaves the partition offline, so its clients get errors.
    pub(super) fn apply_delta(
        &self,
        io: &I,
        image: &RwLock<MetadataImage>,
        delta: &MetadataDelta,
    ) -> Option<PartitionUpdate> {
        let actions = {
            let image = image.read().unwrap_or_else(PoisonError::into_inner);
            self.actions(&image, delta)
        };
        self.perform(io, actions)
    }

    /// Like [`Publisher::apply_delta`], for the whole image at startup.
    pub(super) fn apply_image(
        &self,
        io: &I,
        image: &RwLock<MetadataImage>,
    ) -> Option<PartitionUpdate> {
        let mut actions = Vec::new();
        {
            let image = image.read().unwrap_or_else(PoisonError::into_inner);
            let rate = log_dir_move_rate(&image, self.settings.node_id);
            self.storage.limit_moves(rate);
            // Find partitions left over from deletions that a crash interrupted.
            let hosted = self.storage.iter().into_iter();
            let hosted = hosted.map(|hosted| (hosted.name().clone(), Some(hosted.topic_id())));
            // Partitions that exist in two log directories are not open.
            let offline = self.storage.offline_replicas().into_iter();
            let found = hosted.chain(offline.map(|name| (name, None)));
            let strays = found.filter(|(name, id)| {
                let topic = image.topic(&name.topic);
                // The topic may have been recreated with the same name on other brokers.
                let own =
                    topic.filter(|topic| id.is_none_or(|id| [topic.id, Uuid::ZERO].contains(&id)));
                let partition = own.and_then(|topic| topic.partition(name.partition));
                name.topic.as_ref() != METADATA_TOPIC && partition.is_none()
            });
            let strays: BTreeSet<_> = strays.map(|(name, _)| name).collect();
            let mut delta = MetadataDelta::default();
            for topic in image.topics() {
                delta.mark_topic(topic);
                self.expect(topic);
            }
            let mut others = self.actions(&image, &delta);
            others.retain(
                |action| !matches!(action, Action::Delete { name } if strays.contains(name)),
            );
            actions.extend(strays.into_iter().map(|name| Action::MarkStray { name }));
            actions.extend(others);
        }
        self.perform(io, actions)
    }

    fn perform(&self, io: &I, actions: Vec<Action>) -> Option<PartitionUpdate> {
        if actions.is_empty() {
            return None;
        }
        let (own, storage) = (io.clone(), self.storage.clone());
        // Use a separate task: it holds locks that other tasks wait for, and the metadata task may
        // be waiting for those tasks.
        let task = io.spawn("follow-change", async move {
            let io = own;
            // Delete first: a recreated topic needs the old partition directories gone.
            let (deletions, others): (_, Vec<_>) =
                actions.into_iter().partition(Action::frees_name);
            let mut unopened = run_actions(&io, &storage, deletions).await;
            // Leader changes of open partitions must not wait for disk I/O.
            let (new, known): (_, Vec<_>) = others.into_iter().partition(|action| match action {
                Action::Open { name, .. } => storage.get(name).is_none(),
                _ => false,
            });
            for action in known {
                unopened.extend(run_action(storage.clone(), action).await);
            }
            unopened.extend(run_actions(&io, &storage, new).await);
            unopened
        });
        Some(Box::pin(async move { task.await.unwrap_or_default() }))
    }

    /// Reports to storage which replicas of a topic were assigned to this node before it started.
    fn expect(&self, topic: &TopicImage) {
        for (&index, partition) in &topic.partitions {
            let node = self.settings.node_id;
            if partition.has_replica(node) {
                let name = TopicPartition::new(topic.name.as_str(), index);
                // A standalone node does not track directory assignments.
                let directory = partition.directory(node);
                let directory = directory.filter(|_| self.settings.cluster.is_some());
                self.storage.expect_replica(&name, directory);
            }
        }
    }

    fn actions(&self, image: &MetadataImage, delta: &MetadataDelta) -> Vec<Action> {
        let node = self.settings.node_id;
        let has_controller = self.settings.cluster.is_some();
        let mut actions = Vec::new();
        for (_, topic) in delta.deleted_topics() {
            actions.extend(topic.partitions.iter().map(|&index| Action::Delete {
                name: TopicPartition::new(topic.name.as_str(), index),
            }));
        }
        for (id, change) in delta.changed_topics() {
            let Some(topic) = image.topic_by_id(id) else {
                continue;
            };
            let config = self.config_of(image, &topic.name);
            for &index in &change.partitions {
                let Some(partition) = topic.partition(index) else {
                    continue;
                };
                let name = TopicPartition::new(topic.name.as_str(), index);
                if let Some(leadership) = self.leadership(partition) {
                    actions.push(Action::Open {
                        name,
                        topic_id: id,
                        leadership,
                        config: config.clone(),
                        directory: partition.directory(node).filter(|_| has_controller),
                    });
                } else if !partition.has_replica(node)
                    && (self.storage.get(&name).is_some() || self.storage.is_replica_offline(&name))
                {
                    // The replica was reassigned to other brokers.
                    actions.push(Action::Delete { name });
                }
            }
        }
        self.configure(image, delta, &mut actions);
        actions
    }

    /// This node's role for a partition; `None` if it has no replica. A standalone node opens only
    /// the partitions that it leads.
    fn leadership(&self, partition: &PartitionImage) -> Option<Leadership> {
        let (node, epoch) = (self.settings.node_id, partition.leader_epoch);
        if !partition.has_replica(node) {
            return None;
        }
        let is_alone = self.settings.cluster.is_none();
        match partition.leader {
            leader if leader == node && (is_alone || partition.replicas.len() == 1) => {
                Some(Leadership::alone(epoch))
            }
            leader if leader == node => {
                let replicas = partition.replicas.iter();
                Some(Leadership::Here {
                    epoch,
                    version: partition.partition_epoch,
                    members: replicas.map(|&id| (id, partition.is_in_sync(id))).collect(),
                })
            }
            _ if is_alone => None,
            leader if leader < 0 => Some(Leadership::Nowhere { epoch }),
            leader => Some(Leadership::Elsewhere { epoch, leader }),
        }
    }

    /// Adds the reconfiguration actions. A broker configuration change affects all topics, because
    /// it supplies their defaults.
    fn configure(&self, image: &MetadataImage, delta: &MetadataDelta, actions: &mut Vec<Action>) {
        let own = [
            ConfigResource::broker(self.settings.node_id),
            ConfigResource::broker_default(),
        ];
        let all = own.iter().any(|resource| delta.configs.contains(resource));
        if all {
            let rate = log_dir_move_rate(image, self.settings.node_id);
            self.storage.limit_moves(rate);
        }
        let topics: Vec<_> = if all {
            image.topics().collect()
        } else {
            let changed = delta
                .configs
                .iter()
                .filter(|r| r.kind == ResourceType::Topic);
            changed
                .filter_map(|resource| image.topic(&resource.name))
                .collect()
        };
        for topic in topics {
            let config = self.config_of(image, &topic.name);
            let hosted = topic
                .partitions
                .iter()
                .filter(|(_, p)| p.has_replica(self.settings.node_id));
            actions.extend(hosted.map(|(&index, _)| Action::Configure {
                name: TopicPartition::new(topic.name.as_str(), index),
                config: config.clone(),
            }));
        }
    }

    fn config_of(&self, image: &MetadataImage, topic: &str) -> PartitionConfig {
        let resource = ConfigResource::broker(self.settings.node_id);
        let layers = Layers {
            broker: image.configs(&resource),
            cluster: image.configs(&ConfigResource::broker_default()),
            file: &self.settings.file,
        };
        partition_config(&layers, image.topic_configs(topic))
    }
}

/// Runs actions concurrently. Returns the partitions that failed to open.
async fn run_actions<I: Io>(io: &I, storage: &Storage<I>, actions: Vec<Action>) -> Vec<Unopened> {
    let storage = storage.clone();
    let each = move |action| run_action(storage.clone(), action);
    let done = match actions.len() {
        // A single action is not worth a thread.
        0..=1 => join_all(actions.into_iter().map(each)).await,
        _ => run_parallel_io(io, "change-partitions", IO_CONCURRENCY, actions, each).await,
    };
    done.into_iter().flatten().collect()
}

/// Runs one action. Returns the partition if it failed to open.
async fn run_action<I: Io>(storage: Storage<I>, action: Action) -> Option<Unopened> {
    match action {
        Action::Open {
            name,
            topic_id,
            leadership,
            config,
            directory,
        } => {
            let hosted = storage
                .open_replica(name.clone(), topic_id, config, leadership)
                .await;
            if let Some(directory) = directory {
                storage.on_directory_assignment(&name, directory);
            }
            match hosted {
                // These errors are permanent until the broker restarts.
                Ok(_) | Err(CreateError::Lost { .. } | CreateError::Closed) => {}
                Err(error) => {
                    tracing::error!(partition = %name, %error, "a partition cannot be opened");
                    return Some((topic_id, name.partition));
                }
            }
        }
        Action::Delete { name } => {
            if let Err(error) = storage.delete(&name).await {
                tracing::error!(partition = %name, %error, "a partition cannot be deleted");
            }
        }
        Action::MarkStray { name } => {
            if let Err(error) = storage.rename_as_stray(&name).await {
                tracing::error!(partition = %name, %error, "cannot rename a stray partition");
            }
        }
        Action::Configure { name, config } => {
            storage.set_config(&name, config);
        }
    }
    None
}
