//! The errors of table commits.

use std::error::Error;

use crate::load::{LoadError, StoreError};

/// The reason why files could not be added to a table.
#[derive(Debug, thiserror::Error)]
pub enum TableError {
    /// A store operation failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The load's decisions cannot be read.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// A table metadata file is malformed or has an unsupported version.
    #[error("{name}: {why}")]
    State {
        /// The file's path in the store.
        name: String,
        /// The parse error.
        why: String,
    },
    /// The offsets property cannot be parsed, or the metadata cannot be serialized.
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    /// A data file has a column type that is incompatible with the table.
    #[error("{file} cannot be added to the table: column {column} has an incompatible type")]
    Column {
        /// The data file's path in the store.
        file: String,
        /// The column's dotted path.
        column: String,
    },
    /// A committed data file was removed before it was added to the table.
    #[error("{0} was loaded, but removed before it was added to the table (--on-gap)")]
    Removed(String),
    /// A snapshot's manifest list is missing.
    #[error("manifest list {0} is missing")]
    NoList(String),
    /// A manifest cannot be encoded, or a manifest list cannot be decoded.
    #[error(transparent)]
    Manifest(Box<dyn Error + Send + Sync>),
}

impl TableError {
    /// Whether the error is permanent, so that a retry cannot succeed.
    #[must_use]
    pub fn is_final(&self) -> bool {
        match self {
            Self::Store(error) => error.is_final,
            Self::Load(error) => error.is_final(),
            _ => true,
        }
    }
}
