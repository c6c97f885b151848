//! Replicas whose directory was replaced by an earlier topic's, or moved away from its journal.
//!
//! Their topic ids and journals are kept, so that the operator can put the directory back.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    sync::{Arc, MutexGuard, PoisonError, atomic::Ordering},
};

use bytes::Bytes;
use ottla_core::{
    log::{
        placement::{Found, may_list},
        topic_ids::{self, TOPIC_IDS_FILE, TopicIds},
    },
    partition::TopicPartition,
};
use ottla_io::{Disk, Io};
use ottla_wire::Uuid;

use super::{
    OpenError, Shared, checkpoints::Checkpoints, directory::Directory,
    hosted_partition::HostedPartition, partition_dirs::METADATA_TOPIC, recovery,
};

/// What a log directory keeps for replicas that are not in their place.
#[derive(Debug, Default)]
pub(super) struct Displaced {
    /// The listed ids that no open directory has.
    pub(super) ids: BTreeMap<TopicPartition, Uuid>,
    /// The numbers under which they hold the journal.
    pub(super) holds: BTreeMap<TopicPartition, u64>,
    /// The contents of `ottla-topics`. Empty if they are unknown.
    written: Bytes,
    is_absent: bool,
}

impl<I: Io> Directory<I> {
    pub(super) fn displaced(&self) -> MutexGuard<'_, Displaced> {
        self.displaced
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) async fn read_topic_ids(&self, io: &I) -> Result<Option<TopicIds>, OpenError> {
        let path = self.path.join(TOPIC_IDS_FILE);
        let file = match io.disk().read(&path).await {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                self.displaced().is_absent = true;
                return Ok(None);
            }
            read => read.map_err(|source| OpenError::Io { path, source })?,
        };
        let ids = topic_ids::parse(&file);
        self.displaced().written = file;
        Ok(ids)
    }

    /// Writes `ottla-topics` if an entry has changed. The caller holds the checkpoint lock.
    pub(super) async fn write_topic_ids(
        &self,
        io: &I,
        hosted: &[Arc<HostedPartition<I>>],
    ) -> io::Result<()> {
        let file = {
            let listed = self.displaced().ids.clone();
            let stored = hosted
                .iter()
                .filter_map(|it| Some((it.name.clone(), it.topic.id()?)));
            let mut ids = TopicIds::new();
            for (name, id) in stored.chain(listed) {
                if *name.topic != *METADATA_TOPIC {
                    ids.insert((name.topic.to_string(), name.partition), id);
                }
            }
            // Without the file, the entry of an interrupted creation would pass for one of Kafka's.
            let has_entries = hosted.iter().any(|it| *it.name.topic != *METADATA_TOPIC);
            if self.displaced().is_absent && ids.is_empty() && !has_entries {
                return Ok(());
            }
            topic_ids::format(&ids)
        };
        self.displaced().is_absent = false;
        let written = std::mem::take(&mut self.displaced().written);
        if written != file {
            let path = self.path.join(TOPIC_IDS_FILE);
            io.disk().replace(&path, file.clone()).await?;
        }
        self.displaced().written = file;
        Ok(())
    }
}

impl<I: Io> Shared<I> {
    /// Compares a partition that startup found in the log directory `index` with the listed one.
    pub(super) async fn check_place(
        &self,
        hosted: &HostedPartition<I>,
        index: usize,
        checkpoints: &[Checkpoints],
    ) {
        let name = &hosted.name;
        let was_clean = |at: usize| self.directories[at].was_clean;
        let listed = std::iter::once(index)
            .chain(0..checkpoints.len())
            .find_map(|at| Some((at, checkpoints[at].topic_id(name, was_clean(at))?)));
        if let Some((at, id)) = listed.filter(|it| hosted.topic.id() != Some(it.1)) {
            self.directories[index]
                .displaced()
                .ids
                .insert(name.clone(), id);
            if self.found(hosted).keeps_journal(was_clean(at)) {
                let number = self.next_number.fetch_add(1, Ordering::Relaxed);
                self.directories[at].journal.hold(number);
                self.directories[at]
                    .displaced()
                    .holds
                    .insert(name.clone(), number);
            }
        }
        let location = hosted.location();
        if !location.journal.is_lost(location.number) {
            return;
        }
        for (at, other) in self.directories.iter().enumerate() {
            if at == index || other.was_clean || other.displaced().holds.contains_key(name) {
                continue;
            }
            let number = self.retain_checkpoint(name, at, &checkpoints[at]);
            other.displaced().holds.insert(name.clone(), number);
            let has_entries = async {
                let files = recovery::list(&self.io, &location.dir).await?;
                let contents = other.journal.contents(self.io.disk()).await?;
                io::Result::Ok(
                    other
                        .journal
                        .replayer(&location.dir, &files)
                        .has_used(&contents),
                )
            };
            match has_entries.await {
                Ok(false) => other.forget(name),
                _ => tracing::error!(
                    partition = %name, dir = %other.path.display(),
                    "the partition's last records may be in the journal of this other log directory; stop the node and move the partition back there"
                ),
            }
        }
    }

    /// The ids under which a replica is listed, unless its open directory has them.
    fn listed_ids(&self, name: &TopicPartition) -> impl Iterator<Item = Uuid> {
        self.directories
            .iter()
            .filter_map(move |it| it.displaced().ids.get(name).copied())
    }

    /// One of those ids that may stand for `topic`.
    pub(super) fn listed_as(&self, name: &TopicPartition, topic: Uuid) -> Option<Uuid> {
        self.listed_ids(name).find(|it| may_list(*it, topic))
    }

    pub(super) fn found(&self, hosted: &HostedPartition<I>) -> Found {
        let listed = self.listed_ids(&hosted.name).next();
        Found {
            listed,
            stored: hosted.topic.id(),
            marking: *hosted.marking(),
        }
    }

    /// Drops what was kept for a replica, once its directory is known to be the right one.
    pub(super) fn confirm_place(&self, hosted: &HostedPartition<I>) {
        let location = hosted.location();
        for directory in &self.directories {
            directory.displaced().ids.remove(&hosted.name);
            let is_held = directory.displaced().holds.contains_key(&hosted.name);
            if is_held && !location.journal.is_lost(location.number) {
                directory.forget(&hosted.name);
            }
        }
    }
}
