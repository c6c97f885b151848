//! Measures partitions for the metrics. It uses the times that their machines are stepped with, and
//! reads no clock of its own.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use ottla_core::{
    log::{Effect, FileName},
    partition::{Acks, Answer, EffectId, Input, Offsets, Partition, TransactionInput},
    time::Instant,
};
use ottla_io::Io;
use ottla_wire::records::batches_in;

use super::{PartitionHandle, Shared, Storage, TopicPartition, hosted_partition::HostedPartition};
use crate::histogram::Latencies;

/// The syncs that a leader remembers while their records wait for followers. Later appends then
/// count as waiting for the sync.
const UNREPLICATED_SYNCS_MAX: usize = 1024;

/// The latencies of all partitions of a node.
#[derive(Debug, Default)]
pub(crate) struct StorageLatencies {
    /// From a partition's request for a sync of its log to the completion.
    pub(crate) sync: Latencies,
    /// From a produced acks=all batch's append until it is durable on this node.
    pub(crate) produce_sync: Latencies,
    /// From then until the ISR has it.
    pub(crate) produce_replicas: Latencies,
}

/// What clients have produced to and fetched from one topic on this node.
#[derive(Debug, Default)]
pub(crate) struct TopicTraffic {
    pub(crate) produced_bytes: AtomicU64,
    pub(crate) produced_records: AtomicU64,
    pub(crate) fetched_bytes: AtomicU64,
    pub(crate) fetched_records: AtomicU64,
}

/// A produced batch that waits for its acknowledgement.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingProduce {
    started: Instant,
    bytes: usize,
    acks: Acks,
}

/// The measuring state of one partition. The default records nowhere.
#[derive(Debug, Default)]
pub(super) struct Meter {
    latencies: Option<Arc<StorageLatencies>>,
    traffic: Option<Arc<TopicTraffic>>,
    sync_started: Option<(EffectId, Instant)>,
    /// The pending produces with acks=all.
    awaiting_commit: usize,
    /// Durable end offsets above the high watermark, each with the time when it was reached.
    unreplicated: VecDeque<(i64, Instant)>,
}

impl Meter {
    /// Returns what [`Meter::on_reply`] needs, if the input is a produced batch.
    pub(super) fn on_request(&mut self, now: Instant, input: &Input) -> Option<PendingProduce> {
        let (batch, acks) = match input {
            Input::Produce { batch, acks, .. } => (batch, *acks),
            Input::Transaction(input) => match &**input {
                TransactionInput::Produce { batch, acks, .. } => (batch, *acks),
                _ => return None,
            },
            _ => return None,
        };
        self.awaiting_commit += usize::from(acks == Acks::All);
        Some(PendingProduce {
            started: now,
            bytes: batch.bytes().len(),
            acks,
        })
    }

    pub(super) fn on_reply(&mut self, now: Instant, produce: PendingProduce, answer: &Answer) {
        if let Answer::Appended(Ok(appended)) = answer
            && !appended.duplicate
            && let (Some(latencies), Some(traffic)) = (&self.latencies, &self.traffic)
        {
            let records = appended.last_offset - appended.base_offset + 1;
            traffic.produced_records.fetch_add(records as u64, Relaxed);
            traffic
                .produced_bytes
                .fetch_add(produce.bytes as u64, Relaxed);
            if produce.acks == Acks::All {
                let is_earlier = |(end, _): &mut (i64, _)| *end <= appended.last_offset;
                while self.unreplicated.pop_front_if(is_earlier).is_some() {}
                let durable = self.unreplicated.front().map_or(now, |(_, at)| *at);
                latencies
                    .produce_sync
                    .observe(durable.since(produce.started));
                latencies.produce_replicas.observe(now.since(durable));
            }
        }
        self.awaiting_commit -= usize::from(produce.acks == Acks::All);
        if self.awaiting_commit == 0 {
            self.unreplicated.clear();
        }
    }

    pub(super) fn on_effect(&mut self, now: Instant, id: EffectId, effect: &Effect) {
        if matches!(effect, Effect::Sync(FileName::Log(_))) {
            self.sync_started.get_or_insert((id, now));
        }
    }

    /// Call this before the step. Returns whether the input may advance the durable end offset.
    pub(super) fn on_input(&mut self, now: Instant, input: &Input) -> bool {
        match input {
            Input::Synced { through } => {
                let completed = self.sync_started.take_if(|(id, _)| *id <= *through);
                if let Some(((_, started), latencies)) = completed.zip(self.latencies.as_ref()) {
                    latencies.sync.observe(now.since(started));
                }
                true
            }
            Input::Changed { .. } => true,
            Input::ChangeFailed { .. } => {
                self.on_syncs_dropped();
                false
            }
            _ => false,
        }
    }

    pub(super) fn on_syncs_dropped(&mut self) {
        self.sync_started = None;
    }

    /// Call this after a step for which [`Meter::on_input`] returned true.
    pub(super) fn on_disk_progress(&mut self, now: Instant, partition: &Partition) {
        if self.awaiting_commit == 0 || self.unreplicated.len() >= UNREPLICATED_SYNCS_MAX {
            return;
        }
        let known = self.unreplicated.back().map_or(0, |(end, _)| *end);
        let durable = partition.durable_end();
        if durable > known.max(partition.replication().high_watermark()) {
            self.unreplicated.push_back((durable, now));
        }
    }
}

impl<I: Io> Shared<I> {
    /// Connects a new partition to the node's latencies, and to the counters of its topic.
    pub(super) fn attach_meter(&self, hosted: &HostedPartition<I>) {
        let first = TopicPartition::new(Arc::clone(&hosted.name.topic), i32::MIN);
        let traffic = (self.partitions().range(first..).next())
            .filter(|(name, it)| name.topic == hosted.name.topic && it.hosted.topic == hosted.topic)
            .and_then(|(_, it)| it.hosted.traffic.get().cloned());
        let traffic = hosted.traffic.get_or_init(|| traffic.unwrap_or_default());
        let meter = &mut hosted.state().meter;
        meter.traffic = Some(Arc::clone(traffic));
        meter.latencies = Some(Arc::clone(&self.latencies));
    }
}

impl<I: Io> Storage<I> {
    pub(crate) fn latencies(&self) -> &StorageLatencies {
        &self.shared.latencies
    }
}

/// One log, as metrics report it. The offsets and sizes are zero while it is not open.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogStatus {
    pub(crate) offsets: Offsets,
    /// The log start offset across both tiers, where that is known.
    pub(crate) earliest_offset: Option<i64>,
    pub(crate) bytes: u64,
    /// See [`PartitionHandle::lag`].
    pub(crate) lag: i64,
    pub(crate) min_insync_replicas: usize,
    pub(crate) is_online: bool,
}

impl<I: Io> PartitionHandle<I> {
    pub(crate) fn log_status(&self) -> LogStatus {
        let state = self.hosted.state();
        let partition = state.partition();
        LogStatus {
            offsets: partition.map(Partition::offsets).unwrap_or_default(),
            earliest_offset: partition.and_then(Partition::earliest_offset),
            bytes: partition.map_or(0, |it| it.log().size()),
            lag: partition.map_or(0, Partition::lag),
            min_insync_replicas: state.replica.config().min_insync_replicas,
            is_online: partition.is_some_and(Partition::is_online),
        }
    }

    /// The counters of the partition's topic.
    pub(crate) fn traffic(&self) -> Option<&Arc<TopicTraffic>> {
        self.hosted.traffic.get()
    }

    /// Counts record batches that are sent to a consumer.
    pub(crate) fn count_fetched(&self, records: &[u8]) {
        let batches = batches_in(records).map_while(Result::ok);
        let data = batches.filter(|it| !it.header().attributes.is_control());
        let count = data.map(|it| it.header().records_count.max(0) as u64).sum();
        self.add_fetched(count, records.len());
    }

    pub(super) fn add_fetched(&self, records: u64, bytes: usize) {
        if let Some(traffic) = self.traffic().filter(|_| bytes > 0) {
            traffic.fetched_records.fetch_add(records, Relaxed);
            traffic.fetched_bytes.fetch_add(bytes as u64, Relaxed);
        }
    }
}
