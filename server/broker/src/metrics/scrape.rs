//! A complete scrape, with the metrics that wait for disks and for other brokers.

use std::{fmt, path::PathBuf, sync::Arc};

use futures_util::future::{join, join_all};
use ottla_core::limits::METRICS_WAIT_MAX;
use ottla_io::{Disk, Io};
use tokio::sync::Mutex;

use super::{Exposition, Metrics, exposition::labels, groups, lag::LagTracker};
use crate::{
    coordinator::Groups,
    metadata::Metadata,
    storage::{Storage, StorageSettings},
};

/// Does no work between scrapes.
pub(crate) struct Scraper<I: Io> {
    io: I,
    groups: Groups<I>,
    directories: Vec<PathBuf>,
    /// Concurrent scrapes wait for this lock, which bounds their threads.
    lag: Arc<Mutex<LagTracker<I>>>,
}

impl<I: Io> Scraper<I> {
    pub(crate) fn new(
        io: &I,
        (storage, settings): (&Storage<I>, &StorageSettings),
        metadata: &Metadata<I>,
        groups: &Groups<I>,
    ) -> Self {
        let mut directories = settings.log_dirs.clone();
        directories.push(metadata.cache.settings().metadata_log_dir.clone());
        directories.sort();
        directories.dedup();
        Self {
            io: io.clone(),
            groups: groups.clone(),
            directories,
            lag: Arc::new(Mutex::new(LagTracker::new(io, storage, metadata))),
        }
    }

    /// Runs on threads of its own, because it computes for too long for a connection's thread.
    pub(crate) async fn scrape(&self, metrics: &Metrics) -> Result<Exposition, fmt::Error> {
        let mut lag = Arc::clone(&self.lag).lock_owned().await;
        let (io, groups, metrics) = (self.io.clone(), self.groups.clone(), metrics.clone());
        let collected = self.io.spawn_disk_task("scrape", async move {
            let local = io.spawn_compute("scrape-local", move || metrics.exposition());
            let mut of_groups = Exposition::default();
            let commits = groups::write_each(&groups, &mut of_groups);
            lag.write(commits, &mut of_groups).await;
            let mut out = local.await.ok()?.ok()?;
            out.append(of_groups);
            Some(out)
        });
        let (collected, spaces) = join(collected, self.disk_space()).await;
        let mut out = collected.ok().flatten().ok_or(fmt::Error)?;
        let columns = [
            (
                "ottla_log_directory_free_bytes",
                "Available space on a log directory's file system",
            ),
            ("ottla_log_directory_size_bytes", "Size of that file system"),
        ];
        for (column, (name, help)) in columns.into_iter().enumerate() {
            let mut family = out.gauges(name, help);
            for (labels, bytes) in &spaces {
                family.add(labels, bytes[column]);
            }
        }
        Ok(out)
    }

    /// The labels, and the free and total bytes, of each directory that responds.
    async fn disk_space(&self) -> Vec<(String, [u64; 2])> {
        let spaces = self.directories.iter().map(|path| async move {
            let both = join(
                self.io.disk().free_space(path),
                self.io.disk().total_space(path),
            );
            let (free, total) = self.io.timeout(METRICS_WAIT_MAX, both).await?;
            Some((
                labels(&[("path", &path.to_string_lossy())]),
                [free.ok()?, total.ok()?],
            ))
        });
        join_all(spaces).await.into_iter().flatten().collect()
    }
}
