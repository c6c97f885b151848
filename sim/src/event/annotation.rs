//! Annotations: extra data for the trace view, recorded only when all events are retained. No
//! checker reads them.
//!
//! Annotations are not hashed, so a run has the same hash with and without a trace view.

use bytes::Bytes;

/// Extra data attached to an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Annotation {
    /// A file was opened.
    Opened {
        /// The file's inode number.
        inode: u64,
        /// The path used to open it.
        path: String,
    },
    /// The bytes of the write that is recorded next.
    Written {
        /// The file's inode number.
        inode: u64,
        /// The byte position in the file.
        at: u64,
        /// The data written.
        bytes: Bytes,
    },
    /// The outcome of each unsynced write in the power loss that is recorded next.
    Survival(Vec<WriteOutcome>),
}

/// The outcome of an unsynced write after a power loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteOutcome {
    /// The file's inode number.
    pub inode: u64,
    /// The write's byte position in the file.
    pub at: u64,
    /// How much of the write reached the device.
    pub left: Persisted,
}

/// How much of a write reached the device before a power loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Persisted {
    /// The whole write.
    All,
    /// Some sectors: the write is torn.
    Some,
    /// No sector: the write is lost.
    Nothing,
}
