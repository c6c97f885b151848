//! Log directories that were offline at startup, and the replicas that are offline as a result.
//!
//! A node that has run before continues with its remaining directories. While one is offline, the
//! broker does not recreate a replica that it cannot find: the replica would be empty, and records
//! that it acknowledged would be gone. The broker reports it as lost and other replicas lead, until
//! the directory is back or is removed from `log.dirs`.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

use ottla_core::{
    log::placement::Duplicate, partition::TopicPartition, replica::CheckpointedState,
};
use ottla_io::Io;
use ottla_wire::Uuid;

use super::{OpenError, Shared, Storage, directory::Directory, recovery};

/// The offline log directories and their replicas.
#[derive(Debug, Default)]
pub(super) struct OfflineLogDirs {
    /// The error of the first offline directory.
    pub(super) first: Option<OpenError>,
    directories: Vec<PathBuf>,
    replicas: Mutex<BTreeSet<TopicPartition>>,
}

impl OfflineLogDirs {
    /// Marks a directory as offline after an I/O error. Configuration errors are returned.
    pub(super) fn add(&mut self, path: PathBuf, error: OpenError) -> Result<(), OpenError> {
        if !matches!(error, OpenError::Io { .. } | OpenError::Unwritable { .. }) {
            return Err(error);
        }
        tracing::error!(%error, "log directory is offline; continuing without its partitions");
        self.directories.push(path);
        self.first.get_or_insert(error);
        Ok(())
    }

    /// Whether the replica is in an offline directory, or in two directories.
    pub(super) fn has(&self, name: &TopicPartition) -> bool {
        self.replicas().contains(name)
    }

    /// Takes a replica offline that exists in two log directories, as when a disk returns that was
    /// considered lost. Unless one copy belongs to an earlier topic
    /// ([`Shared::resolve_duplicate`]), the operator must choose.
    pub(super) fn mark_duplicate(&self, name: &TopicPartition, dirs: [&Path; 2]) {
        tracing::error!(
            partition = %name, first = %dirs[0].display(), second = %dirs[1].display(),
            "partition exists in two log directories; if both copies belong to its topic, it stays offline until one is moved away. Compare them with `ottla storage dump` first"
        );
        self.replicas().insert(name.clone());
    }

    /// Handles a future replica whose source is missing. If a directory is offline, the replica is
    /// marked offline, however much was copied. Returns false if no directory is offline.
    pub(super) fn mark_offline_if_any_dir_is(&self, name: &TopicPartition) -> bool {
        let any_offline = !self.directories.is_empty();
        if any_offline {
            self.replicas().insert(name.clone());
        }
        any_offline
    }

    pub(super) fn insert(&self, name: &TopicPartition) {
        self.replicas().insert(name.clone());
    }

    /// Called when this broker stops hosting the replica.
    pub(super) fn forget(&self, name: &TopicPartition) {
        self.replicas().remove(name);
    }

    fn replicas(&self) -> MutexGuard<'_, BTreeSet<TopicPartition>> {
        self.replicas.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<I: Io> Shared<I> {
    /// If a replica exists in two log directories, returns each with its checkpointed offsets.
    pub(super) fn duplicates(&self, name: &TopicPartition) -> Vec<(usize, CheckpointedState)> {
        if self.partitions().contains_key(name) {
            // For an open partition, an entry in another directory belongs to its move there.
            return Vec::new();
        }
        let unopened = |(index, directory): (usize, &Directory<I>)| {
            let log_state = directory.unopened().get(name).copied();
            log_state.map(|log_state| (index, log_state))
        };
        let directories = self.directories.iter().enumerate();
        directories.filter_map(unopened).collect()
    }

    /// Resolves a replica that exists in two log directories, once its topic id is known. A copy
    /// from an earlier topic of the same name is renamed as stray, and the other copy is opened.
    /// This happens if a disk was offline while the topic was recreated.
    pub(super) async fn resolve_duplicate(
        &self,
        name: &TopicPartition,
        topic_id: Uuid,
    ) -> io::Result<()> {
        let mut matching = Vec::new();
        let duplicates = self.duplicates(name);
        let mut remaining = duplicates.len();
        for &(index, log_state) in &duplicates {
            let location = self.location(name, index);
            let (identity, marking) =
                super::ownership::identify(&self.io, &location.dir, name).await;
            let stays = match Duplicate::of(identity, marking, topic_id, remaining == 1) {
                Duplicate::Stays => true,
                Duplicate::StaysIfUsed => recovery::was_used(&self.io, &location.dir).await?,
                Duplicate::Stray => false,
            };
            if stays {
                matching.push((index, log_state));
            } else {
                self.rename_as_stray_in(index, name).await?;
                remaining -= 1;
            }
        }
        // With no copy at all, the replica is in an offline directory.
        if matching.len() > 1 || duplicates.is_empty() {
            return Ok(());
        }
        if let Some((index, log_state)) = matching.pop() {
            self.open_late(name.clone(), index, log_state).await;
        }
        if !self.missing.has(name) {
            self.offline.forget(name);
        }
        Ok(())
    }

    /// Renames a replica's directory in one log directory as stray.
    pub(super) async fn rename_as_stray_in(
        &self,
        index: usize,
        name: &TopicPartition,
    ) -> io::Result<()> {
        let dir = self.directories[index].path.join(name.to_string());
        self.forget_renamed(index, name, self.rename_as_stray(&dir).await)
    }

    /// Drops a replica's checkpoint entry after its directory was renamed. The operator may already
    /// have removed the directory.
    pub(super) fn forget_renamed(
        &self,
        index: usize,
        name: &TopicPartition,
        outcome: io::Result<()>,
    ) -> io::Result<()> {
        match outcome {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => {
                self.directories[index].forget(name);
                Ok(())
            }
        }
    }
}

impl<I: Io> Storage<I> {
    /// The log directories that were offline at startup.
    pub fn offline_directories(&self) -> &[PathBuf] {
        &self.shared.offline.directories
    }

    /// Records that the metadata assigned a replica to `directory` before this start. If the
    /// replica is missing and may be in an offline directory, it is marked offline.
    pub(crate) fn expect_replica(&self, name: &TopicPartition, directory: Option<Uuid>) {
        let is_here = self.get(name).is_some();
        let is_open = |id| self.has_directory(id);
        if !self.offline_directories().is_empty() && !is_here && !directory.is_some_and(is_open) {
            self.shared.offline.replicas().insert(name.clone());
        }
    }

    /// Whether a replica that the metadata assigns to `directory` was never created: it is absent,
    /// and cannot be on a missing disk.
    pub(crate) fn was_never_created(&self, name: &TopicPartition, directory: Uuid) -> bool {
        let is_here = self.get(name).is_some() || self.is_replica_offline(name);
        !is_here && (directory == Uuid::UNASSIGNED_DIR || self.has_directory(directory))
    }

    /// The id of an online log directory, if it has one.
    pub(crate) fn directory_id(&self, path: &std::path::Path) -> Option<Uuid> {
        let directory = self.shared.directories.iter().find(|it| it.path == path)?;
        Some(directory.id).filter(|id| *id != Uuid::MIGRATING_DIR)
    }

    fn has_directory(&self, id: Uuid) -> bool {
        self.shared.directories.iter().any(|open| open.id == id)
    }

    /// The replicas that are in an offline directory, or in two directories.
    pub(crate) fn offline_replicas(&self) -> BTreeSet<TopicPartition> {
        self.shared.offline.replicas().clone()
    }

    /// Whether the replica is in an offline directory, or in two directories.
    pub(crate) fn is_replica_offline(&self, name: &TopicPartition) -> bool {
        self.shared.offline.has(name)
    }
}
