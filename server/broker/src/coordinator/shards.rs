//! The shards of one kind of coordinator: one for each partition of its topic that this node leads.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use ottla_core::{group::partition_for, metadata::MetadataImage};
use ottla_io::Io;

use super::shard::{Host, Shard};
use crate::storage::{Storage, TopicPartition};

pub(super) struct Shards<I: Io, H: Host> {
    io: I,
    storage: Storage<I>,
    pub(super) host: Arc<H>,
    state: Mutex<State<I, H>>,
}

struct State<I: Io, H: Host> {
    /// How many partitions the topic has; `None` until it exists.
    partitions: Option<i32>,
    shards: BTreeMap<i32, Shard<I, H>>,
}

impl<I: Io, H: Host> Shards<I, H> {
    pub(super) fn new(io: I, storage: Storage<I>, host: H) -> Self {
        let state = Mutex::new(State {
            partitions: None,
            shards: BTreeMap::new(),
        });
        Self {
            io,
            storage,
            host: Arc::new(host),
            state,
        }
    }

    /// The partition of a group id or transactional id; `None` until the topic exists.
    pub(super) fn partition_of(&self, key: &str) -> Option<i32> {
        self.state()
            .partitions
            .map(|count| partition_for(key, count))
    }

    pub(super) fn get(&self, partition: i32) -> Option<Shard<I, H>> {
        self.state().shards.get(&partition).cloned()
    }

    pub(super) fn of(&self, key: &str) -> Option<Shard<I, H>> {
        let state = self.state();
        state
            .shards
            .get(&partition_for(key, state.partitions?))
            .cloned()
    }

    pub(super) fn all(&self) -> Vec<Shard<I, H>> {
        self.state().shards.values().cloned().collect()
    }

    /// Starts and stops shards as leadership changes. Storage must have applied the change first. A
    /// new shard gets `first_event` before its load.
    pub(super) fn update(
        &self,
        image: &MetadataImage,
        mut first_event: impl FnMut() -> Option<super::shard::Event<H>>,
    ) {
        let (node, topic) = (self.host.settings().node_id, image.topic(H::TOPIC));
        let mut state = self.state();
        state.partitions = topic.map(|t| t.partition_count());
        let led: BTreeMap<i32, i32> = topic
            .into_iter()
            .flat_map(|t| &t.partitions)
            .filter(|(_, p)| p.leader() == Some(node))
            .map(|(index, p)| (*index, p.leader_epoch))
            .collect();
        state.shards.retain(|index, shard| {
            let is_same = topic.is_some_and(|topic| shard.has_topic_id(topic.id));
            let stays = is_same && led.get(index) == Some(&shard.leader_epoch());
            if !stays {
                shard.stop();
            }
            stays
        });
        for (index, epoch) in led {
            if state.shards.contains_key(&index) {
                continue;
            }
            let name = TopicPartition::new(H::TOPIC, index);
            match self.storage.get(&name) {
                Some(handle) => {
                    let shard = Shard::start(
                        self.io.clone(),
                        handle,
                        epoch,
                        Arc::clone(&self.host),
                        first_event(),
                        self.storage.recorder().tap(Some(index)),
                    );
                    state.shards.insert(index, shard);
                }
                None => {
                    tracing::warn!(partition = %name, "this node leads a coordinator's partition that is not open; it has no coordinator")
                }
            }
        }
    }

    /// Stops all shards. Pending requests get NOT_COORDINATOR.
    pub(super) fn shutdown(&self) {
        let shards = std::mem::take(&mut self.state().shards);
        shards.values().for_each(Shard::stop);
    }

    fn state(&self) -> MutexGuard<'_, State<I, H>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
