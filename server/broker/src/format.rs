//! Formats and inspects a node's log directories, like `kafka-storage.sh format` and `info`. A node
//! that forms its own cluster formats them itself at startup if all are empty.

use std::{io::ErrorKind, path::PathBuf};

use ottla_core::log::checkpoint::{self, MetaProperties};
use ottla_io::{Disk, Io};

#[doc(hidden)]
pub use crate::restored::mark_restored;
use crate::{
    broker::StartError,
    metadata::{self, BootstrapSettings, InitialVoters, format_directory, newer_release},
    settings::BrokerSettings,
    storage::{self, OpenError, StorageSettings},
};

/// A configured log directory and its identity.
#[derive(Clone, Debug)]
pub struct LogDirectory {
    /// The path as configured.
    pub path: PathBuf,
    /// The contents of `meta.properties`; `None` if the directory is not formatted.
    pub identity: Option<MetaProperties>,
}

/// Why formatting failed.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    /// A directory is already formatted.
    #[error("{path} is already formatted, for the cluster {cluster_id}")]
    AlreadyFormatted {
        /// The formatted directory.
        path: PathBuf,
        /// The cluster id in its `meta.properties`.
        cluster_id: String,
    },
    /// A directory belongs to another cluster or node, or cannot be written.
    #[error(transparent)]
    Start(#[from] StartError),
}

/// Reads the identity of each log directory, including the metadata log directory.
///
/// # Errors
/// If a `meta.properties` cannot be read or parsed.
pub async fn inspect<I: Io>(
    io: &I,
    settings: &BrokerSettings,
) -> Result<Vec<LogDirectory>, StartError> {
    let mut paths = settings.storage.log_dirs.clone();
    let metadata = settings.storage.metadata_log_dir.iter();
    paths.extend(
        metadata
            .filter(|path| !settings.storage.log_dirs.contains(path))
            .cloned(),
    );
    let mut found = Vec::with_capacity(paths.len());
    for path in paths {
        let file = path.join(storage::META_PROPERTIES);
        let identity = match io.disk().read(&file).await {
            Ok(contents) => {
                let parsed = checkpoint::parse_meta_properties(&contents);
                let bad = |error| OpenError::BadMetaProperties { path: file, error };
                Some(parsed.map_err(bad)?)
            }
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(source) => return Err(OpenError::Io { path: file, source }.into()),
        };
        found.push(LogDirectory { path, identity });
    }
    Ok(found)
}

/// Checks that the metadata directory has no feature level of a newer Kafka.
///
/// # Errors
/// The error with which the node would reject it.
#[doc(hidden)]
pub async fn check_levels<I: Io>(io: &I, settings: &BrokerSettings) -> Result<(), StartError> {
    let checked = newer_release::check_levels(io, &settings.metadata.metadata_log_dir).await;
    Ok(checked.map_err(metadata::StartError::from)?)
}

/// Formats the log directories for a cluster, and returns the newly formatted ones. `bootstrap` is
/// the initial state of a new cluster. With `ignore_formatted`, directories already formatted for
/// this cluster and node are skipped.
///
/// # Errors
/// If a directory is already formatted, or belongs to another cluster or node. Nothing is changed
/// in that case.
pub async fn format<I: Io>(
    io: &I,
    settings: &BrokerSettings,
    cluster_id: &str,
    bootstrap: &BootstrapSettings,
    ignore_formatted: bool,
) -> Result<Vec<PathBuf>, FormatError> {
    let found = inspect(io, settings).await?;
    for LogDirectory { path, identity } in &found {
        let Some(identity) = identity else { continue };
        check(path, identity, settings.node_id, cluster_id)?;
        if !ignore_formatted {
            return Err(FormatError::AlreadyFormatted {
                path: path.clone(),
                cluster_id: identity.cluster_id.clone(),
            });
        }
    }
    let empty = found.into_iter().filter(|found| found.identity.is_none());
    let empty: Vec<PathBuf> = empty.map(|found| found.path).collect();
    let own_id = match &bootstrap.voters {
        InitialVoters::Named(voters) => {
            let mut keys = voters.iter().map(|voter| voter.key);
            keys.find(|key| key.id == settings.node_id)
        }
        _ => None,
    };
    for path in &empty {
        // The voter set refers only to the id of the metadata log directory.
        let id = own_id.filter(|_| *path == settings.metadata.metadata_log_dir);
        let directory = StorageSettings {
            directory_id: id.map(|key| key.directory_id),
            ..settings.storage.clone()
        };
        storage::format_directory(io, path, &directory, cluster_id)
            .await
            .map_err(StartError::from)?;
    }
    format_directory(io, &settings.metadata, bootstrap)
        .await
        .map_err(StartError::from)?;
    Ok(empty)
}

fn check(
    path: &std::path::Path,
    identity: &MetaProperties,
    node_id: i32,
    cluster_id: &str,
) -> Result<(), StartError> {
    if identity.cluster_id != cluster_id {
        return Err(OpenError::OtherCluster {
            path: path.to_owned(),
            expected: cluster_id.to_owned(),
            got: identity.cluster_id.clone(),
        }
        .into());
    }
    if identity.node_id != node_id {
        return Err(OpenError::OtherNode {
            path: path.to_owned(),
            expected: node_id,
            got: identity.node_id,
        }
        .into());
    }
    Ok(())
}
