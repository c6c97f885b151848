//! The system calls that not every Unix has. Each has a portable fallback, which macOS uses.
//!
//! Syncs need none: on macOS the standard library's `sync_data` and `sync_all` use `F_FULLFSYNC`,
//! which flushes the drive's cache as `fsync` does on Linux.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "linux")]
mod linux_device;

use std::{
    fs::{File, TryLockError},
    io::{Error, ErrorKind, Result},
    mem::MaybeUninit,
    ops::Range,
    os::fd::{BorrowedFd, OwnedFd},
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
};

static IS_PORTABLE: AtomicBool = AtomicBool::new(false);

/// Makes this process use only the system calls that it would use on macOS. Call it before any I/O.
/// Intended for tests: on Linux, the portable directory lock does not exclude Apache Kafka.
pub fn use_portable_calls() {
    IS_PORTABLE.store(true, Ordering::Relaxed);
}

/// The calls of one operating system. The provided methods are the portable fallback.
pub(super) trait Os: Sync {
    /// Reads at position `at` into `buffer`, and returns how many bytes it has initialized. Without
    /// `may_block` it reads only from the page cache, and fails with `WouldBlock` or `Unsupported`.
    fn read(
        &self,
        file: &File,
        at: u64,
        buffer: &mut [MaybeUninit<u8>],
        may_block: bool,
    ) -> Result<usize> {
        match may_block {
            true => Ok(rustix::io::pread(file, buffer, at)?.0.len()),
            false => Err(ErrorKind::Unsupported.into()),
        }
    }

    /// Starts to read a range into the page cache, without waiting for it.
    fn prefetch(&self, _file: &File, _at: u64, _len: usize) {}

    /// Starts to write a range of the page cache to the device. A later sync reports any error.
    fn write_back(&self, _file: &File, _range: Range<u64>) {}

    /// See [`File::allocate`](crate::File::allocate).
    fn allocate(&self, _file: &File, _at: u64, _len: u64) -> Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    /// Whether a range is known to be in the page cache.
    fn is_cached(&self, _file: &File, _at: u64, _len: usize) -> bool {
        false
    }

    /// Sends a range of `file` to `socket`. Fails with `Unsupported` if the caller must copy it.
    fn send_file(
        &self,
        _socket: BorrowedFd<'_>,
        _file: BorrowedFd<'_>,
        _at: u64,
        _len: usize,
    ) -> Result<usize> {
        Err(ErrorKind::Unsupported.into())
    }

    /// Stops the congestion control of `socket` from pacing its packets, if it does.
    fn stop_pacing(&self, _socket: BorrowedFd<'_>) {}

    /// Makes `socket` readable only once it has `bytes`. Returns whether it has done that.
    fn wake_reader_at(&self, _socket: BorrowedFd<'_>, _bytes: usize) -> bool {
        false
    }

    /// A counter that a poller reports as readable after each write to it.
    fn create_event(&self) -> Option<OwnedFd> {
        None
    }

    /// Whether it is known that no other handle or mapping of `file` exists, in any process.
    fn is_only_handle(&self, _file: &File) -> bool {
        false
    }

    /// Opens `file` again, for direct I/O.
    fn open_direct(&self, _file: &File) -> Option<File> {
        None
    }

    /// Whether [`Os::sync_file_system`] waits for the device and reports errors.
    fn can_sync_file_system(&self, _dir: &File) -> bool {
        false
    }

    /// Syncs the file system that contains `dir`.
    fn sync_file_system(&self, _dir: &File) -> Result<()> {
        Err(ErrorKind::Unsupported.into())
    }

    /// Locks the whole file, or fails with `WouldBlock`. This is `flock`, which on macOS and the
    /// BSDs also conflicts with Java's record locks.
    fn lock(&self, file: &File) -> Result<()> {
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => Error::from(ErrorKind::WouldBlock),
            TryLockError::Error(error) => error,
        })
    }

    /// See [`Disk::device`](crate::Disk::device).
    fn device(&self, _path: &Path) -> Result<String> {
        Ok(String::new())
    }

    /// Whether a time service is known to have synchronized the wall clock.
    fn is_clock_synchronized(&self) -> bool {
        false
    }

    /// The directory that lists this process's descriptors.
    fn descriptors_dir(&self) -> &'static str {
        "/dev/fd"
    }
}

struct Portable;

impl Os for Portable {}

/// The calls that this process uses.
pub(super) fn os() -> &'static dyn Os {
    #[cfg(target_os = "linux")]
    if !IS_PORTABLE.load(Ordering::Relaxed) {
        return &linux::Linux;
    }
    &Portable
}
