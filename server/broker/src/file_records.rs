//! Records that a Fetch response sends from their file (docs/adr/0025).
//!
//! The message types hold records as `Bytes`. For records that stay in a file, the handler puts a
//! placeholder of the same length into the response, so that limits, quotas and the encoder work
//! as for any other. The encoder passes it on without reading it. The connection recognizes it by
//! its address, and sends the file's bytes in its place.

use std::{
    cell::UnsafeCell,
    fmt, io,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use ottla_io::range::FileRange;

/// The most bytes of one partition that are sent from a file: 16 times a consumer's default limit.
pub(crate) const FILE_RECORDS_BYTES_MAX: usize = 16 << 20;

/// The most file ranges in a response. Each keeps its file open until it is sent.
const FILE_RECORDS_PER_RESPONSE_MAX: usize = 64;

/// Address space for placeholders. The cell keeps it out of the executable, and it takes no memory
/// because nothing accesses it.
struct Placeholders(UnsafeCell<[u8; FILE_RECORDS_BYTES_MAX + FILE_RECORDS_PER_RESPONSE_MAX]>);

// SAFETY: nothing writes to the cell.
unsafe impl Sync for Placeholders {}

fn placeholders() -> &'static [u8] {
    static PLACEHOLDERS: Placeholders = Placeholders(UnsafeCell::new([0; _]));
    // SAFETY: nothing writes to the cell.
    unsafe { &*PLACEHOLDERS.0.get() }
}

/// Whether `records` stand for bytes in a file, and must not be read.
pub(crate) fn is_placeholder(records: &[u8]) -> bool {
    placeholders().as_ptr_range().contains(&records.as_ptr())
}

/// Committed batches in a log file.
pub(crate) struct FileRecords {
    pub(crate) range: FileRange,
    is_intact: Box<dyn Fn() -> bool + Send + Sync>,
}

impl FileRecords {
    /// `is_intact` returns false once the log may have been truncated.
    pub(crate) fn new(
        range: FileRange,
        is_intact: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        Self {
            range,
            is_intact: Box::new(is_intact),
        }
    }

    /// Fails if the range may hold other batches by now. The response's length is already sent, so
    /// the connection must then close.
    pub(crate) fn check(&self) -> io::Result<()> {
        match (self.is_intact)() {
            true => Ok(()),
            false => Err(io::Error::other(
                "the log was truncated while a fetch response was being sent from it",
            )),
        }
    }
}

impl fmt::Debug for FileRecords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.range.fmt(f)
    }
}

/// The file records of the one Fetch response that a connection builds at a time.
#[derive(Debug, Default)]
pub(crate) struct PendingFiles {
    is_enabled: AtomicBool,
    records: Mutex<Vec<Option<FileRecords>>>,
}

impl PendingFiles {
    /// Declares that the connection replaces placeholders.
    pub(crate) fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    /// Whether the handler may call [`PendingFiles::add`].
    pub(crate) fn accepts_more(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed) && self.lock().len() < FILE_RECORDS_PER_RESPONSE_MAX
    }

    /// Adds `records` to the response, and returns their placeholder.
    pub(crate) fn add(&self, records: FileRecords) -> Bytes {
        let mut pending = self.lock();
        let placeholder = &placeholders()[pending.len()..][..records.range.len()];
        pending.push(Some(records));
        Bytes::from_static(placeholder)
    }

    /// Takes the records that `piece` stands for, if it is a placeholder.
    pub(crate) fn take(&self, piece: &[u8]) -> Option<FileRecords> {
        let index = (piece.as_ptr().addr()).wrapping_sub(placeholders().as_ptr().addr());
        (index < FILE_RECORDS_PER_RESPONSE_MAX).then(|| self.lock().get_mut(index)?.take())?
    }

    /// Drops the records whose placeholders the response omits, as a throttled one does.
    pub(crate) fn clear(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Option<FileRecords>>> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
