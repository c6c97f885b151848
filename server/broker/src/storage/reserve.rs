//! Disk space reserved for metadata.
//!
//! On a full disk nothing could be deleted, because a deletion is a metadata record, and startup
//! writes some too. Each log directory therefore keeps a reserve file, which is released when the
//! disk is low on space. Only metadata may use the freed space until the file can be recreated.
//! Other writes get a disk-full error, or they would use it up at once.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
};

use bytes::{Bytes, BytesMut};
use ottla_core::{
    limits::{RESERVE_DELAY, RESERVE_INTERVAL, RESERVE_RETRY_INTERVALS},
    random::SplitMix,
};
use ottla_io::{Disk, File, Io, OpenMode};
use tokio::sync::{Mutex, MutexGuard};

use super::{Storage, directory::remove_if_exists};

/// The name of the reserve file.
pub(super) const RESERVE: &str = "ottla-reserve";

/// The size of one write to the reserve file.
const CHUNK_BYTES: usize = 256 << 10;

/// The reserves of all log directories. Several may share a disk, so all that are low on space are
/// released together.
pub(super) struct Reserves {
    all: Vec<Reserve>,
    /// The index of the metadata directory.
    metadata: usize,
}

struct Reserve {
    dir: PathBuf,
    /// The target size of the file. 0 disables the reserve.
    bytes: u64,
    /// The free space required to create the file. With less, the next write would hit a full disk.
    required_free: u64,
    /// The current size of the file. Locked while it changes.
    size: Mutex<u64>,
    /// The reserve is released, and only metadata may use the free space.
    is_released: AtomicBool,
    /// The file system reports more free space than it has. Only the periodic task retries then:
    /// retries on every write would keep taking the space that metadata needs.
    free_space_is_wrong: AtomicBool,
}

impl Reserves {
    pub(super) fn new<'a>(
        dirs: impl ExactSizeIterator<Item = &'a Path>,
        metadata: usize,
        bytes: u64,
    ) -> Self {
        let required_free = bytes.saturating_mul(dirs.len() as u64 + 1);
        let reserve = |dir: &Path| Reserve {
            dir: dir.to_owned(),
            bytes,
            required_free,
            size: Mutex::default(),
            is_released: AtomicBool::new(false),
            free_space_is_wrong: AtomicBool::new(false),
        };
        Self {
            all: dirs.map(reserve).collect(),
            metadata,
        }
    }

    /// The metadata directory, and the free space that it needs to accept all writes.
    pub(super) fn metadata_dir(&self) -> Option<(&Path, u64)> {
        let reserve = self.all.get(self.metadata)?;
        Some((&reserve.dir, reserve.required_free))
    }

    /// Records the size of a reserve file that was found at startup.
    pub(super) async fn found(&self, directory: usize, len: u64) {
        *self.all[directory].size.lock().await = len;
    }

    /// Releases the reserves of the disks that are low on space.
    pub(super) async fn release_if_low<I: Io>(&self, io: &I) {
        self.release_low(io, false).await;
    }

    /// Releases reserves after a metadata write hit a full disk. Returns true if that freed space.
    pub(super) async fn release_for_metadata<I: Io>(&self, io: &I) -> bool {
        self.release_low(io, true).await
    }

    async fn release_low<I: Io>(&self, io: &I, metadata_hit_full_disk: bool) -> bool {
        // Check all before releasing any: freed space would hide that other directories on the same
        // disk are low.
        let mut low = Vec::new();
        for (index, reserve) in self.all.iter().enumerate() {
            // The reported free space does not reflect an exhausted quota.
            let is_full = metadata_hit_full_disk && index == self.metadata;
            if is_full || reserve.is_low_on_space(io).await {
                low.push(reserve);
            }
        }
        let mut freed_space = false;
        for reserve in low {
            freed_space |= reserve.release(io).await;
        }
        freed_space
    }

    /// Whether the directory accepts writes other than metadata. After a release it does so once
    /// the reserve is recreated.
    pub(super) async fn allows_write<I: Io>(&self, directory: usize, io: &I) -> bool {
        let reserve = &self.all[directory];
        !reserve.is_released.load(Ordering::Acquire)
            || !reserve.free_space_is_wrong() && Box::pin(reserve.create(io)).await
    }

    /// Whether the directory accepted only metadata at the last check.
    pub(super) fn is_released(&self, directory: usize) -> bool {
        self.all[directory].is_released.load(Ordering::Acquire)
    }

    /// Periodically recreates missing reserves where space allows. The first round waits for
    /// startup to finish.
    pub(super) async fn maintain<I: Io>(&self, io: &I) {
        io.sleep(RESERVE_DELAY).await;
        for round in (0..RESERVE_RETRY_INTERVALS).cycle() {
            for reserve in &self.all {
                if round == 0 || !reserve.free_space_is_wrong() {
                    reserve.create(io).await;
                }
            }
            io.sleep(RESERVE_INTERVAL).await;
        }
    }
}

impl Reserve {
    fn free_space_is_wrong(&self) -> bool {
        self.free_space_is_wrong.load(Ordering::Acquire)
    }

    async fn is_low_on_space<I: Io>(&self, io: &I) -> bool {
        let needed = match *self.size.lock().await {
            // The file is left from a configuration with a reserve.
            size if self.bytes == 0 => return size > 0,
            // The file was released before startup, or never created, so it needs space too.
            0 => self.required_free,
            _ => self.bytes,
        };
        let free = io.disk().free_space(&self.dir).await;
        free.is_ok_and(|free| free < needed)
    }

    /// Deletes the reserve file. Returns true if that freed space.
    async fn release<I: Io>(&self, io: &I) -> bool {
        // A concurrent `create` may have taken the space that was missing.
        let (mut size, had_to_wait) = match self.size.try_lock() {
            Ok(size) => (size, false),
            Err(_) => (self.size.lock().await, true),
        };
        // Set the flag before freeing the space, so that no other write takes it.
        let is_released = self.bytes > 0;
        if self.is_released.swap(is_released, Ordering::AcqRel) != is_released {
            tracing::warn!(
                path = %self.dir.display(), bytes = self.required_free,
                "disk is low on space; accepting only metadata changes, such as deletions, until this many bytes are free. If they are, check for a lack of inodes or an exhausted quota"
            );
        }
        if *size == 0 {
            return had_to_wait;
        }
        let removed = self.remove(io, &mut size).await;
        if let Err(error) = &removed {
            tracing::error!(path = %self.dir.display(), %error, "failed to release the reserved disk space");
        }
        removed.is_ok()
    }

    /// Creates the file unless it exists. Returns false if there is not enough space.
    async fn create<I: Io>(&self, io: &I) -> bool {
        let mut size = self.size.lock().await;
        if *size != self.bytes {
            let free = io.disk().free_space(&self.dir).await;
            if !free.is_ok_and(|free| free.saturating_add(*size) >= self.required_free) {
                return false;
            }
            if let Err(error) = self.write(io, &mut size).await {
                tracing::warn!(path = %self.dir.display(), %error, "failed to reserve disk space for metadata");
                // A partial file would only waste space.
                let _ = self.remove(io, &mut size).await;
                // If another writer took the space meanwhile, the next write checks again.
                let free = io.disk().free_space(&self.dir).await;
                let free_space_is_wrong = matches!(
                    error.kind(),
                    ErrorKind::StorageFull | ErrorKind::QuotaExceeded
                ) && free.is_ok_and(|free| free >= self.required_free);
                self.free_space_is_wrong
                    .store(free_space_is_wrong, Ordering::Release);
                return false;
            }
            self.free_space_is_wrong.store(false, Ordering::Release);
        }
        self.is_released.store(false, Ordering::Release);
        true
    }

    async fn write<I: Io>(&self, io: &I, size: &mut MutexGuard<'_, u64>) -> std::io::Result<()> {
        let file = io.disk().open(&self.path(), OpenMode::Create).await?;
        file.truncate(0).await?;
        **size = 0;
        // The kernel's generator would take a tenth of a second of CPU time.
        let mut rng = SplitMix(io.random_u64());
        while **size < self.bytes {
            let left = usize::try_from(self.bytes - **size).unwrap_or(usize::MAX);
            let chunk = random(&mut rng, left.min(CHUNK_BYTES));
            let len = chunk.len() as u64;
            // Sync each chunk: a concurrent sync of records may have to wait for all dirty data, in
            // any file.
            file.write_durably(**size, chunk).await?;
            **size += len;
        }
        io.disk().sync_dir(&self.dir).await
    }

    async fn remove<I: Io>(&self, io: &I, size: &mut MutexGuard<'_, u64>) -> std::io::Result<()> {
        remove_if_exists(io, &self.path()).await?;
        **size = 0;
        io.disk().sync_dir(&self.dir).await
    }

    fn path(&self) -> PathBuf {
        self.dir.join(RESERVE)
    }
}

/// Bytes that a file system can neither compress nor deduplicate.
fn random(random: &mut SplitMix, len: usize) -> Bytes {
    let mut bytes = BytesMut::zeroed(len);
    for chunk in bytes.chunks_mut(8) {
        chunk.copy_from_slice(&random.next_u64().to_ne_bytes()[..chunk.len()]);
    }
    bytes.freeze()
}

impl<I: Io> Storage<I> {
    /// Releases reserves after a metadata write hit a full disk. Returns true if the write should
    /// be retried.
    pub(crate) async fn release_reserve_for_metadata(&self) -> bool {
        let shared = &self.shared;
        shared.reserves.release_for_metadata(&shared.io).await
    }

    /// Whether the metadata directory's reserve is released. Its free space is then only for
    /// changes that free space.
    pub(crate) fn is_metadata_dir_low_on_space(&self) -> bool {
        let reserves = &self.shared.reserves;
        reserves.is_released(reserves.metadata)
    }

    /// Whether the metadata log accepts all changes, not only those that free space.
    pub(crate) async fn can_metadata_grow(&self) -> bool {
        let reserves = &self.shared.reserves;
        reserves
            .allows_write(reserves.metadata, &self.shared.io)
            .await
    }
}
