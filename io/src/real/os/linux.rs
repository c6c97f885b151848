//! The system calls of Linux.

use std::{
    fs::File,
    io::{Error, ErrorKind, Result},
    mem::MaybeUninit,
    num::NonZeroU64,
    ops::Range,
    os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd},
    path::Path,
    sync::LazyLock,
};

use libc::{SO_RCVLOWAT, SOL_SOCKET};
use rustix::{
    fs::{Advice, FallocateFlags, Mode, OFlags, fadvise, fallocate, fstatfs, sendfile, syncfs},
    io::Errno,
    net::sockopt::{set_tcp_congestion, tcp_congestion},
};

use super::Os;

/// File systems whose `syncfs` waits for the device and reports errors: ext4, XFS, btrfs and F2FS.
const SYNCFS_FILE_SYSTEMS: [i64; 4] = [0xEF53, 0x5846_5342, 0x9123_683E, 0xF2F5_2010];

/// The number of `cachestat` (Linux 6.5) on every architecture that Ottla supports.
const SYS_CACHESTAT: libc::c_long = 451;

/// The `fcntl` command that chooses the signal for a broken lease.
const F_SETSIG: libc::c_int = 10;

pub(super) struct Linux;

impl Os for Linux {
    fn read(
        &self,
        file: &File,
        at: u64,
        buffer: &mut [MaybeUninit<u8>],
        may_block: bool,
    ) -> Result<usize> {
        let at = libc::off_t::try_from(at).map_err(|_| Error::from(ErrorKind::InvalidInput))?;
        let flags = if may_block { 0 } else { libc::RWF_NOWAIT };
        let piece = libc::iovec {
            iov_base: buffer.as_mut_ptr().cast(),
            iov_len: buffer.len(),
        };
        // SAFETY: `piece` points to exclusively borrowed, writable memory of that length, and the
        // descriptor is open. The raw call avoids zeroing memory that the kernel is about to fill.
        let count = unsafe { libc::preadv2(file.as_raw_fd(), &raw const piece, 1, at, flags) };
        usize::try_from(count).map_err(|_| match Error::last_os_error() {
            error if error.raw_os_error() == Some(libc::EOPNOTSUPP) => {
                ErrorKind::Unsupported.into()
            }
            error => error,
        })
    }

    fn prefetch(&self, file: &File, at: u64, len: usize) {
        // If the kernel ignores the hint, the later read fetches the data.
        let _ = fadvise(file, at, NonZeroU64::new(len as u64), Advice::WillNeed);
    }

    fn write_back(&self, file: &File, range: Range<u64>) {
        let (at, len) = (
            range.start.cast_signed(),
            (range.end - range.start).cast_signed(),
        );
        // SAFETY: the descriptor is open. The flags that wait are not set, because they would take
        // a write error away from the next `fdatasync`.
        unsafe { libc::sync_file_range(file.as_raw_fd(), at, len, libc::SYNC_FILE_RANGE_WRITE) };
    }

    fn allocate(&self, file: &File, at: u64, len: u64) -> Result<()> {
        Ok(fallocate(file, FallocateFlags::KEEP_SIZE, at, len)?)
    }

    fn is_cached(&self, file: &File, at: u64, len: usize) -> bool {
        let range = [at, len as u64];
        // Pages that are cached, dirty, in writeback, evicted and recently evicted.
        let mut pages = [0_u64; 5];
        // SAFETY: the arrays have the layouts of `cachestat_range` and `cachestat`, the kernel
        // writes only to the second, and the descriptor is open.
        let result = unsafe {
            libc::syscall(
                SYS_CACHESTAT,
                file.as_raw_fd(),
                range.as_ptr(),
                pages.as_mut_ptr(),
                0,
            )
        };
        let page = rustix::param::page_size() as u64;
        result == 0 && pages[0] >= (at + len as u64).div_ceil(page) - at / page
    }

    fn send_file(
        &self,
        socket: BorrowedFd<'_>,
        file: BorrowedFd<'_>,
        mut at: u64,
        len: usize,
    ) -> Result<usize> {
        match sendfile(socket, file, Some(&mut at), len) {
            Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => {
                Err(ErrorKind::Unsupported.into())
            }
            sent => Ok(sent?),
        }
    }

    /// Replaces BBR with Reno, which every kernel has and allows. A failure only costs speed.
    fn stop_pacing(&self, socket: BorrowedFd<'_>) {
        if tcp_congestion(socket).is_ok_and(|name| name.starts_with("bbr")) {
            _ = set_tcp_congestion(socket, "reno");
        }
    }

    /// Older kernels may not wake the reader when the mark is lowered, or when the window is full.
    fn wake_reader_at(&self, socket: BorrowedFd<'_>, bytes: usize) -> bool {
        static IS_RELIABLE: LazyLock<bool> =
            LazyLock::new(|| is_linux_5_8(rustix::system::uname().release()));
        let (bytes, len) = (bytes as libc::c_int, size_of::<libc::c_int>() as _);
        let (socket, value) = (socket.as_raw_fd(), (&raw const bytes).cast());
        // SAFETY: `value` points to an integer of `len` bytes.
        let set = || unsafe { libc::setsockopt(socket, SOL_SOCKET, SO_RCVLOWAT, value, len) };
        *IS_RELIABLE && set() == 0
    }

    fn create_event(&self) -> Option<OwnedFd> {
        // SAFETY: the call takes no pointer.
        let descriptor = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) };
        // SAFETY: the descriptor is new, so nothing else owns it.
        (descriptor >= 0).then(|| unsafe { OwnedFd::from_raw_fd(descriptor) })
    }

    /// The kernel grants a write lease only to the only handle. An `open` during the lease sends a
    /// signal, and the default one would end the process.
    fn is_only_handle(&self, file: &File) -> bool {
        let set = |command, value: libc::c_int| {
            // SAFETY: the descriptor is open, and these commands take an integer.
            unsafe { libc::fcntl(file.as_raw_fd(), command, value) == 0 }
        };
        set(F_SETSIG, libc::SIGURG)
            && set(libc::F_SETLEASE, libc::F_WRLCK)
            && set(libc::F_SETLEASE, libc::F_UNLCK)
    }

    fn open_direct(&self, file: &File) -> Option<File> {
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        let flags = OFlags::RDWR | OFlags::DIRECT | OFlags::CLOEXEC;
        Some(rustix::fs::open(path, flags, Mode::empty()).ok()?.into())
    }

    fn can_sync_file_system(&self, dir: &File) -> bool {
        fstatfs(dir).is_ok_and(|system| SYNCFS_FILE_SYSTEMS.contains(&system.f_type))
            && is_linux_5_8(rustix::system::uname().release())
    }

    fn sync_file_system(&self, dir: &File) -> Result<()> {
        Ok(syncfs(dir)?)
    }

    /// Takes an open file description (OFD) lock. Unlike `flock`, it conflicts with Java's record
    /// locks, so Apache Kafka and Ottla cannot use a data directory at the same time. Unlike a
    /// record lock, it also conflicts with a second lock from the same process.
    fn lock(&self, file: &File) -> Result<()> {
        // SAFETY: `flock` is plain data, for which all zeros is a valid value.
        let mut lock: libc::flock = unsafe { std::mem::zeroed() };
        lock.l_type = libc::F_WRLCK as libc::c_short;
        lock.l_whence = libc::SEEK_SET as libc::c_short;
        // SAFETY: the descriptor is open, and the kernel only reads `lock`.
        match unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_SETLK, &raw const lock) } {
            0 => Ok(()),
            _ => match Error::last_os_error() {
                // POSIX allows either EACCES or EAGAIN for a lock that is already held.
                error if error.raw_os_error() == Some(libc::EACCES) => {
                    Err(Error::new(ErrorKind::WouldBlock, error))
                }
                error => Err(error),
            },
        }
    }

    fn device(&self, path: &Path) -> Result<String> {
        super::linux_device::describe(path)
    }

    fn is_clock_synchronized(&self) -> bool {
        // SAFETY: `timex` is plain data, for which all zeros is a valid value.
        let mut state: libc::timex = unsafe { std::mem::zeroed() };
        // SAFETY: `state` outlives the call. With `modes` 0, the call only reads the clock's state.
        let status = unsafe { libc::adjtimex(&raw mut state) };
        !matches!(status, -1 | libc::TIME_ERROR)
    }

    fn descriptors_dir(&self) -> &'static str {
        "/proc/self/fd"
    }
}

/// Whether the kernel is Linux 5.8 or later, in which `syncfs` reports write errors.
fn is_linux_5_8(release: &std::ffi::CStr) -> bool {
    let release = release.to_string_lossy();
    let mut numbers = release
        .split(|c: char| !c.is_ascii_digit())
        .map_while(|number| number.parse::<u32>().ok());
    (numbers.next(), numbers.next()) >= (Some(5), Some(8))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncfs_is_trusted_only_from_linux_5_8() {
        for (release, expected) in [
            (c"6.18.44-fc", true),
            (c"5.8.0", true),
            (c"5.10.0-23-amd64", true),
            (c"5.4.0-150-generic", false),
            (c"4.19.0", false),
            (c"", false),
        ] {
            assert_eq!(is_linux_5_8(release), expected, "{release:?}");
        }
    }
}
