//! Judges each deletion by the log and the clock of the broker that made it.

use std::{
    collections::BTreeSet,
    ops::{Range, RangeInclusive},
    time::Duration,
};

use ottla_core::log::remote::PartitionKey;
use ottla_wire::records::BatchHeader;

use super::{Cluster, GroundTruth, Handle, Model, losses::topic_of};
use crate::{
    comparisons,
    event::{NodeId, Visibility},
};

const EARLY: &str = "early_deletion";

/// The default of `log.message.timestamp.after.max.ms`.
const TIMESTAMP_AFTER_MAX_MS: i64 = 3_600_000;

/// The extremes of one or more wall clocks, as offsets from virtual time in milliseconds. Nodes
/// exchange their times and ignore jumps, so any of these readings can expire a record later.
#[derive(Default)]
pub(super) struct Clocks(Option<(i64, i64)>);

impl Clocks {
    pub(super) fn observe(&mut self, now: u64, wall: i64) {
        let offset = wall - millis(now);
        let (least, most) = self.0.get_or_insert((offset, offset));
        (*least, *most) = (offset.min(*least), offset.max(*most));
    }

    /// How far these clocks can be ahead of `other`, in nanoseconds.
    pub(super) fn lead_over(&self, other: &Self) -> u64 {
        let lead = self
            .0
            .zip(other.0)
            .map_or(0, |(own, other)| own.1 - other.0);
        lead.max(0).cast_unsigned().saturating_mul(1_000_000)
    }

    fn at(&self, now: u64) -> RangeInclusive<i64> {
        let (least, most) = self.0.unwrap_or_default();
        // Both terms are rounded.
        millis(now) + least - 1..=millis(now) + most + 1
    }
}

fn millis(nanos: u64) -> i64 {
    (nanos / 1_000_000).cast_signed()
}

impl GroundTruth {
    /// How much earlier the servers' clocks can end a timeout that one has stored for another.
    pub(crate) fn clock_spread(&self) -> Duration {
        Duration::from_nanos(self.cluster.clocks.lead_over(&self.cluster.clocks))
    }

    /// Whether a transactional id can expire in this idle time, which a wall clock measures.
    pub(crate) fn may_expire_id(&self, idle: Duration) -> bool {
        let measured = (idle + self.clock_spread()).as_millis();
        let scenario = &self.cluster.scenario;
        let mut limits = scenario.broker_values("transactional.id.expiration.ms");
        limits.any(|it| it.parse().is_ok_and(|limit: u128| measured >= limit))
    }

    /// How far a wall clock that reads `wall` is ahead of virtual time, in milliseconds.
    pub(crate) fn clock_offset(&self, wall: i64) -> i64 {
        wall - millis(self.cluster.clock.now())
    }

    /// Whether a broker may reject a timestamp from a clock with this offset, as too far ahead.
    pub(crate) fn is_too_far_ahead(&self, offset: i64) -> bool {
        let scenario = &self.cluster.scenario;
        let limits = scenario.broker_values("log.message.timestamp.after.max.ms");
        let limit = limits.filter_map(|it| it.parse().ok()).min();
        offset - self.cluster.clocks.at(0).start() > limit.unwrap_or(TIMESTAMP_AFTER_MAX_MS)
    }

    /// A client is about to send DeleteRecords for the partition in `dir`.
    pub(crate) fn on_deletion_request(&mut self, dir: String, before: i64) {
        let highest = self.cluster.deletions.entry(dir).or_default();
        *highest = before.max(*highest);
    }

    /// The earliest time that broker `id` may use for expiry: its own, or the median that the
    /// active controller computes from its own and the brokers'.
    pub(crate) fn slowest_clock(&self, id: i32) -> i64 {
        let cluster = &self.cluster;
        let slowest = |id: i32| Some(*cluster.server(id)?.clock.at(cluster.clock.now()).start());
        let brokers = (1..).take(cluster.scenario.cluster.brokers as usize);
        let ids = BTreeSet::from_iter(brokers.chain([self.controller.1]));
        let mut times = Vec::from_iter(ids.into_iter().filter_map(slowest));
        times.sort_unstable();
        let median = times.get(times.len().saturating_sub(1) / 2).copied();
        median.min(slowest(id)).unwrap_or(0)
    }

    /// Checks the offsets that a manifest from `writer` has dropped.
    pub(super) fn check_remote_deletion(
        &mut self,
        key: PartitionKey,
        dropped: Range<i64>,
        writer: NodeId,
    ) -> Option<()> {
        let (dir, id) = (&self.partitions.get(&key)?.0, self.cluster.id_of(writer)?);
        let log = self.committed_log(dir, 0)?;
        let size = log
            .within(dropped.end..log.end)
            .iter()
            .map(BatchHeader::size)
            .sum::<usize>();
        let deleted = Vec::from_iter(log.within(dropped).iter().map(newest_record));
        check_deletion(&mut self.cluster, (id, dir), &deleted, size as i64)
    }
}

/// An offset and its timestamp.
type Deleted = (i64, i64);

fn newest_record(batch: &BatchHeader) -> Deleted {
    (batch.last_offset(), batch.max_timestamp)
}

/// Checks the first replica that deletes these batches. Followers then adopt its log start offset.
pub(super) fn check_local_deletion(
    cluster: &mut Cluster,
    (id, handle): (i32, &Handle),
    batches: &[BatchHeader],
    model: Option<&Model>,
) -> Option<()> {
    let topic = cluster
        .scenario
        .topic(&handle.name().topic)
        .filter(|it| !it.is_tiered())?;
    let limits = cluster.scenario.fixed_retention(&topic.name)?;
    let deleted = match model.filter(|_| topic.is_compacted() && limits != (None, None)) {
        // The size may account for all segments but the last, and compaction may have emptied that.
        Some(_) if limits.0.and(limits.1).is_some() => return None,
        // A record that the cleaner may have removed does not keep its segment.
        Some(Model { log, .. }) => {
            let offsets = batches.first()?.base_offset..batches.last()?.next_offset();
            let live = log.records.range(offsets).filter(|(offset, it)| {
                it.visibility == Visibility::Visible
                    && it.record.value.is_some()
                    && !log.is_superseded(**offset)
            });
            Vec::from_iter(live.map(|(offset, it)| (*offset, it.record.timestamp)))
        }
        None => Vec::from_iter(batches.iter().map(newest_record)),
    };
    let (dir, size) = (handle.name().to_string(), handle.size()?.cast_signed());
    check_deletion(cluster, (id, &dir), &deleted, size)
}

/// A leader must not hide the records that only the store has, even before it reads the manifest.
pub(super) fn check_earliest_offset(
    cluster: &mut Cluster,
    (id, handle): (i32, &Handle),
    remote_start: i64,
) -> Option<()> {
    let earliest = handle.earliest_offset().filter(|it| *it > remote_start)?;
    // Only a leader has a maximal ISR.
    handle.maximal_isr()?;
    cluster.scenario.fixed_retention(&handle.name().topic)?;
    let dir = handle.name().to_string();
    if cluster.losses.is_mishandled(&dir, id) || cluster.deletions.get(&dir) >= Some(&earliest) {
        return None;
    }
    let detail = format!(
        "broker {id} starts {dir} at offset {earliest}, but the remote log starts at {remote_start}"
    );
    cluster.report(EARLY, id, detail);
    Some(())
}

/// Broker `id` has deleted these records, which leaves `size` bytes.
fn check_deletion(
    cluster: &mut Cluster,
    (id, dir): (i32, &str),
    deleted: &[Deleted],
    size: i64,
) -> Option<()> {
    let (ms, bytes) = cluster.scenario.fixed_retention(topic_of(dir))?;
    let server = cluster
        .server(id)
        .filter(|_| !cluster.losses.is_mishandled(dir, id))?;
    let requested = cluster.deletions.get(dir);
    let deleted = &deleted[deleted.partition_point(|it| Some(&it.0) < requested)..];
    // With both limits, the size may account for all segments but the last.
    let by_age = deleted
        .iter()
        .rev()
        .take(if bytes.is_some() { 1 } else { usize::MAX });
    let age = server.clock.at(cluster.clock.now()).end() - by_age.map(|it| it.1).max()?;
    comparisons::count(EARLY);
    if ms.is_none_or(|it| age < it) && bytes.is_none_or(|it| size < it) {
        let (last, ms, bytes) = (deleted.last()?.0, ms.unwrap_or(-1), bytes.unwrap_or(-1));
        let detail = format!(
            "broker {id} has deleted {dir} up to offset {last}, at an age of {age} ms and with {size} bytes left; retention.ms is {ms} and retention.bytes {bytes}"
        );
        cluster.report(EARLY, id, detail);
    }
    Some(())
}
