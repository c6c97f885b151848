//! Records that a Fetch response sends from their file (docs/adr/0025).
//!
//! The message types hold records as `Bytes`, so the handler leaves that field empty and adds the
//! records to the connection's [`PendingFiles`]. The encoder leaves a [`Gap`] of their length, and
//! the connection fills it from the file.

use std::{
    collections::VecDeque,
    fmt, io,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::{Buf, Bytes};
use ottla_io::range::FileRange;
use ottla_wire::codec::Gap;
use tokio::sync::OwnedSemaphorePermit;

/// The most bytes of one partition that are sent from a file: 16 times a consumer's default limit.
pub(crate) const FILE_RECORDS_BYTES_MAX: usize = 16 << 20;

/// The most file ranges in a response. Each keeps its file open until it is sent.
const FILE_RECORDS_PER_RESPONSE_MAX: usize = 64;

/// A part of a response.
pub(crate) enum Piece {
    Memory(Bytes),
    File(Box<FileRecords>),
}

impl Piece {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Memory(bytes) => bytes.len(),
            Self::File(file) => file.range.len(),
        }
    }

    /// Drops the first `count` bytes.
    pub(crate) fn advance(&mut self, count: usize) {
        match self {
            Self::Memory(bytes) => bytes.advance(count),
            Self::File(file) => file.range.advance(count),
        }
    }
}

/// Committed batches in a log file.
pub(crate) struct FileRecords {
    pub(crate) range: FileRange,
    /// They count as response memory until they are sent.
    pub(crate) memory: Option<OwnedSemaphorePermit>,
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
            memory: None,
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
    records: Mutex<VecDeque<(Gap, Box<FileRecords>)>>,
}

impl PendingFiles {
    /// Declares that the connection fills gaps.
    pub(crate) fn enable(&self) {
        self.is_enabled.store(true, Ordering::Relaxed);
    }

    /// How many file records a response may have.
    pub(crate) fn capacity(&self) -> usize {
        usize::from(self.is_enabled.load(Ordering::Relaxed)) * FILE_RECORDS_PER_RESPONSE_MAX
    }

    /// Adds the contents of a byte field, after those of all earlier ones.
    pub(crate) fn add(&self, field: usize, records: Box<FileRecords>) {
        let len = records.range.len();
        self.lock().push_back((Gap { field, len }, records));
    }

    /// The total size of the records.
    pub(crate) fn bytes(&self) -> usize {
        self.lock().iter().map(|(gap, _)| gap.len).sum()
    }

    pub(crate) fn gaps(&self) -> Vec<Gap> {
        self.lock().iter().map(|(gap, _)| *gap).collect()
    }

    /// Takes the records for the response's next gap.
    pub(crate) fn fill_gap(&self) -> Piece {
        let (_, records) = self.lock().pop_front().expect("each gap has its records");
        Piece::File(records)
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<(Gap, Box<FileRecords>)>> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
