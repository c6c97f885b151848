//! The group coordinator: drives `ottla_core::group` over `__consumer_offsets`.
//!
//! [`Groups`] holds one `shard` for each `__consumer_offsets` partition that this node leads. A
//! shard is a state machine behind a mutex, plus one task. The task loads the partition, appends
//! the machine's records and fires its timers. Records queued during one append go into the next,
//! so disk latency sets the batch size and there is no linger time.
//!
//! [`Groups::publish`] is called with each new metadata image, and starts and stops shards as
//! leadership changes.

mod load;
mod settings;
mod shard;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use ottla_core::{
    group::{
        Client, GroupError, ListGroups, OFFSETS_TOPIC, Request, Response, partition_for,
        request::GroupListing,
    },
    metadata::{MetadataDelta, MetadataImage},
};
use ottla_io::Io;
use ottla_wire::{Str, Uuid};

pub use settings::GroupSettings;
use shard::Shard;

use crate::storage::{AppendError, Storage, TopicPartition};

/// A handle to this node's group coordinator. Clones share the state.
pub struct Groups<I: Io> {
    shared: Arc<Shared<I>>,
}

impl<I: Io> Clone for Groups<I> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
        }
    }
}

struct Shared<I: Io> {
    io: I,
    storage: Storage<I>,
    settings: GroupSettings,
    state: Mutex<State<I>>,
}

struct State<I: Io> {
    /// How many partitions `__consumer_offsets` has; `None` until it exists.
    partitions: Option<i32>,
    shards: BTreeMap<i32, Shard<I>>,
}

impl<I: Io> Groups<I> {
    /// Creates a coordinator without shards. [`Groups::publish`] starts them.
    pub fn new(io: I, storage: Storage<I>, settings: GroupSettings) -> Self {
        let state = Mutex::new(State {
            partitions: None,
            shards: BTreeMap::new(),
        });
        Self {
            shared: Arc::new(Shared {
                io,
                storage,
                settings,
                state,
            }),
        }
    }

    /// The settings that were passed to [`Groups::new`].
    #[must_use]
    pub fn settings(&self) -> &GroupSettings {
        &self.shared.settings
    }

    /// The `__consumer_offsets` partition of a group; `None` until that topic exists.
    #[must_use]
    pub fn partition_of(&self, group_id: &str) -> Option<i32> {
        self.state()
            .partitions
            .map(|count| partition_for(group_id, count))
    }

    /// Applies a metadata change: loads the partitions that this node now leads, unloads those it
    /// has lost, and deletes the offsets of deleted topics. Storage must have applied the change
    /// first.
    pub fn publish(&self, image: &MetadataImage, delta: &MetadataDelta) {
        self.update_shards(image);
        let deleted: Vec<(Str, Uuid)> = delta
            .deleted_topics()
            .map(|(id, change)| (change.name.clone(), id))
            .collect();
        if !deleted.is_empty() {
            let shards: Vec<Shard<I>> = self.state().shards.values().cloned().collect();
            for shard in shards {
                shard.topics_deleted(deleted.clone());
            }
        }
    }

    fn update_shards(&self, image: &MetadataImage) {
        let node = self.shared.settings.node_id;
        let topic = image.topic(OFFSETS_TOPIC);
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
        let mut topics: Option<Arc<BTreeSet<Uuid>>> = None;
        for (index, epoch) in led {
            if state.shards.contains_key(&index) {
                continue;
            }
            let name = TopicPartition::new(OFFSETS_TOPIC, index);
            match self.shared.storage.get(&name) {
                Some(handle) => {
                    let topics = topics.get_or_insert_with(|| {
                        image.topics().map(|t| t.id).collect::<BTreeSet<_>>().into()
                    });
                    let (io, settings) = (self.shared.io.clone(), self.shared.settings.clone());
                    let shard = Shard::start(io, handle, epoch, settings, Arc::clone(topics));
                    state.shards.insert(index, shard);
                }
                // Storage could not open the partition. Its groups have no coordinator until it
                // can.
                None => {
                    tracing::warn!(partition = %name, "this node leads an offsets partition that is not open; its groups have no coordinator")
                }
            }
        }
    }

    /// Handles a request on the shard that owns `group_id`.
    pub async fn handle(&self, group_id: &str, client: Client, request: Request) -> Response {
        match self.shard_of(group_id) {
            Some(shard) => {
                // The response comes from memory, and is stale if leadership has moved meanwhile.
                let reads = matches!(request, Request::OffsetFetch(_));
                let not_coordinator =
                    reads.then(|| request.error_response(GroupError::NotCoordinator));
                let response = shard.handle_request(client, request).await;
                not_coordinator
                    .filter(|_| !shard.is_leader())
                    .unwrap_or(response)
            }
            None => request.error_response(GroupError::NotCoordinator),
        }
    }

    /// Whether this node was still the group's coordinator at the time of the call. The check is
    /// cheap while the broker's lease is valid (`is_leased`).
    pub async fn is_confirmed(&self, group_id: &str, is_leased: bool) -> bool {
        match self.shard_of(group_id) {
            Some(shard) => shard.is_confirmed(is_leased).await,
            None => false,
        }
    }

    /// Appends a transaction marker to a `__consumer_offsets` partition. The producer's pending
    /// offset commits then become visible, or are discarded.
    ///
    /// # Errors
    /// If the append fails, or this node is not the coordinator for that partition.
    pub(crate) async fn end_transaction(
        &self,
        partition: i32,
        marker: Bytes,
        ended: (i64, bool),
    ) -> Result<(), AppendError> {
        let shard = self.state().shards.get(&partition).cloned();
        match shard {
            Some(shard) => shard.end_transaction(marker, ended).await,
            None => Err(AppendError::NotLeader { leader_epoch: -1 }),
        }
    }

    fn shard_of(&self, group_id: &str) -> Option<Shard<I>> {
        let state = self.state();
        let partition = partition_for(group_id, state.partitions?);
        state.shards.get(&partition).cloned()
    }

    /// Lists this node's groups that match the filter. Partitions whose load is stalled are
    /// skipped.
    ///
    /// # Errors
    /// While a partition is being loaded.
    pub async fn list(&self, filter: &ListGroups) -> Result<Vec<GroupListing>, GroupError> {
        let shards: Vec<Shard<I>> = self.state().shards.values().cloned().collect();
        let mut groups = Vec::new();
        for shard in shards {
            match shard
                .handle_request(Client::default(), Request::List(filter.clone()))
                .await
            {
                Response::List(Ok(part)) => groups.extend(part),
                Response::List(Err(GroupError::CoordinatorLoadInProgress))
                    if !shard.is_load_stalled() =>
                {
                    return Err(GroupError::CoordinatorLoadInProgress);
                }
                // The shard was just unloaded, or its load is stalled. A new coordinator lists its
                // own groups.
                _ => {}
            }
        }
        Ok(groups)
    }

    /// Stops all shards. Pending requests get NOT_COORDINATOR.
    pub fn shutdown(&self) {
        let shards = std::mem::take(&mut self.state().shards);
        for shard in shards.values() {
            shard.stop();
        }
    }

    fn state(&self) -> MutexGuard<'_, State<I>> {
        self.shared
            .state
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}
