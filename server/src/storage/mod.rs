//! The log directories of this node and the partitions in them.
//!
//! A [`Storage`] holds every partition this node stores. Each is a machine of `ottla_core` (which
//! decides) behind a mutex, and one task (which performs what the machine asks for, in order); a
//! [`PartitionHandle`] is the door to one. The files are Kafka's, byte for byte: `meta.properties`,
//! `recovery-point-offset-checkpoint`, `log-start-offset-checkpoint`,
//! `replication-offset-checkpoint`, `.kafka_cleanshutdown`, and a folder per partition, so either
//! broker can start on the other's directory.
//!
//! After a crash, [`Storage::open`] checks what lies above each partition's recovery point, cuts the
//! torn tail, and says so in one line a partition.

mod cell;
mod changing;
mod checkpoints;
mod directory;
mod driver;
mod error;
mod files;
mod folders;
mod handle;
mod home;
mod lanes;
mod list_offset;
mod lost;
mod moving;
mod open;
mod recovery;
mod replica;
mod reserve;
mod settings;
#[cfg(test)]
mod tests;
mod wishes;

use std::{
    collections::BTreeMap,
    io,
    path::PathBuf,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use futures_util::future::join_all;
use ottla_core::{
    limits::{PARTITION_CUT_MAX, PARTITION_CUT_PAUSE},
    partition::{Answer, Input},
    time::Instant,
};
use ottla_io::{Io, Task};

pub use self::{
    cell::Leadership,
    wishes::{Unfit, Wanted, Wishes},
};
pub(crate) use directory::{META_PROPERTIES, format_directory};
pub use error::{CreateError, MoveError, OpenError, ReadError};
pub use handle::{PartitionHandle, ReadPlan};
pub use moving::FutureReplica;
pub use ottla_core::{
    log::LogConfig,
    partition::{
        Acks, AppendError, AppendOptions, Appended, EpochEnd, FetchQuery, Isolation, ListedOffset,
        OffsetSpec, Offsets, Origin, ProducerView, QueryError, TopicPartition,
    },
};
pub use settings::{FlushPolicy, PartitionConfig, StorageSettings, TopicCompression, Uuid};
pub(crate) use wishes::FULL_DISK_PATIENCE;

#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::produce_forwarding::*;

use self::{
    cell::{Cell, Identity},
    checkpoints::Which,
    directory::Directory,
    files::OpenFiles,
    lanes::{Place, as_millis},
    lost::Lost,
    moving::Moves,
    reserve::Reserves,
};

/// All log directories of a node. Clones are the same storage.
pub struct Storage<I: Io> {
    shared: Arc<Shared<I>>,
}

impl<I: Io> Clone for Storage<I> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
        }
    }
}

/// A log directory as it is shown.
#[derive(Clone, Debug)]
pub struct DirectoryView {
    /// Its path.
    pub path: PathBuf,
    /// Its id, from `meta.properties`.
    pub id: Uuid,
    /// Whether it gets no new partitions.
    pub is_cordoned: bool,
    /// The partitions in it with the bytes of their logs; none while one is offline.
    pub partitions: Vec<(TopicPartition, Option<u64>)>,
    /// Those that are being moved into it.
    pub futures: Vec<FutureReplica>,
}

impl DirectoryView {
    /// Whether nothing of what is in it can be used, as where its disk has failed.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        let mut partitions = self.partitions.iter();
        !self.partitions.is_empty() && partitions.all(|(_, bytes)| bytes.is_none())
    }
}

struct Shared<I: Io> {
    io: I,
    cluster_id: String,
    settings: StorageSettings,
    directories: Vec<Directory<I>>,
    lost: Lost,
    reserves: Arc<Reserves>,
    files: Arc<OpenFiles<I>>,
    partitions: Mutex<BTreeMap<TopicPartition, Partition<I>>>,
    /// The names of the topics that have partitions here.
    topics: Mutex<BTreeMap<Uuid, Arc<str>>>,
    /// Numbers partitions in the order in which they were opened.
    next_number: AtomicU64,
    wishes: Arc<Wishes>,
    me: Weak<Self>,
    /// The partitions are being closed: their last checkpoints are not to be written over.
    closed: AtomicBool,
    /// Held while a folder is made, renamed or removed.
    changing: changing::Changing,
    moves: Moves,
    background: Mutex<Vec<Task<()>>>,
}

/// A partition that is held here.
struct Partition<I: Io> {
    cell: Arc<Cell<I>>,
    /// Which of the directories.
    directory: usize,
    task: Task<()>,
}

impl<I: Io> Drop for Shared<I> {
    /// Without a shutdown nothing is written any more, as when the process is killed.
    fn drop(&mut self) {
        for task in self
            .background
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner)
        {
            task.abort();
        }
        for partition in self
            .partitions
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner)
            .values()
        {
            partition.task.abort();
            partition.cell.state().end();
        }
    }
}

impl<I: Io> Storage<I> {
    /// The cluster that `meta.properties` names.
    pub fn cluster_id(&self) -> &str {
        &self.shared.cluster_id
    }

    /// The log directories and what is in them.
    pub fn directories(&self) -> Vec<DirectoryView> {
        let count = self.shared.directories.len();
        let futures: Vec<_> = (0..count).map(|it| self.shared.futures(it)).collect();
        let partitions = self.shared.partitions();
        self.shared
            .directories
            .iter()
            .zip(futures)
            .enumerate()
            .map(|(index, (directory, futures))| DirectoryView {
                futures,
                path: directory.path.clone(),
                id: directory.id,
                is_cordoned: self.shared.is_cordoned(index),
                partitions: partitions
                    .values()
                    .filter(|partition| partition.directory == index)
                    .map(|Partition { cell, .. }| {
                        let size = cell
                            .state()
                            .machine
                            .as_ref()
                            .map(|machine| machine.log().size());
                        (cell.name.clone(), size)
                    })
                    .collect(),
            })
            .collect()
    }

    /// The partition of that name, if this node holds it.
    pub fn get(&self, name: &TopicPartition) -> Option<PartitionHandle<I>> {
        let cell = Arc::clone(&self.shared.partitions().get(name)?.cell);
        Some(self.handle(cell))
    }

    /// The name of the topic with this id, if it has partitions here.
    pub fn topic_name(&self, id: Uuid) -> Option<Arc<str>> {
        self.shared.topics().get(&id).cloned()
    }

    /// Every partition, in the order of their names.
    pub fn iter(&self) -> Vec<PartitionHandle<I>> {
        let cells: Vec<_> = self
            .shared
            .partitions()
            .values()
            .map(|partition| Arc::clone(&partition.cell))
            .collect();
        cells.into_iter().map(|cell| self.handle(cell)).collect()
    }

    /// Makes a partition's folder and opens it as leader of `leader_epoch`. One that is there with
    /// the same topic id is given as it is, with the configuration and epoch set; one that is another
    /// topic's, or was never finished, is set aside.
    pub async fn create(
        &self,
        name: TopicPartition,
        topic_id: Uuid,
        config: impl Into<PartitionConfig> + Send,
        leader_epoch: i32,
    ) -> Result<PartitionHandle<I>, CreateError> {
        let leadership = Leadership::alone(leader_epoch);
        self.hold(name, topic_id, config, leadership).await
    }

    /// As [`Storage::create`], for a replica that may have others beside it.
    pub async fn hold(
        &self,
        name: TopicPartition,
        topic_id: Uuid,
        config: impl Into<PartitionConfig> + Send,
        leadership: Leadership,
    ) -> Result<PartitionHandle<I>, CreateError> {
        let config = config.into();
        let _changing = self.shared.changing.one(&name).await;
        if self.shared.closed.load(Ordering::Acquire) {
            return Err(CreateError::Closed);
        }
        if self.has_lost(&name) {
            let judged = Box::pin(self.shared.judge(&name, topic_id)).await;
            judged.map_err(|source| CreateError::Io {
                path: PathBuf::from(name.to_string()),
                source,
            })?;
        }
        let handle = match self.get(&name) {
            Some(handle) if handle.cell.is_of(topic_id) => {
                self.set_config(&name, config);
                handle
            }
            Some(handle) if handle.cell.topic == Identity::Unreadable => {
                return Err(CreateError::Unidentified { name });
            }
            None if self.has_lost(&name) => return Err(CreateError::Lost { name }),
            found => {
                if found.is_some() {
                    // Its folder is in the way of the new one, and is set aside for that.
                    self.take_out(&name).await;
                }
                let made = self.shared.make_somewhere(&name, topic_id, config);
                self.handle(made.await?)
            }
        };
        self.set_leadership(&name, leadership);
        Ok(handle)
    }

    /// Renames a partition's folder to `topic-partition.uuid-delete`, fails what waits on it, and
    /// removes it later. True if there was one.
    pub async fn delete(&self, name: &TopicPartition) -> io::Result<bool> {
        let _changing = self.shared.changing.one(name).await;
        let disputed = self.shared.disputed(name);
        for &(index, _) in &disputed {
            let folder = self.shared.directories[index].path.join(name.to_string());
            let delay = self.shared.settings.delete_delay;
            let discarded = self.shared.discard(&folder, delay).await;
            self.shared.gave_up(index, name, discarded)?;
        }
        self.shared.lost.forget(name);
        let Some(cell) = self.take_out(name).await else {
            return Ok(!disputed.is_empty());
        };
        let place = cell.place();
        let delay = place.delete_delay();
        self.shared.discard(&place.folder, delay).await?;
        Ok(true)
    }

    /// Takes a partition out of service whose topic is not known any more, and renames its folder to
    /// `topic-partition.uuid-stray`, where it stays until somebody removes it, as at Kafka. True if
    /// there was one.
    pub async fn set_aside(&self, name: &TopicPartition) -> io::Result<bool> {
        let _changing = self.shared.changing.one(name).await;
        let disputed = self.shared.disputed(name);
        for &(index, _) in &disputed {
            self.shared.set_aside_in(index, name).await?;
        }
        self.shared.lost.forget(name);
        let Some(cell) = self.take_out(name).await else {
            return Ok(!disputed.is_empty());
        };
        self.shared.set_aside(&cell.place().folder).await?;
        Ok(true)
    }

    /// Ends a partition and forgets it. `changing` is held.
    async fn take_out(&self, name: &TopicPartition) -> Option<Arc<Cell<I>>> {
        self.shared.end_move(name).await;
        let partition = self.shared.partitions().remove(name)?;
        let Partition {
            cell,
            task,
            directory,
        } = partition;
        self.shared.directories[directory]
            .stale()
            .insert(name.clone());
        for directory in &self.shared.directories {
            // One that it was being moved to speaks of it as well.
            directory.forget(name);
        }
        self.shared.forget_topic(&cell);
        cell.state().delete();
        cell.bell.notify_one();
        // What is under way ends first, so that nothing is written to a folder of that name later.
        let _ = task.await;
        self.shared.files.forget_all(cell.place().number);
        Some(cell)
    }

    /// Gives a partition another configuration. False if it is not here.
    pub fn set_config(&self, name: &TopicPartition, config: impl Into<PartitionConfig>) -> bool {
        let Some(PartitionHandle { cell, .. }) = self.get(name) else {
            return false;
        };
        let config = config.into();
        cell.place().configure(&config);
        cell.state().configure(&cell.io, config);
        cell.bell.notify_one();
        true
    }

    /// Makes this node leader of a partition from `leader_epoch` on. False if it is not here.
    pub fn set_leader(&self, name: &TopicPartition, leader_epoch: i32) -> bool {
        self.set_leadership(name, Leadership::alone(leader_epoch))
    }

    /// Says who leads a partition from now on. False if it is not here.
    pub fn set_leadership(&self, name: &TopicPartition, leadership: Leadership) -> bool {
        let Some(PartitionHandle { cell, .. }) = self.get(name) else {
            return false;
        };
        let mut state = cell.state();
        if state.leads_elsewhere(&leadership) {
            return true;
        }
        let told = state.take_part(&cell.io, leadership);
        drop(state);
        if told {
            cell.bell.notify_one();
        }
        true
    }

    /// The id of the directory in which a partition lies, if it is here; of the one in which it is about to lie, once the controller is
    /// to know of that.
    pub fn directory_of(&self, name: &TopicPartition) -> Option<Uuid> {
        let here = self.shared.partitions().get(name)?.directory;
        let index = self.shared.moves.told(name).unwrap_or(here);
        Some(self.shared.directories[index].id)
    }

    /// The controller takes a replica to lie in that directory. If it does not, or cannot be used there, it is to be told.
    pub(crate) fn is_placed(&self, name: &TopicPartition, directory: Uuid) {
        self.is_known_in(name, directory);
        let is_fit = self.get(name).is_some_and(|held| held.unfit().is_none());
        if !is_fit || self.directory_of(name) != Some(directory) {
            self.shared.wishes.placing.note(name);
        }
    }

    /// The epoch of the registration under which this broker was shut down in good order, all of its directories; -1 if it was
    /// not, and may have lost what it had not synced.
    pub fn clean_epoch(&self) -> i64 {
        let epochs = self.shared.directories.iter();
        epochs
            .map(|directory| directory.clean_epoch)
            .min()
            .unwrap_or(-1)
    }

    /// Where partitions say that they want something of other nodes.
    pub fn wishes(&self) -> &Arc<Wishes> {
        &self.shared.wishes
    }

    /// When this broker last stopped leading a replicated partition. The grace period of a
    /// controlled shutdown starts then.
    pub(crate) fn last_resignation(&self) -> Option<Instant> {
        let partitions = self.shared.partitions();
        let resignations = partitions.values().map(|it| it.cell.state().resigned_at);
        resignations.max().flatten()
    }

    /// Closes every partition, writes the checkpoints and the clean-shutdown markers, and lets the
    /// directories go. What cannot be closed in good order is recovered at the next start. The markers name the registration
    /// that those found at the start did: there was no other since.
    pub async fn shutdown(&self) {
        self.shutdown_as(self.clean_epoch()).await;
    }

    /// As [`Storage::shutdown`], for a broker that was registered with this epoch: the markers say so,
    /// and a controller that knows the epoch can tell that this shutdown was the last (KIP-966).
    pub async fn shutdown_as(&self, broker_epoch: i64) {
        self.settle_cuts().await;
        self.shared.stop_moves().await;
        let _changing = self.shared.changing.all().await;
        self.shared.closed.store(true, Ordering::Release);
        for directory in &self.shared.directories {
            // Whoever writes checkpoints now does so to the end: what is under way at the disk would go on after an abort.
            drop(directory.writing.lock().await);
        }
        for task in std::mem::take(&mut *self.shared.background()) {
            task.abort();
        }
        self.shared.wishes.end();
        // What is written now is to find room.
        let reserves = &self.shared.reserves;
        reserves.give_up_if_short(&self.shared.io).await;
        let partitions = std::mem::take(&mut *self.shared.partitions());
        let closing = partitions.values().map(|partition| {
            let (_, answer) = partition.cell.ask(|from| Input::Close { from });
            async move { matches!(answer.await, Ok(Answer::Closed { clean: true })) }
        });
        let clean = join_all(closing).await;
        for (index, directory) in self.shared.directories.iter().enumerate() {
            let here = partitions
                .values()
                .zip(&clean)
                .filter(|(p, _)| p.directory == index);
            let (cells, closed): (Vec<_>, Vec<_>) =
                here.map(|(p, clean)| (Arc::clone(&p.cell), *clean)).unzip();
            let written = directory
                .write_checkpoints(&self.shared.io, Which::All, || Some(cells))
                .await;
            let clean =
                written.is_ok() && directory.is_checked() && closed.iter().all(|clean| *clean);
            let marked = match written {
                Ok(()) if clean => directory.mark_clean(&self.shared.io, broker_epoch).await,
                other => other,
            };
            if let Err(error) = marked {
                tracing::error!(path = %directory.path.display(), %error, "a log directory cannot be closed in good order");
            }
        }
        for Partition { cell, task, .. } in partitions.into_values() {
            self.shared.files.forget_all(cell.place().number);
            cell.state().end();
            cell.bell.notify_one();
            let _ = task.await;
        }
        // One of them may have been at its files until now.
        self.shared.directories.iter().for_each(Directory::unlock);
    }

    /// Waits for partitions that are being opened anew. Who has just handed over what he led has logs cut that were ahead of his
    /// successors': closed in the middle of that, they would not count as left in good order, nor would the broker.
    async fn settle_cuts(&self) {
        let io = &self.shared.io;
        let is_being_cut = || {
            let partitions = self.shared.partitions();
            let mut cells = partitions.values().map(|partition| &partition.cell);
            cells.any(|cell| cell.state().reopen.is_some())
        };
        let all_are_open = async {
            while is_being_cut() {
                io.sleep(PARTITION_CUT_PAUSE).await;
            }
        };
        // A disk that has failed is not waited for longer.
        let _ = io.timeout(PARTITION_CUT_MAX, all_are_open).await;
    }

    fn handle(&self, cell: Arc<Cell<I>>) -> PartitionHandle<I> {
        PartitionHandle {
            cell,
            storage: Arc::downgrade(&self.shared),
        }
    }
}

impl<I: Io> Shared<I> {
    fn partitions(&self) -> MutexGuard<'_, BTreeMap<TopicPartition, Partition<I>>> {
        self.partitions
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn background(&self) -> MutexGuard<'_, Vec<Task<()>>> {
        self.background
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Where a partition's files are, or will be.
    fn place(&self, name: &TopicPartition, index: usize) -> Place<I> {
        let directory = &self.directories[index];
        Place {
            io: self.io.clone(),
            files: Arc::clone(&self.files),
            number: self.next_number.fetch_add(1, Ordering::Relaxed),
            folder: directory.path.join(name.to_string()),
            delete_delay: Arc::new(AtomicU64::new(as_millis(self.settings.delete_delay))),
            anchored: Arc::clone(&directory.anchored),
            wishes: Arc::clone(&self.wishes),
            reserves: Arc::clone(&self.reserves),
            directory: index,
            is_metadata: name.topic.as_ref() == folders::METADATA_TOPIC,
        }
    }

    fn topics(&self) -> MutexGuard<'_, BTreeMap<Uuid, Arc<str>>> {
        self.topics.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets a topic's id when its last partition is gone.
    fn forget_topic(&self, cell: &Cell<I>) {
        let first = TopicPartition::new(Arc::clone(&cell.name.topic), i32::MIN);
        let partitions = self.partitions();
        let left = partitions.range(first..).next();
        if left.is_none_or(|(name, _)| name.topic != cell.name.topic) {
            self.topics().retain(|_, name| *name != cell.name.topic);
        }
    }

    /// Starts a partition's task and makes it known.
    fn install(&self, cell: Arc<Cell<I>>, directory: usize) {
        let driver = driver::run(Arc::clone(&cell), Weak::clone(&self.me));
        let task = self.io.spawn("partition", driver);
        let name = cell.name.clone();
        if let Some(id) = cell.topic.id() {
            self.topics().insert(id, Arc::clone(&name.topic));
        }
        self.partitions().insert(
            name,
            Partition {
                cell,
                directory,
                task,
            },
        );
    }

    /// Writes the checkpoints of the directory that holds a partition.
    async fn checkpoint_folder_of(&self, cell: &Arc<Cell<I>>) -> io::Result<()> {
        let directory = || self.partitions().get(&cell.name).map(|p| p.directory);
        loop {
            let Some(here) = directory() else {
                // It is being closed, or is gone.
                return Err(io::Error::other("the partition is closed"));
            };
            let written = match self.checkpoint(here, Which::All).await {
                // What is to be deleted makes room when that is written down.
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                    self.reserves.give_up_if_short(&self.io).await;
                    self.checkpoint(here, Which::All).await
                }
                written => written,
            };
            // If it was moved while this waited for its turn, nothing was written of it.
            if written.is_err() || directory().is_none_or(|now| now == here) {
                return written;
            }
        }
    }

    async fn checkpoint(&self, directory: usize, which: Which) -> io::Result<()> {
        let cells = || {
            let partitions = self.partitions();
            if self.closed.load(Ordering::Acquire) {
                return None;
            }
            let here = partitions
                .values()
                .filter(|partition| partition.directory == directory);
            Some(here.map(|partition| Arc::clone(&partition.cell)).collect())
        };
        self.directories[directory]
            .write_checkpoints(&self.io, which, cells)
            .await
    }

    /// The directory for a new partition: the one with the fewest, of those that can make one, are not cordoned and have room.
    fn place_for(&self, name: &TopicPartition) -> usize {
        if name.topic.as_ref() == folders::METADATA_TOPIC {
            return open::metadata_directory(&self.settings, &self.directories);
        }
        // A metadata directory of its own takes no data.
        let is_for_data = |index: &usize| {
            let path = &self.directories[*index].path;
            self.settings.log_dirs.contains(path)
        };
        let mut data = (0..self.directories.len()).filter(is_for_data);
        if let (Some(only), None) = (data.next(), data.next()) {
            return only;
        }
        let partitions = self.partitions();
        let held = |index: usize| {
            let here = partitions.values().filter(|p| p.directory == index);
            here.count() + self.directories[index].being_made()
        };
        let data = (0..self.directories.len()).filter(is_for_data);
        let now = self.io.now().monotonic;
        let price = |&index: &usize| {
            let has_refused = self.directories[index].has_refused(now);
            let is_spent = self.reserves.is_spent(index);
            (has_refused, self.is_cordoned(index), is_spent, held(index))
        };
        data.min_by_key(price).unwrap_or(0)
    }

    fn is_cordoned(&self, directory: usize) -> bool {
        let path = &self.directories[directory].path;
        self.settings.cordoned_log_dirs.contains(path)
    }
}
