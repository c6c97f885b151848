//! Checks the files of every partition on every disk: indexes, producer snapshots and retention.

use std::time::Duration;

use ottla_core::log::FileName;

use super::harness::Harness;
use crate::{
    check, comparisons,
    event::PartitionFiles,
    ground_truth::{self, Finding},
    server::Server,
};

const INDEX: &str = "invalid_index";
const OVERDUE: &str = "overdue_deletion";

/// A roll, a swap or a deletion in progress leaves files that do not match for a moment.
const MATCH_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest `log.retention.check.interval.ms` with which retention is checked.
const CHECK_INTERVAL_MS_MAX: i64 = 2_000;
const RETENTION_TIMEOUT: Duration = Duration::from_secs(10);

impl Harness {
    /// Even a write that no client waits for must be synced, also after a disk error.
    pub(super) async fn check_logs_are_synced(&self) {
        let unsynced = || {
            self.servers().iter().flat_map(|it| {
                it.node()
                    .disk()
                    .unsynced_logs()
                    .into_iter()
                    .map(|log| (it.node().name().clone(), log))
            })
        };
        let is_exempt = |path: &str| {
            path.rsplit('/')
                .nth(1)
                .filter(|dir| !self.is_destroyed(dir))
                .and_then(|dir| dir.rsplit_once('-'))
                .is_none_or(|(topic, index)| {
                    index.parse::<i32>().is_err() || self.scenario().defers_syncs(topic)
                })
        };
        let before = Vec::from_iter(unsynced().filter(|(_, (path, _))| !is_exempt(path)));
        let overdue = || {
            unsynced()
                .find(|it| before.contains(it))
                .map(|(node, (path, _))| {
                    (
                        "non_durable_log",
                        format!("{node} has not synced a write to {path}"),
                    )
                })
        };
        let delays = self
            .servers()
            .iter()
            .map(|it| it.node().disk().longest_delay());
        self.expect_within(MATCH_TIMEOUT + delays.max().unwrap_or_default(), overdue)
            .await;
    }

    /// The cluster must be idle.
    pub(super) async fn check_replica_files(&self) {
        ground_truth::with(|it| it.check_all_replicas());
        let now = ground_truth::with(|it| it.slowest_clock()).unwrap_or(0);
        let replicas = ground_truth::with(|it| it.replicas()).unwrap_or_default();
        for (dir, id) in replicas.into_iter().filter(|it| !self.is_destroyed(&it.0)) {
            let server = &self.servers()[id as usize - 1];
            let on_node =
                |(invariant, detail)| (invariant, format!("on {}, {detail}", server.node().name()));
            let is_valid = self
                .expect_within(MATCH_TIMEOUT, || mismatch(server, &dir).map(on_node))
                .await
                && self
                    .expect_within(RETENTION_TIMEOUT, || {
                        self.overdue_segment(server, &dir, now).map(on_node)
                    })
                    .await;
            if !is_valid {
                return;
            }
        }
    }

    fn overdue_segment(&self, server: &Server, dir: &str, now: i64) -> Option<Finding> {
        const INTERVAL: &str = "log.retention.check.interval.ms";
        let scenario = self.scenario();
        let is_frequent = scenario.cluster.config.contains_key(INTERVAL)
            && scenario
                .broker_values(INTERVAL)
                .all(|it| it.parse().is_ok_and(|it: i64| it <= CHECK_INTERVAL_MS_MAX));
        let (ms, bytes) = scenario
            .fixed_retention(dir.rsplit_once('-')?.0)
            .filter(|it| is_frequent && *it != (None, None))?;
        let (mut newest, mut rest) = (None, 0);
        server
            .node()
            .disk()
            .visit_segments(dir, 0, |segment| match newest {
                None => {
                    newest = crate::event::batches(segment)
                        .map(|it| it.0.max_timestamp)
                        .max()
                }
                Some(_) => rest += segment.len() as i64,
            });
        comparisons::count(OVERDUE);
        let age = now - newest?;
        let is_overdue = ms.is_some_and(|it| age - CHECK_INTERVAL_MS_MAX > it)
            || bytes.is_some_and(|it| rest > it);
        is_overdue.then(|| {
            (
                OVERDUE,
                format!("the first segment of {dir} is {age} ms old, and {rest} bytes follow it"),
            )
        })
    }
}

fn mismatch(server: &Server, dir: &str) -> Option<Finding> {
    let files = server.node().disk().dir_contents(dir);
    let stored = PartitionFiles::parse(files.iter().map(|(name, bytes)| (&**name, &**bytes)));
    comparisons::add(INDEX, stored.segments.len());
    if let Some(error) = check::index_errors(dir, &stored).next() {
        return Some((INDEX, error));
    }
    files
        .iter()
        .find_map(|(name, bytes)| match FileName::parse(name)? {
            (FileName::ProducerSnapshot(offset), None) if offset > stored.end => Some((
                "invalid_producer_snapshot",
                format!("{name} of {dir} is above the log end offset {}", stored.end),
            )),
            (FileName::ProducerSnapshot(offset), None) => {
                ground_truth::with(|it| it.check_snapshot(dir, offset, bytes))?
            }
            _ => None,
        })
}
