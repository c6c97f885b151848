//! The errors of log directories and partition directories.

use std::{io, path::PathBuf};

use ottla_core::{
    log::{checkpoint, read::Damaged},
    partition::{QueryError, TopicPartition},
};

/// Why the log directories cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Another process has the directory's `.lock`.
    #[error("{path} is in use by another process (its .lock is held)")]
    InUse {
        /// The log directory.
        path: PathBuf,
    },
    /// The directory cannot be written.
    #[error("{path} cannot be written: {source}")]
    Unwritable {
        /// The log directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The directory is empty, and automatic formatting is off.
    #[error(
        "{path} has no meta.properties: format it first, with `ottla storage format -t CLUSTER-ID -c FILE`"
    )]
    NotFormatted {
        /// The log directory.
        path: PathBuf,
    },
    /// The directory is empty, but others of this node are not. Its disk may be missing, or it is
    /// new and the operator has not formatted it.
    #[error(
        "{path} has no meta.properties, although {}",
        match path == other {
            true => "it has been in use: put the file back, or run `ottla storage format` with the same cluster id as before".to_owned(),
            false => format!("{} has been in use: is its disk mounted? (a new directory must be formatted first)", other.display()),
        }
    )]
    Missing {
        /// The empty log directory.
        path: PathBuf,
        /// A directory that shows that this node has run before.
        other: PathBuf,
    },
    /// The metadata log is in another directory than the configured one.
    #[error("the metadata log is in {path}, but is expected in {expected} (metadata.log.dir)")]
    MetadataElsewhere {
        /// The directory that contains the metadata log.
        path: PathBuf,
        /// `metadata.log.dir`, or the first of `log.dirs`.
        expected: PathBuf,
    },
    /// The directory belongs to another cluster.
    #[error("{path} belongs to cluster {got}, not to {expected}")]
    OtherCluster {
        /// The log directory.
        path: PathBuf,
        /// The configured cluster, or the first directory's.
        expected: String,
        /// The cluster id in its `meta.properties`.
        got: String,
    },
    /// The directory belongs to another node.
    #[error("{path} belongs to node {got}, not to {expected}")]
    OtherNode {
        /// The log directory.
        path: PathBuf,
        /// `node.id`.
        expected: i32,
        /// The node id in its `meta.properties`.
        got: i32,
    },
    /// Two directories carry the same directory id: one is a copy of the other.
    #[error("{path} and {other} have the same directory.id")]
    SameDirectory {
        /// The directory that was opened later.
        path: PathBuf,
        /// The directory that was opened first.
        other: PathBuf,
    },
    /// `meta.properties` cannot be parsed.
    #[error("{path}: {error}")]
    BadMetaProperties {
        /// The path of the file.
        path: PathBuf,
        /// The parse error.
        error: checkpoint::ParseError,
    },
    /// An internal error aborted the recovery of some partitions. They must not be treated as
    /// missing.
    #[error("only {recovered} of {found} partitions were recovered")]
    Unrecovered {
        /// The number of recovered partitions.
        recovered: usize,
        /// The number of partitions on disk.
        found: usize,
    },
    /// Reading or writing a file failed.
    #[error("{path}: {source}")]
    Io {
        /// The path of the file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
}

/// Why a partition cannot be created.
#[derive(Debug, thiserror::Error)]
pub enum CreateError {
    /// The partition directory exists, but its `partition.metadata` is unreadable, so its topic is
    /// unknown.
    #[error("{name} exists, but its partition.metadata cannot be read")]
    Unidentified {
        /// The partition that was to be created.
        name: TopicPartition,
    },
    /// The replica was missing at startup, or in an offline log directory, or in two.
    #[error("{name} is missing, in an offline log directory, or in two log directories")]
    Lost {
        /// The partition that was to be created.
        name: TopicPartition,
    },
    /// The log directories were closed, as when the broker stops.
    #[error("the log directories are closed")]
    Closed,
    /// Creating the partition directory or its files failed.
    #[error("{path}: {source}")]
    Io {
        /// The path of the directory or file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
}

/// Why a partition is not moved to another log directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MoveError {
    /// The path is not in `log.dirs`: `LOG_DIR_NOT_FOUND`.
    #[error("there is no such log directory")]
    NoSuchDirectory,
    /// A log directory or the partition is offline: `KAFKA_STORAGE_ERROR`.
    #[error("a log directory or the partition is offline")]
    Offline,
    /// This broker does not host the partition: `REPLICA_NOT_AVAILABLE`.
    #[error("this broker does not host the partition")]
    NotHere,
    /// The name of the `-future` directory would be too long: `INVALID_TOPIC_EXCEPTION`.
    #[error("the topic's name is too long")]
    NameTooLong,
    /// The directory is in `cordoned.log.dirs`: `INVALID_REPLICA_ASSIGNMENT`.
    #[error("the log directory is cordoned")]
    Cordoned,
}

/// Why a planned read failed.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The partition rejected the query.
    #[error(transparent)]
    Query(#[from] QueryError),
    /// The file cannot be read.
    #[error("reading failed: {0}")]
    Io(#[from] io::Error),
    /// The log is corrupt: a position that must hold a batch does not.
    #[error(transparent)]
    Damaged(#[from] Damaged),
}
