//! Judges each deletion by the log and the clock of the broker that made it.

use std::{ops::RangeInclusive, time::Duration};

use ottla_wire::records::BatchHeader;

use super::{Cluster, GroundTruth, Handle};
use crate::comparisons;

const EARLY: &str = "early_deletion";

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

    /// The greatest difference between two readings, in nanoseconds.
    pub(super) fn spread(&self) -> u64 {
        self.0.map_or(0, |(least, most)| {
            most.abs_diff(least).saturating_mul(1_000_000)
        })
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
        Duration::from_nanos(self.cluster.clocks.spread())
    }

    /// A client is about to send DeleteRecords for the partition in `dir`.
    pub(crate) fn on_deletion_request(&mut self, dir: String, before: i64) {
        let highest = self.cluster.deletions.entry(dir).or_default();
        *highest = before.max(*highest);
    }

    /// The earliest time that any server may use for expiry.
    pub(crate) fn slowest_clock(&self) -> i64 {
        *self.cluster.clocks.at(self.cluster.clock.now()).start()
    }
}

/// Checks the first replica that deletes these batches. Followers then adopt its log start offset.
pub(super) fn check_deletion(
    cluster: &mut Cluster,
    (id, handle): (i32, &Handle),
    deleted: &[BatchHeader],
) -> Option<()> {
    let (ms, bytes) = cluster.scenario.fixed_retention(&handle.name().topic)?;
    if cluster.server(id)?.was_mishandled {
        return None;
    }
    let asked = cluster.deletions.get(&handle.name().to_string());
    let deleted = &deleted[deleted.partition_point(|it| Some(&it.last_offset()) < asked)..];
    // With both limits, the size may account for all segments but the last.
    let by_age = deleted
        .iter()
        .rev()
        .take(if bytes.is_some() { 1 } else { usize::MAX });
    let age = cluster.server(id)?.clock.at(cluster.clock.now()).end()
        - by_age.map(|it| it.max_timestamp).max()?;
    let (size, last) = (handle.size()?.cast_signed(), deleted.last()?.last_offset());
    comparisons::count(EARLY);
    if ms.is_none_or(|it| age < it) && bytes.is_none_or(|it| size < it) {
        let (name, ms, bytes) = (handle.name(), ms.unwrap_or(-1), bytes.unwrap_or(-1));
        let detail = format!(
            "broker {id} has deleted {name} up to offset {last}, at an age of {age} ms and with {size} bytes left; retention.ms is {ms} and retention.bytes {bytes}"
        );
        cluster.report(EARLY, id, detail);
    }
    Some(())
}
