//! Replication: sends the pending requests of this broker's partitions
//! ([`crate::storage::ReplicaOutbox`]) and delivers the responses.
//!
//! There is one [`fetcher`] for each leader. [`isr`] sends ISR changes to the controller, and
//! [`dir_assignments`] reports log directories and offline replicas. None of these makes decisions:
//! a request stays pending until its response arrives or the partition replaces it.

mod dir_assignments;
mod fetch_queue;
mod fetch_size;
mod fetcher;
mod isr;
mod message;
mod recovery_election;
mod settings;
mod snapshot;
mod unpersisted_metadata;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use ottla_core::{
    metadata::throttles::{self, Side},
    partition::TopicPartition,
    replication::Throttle,
};
use ottla_io::Io;
use ottla_wire::Str;

use self::{fetcher::Fetcher, isr::IsrChanges};
pub(crate) use self::{message::metadata_fetch, settings::FetchSettings};
use crate::{
    metadata::{ClusterSettings, METADATA_PARTITION_DIR, Metadata},
    storage::Storage,
};

/// The node that a partition is fetched from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    /// A broker, for topic partitions.
    Broker(i32),
    /// A controller, for the metadata log.
    Controller(i32),
}

/// The state that the replication tasks share.
struct Shared<I: Io> {
    io: I,
    storage: Storage<I>,
    metadata: Metadata<I>,
    /// `inter.broker.listener.name`.
    listener: Str,
    fetching: FetchSettings,
    /// Enforces `follower.replication.throttled.rate`.
    throttle: Mutex<Throttle>,
}

impl<I: Io> Shared<I> {
    /// Calls `act` with the follower throttle and its rate, if the partition is throttled.
    fn throttled<T>(
        &self,
        name: &TopicPartition,
        act: impl FnOnce(&mut Throttle, u64) -> T,
    ) -> Option<T> {
        let me = self.metadata.node_id();
        let rate = throttles::rate(&self.metadata.image(), Side::Follower, me, me, name)?;
        let mut throttle = self.throttle.lock().unwrap_or_else(PoisonError::into_inner);
        Some(act(&mut throttle, rate))
    }

    /// How long a throttled partition must wait before its next fetch.
    fn throttle_delay(&self, name: &TopicPartition) -> Option<Duration> {
        let now = self.io.now().monotonic;
        let wait = self.throttled(name, |throttle, rate| throttle.wait(now, rate));
        wait.filter(|wait| !wait.is_zero())
    }
}

/// Spawns the replication task, which runs until the storage is closed.
pub(crate) fn start<I: Io>(
    io: &I,
    storage: Storage<I>,
    metadata: Metadata<I>,
    cluster: &ClusterSettings,
) {
    let shared = Arc::new(Shared {
        io: io.clone(),
        storage,
        metadata,
        listener: cluster.inter_broker_listener.clone(),
        fetching: cluster.fetching,
        throttle: Mutex::default(),
    });
    io.spawn_detached("replication", Box::pin(run(shared)));
}

async fn run<I: Io>(shared: Arc<Shared<I>>) {
    let isr = IsrChanges::start(&shared);
    let mut fetchers: BTreeMap<Source, Arc<Fetcher<I>>> = BTreeMap::new();
    let mut sources: BTreeMap<TopicPartition, Source> = BTreeMap::new();
    let outbox = Arc::clone(shared.storage.outbox());
    if shared.metadata.quorum().is_some() {
        let reporter = Box::pin(dir_assignments::run(Arc::clone(&shared)));
        shared.io.spawn_detached("dir-assignments", reporter);
    }
    while let Some(new) = outbox.copying.next().await {
        for name in new {
            let pending = shared
                .storage
                .get(&name)
                .map(|partition| partition.pending_requests());
            let pending = pending.unwrap_or_default();
            if let Some(change) = pending.isr {
                isr.add(name.clone(), change);
            }
            let source = pending.fetch.map(|fetch| match is_metadata(&name) {
                true => Source::Controller(fetch.leader),
                false => Source::Broker(fetch.leader),
            });
            if let Some(before) = sources
                .remove(&name)
                .filter(|before| Some(*before) != source)
                && let Some(fetcher) = fetchers.get(&before)
            {
                fetcher.forget(&name);
            }
            if let (Some(source), Some(fetch)) = (source, pending.fetch) {
                let new = || Fetcher::start(&shared, source);
                let fetcher = fetchers.entry(source).or_insert_with(new);
                fetcher.add(name.clone(), fetch);
                sources.insert(name, source);
            }
        }
    }
    fetchers.values().for_each(|fetcher| fetcher.stop());
    isr.stop();
}

fn is_metadata(name: &TopicPartition) -> bool {
    METADATA_PARTITION_DIR.starts_with(&*name.topic)
}
