//! Invariant: a broker syncs a write even if no client waits for it. This holds whenever its own
//! disk has no fault, whatever happens to the network and the other nodes.

use std::{collections::BTreeMap, time::Duration};

use ottla::{broker::Broker, storage::TopicPartition};

use super::Cluster;
use crate::{comparisons, io::SimIo};

const NAME: &str = "non_durable_log";

const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// Allows for one round of syncs. The disk's slowest operation so far is added.
const SYNC_TIMEOUT: Duration = Duration::from_secs(1);
/// A write, a journal frame, the previous sync and its own can each have a forced delay.
const FORCED_DELAYS: u32 = 4;

/// The unsynced writes of one process. Its times exclude the pauses of the process.
#[derive(Default)]
pub(super) struct Watch {
    sampled_at: u64,
    fault_changes: u64,
    /// The oldest unsynced write to each segment, and when it was first seen.
    waiting: BTreeMap<String, (u64, u64)>,
}

impl Watch {
    /// Returns the segment whose write has waited longest.
    fn sample(
        &mut self,
        now: u64,
        unsynced: impl Iterator<Item = (String, u64)>,
    ) -> Option<(&str, Duration)> {
        let with_time = |(path, write): (String, u64)| {
            let earlier = self.waiting.get(&path).filter(|it| it.0 == write);
            (path, earlier.copied().unwrap_or((write, now)))
        };
        self.waiting = unsynced.map(with_time).collect();
        self.sampled_at = now;
        let (path, (_, seen_at)) = self.waiting.iter().min_by_key(|(_, it)| it.1)?;
        Some((path, Duration::from_nanos(now - seen_at)))
    }
}

/// Call this after each poll of a task of server `id`.
pub(super) fn check(cluster: &mut Cluster, id: i32, broker: &Broker<SimIo>) -> Option<()> {
    let server = &mut cluster.servers[id as usize - 1];
    let (now, scenario) = (server.node.unpaused_time(), &cluster.scenario);
    let (watch, disk) = (&mut server.syncs, server.node.disk());
    if Duration::from_nanos(now - watch.sampled_at) < SAMPLE_INTERVAL {
        return None;
    }
    let changes = disk.fault_changes();
    let is_healthy = std::mem::replace(&mut watch.fault_changes, changes) == changes
        && disk.faults() == Default::default();
    let must_sync = |path: &str| {
        let dir = path.split('/').next()?;
        let (topic, index) = dir.rsplit_once('-')?;
        let replica = broker
            .storage
            .get(&TopicPartition::new(topic, index.parse().ok()?))?;
        Some(
            replica.is_online()
                && !scenario.defers_syncs(topic)
                && !cluster.losses.is_destroyed(dir),
        )
    };
    let unsynced = is_healthy
        .then(|| disk.unsynced_logs())
        .into_iter()
        .flatten();
    let (path, age) = watch.sample(now, unsynced.filter(|it| must_sync(&it.0) == Some(true)))?;
    let forced = scenario
        .buggify
        .as_ref()
        .map_or(Duration::ZERO, |it| it.delay_max.0);
    comparisons::count(NAME);
    if age > SYNC_TIMEOUT + disk.longest_delay() + forced * FORCED_DELAYS {
        let detail = format!("node {id} has not synced a write to {path} for {age:.1?}");
        cluster.report(NAME, id, detail);
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_ages_while_it_is_the_oldest_however_rarely_an_idle_broker_is_sampled() {
        let mut watch = Watch::default();
        let mut age_at = |millis: u64, write: Option<u64>| {
            let unsynced = write.map(|it| ("t-0/0.log".to_owned(), it));
            let oldest = watch.sample(millis * 1_000_000, unsynced.into_iter());
            oldest.map(|it| it.1.as_millis())
        };
        assert_eq!(age_at(300, Some(1)), Some(0));
        assert_eq!(age_at(600, Some(1)), Some(300));
        assert_eq!(age_at(9000, Some(1)), Some(8700));
        assert_eq!(age_at(9300, Some(2)), Some(0));
        assert_eq!(age_at(9600, None), None);
        assert_eq!(age_at(9900, Some(2)), Some(0));
    }
}
