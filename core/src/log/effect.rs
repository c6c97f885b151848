//! The disk operations that a log requests.

use alloc::{string::String, vec::Vec};

use bytes::Bytes;

use super::{FileName, FileSuffix};

/// One operation on a partition directory. A log pushes effects in durability order.
///
/// The driver executes a log's effects in order, so each may depend on all earlier ones. An
/// [`Effect::Sync`] may overlap later `Write`s but nothing else: a new segment must not become
/// durable before the end of the previous one. An append is durable only when the sync that covers
/// it and every earlier `Sync` and `SyncDir` have succeeded.
///
/// If a `Write` or `Create` fails (a full disk), the driver stops, calls
/// [`super::Log::undo_unwritten`], and executes the effects that it pushes. If a sync fails, the
/// driver discards the log and reopens it through [`super::Recovery`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Creates an empty file, truncating any existing one.
    Create(FileName),
    /// Writes `pieces` consecutively. Creates the file if it is missing.
    Write {
        /// The file to write.
        file: FileName,
        /// The byte position of the first piece.
        at: u64,
        /// The data. Payload pieces are slices of the appended batches.
        pieces: Vec<Bytes>,
    },
    /// Syncs the file's contents and length. A missing file is ignored.
    Sync(FileName),
    /// Syncs the directory entries.
    SyncDir,
    /// Truncates the file to `len`. A missing or shorter file is left unchanged.
    Truncate {
        /// The file to truncate.
        file: FileName,
        /// The new length in bytes.
        len: u64,
    },
    /// Sets the file's length so that the next sync persists it, even if the file already appears
    /// to have that length: a failed sync may have lost an earlier truncation. The file is briefly
    /// one byte longer, so this is only for the last segment, which may have a torn tail.
    Recut {
        /// The file to truncate.
        file: FileName,
        /// The new length in bytes.
        len: u64,
    },
    /// Replaces a small file atomically and durably.
    Replace {
        /// The file to replace.
        file: FileName,
        /// The complete new contents.
        contents: Bytes,
    },
    /// Renames the files to `.deleted` now, and removes them after `file.delete.delay.ms`. Open
    /// handles stay valid, and the original names may be reused immediately. Missing files are
    /// ignored.
    Delete(Vec<FileName>),
    /// Removes files immediately by exact name. Used for leftovers that recovery finds, which have
    /// no open handles. Missing files are ignored.
    Remove(Vec<String>),
    /// Renames a file to drop its suffix, replacing any existing file.
    Unmark {
        /// The name without the suffix.
        file: FileName,
        /// The suffix to drop.
        mark: FileSuffix,
    },
    /// Renames a file from its `.cleaned` name to its `.swap` name.
    MarkAsSwap(FileName),
    /// Performs these effects one after the other, as one change. If one fails, even on a full
    /// disk, the driver reopens the log.
    Swap(Vec<Effect>),
}
