//! Removes replicas. Each is closed, then dropped from the checkpoints, and then its directory is
//! renamed.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use ottla_core::{
    metadata::reconcile::retirement::{self, Retired},
    partition::{EpochEnd, TopicPartition},
    replica::Reassigned,
};
use ottla_io::{Io, lock};
use tokio::sync::Notify;

use super::{
    PartitionEntry, Shared, Storage, Uuid, effect_executor::LogLocation,
    hosted_partition::HostedPartition, partition_dirs, recovery,
};
use crate::parallel_io::{IoConcurrency, run_parallel_io};

/// What becomes of a removed replica's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disposal {
    Delete,
    /// See [`retirement`].
    Retire,
    Stray,
}

/// The directories of reassigned replicas that await their leader's confirmation.
#[derive(Debug, Default)]
pub(crate) struct RetiredDirs {
    dirs: Mutex<BTreeMap<PathBuf, Retired>>,
    /// Notified when one is added.
    pub(crate) added: Notify,
}

impl RetiredDirs {
    pub(crate) fn list(&self) -> Vec<(PathBuf, Retired)> {
        Vec::from_iter(lock(&self.dirs).clone())
    }

    fn insert(&self, dir: PathBuf, retired: Retired) {
        lock(&self.dirs).insert(dir, retired);
        self.added.notify_one();
    }
}

/// A replica that is closed, and still has its directory.
struct Closed<I: Io> {
    name: TopicPartition,
    disposal: Disposal,
    /// `None` if the replica was not open.
    location: Option<Arc<LogLocation<I>>>,
    topic_id: Option<Uuid>,
    reassigned: Reassigned,
    had_duplicates: bool,
}

impl<I: Io> Storage<I> {
    /// Renames a partition's directory to `topic-partition.uuid-delete`, fails its pending
    /// requests, and removes the directory later. Returns false if the partition did not exist.
    pub async fn delete(&self, name: &TopicPartition) -> io::Result<bool> {
        self.remove(name, Disposal::Delete).await
    }

    /// Closes a partition whose topic is unknown, and renames its directory to
    /// `topic-partition.uuid-stray`. As in Kafka, it stays until the operator removes it. Returns
    /// false if the partition did not exist.
    pub async fn rename_as_stray(&self, name: &TopicPartition) -> io::Result<bool> {
        self.remove(name, Disposal::Stray).await
    }

    async fn remove(&self, name: &TopicPartition, disposal: Disposal) -> io::Result<bool> {
        let _partition_lock = self.shared.partition_locks.lock_partition(name).await;
        let closed = self.close(name.clone(), disposal).await?;
        self.shared.unlist(name).await;
        self.dispose(closed).await
    }

    /// Removes many replicas with one write of the checkpoints, and logs the failures. The caller
    /// creates none of them meanwhile.
    pub(crate) async fn remove_all(
        &self,
        removals: Vec<(TopicPartition, Disposal)>,
        concurrency: IoConcurrency,
    ) {
        if removals.is_empty() {
            return;
        }
        let _open = self.shared.partition_locks.keep_open().await;
        let (io, storage) = (&self.shared.io, self.clone());
        let close = move |(name, disposal): (TopicPartition, Disposal)| {
            let storage = storage.clone();
            async move {
                let _lock = storage.shared.partition_locks.lock_name(&name).await;
                let closed = storage.close(name.clone(), disposal).await;
                closed.inspect_err(|it| report(&name, disposal, it)).ok()
            }
        };
        let closed = run_parallel_io(io, "close-partitions", concurrency, removals, close).await;
        self.shared.unlist_all().await;
        let (storage, closed) = (self.clone(), closed.into_iter().flatten().collect());
        let dispose = move |closed: Closed<I>| {
            let (storage, name, disposal) = (storage.clone(), closed.name.clone(), closed.disposal);
            async move {
                let _lock = storage.shared.partition_locks.lock_name(&name).await;
                if let Err(error) = storage.dispose(closed).await {
                    report(&name, disposal, &error);
                }
            }
        };
        run_parallel_io(io, "remove-partitions", concurrency, closed, dispose).await;
    }

    async fn close(&self, name: TopicPartition, disposal: Disposal) -> io::Result<Closed<I>> {
        let shared = &self.shared;
        let duplicates = shared.duplicates(&name);
        for &(index, _) in &duplicates {
            if disposal != Disposal::Delete {
                shared.rename_as_stray_in(index, &name).await?;
            } else {
                let dir = shared.directories[index].path.join(name.to_string());
                let discarded = shared.discard(&dir, shared.settings.delete_delay).await;
                shared.forget_renamed(index, &name, discarded)?;
            }
        }
        shared.forget_offline(&name);
        let reassigned = self
            .get(&name)
            .map(|it| it.hosted.state().replica.if_reassigned());
        let hosted = self.remove_partition(&name).await;
        Ok(Closed {
            name,
            disposal,
            topic_id: hosted.as_ref().and_then(|it| it.topic.id()),
            location: hosted.map(|it| it.location()),
            reassigned: reassigned.unwrap_or(Reassigned::Keep),
            had_duplicates: !duplicates.is_empty(),
        })
    }

    async fn dispose(&self, closed: Closed<I>) -> io::Result<bool> {
        let (shared, name) = (&self.shared, &closed.name);
        let Some(location) = closed.location else {
            return Ok(closed.had_duplicates);
        };
        match (closed.disposal, closed.reassigned, closed.topic_id) {
            (Disposal::Delete, ..) | (Disposal::Retire, Reassigned::Delete, _) => {
                let delay = location.delete_delay();
                shared.discard(&location.dir, delay).await?;
            }
            (Disposal::Retire, Reassigned::Retire(committed), Some(topic_id)) => {
                let dir = shared.retire(&location.dir, committed).await?;
                let retired = Retired {
                    topic_id,
                    partition: name.partition,
                    committed,
                };
                shared.retired.insert(dir, retired);
            }
            (Disposal::Stray | Disposal::Retire, ..) => {
                // A listed partition without a directory would keep a later topic of its name
                // offline.
                let mut directories = shared.directories.iter();
                let own = directories.find(|it| location.dir.parent() == Some(&it.path));
                if !location.is_metadata && own.is_some_and(|it| it.stale().contains(name)) {
                    return Err(io::Error::other(
                        "the checkpoints cannot be written; the next start will try again",
                    ));
                }
                shared.rename_as_stray(&location.dir).await?;
            }
        }
        Ok(true)
    }

    /// Stops a partition and removes it from the map. The caller holds the partition's lock.
    pub(super) async fn remove_partition(
        &self,
        name: &TopicPartition,
    ) -> Option<Arc<HostedPartition<I>>> {
        self.shared.end_move(name).await;
        let partition = self.shared.partitions().remove(name)?;
        let PartitionEntry {
            hosted,
            task,
            directory,
            ..
        } = partition;
        self.shared.directories[directory]
            .stale()
            .insert(name.clone());
        for directory in &self.shared.directories {
            // The target directory of a move has a checkpoint entry too.
            directory.forget(name);
        }
        self.shared.forget_topic(&hosted);
        hosted.state().delete();
        hosted.wakeup.notify_one();
        // Wait for effects in flight, so that none writes to a later directory of the same name.
        let _ = task.await;
        self.shared.files.forget_all(hosted.location().number);
        Some(hosted)
    }

    pub(crate) fn retired(&self) -> &Arc<RetiredDirs> {
        &self.shared.retired
    }

    /// Deletes a retired directory. After a failure it stays listed.
    pub(crate) async fn delete_retired(&self, dir: &Path) {
        let delay = self.shared.settings.delete_delay;
        self.end_retirement(dir, self.shared.discard(dir, delay))
            .await;
    }

    /// Leaves a retired directory to the operator. Returns its new path.
    pub(crate) async fn keep_retired(&self, dir: &Path) -> Option<PathBuf> {
        self.end_retirement(dir, self.shared.keep(dir)).await
    }

    async fn end_retirement<T>(
        &self,
        dir: &Path,
        rename: impl Future<Output = io::Result<T>>,
    ) -> Option<T> {
        let _open = self.shared.partition_locks.keep_open().await;
        if self.shared.is_closed() {
            return None;
        }
        let retired = lock(&self.shared.retired.dirs).remove(dir)?;
        let renamed = rename.await;
        if let Err(error) = &renamed
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(dir = %dir.display(), %error, "failed to rename the directory of a reassigned replica");
            lock(&self.shared.retired.dirs).insert(dir.to_owned(), retired);
        }
        renamed.ok()
    }

    /// Ends the retirements of topics that are gone. Only those in `deleted` lose their records.
    pub(crate) async fn end_retirements(&self, deleted: &BTreeSet<Uuid>, unknown: &BTreeSet<Uuid>) {
        for (dir, retired) in self.shared.retired.list() {
            if deleted.contains(&retired.topic_id) {
                self.delete_retired(&dir).await;
            } else if unknown.contains(&retired.topic_id) {
                let stray = self.shared.rename_as_stray(&dir);
                self.end_retirement(&dir, stray).await;
            }
        }
    }
}

impl<I: Io> Shared<I> {
    /// Continues the retirement of a directory that is found at startup, if it has such a name.
    /// One without a topic id becomes an ordinary stray, whose name is returned.
    pub(super) async fn note_if_retired(&self, root: &Path, name: &str) -> Option<String> {
        let (of, id) = partition_dirs::parse_stray(name)?;
        let (dir, committed) = (root.join(name), retirement::committed_end(id)?);
        let Some(topic_id) = recovery::identity_in(&self.io, &dir).await.id() else {
            let kept = self.keep(&dir).await.ok()?;
            tracing::warn!(dir = %kept.display(), "kept a reassigned replica as stray, because its topic id cannot be read");
            return Some(kept.file_name()?.to_string_lossy().into_owned());
        };
        let retired = Retired {
            topic_id,
            partition: of.partition,
            committed,
        };
        self.retired.insert(dir, retired);
        None
    }

    async fn retire(&self, dir: &Path, committed: EpochEnd) -> io::Result<PathBuf> {
        let id = retirement::directory_id(committed);
        match self.rename_with(dir, id, partition_dirs::STRAY).await {
            // An earlier replica has the name. After a restart, this one is an ordinary stray.
            Err(error) if is_name_taken(&error) => self.keep(dir).await,
            renamed => renamed,
        }
    }
}

fn is_name_taken(error: &io::Error) -> bool {
    use io::ErrorKind::{AlreadyExists, DirectoryNotEmpty};
    matches!(error.kind(), AlreadyExists | DirectoryNotEmpty)
}

fn report(name: &TopicPartition, disposal: Disposal, error: &io::Error) {
    match disposal {
        Disposal::Stray => {
            tracing::error!(partition = %name, %error, "cannot rename a stray partition");
        }
        _ => tracing::error!(partition = %name, %error, "a partition cannot be deleted"),
    }
}
