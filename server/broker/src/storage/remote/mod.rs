//! Drives tiered storage ([`ottla_core::log::remote`]).
//!
//! - [`store`] performs requests, with timeouts, limits and counters.
//! - [`read`] serves fetches and lookups from the cache.
//! - [`tasks`] runs one task for each partition that needs the store.
//! - [`upload`] copies segments.
//!
//! The part that depends on the cluster's metadata is [`crate::tiering`].

mod read;
mod store;
mod tasks;
mod upload;

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use ottla_core::{
    limits::{REMOTE_CACHE_BYTES, REMOTE_CHUNK_BYTES, REMOTE_DELETE_DELAY, REMOTE_REQUEST_TIMEOUT},
    log::{
        checkpoint,
        remote::{RemoteCache, RemoteSettings},
    },
    replication::Throttle,
};
use ottla_io::{
    Disk, Io, lock,
    objects::{Location, ObjectStore},
};
use tokio::sync::{Notify, watch};

pub(super) use self::read::{RemotePlan, RemoteRange};
use self::store::Slots;
pub(crate) use self::{
    store::{Operation, Store},
    tasks::{Cluster, PartitionTasks},
};
use super::{META_PROPERTIES, PartitionHandle, Storage};

/// The static settings of tiered storage.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TieredSettings {
    /// `ottla.remote.storage.url`.
    pub location: Location,
    /// A store to use instead of `location`.
    pub store: Option<Arc<dyn ObjectStore>>,
    /// `ottla.remote.cache.bytes`.
    pub cache_bytes: u64,
    /// The unit in which new objects are read.
    pub chunk_bytes: usize,
    /// The timeout of each request to the store.
    pub request_timeout: Duration,
    /// `ottla.remote.delete.delay.ms`.
    pub delete_delay: Duration,
}

impl TieredSettings {
    /// The defaults for a store at `location`.
    #[must_use]
    pub fn new(location: Location) -> Self {
        Self {
            location,
            store: None,
            cache_bytes: REMOTE_CACHE_BYTES,
            chunk_bytes: REMOTE_CHUNK_BYTES,
            request_timeout: REMOTE_REQUEST_TIMEOUT,
            delete_delay: REMOTE_DELETE_DELAY,
        }
    }
}

/// The state of tiered storage that a broker's partitions share.
pub(crate) struct Remote<I: Io> {
    io: I,
    pub(crate) store: Store<I>,
    /// The store's URL, or the path of its folder.
    pub(crate) url: String,
    chunk_bytes: usize,
    pub(crate) delete_delay: Duration,
    settings: Mutex<RemoteSettings>,
    cache: Mutex<RemoteCache>,
    /// Changes when a load of the cache ends.
    loaded: watch::Sender<()>,
    uploads: Slots,
    copy_throttle: Mutex<Throttle>,
    fetch_throttle: Mutex<Throttle>,
    /// Signals that a partition may need a task, or that a client waits for one.
    pub(crate) wakeup: Notify,
}

impl<I: Io> Remote<I> {
    pub(crate) fn settings(&self) -> RemoteSettings {
        *lock(&self.settings)
    }

    /// Applies the dynamic `remote.*` keys, and frees idle parts of the cache.
    pub(crate) fn refresh(&self, settings: RemoteSettings) {
        *lock(&self.settings) = settings;
        let mut cache = lock(&self.cache);
        cache.set_loads_max(settings.reads_max);
        cache.expire(self.io.now().monotonic);
    }

    pub(crate) fn cache_size(&self) -> u64 {
        lock(&self.cache).size()
    }

    /// Waits until earlier transfers have been paid for at `rate`, and then charges `bytes`.
    async fn throttle(
        &self,
        throttle: &Mutex<Throttle>,
        rate: fn(RemoteSettings) -> u64,
        bytes: u64,
    ) {
        loop {
            let delay = {
                let mut throttle = lock(throttle);
                let delay = throttle.wait(self.io.now().monotonic, rate(self.settings()));
                // The timer cannot measure less.
                if delay < Duration::from_millis(1) {
                    return throttle.moved(bytes);
                }
                delay
            };
            // The rate may be raised during the wait.
            self.io.sleep(delay.min(Duration::from_secs(1))).await;
        }
    }
}

impl<I: Io> Storage<I> {
    /// Keeps earlier releases out of the log directories; see [`checkpoint::with_tiered_guard`].
    /// The journal changes the same file, so call this before the first append. After a failure the
    /// shutdown tries again. Until then the journal's guard has the same effect.
    pub(crate) async fn guard_tiered_logs(&self) {
        let disk = self.shared.io.disk();
        for directory in &self.shared.directories {
            let path = directory.path.join(META_PROPERTIES);
            let guarded = async {
                match checkpoint::with_tiered_guard(&disk.read(&path).await?) {
                    Some(contents) => disk.replace(&path, contents).await,
                    None => Ok(()),
                }
            };
            // The node must start on a full disk, to free space.
            if let Err(error) = guarded.await {
                tracing::warn!(path = %path.display(), %error, "failed to record that the log directory uses tiered storage");
            }
        }
    }

    /// Opens the object store, without contacting it.
    pub(crate) fn open_remote(
        &self,
        tiered: &TieredSettings,
        settings: RemoteSettings,
    ) -> std::io::Result<Arc<Remote<I>>> {
        let io = &self.shared.io;
        let objects = tiered
            .store
            .clone()
            .map_or_else(|| tiered.location.open(io), Ok)?;
        let remote = Arc::new(Remote {
            io: io.clone(),
            store: Store::new(
                io.clone(),
                objects,
                self.cluster_id(),
                tiered.request_timeout,
            ),
            url: tiered.location.to_string(),
            chunk_bytes: tiered.chunk_bytes,
            delete_delay: tiered.delete_delay,
            settings: Mutex::new(settings),
            cache: Mutex::new(RemoteCache::new(tiered.cache_bytes)),
            loaded: watch::Sender::new(()),
            uploads: Slots::default(),
            copy_throttle: Mutex::default(),
            fetch_throttle: Mutex::default(),
            wakeup: Notify::new(),
        });
        remote.refresh(settings);
        Ok(Arc::clone(self.shared.remote.get_or_init(|| remote)))
    }

    /// `None` without `remote.log.storage.system.enable`.
    pub(crate) fn remote(&self) -> Option<&Arc<Remote<I>>> {
        self.shared.remote.get()
    }

    /// Runs `task` until the storage is shut down.
    pub(crate) fn spawn_background(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        self.shared
            .background()
            .push(self.shared.io.spawn(name, task));
    }
}

/// What a leader has in the store.
pub(crate) struct RemoteStatus {
    pub(crate) segments: usize,
    pub(crate) bytes: u64,
    /// The size of the sealed local segments that await their upload.
    pub(crate) lag_bytes: u64,
}

impl<I: Io> PartitionHandle<I> {
    pub(super) fn remote(&self) -> Option<Arc<Remote<I>>> {
        self.storage.upgrade()?.remote.get().cloned()
    }

    /// The log start offset across both tiers. `None` while it is unknown.
    pub fn earliest_offset(&self) -> Option<i64> {
        self.hosted.state().partition()?.earliest_offset()
    }

    /// `None` unless this replica leads a tiered partition.
    pub(crate) fn remote_status(&self) -> Option<RemoteStatus> {
        let state = self.hosted.state();
        let (lag_bytes, manifest) = state
            .partition()
            .and_then(|it| Some((it.upload_lag()?, it.manifest().cloned())))?;
        drop(state);
        Some(RemoteStatus {
            segments: manifest.as_ref().map_or(0, |it| it.segments().len()),
            bytes: manifest.map_or(0, |it| it.size()),
            lag_bytes,
        })
    }
}
