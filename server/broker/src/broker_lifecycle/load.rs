//! Measures this broker's load for the balancer, while the metadata says that it is on.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, atomic::Ordering::Relaxed},
};

use ottla_balancer::{Directory, Notes, PartitionSample, Sampler, TopicSample};
use ottla_io::{Disk, Io, lock};
use ottla_wire::{RawTaggedField, Uuid};

use crate::{metadata::MetadataCache, storage::Storage};

#[derive(Default)]
pub(super) struct LoadReporter(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    sampler: Sampler,
    is_sampling: bool,
    report: Option<RawTaggedField>,
}

impl LoadReporter {
    /// The report that is ready for this heartbeat, if any. The next sample is taken by another
    /// task, so that a slow disk never delays a heartbeat.
    pub(super) fn field<I: Io>(
        &self,
        io: &I,
        cache: &Arc<MetadataCache>,
        storage: &Storage<I>,
    ) -> Option<RawTaggedField> {
        let interval = Notes::of(&cache.image()).interval;
        let mut state = lock(&self.0);
        let Some(interval) = interval else {
            (state.sampler, state.report) = (Sampler::default(), None);
            return None;
        };
        if !state.is_sampling && state.sampler.is_due(io.now().monotonic, interval) {
            state.is_sampling = true;
            let (shared, cache) = (Arc::clone(&self.0), Arc::clone(cache));
            let task = sample(io.clone(), cache, storage.clone(), shared);
            io.spawn_detached("load-sample", Box::pin(task));
        }
        state.report.take()
    }
}

async fn sample<I: Io>(
    io: I,
    cache: Arc<MetadataCache>,
    storage: Storage<I>,
    shared: Arc<Mutex<State>>,
) {
    let mut directories = Vec::new();
    for view in storage.directories() {
        if cache.settings().log_dirs.contains(&view.path)
            && !view.has_failed()
            && let Ok(usable_bytes) = io.disk().free_space(&view.path).await
            && let Ok(total_bytes) = io.disk().total_space(&view.path).await
        {
            directories.push(Directory {
                id: view.id,
                is_cordoned: view.is_cordoned,
                total_bytes,
                usable_bytes,
            });
        }
    }
    let topics = led_partitions(&cache, &storage);
    let mut state = lock(&shared);
    let now = io.now().monotonic;
    let report = state.sampler.on_sample(now, directories, topics);
    (state.report, state.is_sampling) = (report.map(|it| it.field()), false);
}

fn led_partitions<I: Io>(
    cache: &MetadataCache,
    storage: &Storage<I>,
) -> BTreeMap<Uuid, TopicSample> {
    let mut topics: BTreeMap<Uuid, TopicSample> = BTreeMap::new();
    for log in storage.iter() {
        let (id, index) = (log.topic_id(), log.name().partition);
        let leader = cache.image().partition_by_id(id, index).map(|it| it.leader);
        if leader != Some(cache.node_id()) {
            continue;
        }
        let status = log.log_status();
        let Some(traffic) = log.traffic().filter(|_| status.is_online) else {
            continue;
        };
        let topic = topics.entry(id).or_default();
        topic.produced_bytes = traffic.produced_bytes.load(Relaxed);
        topic.fetched_bytes = traffic.fetched_bytes.load(Relaxed);
        let sample = PartitionSample {
            leader_epoch: status.offsets.leader_epoch,
            log_end: status.offsets.log_end,
            bytes: status.bytes,
        };
        topic.partitions.insert(index.cast_unsigned(), sample);
    }
    topics
}
