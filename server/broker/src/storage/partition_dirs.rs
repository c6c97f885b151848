//! Partition directories: naming, creation and deletion.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use ottla_core::{
    journal::recovery::was_used,
    log::{Effect, FileName, Listed, Log, checkpoint, placement, summary::Owner},
    partition::{Partition, PartitionConfig, TopicPartition},
    replica::{CheckpointedState, Replica, Start},
};
use ottla_io::{Disk, Io, disk::Entry};

use super::{
    CreateError, Shared, Uuid,
    checkpoints::CheckpointFiles,
    directory, effect_executor,
    hosted_partition::{HostedPartition, StoredTopicId},
};

/// The topic of the metadata quorum.
pub(super) const METADATA_TOPIC: &str = "__cluster_metadata";

/// The suffix of a directory that is being deleted.
const DELETE: &str = "-delete";
/// The suffix of a directory that belongs to no topic. It is kept for the operator.
pub(super) const STRAY: &str = "-stray";
/// The suffix of a future replica: the target of a move between log directories.
const FUTURE: &str = "-future";

/// The kind of a subdirectory of a log directory.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum DirKind {
    Partition(TopicPartition),
    /// A future replica that is being moved into this log directory.
    Future(TopicPartition),
    /// Renamed for deletion.
    Deleted,
    Other,
}

/// Classifies a directory by its name.
pub(super) fn parse(name: &str) -> DirKind {
    if is_deleted(name) {
        return DirKind::Deleted;
    }
    if let Some(of) = strip_id_suffix(name, FUTURE).and_then(partition) {
        return DirKind::Future(of);
    }
    partition(name).map_or(DirKind::Other, DirKind::Partition)
}

/// `name`, with `topic` as its topic if they are equal. Partitions that share the string take less
/// memory, and a lookup among them misses no cache line for it.
pub(super) fn sharing_topic(name: TopicPartition, topic: Option<&Arc<str>>) -> TopicPartition {
    match topic.filter(|it| **it == name.topic) {
        Some(topic) => TopicPartition::new(Arc::clone(topic), name.partition),
        None => name,
    }
}

/// The partition of a directory that is being deleted.
pub(super) fn owner_of_deleted(name: &str) -> Option<TopicPartition> {
    strip_id_suffix(name, DELETE).and_then(partition)
}

/// The [stem](stray_stem) of a directory's name, if it is a stray one.
pub(super) fn stem_of_stray(name: &str) -> Option<&str> {
    strip_id_suffix(name, STRAY)
}

/// The partition and the id of a stray directory. A name that was shortened has no partition.
pub(super) fn parse_stray(name: &str) -> Option<(TopicPartition, u128)> {
    let stem = stem_of_stray(name).filter(|_| name.len() < NAME_BYTES_MAX)?;
    let id = name.strip_suffix(STRAY)?.rsplit_once('.')?.1;
    Some((partition(stem)?, u128::from_str_radix(id, 16).ok()?))
}

/// What remains of a partition's name in its stray directories.
pub(super) fn stray_stem(name: &TopicPartition) -> String {
    let stray = renamed(&name.to_string(), Uuid::ZERO, STRAY);
    stem_of_stray(&stray).unwrap_or_default().to_owned()
}

fn partition(name: &str) -> Option<TopicPartition> {
    let (topic, partition) = name.rsplit_once('-')?;
    let number = partition.parse::<i32>().ok()?;
    let plain = number >= 0 && number.to_string() == partition && !topic.is_empty();
    plain.then(|| TopicPartition::new(topic, number))
}

/// Whether [`renamed`] produced this name for a deletion. The broker must not remove anything else
/// from a log directory.
fn is_deleted(name: &str) -> bool {
    let is_ours = |prefix| partition(prefix).is_some() || name.len() == NAME_BYTES_MAX;
    strip_id_suffix(name, DELETE).is_some_and(is_ours)
}

/// The part before the id in a name that [`renamed`] produced.
fn strip_id_suffix<'a>(name: &'a str, end: &str) -> Option<&'a str> {
    let (prefix, id) = name.strip_suffix(end)?.rsplit_once('.')?;
    let is_id = id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_id.then_some(prefix)
}

/// The maximum length of a file name.
const NAME_BYTES_MAX: usize = 255;

/// Kafka's name for a deleted or stray partition directory, shortened to [`NAME_BYTES_MAX`].
fn renamed(name: &str, id: Uuid, end: &str) -> String {
    let id: String = id.0.iter().map(|byte| format!("{byte:02x}")).collect();
    let suffix = format!(".{id}{end}");
    let mut prefix = name.len().min(NAME_BYTES_MAX - suffix.len());
    while !name.is_char_boundary(prefix) {
        prefix -= 1;
    }
    format!("{}{suffix}", &name[..prefix])
}

/// Kafka's name for a future replica's directory. `None` if it would be too long.
pub(super) fn future(name: &TopicPartition, id: Uuid) -> Option<String> {
    let renamed = renamed(&name.to_string(), id, FUTURE);
    (parse(&renamed) == DirKind::Future(name.clone())).then_some(renamed)
}

/// Creates a partition directory with the empty files that mark it as new, the files of its log,
/// and its topic id. That comes last, and its sync of the directory covers the others.
async fn create_dir<I: Io>(
    location: &effect_executor::LogLocation<I>,
    (name, topic_id): (&TopicPartition, Uuid),
    log_files: Vec<Effect>,
) -> io::Result<()> {
    let (disk, slot) = (location.io.disk(), location.slot().await);
    disk.create_dir_all(&location.dir).await?;
    if location.journal.is_guarded() {
        super::journal::mark_released(disk, &location.dir).await?;
    }
    super::fingerprints::create(location).await?;
    super::ownership::mark(&location.io, &location.dir, name, topic_id).await?;
    drop(slot);
    for effect in log_files {
        if !matches!(effect, Effect::SyncDir) {
            effect_executor::perform(location, effect).await?;
        }
    }
    // A replica without records keeps no descriptor. The metadata log gets records at once.
    if !location.is_metadata {
        location.files.forget_all(location.number);
    }
    let _slot = location.slot().await;
    let metadata = checkpoint::format_partition_metadata(&topic_id.to_string());
    disk.replace(&location.path(FileName::PartitionMetadata), metadata)
        .await
}

impl<I: Io> Shared<I> {
    /// Removes the traces of an earlier partition of this name, so that they are not mistaken for
    /// the new one's. The metadata log's directory is exempt, because formatting creates it.
    async fn clear_previous_partition(
        &self,
        name: &TopicPartition,
        directory: usize,
    ) -> io::Result<()> {
        // The checkpoints go first: an entry without its directory would look like a loss.
        let stale = self.directories[directory].stale().contains(name);
        if stale {
            self.checkpoint(directory, CheckpointFiles::All).await?;
        }
        let is_metadata = name.topic.as_ref() == METADATA_TOPIC;
        let directories = self.directories.iter().enumerate();
        for (index, other) in directories.filter(|_| !is_metadata) {
            let dir = other.path.join(name.to_string());
            if index != directory {
                self.unlist_in(index, name).await;
            }
            match self.free_name(&dir).await {
                // A failing disk must not block creation on the others. Its leftovers are resolved
                // when it is readable again.
                Err(error) if index != directory => {
                    tracing::warn!(dir = %dir.display(), %error, "failed to check for the directory of an earlier topic with this name");
                }
                freed => freed?,
            }
        }
        Ok(())
    }

    /// Whether this directory is left from an interrupted creation. An unreadable one is not.
    async fn is_partly_created(&self, dir: &Path) -> bool {
        let entries = self.io.disk().list(dir).await.ok();
        let file = |it: Entry| {
            (!it.is_dir).then_some(Listed {
                name: it.name,
                len: it.len,
            })
        };
        let files: Option<Vec<_>> = entries.and_then(|it| it.into_iter().map(file).collect());
        files.is_some_and(|it| placement::is_partly_created(&it, was_used(&it)))
    }

    /// Deletes a partly created directory at this path, and renames any other as stray.
    async fn free_name(&self, dir: &Path) -> io::Result<()> {
        match self.io.disk().metadata(dir).await {
            Ok(found) if found.is_dir => match self.is_partly_created(dir).await {
                true => self.discard(dir, Duration::ZERO).await,
                false => self.rename_as_stray(dir).await,
            },
            // A plain file is not a log. The error asks the operator to remove it.
            Ok(_) => Err(io::ErrorKind::NotADirectory.into()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Creates a partition. If a log directory fails or is full, tries the others.
    pub(super) async fn create_partition(
        &self,
        name: &TopicPartition,
        topic_id: Uuid,
        config: PartitionConfig,
    ) -> Result<Arc<HostedPartition<I>>, CreateError> {
        loop {
            let index = self.choose_directory(name);
            let directory = &self.directories[index];
            let creating = directory.count_partition();
            let created = self.create_in(name, topic_id, index, config.clone()).await;
            drop(creating);
            let Err(error) = &created else {
                self.placement.on_created(name);
                return created;
            };
            let now = self.io.now().monotonic;
            directory.record_create_failure(now);
            if self.directories[self.choose_directory(name)].recently_failed(now) {
                return created;
            }
            tracing::error!(partition = %name, %error, "failed to create the partition; trying another log directory");
        }
    }

    /// Durably creates a partition in one log directory.
    async fn create_in(
        &self,
        name: &TopicPartition,
        topic_id: Uuid,
        directory: usize,
        config: PartitionConfig,
    ) -> Result<Arc<HostedPartition<I>>, CreateError> {
        let root = &self.directories[directory].path;
        let location = self.location(name, directory);
        location.configure(&config);
        let failed = |source| CreateError::Io {
            path: location.dir.clone(),
            source,
        };
        if !location.accepts_records().await {
            return Err(failed(io::ErrorKind::StorageFull.into()));
        }
        self.clear_previous_partition(name, directory)
            .await
            .map_err(failed)?;
        let created: io::Result<Log> = async {
            let disk = self.io.disk();
            let mut effects = Vec::new();
            let (now, seed) = (self.io.now().wall, self.io.random_u64());
            let log = Log::create(config.log.clone(), 0, now, seed, &mut effects);
            create_dir(&location, (name, topic_id), effects).await?;
            let _slot = location.slot().await;
            disk.sync_dir(root).await?;
            Ok(log.owned_by(Owner::new(&topic_id.to_string(), name.partition)))
        }
        .await;
        let log = match created {
            Ok(log) => log,
            Err(source) => {
                self.files.forget_all(location.number);
                // Remove the remains, so that the name is free for a retry. The metadata log's
                // directory stays: it holds the files that formatting wrote.
                if !location.is_metadata
                    && let Err(error) = self.io.disk().remove_dir_all(&location.dir).await
                    && error.kind() != io::ErrorKind::NotFound
                {
                    tracing::warn!(dir = %location.dir.display(), %error, "failed to remove a partly created partition directory");
                }
                return Err(failed(source));
            }
        };
        let node_id = self.settings.node_id;
        let mut partition = Partition::open(node_id, log, config.clone(), 0);
        if self.missing.has(name) {
            partition.replace_missing();
        }
        let start = Start::Created(partition);
        let replica = Replica::new(start, config.clone(), CheckpointedState::default());
        let topic = StoredTopicId::Topic(topic_id);
        let own = self.topics().get(&topic_id).cloned();
        let name = sharing_topic(name.clone(), own.as_ref());
        let hosted = HostedPartition::new(name, topic, location, replica, node_id);
        self.configure(&hosted, config);
        self.install(Arc::clone(&hosted), directory);
        // Once a checkpoint lists the partition, the next start notices if it is missing.
        self.directories[directory].anchor_advanced.notify_one();
        Ok(hosted)
    }

    /// Durably renames a directory for deletion, and removes it after `delay`.
    pub(super) async fn discard(&self, dir: &Path, delay: Duration) -> io::Result<()> {
        let renamed = self.rename(dir, DELETE).await?;
        self.remove_after(delay, renamed);
        Ok(())
    }

    /// Durably renames a directory to `-stray`, which frees its name and keeps its data.
    pub(super) async fn rename_as_stray(&self, dir: &Path) -> io::Result<()> {
        let renamed = self.keep(dir).await?;
        tracing::warn!(
            dir = %dir.display(), renamed = %renamed.display(),
            "renamed a stray partition directory that belongs to no topic"
        );
        Ok(())
    }

    /// Like [`Self::rename_as_stray`], without the warning. Returns the new path.
    pub(super) async fn keep(&self, dir: &Path) -> io::Result<PathBuf> {
        self.rename(dir, STRAY).await
    }

    async fn rename(&self, dir: &Path, end: &str) -> io::Result<PathBuf> {
        let id = directory::random_uuid(&self.io);
        self.rename_with(dir, id, end).await
    }

    pub(super) async fn rename_with(&self, dir: &Path, id: Uuid, end: &str) -> io::Result<PathBuf> {
        let (Some(root), Some(name)) = (dir.parent(), dir.file_name()) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };
        let name = name.to_string_lossy();
        // A name with an earlier suffix inside it would not be recognized later.
        let stem = strip_id_suffix(&name, FUTURE).or_else(|| stem_of_stray(&name));
        let to = root.join(renamed(stem.unwrap_or(&name), id, end));
        self.io.disk().rename(dir, &to).await?;
        let _slot = self.files.slot().await;
        self.io.disk().sync_dir(root).await?;
        Ok(to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_directory_names_match_kafkas() {
        let partition =
            |topic: &str, number| DirKind::Partition(TopicPartition::new(topic, number));
        assert_eq!(parse("orders-0"), partition("orders", 0));
        assert_eq!(parse("a-b.c_d-12"), partition("a-b.c_d", 12));
        assert_eq!(
            parse("__cluster_metadata-0"),
            partition("__cluster_metadata", 0)
        );
        for other in [
            "orders",
            "-0",
            "orders-",
            "orders-x",
            "orders-01",
            "orders--1",
            "o-0.abc-future",
            "backup-delete",
            "o-0.abc-delete",
            "backup.0123456789abcdef0123456789abcdef-delete",
        ] {
            assert!(!matches!(parse(other), DirKind::Deleted), "{other}");
        }
        assert_eq!(parse("orders-01"), DirKind::Other);
        let long = "x".repeat(249);
        for name in ["orders-0", "a.b-12", &long] {
            let deleted = renamed(name, Uuid::ONE, DELETE);
            assert_eq!(parse(&deleted), DirKind::Deleted, "{deleted}");
            assert!(deleted.len() <= 255);
            assert_eq!(parse(&renamed(name, Uuid::ONE, STRAY)), DirKind::Other);
        }
        let moved = TopicPartition::new("a.b", 12);
        let stray = renamed("a.b-12", Uuid::ONE, STRAY);
        assert_eq!(parse_stray(&stray), Some((moved.clone(), 1)));
        let shortened = format!("{}-1234567", "x".repeat(213));
        assert_eq!(parse_stray(&renamed(&shortened, Uuid::ONE, STRAY)), None);
        let copy = future(&moved, Uuid::ONE).unwrap();
        assert_eq!(copy, "a.b-12.00000000000000000000000000000001-future");
        assert_eq!(parse(&copy), DirKind::Future(moved));
        assert_eq!(future(&TopicPartition::new(long, 0), Uuid::ONE), None);
    }
}
