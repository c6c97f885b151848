//! Checks the files of every partition on every disk: indexes, producer snapshots and retention.

use std::{collections::BTreeMap, time::Duration};

use ottla::quorum::METADATA_PARTITION_DIR;
use ottla_core::log::{FileName, index::txn};

use super::{harness::Harness, retention::RETENTION_TIMEOUT};
use crate::{
    check, comparisons,
    event::{Aborts, PartitionFiles, batches},
    ground_truth::{self, Finding},
    server::Server,
};

const INDEX: &str = "invalid_index";

/// A roll, a swap or a deletion in progress leaves files that do not match for a moment.
const MATCH_TIMEOUT: Duration = Duration::from_secs(1);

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
        let slowest = |id| ground_truth::with(|it| it.slowest_clock(id)).unwrap_or(0);
        let times = Vec::from_iter((1..).take(self.servers().len()).map(slowest));
        let replicas = ground_truth::with(|it| it.replicas()).unwrap_or_default();
        let running = (1..).zip(self.servers()).filter(|it| it.1.is_ready());
        let metadata_logs = running.map(|(id, _)| (METADATA_PARTITION_DIR.to_owned(), id));
        let all = Vec::from_iter(replicas.into_iter().chain(metadata_logs));
        for (dir, id) in all.into_iter().filter(|it| !self.is_destroyed(&it.0)) {
            let (server, now) = (&self.servers()[id as usize - 1], times[id as usize - 1]);
            let on_node =
                |(invariant, detail)| (invariant, format!("on {}, {detail}", server.node().name()));
            let is_valid = self
                .expect_within(MATCH_TIMEOUT, || mismatch((id, server), &dir).map(on_node))
                .await
                && self
                    .expect_within(RETENTION_TIMEOUT, || {
                        self.overdue_segment(id, &dir, now).map(on_node)
                    })
                    .await;
            if !is_valid {
                return;
            }
        }
    }
}

fn mismatch((id, server): (i32, &Server), dir: &str) -> Option<Finding> {
    let files = server.node().disk().dir_contents(dir);
    let stored = PartitionFiles::parse(files.iter().map(|(name, bytes)| (&**name, &**bytes)));
    comparisons::add(INDEX, stored.segments.len());
    if let Some(error) = check::index_errors(dir, &stored).next() {
        return Some((INDEX, error));
    }
    let (topic, index) = dir.rsplit_once('-')?;
    if let Some(Some(offsets)) =
        ground_truth::with(|it| it.offsets_on(id, topic, index.parse().ok()?))
        && let Err(error) = check_transaction_indexes(&files, offsets.log_start)
    {
        return Some((INDEX, format!("the transaction index of {dir} {error}")));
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

/// A follower's index is otherwise unused until it leads.
fn check_transaction_indexes(
    files: &BTreeMap<String, Vec<u8>>,
    log_start: i64,
) -> Result<(), String> {
    let (mut aborts, mut index) = (Aborts::default(), Vec::new());
    for (name, bytes) in files {
        match FileName::parse(name) {
            Some((FileName::Log(_), None)) => {
                batches(bytes).for_each(|(header, batch)| aborts.push(&header, batch));
            }
            Some((FileName::TxnIndex(_), None)) => {
                index.extend(txn::decode_all(bytes).map_err(|it| format!("is invalid: {it}"))?);
            }
            _ => {}
        }
    }
    aborts.check_index(&index, log_start..i64::MAX)
}
