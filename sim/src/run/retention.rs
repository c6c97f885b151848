//! Checks that retention has caught up on an idle cluster, on every replica and in the store.

use std::time::Duration;

use ottla_core::log::remote::{Manifest, RemoteSegment};

use super::harness::Harness;
use crate::{
    comparisons,
    event::batches,
    ground_truth::{self, Finding},
    scenario::Limits,
    server::Server,
};

const OVERDUE: &str = "overdue_deletion";

/// The longest interval of the broker's checks with which retention is checked.
const CHECK_INTERVAL_MS_MAX: i64 = 2_000;
pub(super) const RETENTION_TIMEOUT: Duration = Duration::from_secs(10);

/// The first segment of a log or of a manifest.
#[derive(Clone, Copy, Debug)]
struct Oldest {
    newest_timestamp: i64,
    end: i64,
    /// The size of the later segments.
    rest: i64,
}

impl Oldest {
    fn on_disk(server: &Server, dir: &str) -> Option<Self> {
        let mut oldest = None::<Self>;
        server
            .node()
            .disk()
            .visit_segments(dir, 0, |segment| match &mut oldest {
                Some(oldest) => oldest.rest += segment.len() as i64,
                None => {
                    let ends = batches(segment).map(|it| (it.0.max_timestamp, it.0.next_offset()));
                    let ends = ends.reduce(|one, next| (one.0.max(next.0), next.1));
                    oldest = ends.map(|(newest_timestamp, end)| Self {
                        newest_timestamp,
                        end,
                        rest: 0,
                    });
                }
            });
        oldest
    }

    fn in_store(manifest: &Manifest) -> Option<Self> {
        let (first, later) = manifest.segments().split_first()?;
        Some(Self {
            newest_timestamp: first.max_timestamp(),
            end: first.offsets().end,
            rest: later
                .iter()
                .map(RemoteSegment::size)
                .sum::<u64>()
                .cast_signed(),
        })
    }

    /// Describes the segment if it exceeds a limit.
    fn check(self, (ms, bytes): Limits, now: i64) -> Option<String> {
        comparisons::add(OVERDUE, ms.or(bytes).is_some().into());
        let (age, rest) = (now - self.newest_timestamp, self.rest);
        let is_overdue = self.exceeds((ms, bytes), now - CHECK_INTERVAL_MS_MAX);
        is_overdue.then(|| format!("is {age} ms old, and {rest} bytes follow it"))
    }

    fn exceeds(self, (ms, bytes): Limits, now: i64) -> bool {
        ms.is_some_and(|it| now - self.newest_timestamp > it)
            || bytes.is_some_and(|it| self.rest > it)
    }
}

impl Harness {
    /// Whether a single node has a segment that exceeds its topic's retention.
    pub(super) fn has_expired_segment(&self) -> bool {
        let (scenario, server) = (self.scenario(), &self.servers()[0]);
        let now = server.node().wall().at(self.world().clock().now());
        scenario.topics.iter().any(|topic| {
            (0..topic.partitions)
                .filter_map(|index| Oldest::on_disk(server, &format!("{}-{index}", topic.name)))
                .any(|it| it.exceeds(scenario.retention(topic), now))
        })
    }

    /// A segment of the replica of broker `id` that should have been deleted by `now`.
    pub(super) fn overdue_segment(&self, id: i32, dir: &str, now: i64) -> Option<Finding> {
        let scenario = self.scenario();
        let topic = scenario.topic(dir.rsplit_once('-')?.0)?;
        let total = scenario.fixed_retention(&topic.name)?;
        let report = |kind, detail| (OVERDUE, format!("the first {kind} of {dir} {detail}"));
        if !self.is_frequent("log.retention.check.interval.ms") {
            return None;
        }
        let local = Oldest::on_disk(&self.servers()[id as usize - 1], dir);
        if !topic.is_tiered() {
            return Some(report("segment", local?.check(total, now)?));
        }
        let tier = ground_truth::with(|it| it.tier(dir))?
            .filter(|_| self.is_frequent("remote.log.manager.task.interval.ms"))?;
        if id != tier.leader {
            // A follower deletes only what its leader has deleted.
            let stale = local.filter(|it| it.rest > 0 && it.end <= tier.local_start)?;
            let detail = format!(
                "ends at offset {}, but the leader's starts at {}",
                stale.end, tier.local_start
            );
            return Some(report("local segment", detail));
        }
        let manifest = tier.manifest?;
        if let Some(detail) = Oldest::in_store(&manifest).and_then(|it| it.check(total, now)) {
            return Some(report("remote segment", detail));
        }
        // The records after the last producer snapshot must stay local.
        let restart = manifest
            .segments()
            .iter()
            .rfind(|it| !it.snapshot_range().is_empty())?;
        let uploaded = local.filter(|it| it.end <= restart.offsets().end)?;
        Some(report(
            "local segment",
            uploaded.check(scenario.local_retention(topic), now)?,
        ))
    }

    /// Whether the brokers always have this interval, and it is short.
    fn is_frequent(&self, key: &str) -> bool {
        let scenario = self.scenario();
        scenario.cluster.config.contains_key(key)
            && scenario
                .broker_values(key)
                .all(|it| it.parse().is_ok_and(|it: i64| it <= CHECK_INTERVAL_MS_MAX))
    }
}
