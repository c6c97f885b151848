//! Looks up offsets at the partitions' leaders, on this broker or with ListOffsets.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::future::{join, join_all};
use ottla_core::limits::METRICS_WAIT_MAX;
use ottla_io::Io;
use ottla_wire::messages::{
    ListOffsetsRequest, ListOffsetsResponse,
    list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
};

use crate::{
    channel::{Channel, Entry},
    metadata::Metadata,
    storage::{Isolation, OffsetSpec, Storage, TopicPartition},
};

/// The timestamp that stands for the high watermark.
pub(super) const LATEST: i64 = -1;

/// Far below a request's limit on entries.
const PARTITIONS_PER_REQUEST: usize = 5_000;

/// A partition and a timestamp.
pub(super) type Lookup = (TopicPartition, i64);

/// The offset, or -1, and its timestamp. A partition whose lookup has failed is missing.
pub(super) type Found = BTreeMap<TopicPartition, (i64, i64)>;

struct Lookups(Vec<Lookup>);

pub(super) struct Leaders<I: Io> {
    io: I,
    metadata: Metadata<I>,
    storage: Storage<I>,
    channel: Arc<Channel<I, Lookups>>,
}

impl<I: Io> Leaders<I> {
    pub(super) fn new(io: &I, storage: &Storage<I>, metadata: &Metadata<I>) -> Self {
        Self {
            io: io.clone(),
            metadata: metadata.clone(),
            storage: storage.clone(),
            channel: Channel::new(io, metadata),
        }
    }

    /// The high watermark of this broker's replica.
    pub(super) fn local_end(&self, name: &TopicPartition) -> Option<i64> {
        Some(self.storage.get(name)?.offsets_if_open()?.high_watermark)
    }

    /// Performs each leader's lookups, which are grouped by topic, within [`METRICS_WAIT_MAX`].
    pub(super) async fn look_up(&self, mut by_leader: BTreeMap<i32, Vec<Lookup>>) -> Found {
        let node_id = self.metadata.cache.node_id();
        let local = by_leader.remove(&node_id).unwrap_or_default();
        let local = local.into_iter().map(|lookup| self.look_up_locally(lookup));
        let mut remote = Vec::new();
        for (leader, lookups) in &by_leader {
            for chunk in lookups.chunks(PARTITIONS_PER_REQUEST) {
                let call = self.channel.call(*leader, Lookups(chunk.to_vec()));
                remote.push(self.io.timeout(METRICS_WAIT_MAX, call));
            }
        }
        let (local, remote) = join(join_all(local), join_all(remote)).await;
        let remote = remote.into_iter().flatten().flatten();
        local.into_iter().flatten().chain(remote).collect()
    }

    async fn look_up_locally(&self, (name, time): Lookup) -> Option<(TopicPartition, (i64, i64))> {
        let spec = match time {
            LATEST => OffsetSpec::Latest,
            _ => OffsetSpec::Timestamp(time),
        };
        let log = self.storage.get(&name)?;
        let is_leased = self.metadata.status.is_leased(self.io.now().monotonic);
        // On the scrape's own thread, a read would block and ignore the timeout.
        let listed = self.io.spawn("lag-lookup", async move {
            log.list_confirmed_offset(spec, Isolation::ReadUncommitted, None, None, is_leased)
                .await
        });
        let listed = self
            .io
            .timeout(METRICS_WAIT_MAX, listed)
            .await?
            .ok()?
            .ok()?;
        Some((name, (listed.offset, listed.timestamp)))
    }
}

impl Entry for Lookups {
    type Request = ListOffsetsRequest;
    /// Each entry is a request of its own.
    type Key = ();
    type Outcome = Found;

    fn key(&self) {}

    fn request(entries: Vec<Self>) -> ListOffsetsRequest {
        let partition = |(name, timestamp): &Lookup| ListOffsetsPartition {
            partition_index: name.partition,
            timestamp: *timestamp,
            ..Default::default()
        };
        let by_topic = entries
            .iter()
            .flat_map(|it| it.0.chunk_by(|a, b| a.0.topic == b.0.topic));
        let topics = by_topic.map(|lookups| ListOffsetsTopic {
            name: (*lookups[0].0.topic).into(),
            partitions: lookups.iter().map(partition).collect(),
            ..Default::default()
        });
        ListOffsetsRequest {
            // A replica's id would return the log end offset instead of the high watermark.
            replica_id: -1,
            topics: topics.collect(),
            ..Default::default()
        }
    }

    fn results(response: ListOffsetsResponse) -> BTreeMap<(), Found> {
        let mut found = Found::new();
        for topic in response.topics {
            let name: Arc<str> = topic.name.as_str().into();
            for it in topic.partitions.iter().filter(|it| it.error_code == 0) {
                let name = TopicPartition::new(Arc::clone(&name), it.partition_index);
                found.insert(name, (it.offset, it.timestamp));
            }
        }
        BTreeMap::from([((), found)])
    }
}
