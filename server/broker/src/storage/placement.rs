//! Chooses the log directory of each new partition.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Mutex,
};

use ottla_core::limits::PREFERRED_LOG_DIRS_MAX;
use ottla_io::{Io, lock};

use super::{Shared, Storage, TopicPartition, Uuid, open, partition_dirs};

/// What operators have requested at run time.
#[derive(Default)]
pub(super) struct Placement {
    /// The dynamic value of `cordoned.log.dirs`, which replaces the one in the file.
    cordoned: Mutex<Option<Vec<PathBuf>>>,
    /// The directories for replicas that this broker does not host yet.
    preferred: Mutex<BTreeMap<TopicPartition, usize>>,
}

impl Placement {
    /// Remembers the directory in which to create a replica.
    pub(super) fn prefer(&self, name: &TopicPartition, directory: usize) {
        let mut preferred = lock(&self.preferred);
        preferred.insert(name.clone(), directory);
        if preferred.len() > PREFERRED_LOG_DIRS_MAX {
            preferred.pop_first();
        }
    }

    pub(super) fn on_created(&self, name: &TopicPartition) {
        lock(&self.preferred).remove(name);
    }
}

impl<I: Io> Storage<I> {
    /// Applies the dynamic value of `cordoned.log.dirs`. `None` restores the one in the file.
    pub(crate) fn cordon(&self, value: Option<&str>) {
        let paths = |list: &str| match list.trim() {
            "*" => self.shared.settings.log_dirs.clone(),
            list => list.split(',').map(|it| it.trim().into()).collect(),
        };
        *lock(&self.shared.placement.cordoned) = value.map(paths);
    }

    /// The ids of the online log directories that get no new partitions.
    pub(crate) fn cordoned_directories(&self) -> Vec<Uuid> {
        let all = self.shared.directories.iter().enumerate();
        let cordoned = all.filter(|(index, _)| self.shared.is_cordoned(*index));
        cordoned.map(|(_, directory)| directory.id).collect()
    }
}

/// A log directory's path as clients see it. `log.dirs` may be relative to the working directory.
pub(crate) fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

impl<I: Io> Shared<I> {
    /// Chooses the log directory for a new partition. It avoids directories with a recent failure,
    /// then cordoned ones, then those low on space. Of the rest it picks the one that
    /// AlterReplicaLogDirs has named, or else the one with the fewest partitions.
    pub(super) fn choose_directory(&self, name: &TopicPartition) -> usize {
        if name.topic.as_ref() == partition_dirs::METADATA_TOPIC {
            return open::metadata_directory(&self.settings, &self.directories);
        }
        // A dedicated metadata directory holds no topic partitions.
        let is_for_data = |index: &usize| {
            let path = &self.directories[*index].path;
            self.settings.log_dirs.contains(path)
        };
        let mut data = (0..self.directories.len()).filter(is_for_data);
        if let (Some(only), None) = (data.next(), data.next()) {
            return only;
        }
        let data = (0..self.directories.len()).filter(is_for_data);
        let now = self.io.now().monotonic;
        let preferred = lock(&self.placement.preferred).get(name).copied();
        let cost = |&index: &usize| {
            let recently_failed = self.directories[index].recently_failed(now);
            let is_released = self.reserves.is_released(index);
            (
                recently_failed,
                self.is_cordoned(index),
                is_released,
                preferred != Some(index),
                self.directories[index].partition_count(),
            )
        };
        data.min_by_key(cost).unwrap_or(0)
    }

    pub(super) fn is_cordoned(&self, directory: usize) -> bool {
        let dynamic = lock(&self.placement.cordoned);
        let paths = dynamic.as_ref().unwrap_or(&self.settings.cordoned_log_dirs);
        paths.contains(&self.directories[directory].path)
    }
}
