//! The checkpoint files of a log directory: each partition's recovery point, log start offset, high
//! watermark and first dirty offset.

use std::{
    io::{self, ErrorKind},
    sync::{Arc, Weak, atomic::Ordering},
};

use ottla_core::{
    log::{
        checkpoint::{self, Offsets},
        confirmed::{self, CONFIRMED_FILE, Confirmed, ConfirmedOffsets},
        placement::Entry,
        topic_ids::TopicIds,
    },
    partition::TopicPartition,
    replica::{CheckpointedState, Input},
};
use ottla_io::{Disk, Io};

use super::{
    OpenError, Shared, Uuid, directory::Directory, hosted_partition::HostedPartition,
    partition_dirs::METADATA_TOPIC,
};

pub(super) const RECOVERY_POINT: &str = "recovery-point-offset-checkpoint";
const LOG_START: &str = "log-start-offset-checkpoint";
const HIGH_WATERMARK: &str = "replication-offset-checkpoint";
const FIRST_DIRTY: &str = "cleaner-offset-checkpoint";

pub(super) const NAMES: [&str; 4] = [RECOVERY_POINT, LOG_START, HIGH_WATERMARK, FIRST_DIRTY];

/// The contents of the files.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    recovery_points: Offsets,
    log_starts: Offsets,
    high_watermarks: Offsets,
    first_dirty_offsets: Offsets,
    topic_ids: Option<TopicIds>,
    pub(super) confirmed: Arc<ConfirmedOffsets>,
}

/// The checkpoint files that a write covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CheckpointFiles {
    All,
    RecoveryPoints,
    HighWatermarks,
}

impl Checkpoints {
    fn files(&self) -> [&Offsets; 4] {
        [
            &self.recovery_points,
            &self.log_starts,
            &self.high_watermarks,
            &self.first_dirty_offsets,
        ]
    }

    /// The partitions that have an entry. A partition may appear more than once.
    pub(super) fn names(&self) -> impl Iterator<Item = TopicPartition> {
        let keys = self.files().into_iter().flat_map(|offsets| offsets.keys());
        keys.map(|(topic, partition)| TopicPartition::new(topic.as_str(), *partition))
    }

    pub(super) fn entry(&self, name: &TopicPartition, was_clean: bool) -> Entry {
        let state = self.log_state(&name.topic, name.partition, false);
        let key = (name.topic.to_string(), name.partition);
        let has_entry = self.files().iter().any(|it| it.contains_key(&key));
        Entry {
            has_ids: self.topic_ids.is_some(),
            id: self.topic_ids.as_ref().and_then(|it| it.get(&key).copied()),
            end: has_entry.then_some(state.recovery_point.max(state.high_watermark)),
            was_clean,
        }
    }

    pub(super) fn topic_id(&self, name: &TopicPartition, was_clean: bool) -> Option<Uuid> {
        self.entry(name, was_clean)
            .listed()
            .filter(|_| *name.topic != *METADATA_TOPIC)
    }

    /// A partition's checkpointed offsets. Without an entry, recovery checks the whole log.
    pub(super) fn log_state(&self, topic: &str, partition: i32, clean: bool) -> CheckpointedState {
        let key = (topic.to_owned(), partition);
        let of = |offsets: &Offsets| offsets.get(&key).copied().unwrap_or(0);
        CheckpointedState {
            recovery_point: of(&self.recovery_points),
            log_start: of(&self.log_starts),
            high_watermark: of(&self.high_watermarks),
            first_dirty: of(&self.first_dirty_offsets),
            clean,
            ..CheckpointedState::default()
        }
    }
}

impl<I: Io> Directory<I> {
    /// Reads the checkpoints. A corrupt file is ignored, which costs time but no data, because
    /// recovery then checks every log in full.
    pub(super) async fn read_checkpoints(&self, io: &I) -> Result<Checkpoints, OpenError> {
        let first_dirty_offsets = self.read_offsets(io, FIRST_DIRTY).await?;
        self.has_cleaner_checkpoint
            .store(!first_dirty_offsets.is_empty(), Ordering::Relaxed);
        Ok(Checkpoints {
            confirmed: Arc::new(self.read_confirmed(io).await?),
            first_dirty_offsets,
            topic_ids: self.read_topic_ids(io).await?,
            recovery_points: self.read_offsets(io, RECOVERY_POINT).await?,
            log_starts: self.read_offsets(io, LOG_START).await?,
            high_watermarks: self.read_offsets(io, HIGH_WATERMARK).await?,
        })
    }

    async fn read_confirmed(&self, io: &I) -> Result<ConfirmedOffsets, OpenError> {
        let path = self.path.join(CONFIRMED_FILE);
        let offsets = match io.disk().read(&path).await {
            Ok(contents) => confirmed::parse(&contents),
            Err(error) if error.kind() == ErrorKind::NotFound => Some(ConfirmedOffsets::new()),
            Err(source) => return Err(OpenError::Io { path, source }),
        };
        self.confirmed.lock().await.clone_from(&offsets);
        Ok(offsets.unwrap_or_default())
    }

    /// Writes `ottla-offsets` if an entry has changed.
    async fn write_confirmed(
        &self,
        io: &I,
        log_states: &[(&Arc<HostedPartition<I>>, CheckpointedState)],
    ) -> io::Result<()> {
        let mut offsets = ConfirmedOffsets::new();
        for (hosted, state) in log_states {
            let entry = Confirmed {
                log_start: state.log_start,
                first_dirty: state.first_dirty,
            };
            if entry != Confirmed::default() {
                let topic_id = hosted.topic.id().unwrap_or_default();
                offsets.insert((topic_id.as_u128(), hosted.name.partition), entry);
            }
        }
        let mut written = self.confirmed.lock().await;
        if written.take().as_ref() != Some(&offsets) {
            io.disk()
                .replace(&self.path.join(CONFIRMED_FILE), confirmed::format(&offsets))
                .await?;
        }
        *written = Some(offsets);
        Ok(())
    }

    async fn read_offsets(&self, io: &I, name: &str) -> Result<Offsets, OpenError> {
        let path = self.path.join(name);
        let contents = match io.disk().read(&path).await {
            Ok(contents) => contents,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Offsets::new()),
            Err(source) => return Err(OpenError::Io { path, source }),
        };
        let offsets = checkpoint::parse_offsets(&contents);
        if name == LOG_START && offsets.as_ref().is_ok_and(Offsets::is_empty) {
            // The write of the recovery points syncs the directory, and with it this file's name.
            self.has_no_log_starts.store(true, Ordering::Relaxed);
        }
        Ok(offsets.unwrap_or_else(|error| {
            tracing::warn!(path = %path.display(), %error, "corrupt checkpoint file; recovering all partitions of the directory in full");
            Offsets::new()
        }))
    }

    /// Writes the checkpoints of this directory. An offline or unopened partition keeps its last
    /// known offsets. `hosted_partitions` is called under the write lock, and returns `None` if the
    /// storage has written its final checkpoints.
    ///
    /// Concurrent callers share one write. A file has a line for each partition, and DeleteRecords
    /// on a thousand partitions makes a thousand calls.
    pub(super) async fn write_checkpoints(
        &self,
        io: &I,
        which: CheckpointFiles,
        hosted_partitions: impl FnOnce() -> Option<Vec<Arc<HostedPartition<I>>>> + Send,
    ) -> io::Result<()> {
        let before = self.checkpoint_generation.load(Ordering::Acquire);
        // Concurrent writers would use the same temporary files, and an older view could overwrite
        // a newer one.
        let mut written = self.checkpoint_lock.lock().await;
        if *written > before {
            return Ok(());
        }
        let generation = self.checkpoint_generation.fetch_add(1, Ordering::AcqRel) + 1;
        // The entries stay until the write completes, so that recreating one of these partitions
        // waits for it.
        let stale = self.stale().clone();
        let Some(hosted_partitions) = hosted_partitions() else {
            return Err(io::Error::other("the storage is closed"));
        };
        self.write_offsets(io, which, &hosted_partitions).await?;
        if which == CheckpointFiles::All {
            self.stale().retain(|name| !stale.contains(name));
            *written = generation;
        }
        Ok(())
    }

    /// Replaces one file, unless it has no entries and gets none.
    async fn write_file(&self, io: &I, name: &str, lines: Vec<(&str, i32, i64)>) -> io::Result<()> {
        let is_empty = lines.is_empty();
        let was_empty = match name {
            FIRST_DIRTY => !self
                .has_cleaner_checkpoint
                .fetch_or(!is_empty, Ordering::Relaxed),
            LOG_START => self.has_no_log_starts.swap(false, Ordering::Relaxed),
            _ => false,
        };
        if !(was_empty && is_empty) {
            let contents = checkpoint::format_offsets(lines.into_iter());
            io.disk().replace(&self.path.join(name), contents).await?;
        }
        if name == LOG_START {
            self.has_no_log_starts.store(is_empty, Ordering::Relaxed);
        }
        Ok(())
    }

    async fn write_offsets(
        &self,
        io: &I,
        which: CheckpointFiles,
        hosted_partitions: &[Arc<HostedPartition<I>>],
    ) -> io::Result<()> {
        let log_state: Vec<_> = hosted_partitions
            .iter()
            .map(|hosted| {
                let mut state = hosted.state();
                state.step_replica(io, Input::CheckpointStarted);
                (hosted, state.replica.log_state())
            })
            .collect();
        let mut unopened = self.unopened().clone();
        // A partition that has just moved here is in both sets.
        for hosted in hosted_partitions {
            unopened.remove(&hosted.name);
        }
        let names = match which {
            CheckpointFiles::All => &NAMES[..],
            CheckpointFiles::RecoveryPoints => &[RECOVERY_POINT],
            CheckpointFiles::HighWatermarks => &[HIGH_WATERMARK],
        };
        self.write_topic_ids(io, hosted_partitions).await?;
        for name in names {
            if *name == LOG_START {
                self.write_confirmed(io, &log_state).await?;
            }
            let offset = |log_state: &CheckpointedState| match *name {
                RECOVERY_POINT => Some(log_state.recovery_point),
                // A log that starts at 0 needs no entry.
                LOG_START => Some(log_state.log_start).filter(|start| *start > 0),
                FIRST_DIRTY => Some(log_state.first_dirty).filter(|offset| *offset > 0),
                _ => Some(log_state.high_watermark),
            };
            let opened = log_state
                .iter()
                .map(|(hosted, log_state)| (&hosted.name, log_state));
            let lines = opened.chain(&unopened).filter_map(|(name, log_state)| {
                Some((name.topic.as_ref(), name.partition, offset(log_state)?))
            });
            let lines: Vec<_> = lines.collect();
            self.write_file(io, name, lines).await?;
            for (hosted, log_state) in &log_state {
                match *name {
                    RECOVERY_POINT => {
                        hosted.step(Input::RecoveryPointCheckpointed(log_state.recovery_point));
                    }
                    LOG_START => hosted.step(Input::LogStartCheckpointed(log_state.log_start)),
                    FIRST_DIRTY => {
                        hosted.step(Input::FirstDirtyCheckpointed(log_state.first_dirty))
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }
}

/// Writes a directory's high watermarks whenever they have changed. After a crash, they tell a
/// follower which records were committed.
pub(super) async fn high_watermark_loop<I: Io>(storage: Weak<Shared<I>>, io: I, index: usize) {
    let (mut written, mut scanned) = (Vec::new(), None);
    while let Some(interval) = storage
        .upgrade()
        .map(|it| it.settings.high_watermark_interval)
    {
        io.sleep(interval).await;
        let Some(shared) = storage.upgrade() else {
            return;
        };
        let generation = Some(shared.high_watermarks.read());
        if generation == scanned {
            continue;
        }
        // The metadata log grows even in an idle cluster.
        let here: Vec<_> = shared
            .partitions()
            .values()
            .filter(|it| it.directory == index && it.hosted.name.topic.as_ref() != METADATA_TOPIC)
            .map(|it| Arc::clone(&it.hosted))
            .collect();
        let current: Vec<_> = here
            .into_iter()
            .map(|it| it.state().replica.log_state().high_watermark)
            .collect();
        // The periodic write of all checkpoints reports errors.
        if current == written
            || shared
                .checkpoint(index, CheckpointFiles::HighWatermarks)
                .await
                .is_ok()
        {
            (written, scanned) = (current, generation);
        }
    }
}
