//! Reads and writes the marker that confirms a partition directory's topic id.

use std::{io, path::Path};

use ottla_core::{
    log::{
        Listed,
        ownership::{MARKER_PREFIX, Marking, marker},
    },
    partition::TopicPartition,
};
use ottla_io::{Disk, Io, OpenMode};
use ottla_wire::Uuid;

use super::{
    directory::remove_if_exists, hosted_partition::StoredTopicId, partition_dirs::METADATA_TOPIC,
    recovery,
};

/// Creates the marker. It becomes durable with the next sync of `dir`.
pub(super) async fn mark<I: Io>(
    io: &I,
    dir: &Path,
    name: &TopicPartition,
    id: Uuid,
) -> io::Result<()> {
    if *name.topic != *METADATA_TOPIC {
        let path = dir.join(marker(id, &name.to_string()));
        io.disk().open(&path, OpenMode::Create).await?;
    }
    Ok(())
}

/// Creates the markers among `files` in `dir`, which the caller syncs.
pub(super) async fn copy<I: Io>(io: &I, files: &[Listed], dir: &Path) -> io::Result<()> {
    for file in files {
        if file.name.starts_with(MARKER_PREFIX) {
            io.disk()
                .open(&dir.join(&file.name), OpenMode::Create)
                .await?;
        }
    }
    Ok(())
}

/// Replaces all markers with that of `id`.
pub(super) async fn mark_again<I: Io>(
    io: &I,
    dir: &Path,
    name: &TopicPartition,
    id: Uuid,
) -> io::Result<()> {
    for file in recovery::list(io, dir).await? {
        if file.name.starts_with(MARKER_PREFIX) {
            remove_if_exists(io, &dir.join(file.name)).await?;
        }
    }
    mark(io, dir, name, id).await
}

/// Compares `id` with the markers. Lists the directory only if it lacks the expected one.
pub(super) async fn read<I: Io>(
    io: &I,
    dir: &Path,
    name: &TopicPartition,
    id: Uuid,
) -> io::Result<Marking> {
    let partition = name.to_string();
    let own = dir.join(marker(id, &partition));
    if *name.topic == *METADATA_TOPIC || io.disk().metadata(&own).await.is_ok() {
        return Ok(Marking::Own);
    }
    let files = recovery::retry(io, || recovery::list(io, dir)).await?;
    Ok(Marking::of(id, &partition, &files))
}

/// The topic id of a directory that is being opened, and its marking. Marks one that has none.
pub(super) async fn identify<I: Io>(
    io: &I,
    dir: &Path,
    name: &TopicPartition,
) -> (StoredTopicId, Marking) {
    let topic = recovery::identity_in(io, dir).await;
    let Some(id) = topic.id() else {
        return (topic, Marking::Absent);
    };
    let Ok(marking) = read(io, dir, name, id).await else {
        return (StoredTopicId::Unreadable, Marking::Absent);
    };
    if marking == Marking::Absent {
        // Recovery must work on a full disk. The next start tries again.
        _ = mark(io, dir, name, id).await;
    }
    (topic, marking)
}
