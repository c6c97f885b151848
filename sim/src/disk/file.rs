//! An open file of the simulated disk.

use std::{
    io::{ErrorKind, Result},
    sync::Arc,
};

use bytes::{Bytes, BytesMut};
use ottla_io::{
    File,
    cache::{self, FileCache},
    range::{CachedFile, FileRange},
};

use super::{Cost, SimDisk, not_writable, of_kind, syncs::SyncTarget};
use crate::{
    event::{Annotation, EventKind},
    hash::digest,
};

/// Reads and writes of at least this size behave like direct I/O. The real threshold is higher, but
/// real records are larger too.
const DIRECT_IO_MIN_BYTES: usize = 1024;

/// The cost of a small read. It too is lower than the real one.
const READ_COST_BYTES: usize = 128;

/// An open file; clones share it.
#[derive(Clone, Debug)]
pub struct SimFile {
    open: Arc<OpenGuard>,
    writable: bool,
}

/// Keeps the data of an unlinked file while a live process has it open.
#[derive(Debug)]
pub(super) struct OpenGuard {
    disk: SimDisk,
    inode: u64,
    cache: FileCache,
}

impl OpenGuard {
    pub(super) fn new(disk: SimDisk, inode: u64) -> Self {
        let cache = FileCache::new(Arc::clone(&disk.memory));
        Self { disk, inode, cache }
    }
}

/// A range is read only as it is sent, so the receiver sees a change to the file in between.
impl CachedFile for OpenGuard {
    fn read_now(&self, at: u64, len: usize, _: bool) -> Result<Bytes> {
        let mut state = self.disk.device.lock();
        match state.faults.serves_reads_at_once() {
            true => Ok(state.read(self.inode, at, len)),
            // The pages were evicted, and the device fails to read them again.
            false => of_kind(ErrorKind::Other),
        }
    }

    fn read_cost_bytes(&self) -> usize {
        READ_COST_BYTES
    }
}

impl Drop for OpenGuard {
    fn drop(&mut self) {
        if self.disk.process.is_alive() {
            self.disk.device.lock().close(self.inode);
        }
    }
}

impl SimFile {
    pub(super) fn new(open: OpenGuard, writable: bool) -> Self {
        Self {
            open: Arc::new(open),
            writable,
        }
    }

    fn disk(&self) -> &SimDisk {
        &self.open.disk
    }

    async fn write(&self, at: u64, pieces: Vec<Bytes>) -> Result<()> {
        if !self.writable {
            return Err(not_writable());
        }
        let inode = self.open.inode;
        let bytes = concat(pieces);
        let recorded = bytes.clone();
        self.disk().process.park_if_dead().await;
        let fails = self.disk().device.lock().draw_failure("write");
        self.disk()
            .perform("write_at", Cost::Memory, |state| {
                self.open.cache.invalidate(at);
                let (written, result) = match fails {
                    true => state.fail_write(inode, at, bytes),
                    false => state.write(inode, at, bytes),
                };
                let recorded = recorded.slice(..written);
                if result.is_ok() && written >= DIRECT_IO_MIN_BYTES {
                    self.open.cache.insert(at, recorded.clone());
                }
                self.disk().annotate(|| Annotation::Written {
                    inode,
                    at,
                    bytes: recorded.clone(),
                });
                self.disk().record(EventKind::DiskWrite {
                    inode,
                    at,
                    len: written as u64,
                    digest: digest(&[&recorded]),
                });
                result
            })
            .await
    }
}

impl File for SimFile {
    async fn read_at(&self, at: u64, len: usize) -> Result<Bytes> {
        let inode = self.open.inode;
        self.disk().process.park_if_dead().await;
        let cached = self.open.cache.read(at, len).await;
        if cached.len() == len {
            return Ok(cached);
        }
        let (at, len) = (at + cached.len() as u64, len - cached.len());
        let end = at.saturating_add(len as u64);
        let cost = self.disk().device.lock().read_cost(inode, end);
        let rest = self
            .disk()
            .perform("read", cost, |state| {
                let bytes = state.read(inode, at, len);
                self.disk().record(EventKind::DiskRead {
                    inode,
                    at,
                    len: bytes.len() as u64,
                    digest: digest(&[&bytes]),
                });
                Ok(bytes)
            })
            .await?;
        Ok(match cached.is_empty() {
            true => rest,
            false => cache::concat(&cached, &rest),
        })
    }

    fn expect_read(&self, at: u64, len: usize) {
        if len < DIRECT_IO_MIN_BYTES {
            return;
        }
        let (device, inode) = (self.disk().device.clone(), self.open.inode);
        let read = move || {
            let mut state = device.lock();
            let is_healthy = state.faults.serves_reads_at_once();
            is_healthy.then(|| state.read(inode, at, len))
        };
        if self.open.cache.schedule_read_ahead(at, len, read) {
            self.disk().memory.read_ahead();
        }
    }

    fn cached_range(&self, at: u64, len: usize) -> Option<FileRange> {
        let mut state = self.disk().device.lock();
        let is_cached = self.disk().process.is_alive()
            && state.faults.serves_reads_at_once()
            && at + len as u64 <= state.len(self.open.inode);
        is_cached.then(|| FileRange::new(Arc::clone(&self.open) as _, at, len))
    }

    async fn write_at(&self, at: u64, pieces: Vec<Bytes>) -> Result<()> {
        self.write(at, pieces).await
    }

    async fn sync_data(&self) -> Result<()> {
        self.disk().process.park_if_dead().await;
        self.disk().sync(SyncTarget::File(self.open.inode)).await
    }

    async fn allocate(&self, at: u64, len: u64) -> Result<()> {
        let (disk, inode) = (self.disk(), self.open.inode);
        disk.perform("allocate", Cost::Memory, |state| {
            state.allocate(inode, at + len)
        })
        .await
    }

    async fn truncate(&self, len: u64) -> Result<()> {
        if !self.writable {
            return of_kind(ErrorKind::InvalidInput);
        }
        let inode = self.open.inode;
        self.disk()
            .perform("truncate", Cost::Memory, |state| {
                self.open.cache.invalidate(len);
                state.truncate(inode, len);
                self.disk().record(EventKind::DiskTruncate { inode, len });
                Ok(())
            })
            .await
    }

    async fn len(&self) -> Result<u64> {
        self.disk().process.park_if_dead().await;
        Ok(self.disk().device.lock().len(self.open.inode))
    }
}

fn concat(pieces: Vec<Bytes>) -> Bytes {
    let mut pieces = pieces;
    if pieces.len() == 1 {
        return pieces.remove(0);
    }
    let mut all = BytesMut::with_capacity(pieces.iter().map(Bytes::len).sum());
    for piece in &pieces {
        all.extend_from_slice(piece);
    }
    all.freeze()
}
