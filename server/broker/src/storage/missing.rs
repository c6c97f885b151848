//! Replicas that this broker should have and does not, and the alerts on lost records.
//!
//! A checkpoint lists a partition from shortly after its creation until just before its deletion.
//! If no log directory has a listed partition at startup, the replica is offline, and keeps its
//! checkpoint entry until the directory is back or [`LossConsent`] allows an empty one. The same
//! holds if its records are in a stray directory, because the node once ran on earlier metadata.
//!
//! [`LossConsent`]: ottla_core::partition::LossConsent

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use ottla_core::{
    controller::{LogReport, LogReports},
    log::{
        ownership::{Marking, may_belong_to},
        placement::{Found, Mismatch, Records},
    },
    metadata::reconcile::Reconciler,
    partition::{LossAlert, TopicPartition},
    replica::leaderless::Leaderless,
};
use ottla_io::Io;
use ottla_wire::Uuid;

use super::{
    PartitionHandle, Shared, Storage,
    checkpoints::{CheckpointFiles, Checkpoints},
    hosted_partition::{HostedPartition, StoredTopicId},
    ownership,
    partition_dirs::{self, METADATA_TOPIC},
    recovery,
};

/// The remedy for a `partition.metadata` that is missing or damaged.
pub(super) const REWRITE_TOPIC_ID: &str = "If the directory has this topic's records, stop the node and write the lines `version: 0` and `topic_id: ID` to that file, with the id that `ottla topic describe` shows";

/// The remedy for a directory that was created for another partition or topic.
const PUT_BACK: &str = "Stop the node and put the right directory back. To use these files instead, remove their `ottla-topic-*` and write this topic's id to partition.metadata";

#[derive(Debug, Default)]
pub(super) struct MissingReplicas {
    /// Each with its holds on journals: the index of a log directory, and a partition number.
    replicas: Mutex<BTreeMap<TopicPartition, Vec<(usize, u64)>>>,
    /// Whether any replica had lost records at startup.
    has_found_loss: AtomicBool,
    /// The missing replicas with a directory of their name that was being deleted at startup.
    deleted: Mutex<BTreeSet<TopicPartition>>,
    /// The stray directories at startup, by the stem of their names.
    strays: Mutex<BTreeMap<String, Vec<PathBuf>>>,
}

impl MissingReplicas {
    fn replicas(&self) -> MutexGuard<'_, BTreeMap<TopicPartition, Vec<(usize, u64)>>> {
        self.replicas.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn strays(&self) -> MutexGuard<'_, BTreeMap<String, Vec<PathBuf>>> {
        self.strays.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn deleted(&self) -> MutexGuard<'_, BTreeSet<TopicPartition>> {
        self.deleted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn note_if_stray(&self, root: &Path, name: &str) {
        if let Some(stem) = partition_dirs::stem_of_stray(name) {
            self.strays()
                .entry(stem.to_owned())
                .or_default()
                .push(root.join(name));
        }
    }

    pub(super) fn ignore_strays(&self, name: &TopicPartition) {
        self.strays().remove(&partition_dirs::stray_stem(name));
    }

    pub(super) fn has(&self, name: &TopicPartition) -> bool {
        self.replicas().contains_key(name)
    }

    pub(super) fn has_found_loss(&self) -> bool {
        self.has_found_loss.load(Ordering::Relaxed)
    }
}

impl<I: Io> Shared<I> {
    /// Finds the partitions that a checkpoint lists and `seen` lacks. `seen` includes those that
    /// are being moved.
    pub(super) fn find_missing(
        &self,
        checkpoints: &[Checkpoints],
        seen: &BTreeSet<TopicPartition>,
        deleted: &BTreeSet<TopicPartition>,
    ) {
        for (index, directory) in self.directories.iter().enumerate() {
            let checkpoints = &checkpoints[index];
            for name in checkpoints
                .names()
                .filter(|it| !seen.contains(it))
                .collect::<BTreeSet<_>>()
            {
                let entry = checkpoints.entry(&name, directory.was_clean);
                if *name.topic == *METADATA_TOPIC || !entry.is_missed(deleted.contains(&name)) {
                    continue;
                }
                tracing::error!(
                    partition = %name, dir = %directory.path.display(), checkpointed_end = entry.end,
                    "the partition's directory is missing; the replica is offline until it can fetch the records from a leader"
                );
                self.missing.deleted().extend(deleted.get(&name).cloned());
                let number = self.retain_checkpoint(&name, index, checkpoints);
                self.mark_missing(name, Some((index, number)));
            }
        }
    }

    /// Forgets a missing replica if it was an earlier topic's, which was being deleted.
    pub(super) fn check_deleted(&self, name: &TopicPartition, topic_id: Uuid) {
        let was_deleted = self.missing.deleted().remove(name);
        if was_deleted && self.listed_as(name, topic_id).is_none() {
            self.forget_offline(name);
        }
    }

    /// Checks a partition after the first attempt to recover it.
    pub(super) async fn check_for_loss(&self, hosted: &HostedPartition<I>, directory: usize) {
        let found = self.found(hosted);
        if found.is_contradicted() {
            self.missing.has_found_loss.store(true, Ordering::Relaxed);
        }
        let log = hosted
            .state()
            .partition()
            .map(|it| (it.log().log_end(), it.has_lost_records()));
        if matches!(log, Some((_, true))) {
            self.missing.has_found_loss.store(true, Ordering::Relaxed);
        }
        if hosted.topic != StoredTopicId::Missing || *hosted.name.topic == *METADATA_TOPIC {
            return;
        }
        let records = match log {
            Some((end, has_lost)) => Records::Recovered(end > 0 || has_lost),
            None => {
                let dir = hosted.location().dir.clone();
                let was_used = recovery::retry(&self.io, || recovery::was_used(&self.io, &dir));
                was_used.await.map_or(Records::Unknown, Records::InFiles)
            }
        };
        if found.was_in_use(self.directories[directory].was_clean, records) {
            tracing::error!(
                partition = %hosted.name,
                "partition.metadata is missing; the replica is offline until it can fetch the records from a leader. {REWRITE_TOPIC_ID}"
            );
            self.mark_missing(hosted.name.clone(), None);
        }
    }

    /// Marks a replica as missing if it has a wrong topic id or another partition's files.
    pub(super) async fn check_topic_id(&self, hosted: &HostedPartition<I>, topic_id: Uuid) {
        let name = &hosted.name;
        let found = Found {
            listed: self.listed_as(name, topic_id),
            ..self.found(hosted)
        };
        if found.stored.is_none() || self.missing.has(name) {
            return;
        }
        if let Some(mismatch) = found.mismatch(topic_id) {
            let (fault, remedy) = match mismatch {
                Mismatch::OtherPartition => {
                    ("the directory has another partition's files", PUT_BACK)
                }
                Mismatch::EarlierTopic => ("the directory is an earlier topic's", PUT_BACK),
                Mismatch::DamagedId => (
                    "partition.metadata has a damaged topic id",
                    REWRITE_TOPIC_ID,
                ),
            };
            tracing::error!(
                partition = %name, %topic_id,
                "{fault}; the replica is offline until it can fetch the records from a leader. {remedy}"
            );
            self.mark_missing(name.clone(), None);
            return;
        }
        self.confirm_place(hosted);
        if !found.marking.is_consistent() {
            let marked =
                ownership::mark_again(&self.io, &hosted.location().dir, name, topic_id).await;
            match marked {
                Ok(()) => *hosted.marking() = Marking::Own,
                Err(error) => {
                    tracing::warn!(partition = %name, %error, "failed to record the new topic id")
                }
            }
        }
    }

    /// Marks a replica that has no directory as missing, if a stray one may have its records.
    pub(super) async fn check_strays(
        &self,
        name: &TopicPartition,
        topic_id: Uuid,
    ) -> io::Result<()> {
        let stem = partition_dirs::stray_stem(name);
        let dirs = self.missing.strays().get(&stem).cloned();
        let dirs = dirs.filter(|_| *name.topic != *METADATA_TOPIC);
        for dir in dirs.unwrap_or_default() {
            let has_records = async {
                let stored = recovery::identity_in(&self.io, &dir).await.id();
                let may_be_own = may_belong_to(topic_id, stored)
                    || ownership::read(&self.io, &dir, name, topic_id).await? == Marking::Own;
                io::Result::Ok(may_be_own && recovery::was_used(&self.io, &dir).await?)
            };
            let has_records = match has_records.await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => false,
                listed => listed?,
            };
            if has_records {
                tracing::error!(
                    partition = %name, dir = %dir.display(),
                    "the partition's records may be in a stray directory; the replica is offline until it can fetch them from a leader. Otherwise stop the node and give that directory the partition's name, or move it away if it is an earlier topic's"
                );
                self.mark_missing(name.clone(), None);
            }
        }
        Ok(())
    }

    fn mark_missing(&self, name: TopicPartition, hold: Option<(usize, u64)>) {
        self.offline.insert(&name);
        self.missing.has_found_loss.store(true, Ordering::Relaxed);
        self.missing
            .replicas()
            .entry(name)
            .or_default()
            .extend(hold);
    }

    /// Drops the checkpoint entries of a missing replica, before it is created again.
    pub(super) fn release_missing(&self, name: &TopicPartition) {
        let holds = self.missing.replicas().get_mut(name).map(std::mem::take);
        for (index, number) in holds.into_iter().flatten() {
            self.directories[index].journal.remove(number);
            self.directories[index].forget(name);
        }
    }

    /// Called when a replica that may be offline or missing was created or removed.
    pub(super) fn forget_offline(&self, name: &TopicPartition) {
        self.release_missing(name);
        self.missing.replicas().remove(name);
        self.offline.forget(name);
    }

    /// Removes a closed partition from the checkpoints, before its directory is renamed. A later
    /// topic of the same name must not be taken for missing. A full disk must not block a deletion,
    /// so a failed write is only repeated in the background.
    pub(super) async fn unlist(&self, name: &TopicPartition) {
        for index in 0..self.directories.len() {
            self.unlist_in(index, name).await;
        }
    }

    /// Like [`Self::unlist`], for all closed partitions.
    pub(super) async fn unlist_all(&self) {
        for (index, directory) in self.directories.iter().enumerate() {
            let has_any = !directory.stale().is_empty();
            self.rewrite_if(index, has_any).await;
        }
    }

    pub(super) async fn unlist_in(&self, index: usize, name: &TopicPartition) {
        let is_listed = self.directories[index].stale().contains(name);
        self.rewrite_if(index, is_listed).await;
    }

    async fn rewrite_if(&self, index: usize, is_needed: bool) {
        if is_needed && self.checkpoint(index, CheckpointFiles::All).await.is_err() {
            self.directories[index].anchor_advanced.notify_one();
        }
    }
}

impl<I: Io> PartitionHandle<I> {
    pub(crate) fn is_damaged(&self) -> bool {
        self.hosted.state().replica.is_damaged()
    }
}

impl<I: Io> super::PartitionHandle<I> {
    /// The first offset that this replica has lost, while it awaits those records from a leader.
    #[doc(hidden)]
    pub fn first_lost_offset(&self) -> Option<i64> {
        let state = self.hosted.state();
        let partition = state.partition().filter(|it| it.has_lost_records())?;
        Some(partition.log().missing_records()?.from)
    }
}

impl<I: Io> Storage<I> {
    /// A replica's stored topic id, or zero if it must be checked against the current one.
    pub(crate) fn credible_topic_id(&self, handle: &PartitionHandle<I>) -> Uuid {
        self.shared
            .found(&handle.hosted)
            .credible_id()
            .unwrap_or_default()
    }

    /// Forgets the missing replicas of deleted topics whose name now has another `topic_id`.
    pub(crate) fn check_deleted(&self, topic_id: &dyn Fn(&TopicPartition) -> Option<Uuid>) {
        for name in self.missing_replicas() {
            if let Some(topic_id) = topic_id(&name) {
                self.shared.check_deleted(&name, topic_id);
            }
        }
    }

    /// Marks the [`Reconciler::replicas_on_lost_disks`] as missing, and returns them.
    pub(crate) fn check_lost_disks(&self, reconciler: &Reconciler<'_>) -> Vec<TopicPartition> {
        let directories = Vec::from_iter(self.shared.directories.iter().map(|it| it.id));
        let lost = reconciler.replicas_on_lost_disks(&directories, &|it| self.get(it).is_some());
        for name in &lost {
            if self.offline_directories().is_empty() && !self.is_replica_offline(name) {
                tracing::error!(
                    partition = %name,
                    "the log directory of the partition's only replica was replaced or removed from log.dirs. Stop the node and put that directory back, or give up the records with `ottla partition elect --unclean`"
                );
                self.shared.mark_missing(name.clone(), None);
            }
        }
        lost
    }

    /// The replicas whose directory is missing.
    fn missing_replicas(&self) -> Vec<TopicPartition> {
        self.shared.missing.replicas().keys().cloned().collect()
    }

    /// The replicas that have lost their directory or their journal.
    pub(crate) fn replicas_without_files(&self) -> Vec<TopicPartition> {
        let hosted = self.iter().into_iter().filter(|it| {
            let location = it.hosted.location();
            location.journal.is_lost(location.number)
        });
        let hosted = hosted.map(|it| it.name().clone());
        hosted.chain(self.missing_replicas()).collect()
    }

    /// The replicas that need the operator's attention.
    pub(crate) fn loss_alerts(&self) -> BTreeMap<TopicPartition, LossAlert> {
        let hosted = self.iter().into_iter().filter_map(|it| {
            let is_full = it.hosted.is_disk_full();
            let state = it.hosted.state();
            let alert = match state.partition() {
                Some(partition) => partition.loss_alert(),
                None => state
                    .replica
                    .is_damaged()
                    .then_some(LossAlert::MissingRecords),
            };
            let alert = alert.or(is_full.then_some(LossAlert::DiskFull))?;
            Some((it.name().clone(), alert))
        });
        let missing = self.missing_replicas().into_iter();
        let missing = missing.map(|name| (name, LossAlert::MissingRecords));
        hosted.chain(missing).collect()
    }

    /// The reports for unclean recovery.
    pub(crate) fn log_reports(&self, partitions: &Leaderless) -> LogReports {
        let report = |(topic_id, name, leader_epoch): (_, &TopicPartition, _)| {
            let report = match self.get(name).filter(|it| it.hosted.is_of(topic_id)) {
                Some(handle) => handle.hosted.state().replica.log_report(leader_epoch)?,
                None => LogReport {
                    leader_epoch,
                    log: None,
                },
            };
            Some(((topic_id, name.partition), report))
        };
        partitions.iter().filter_map(report).collect()
    }
}
