//! Sets a damaged metadata log aside at start-up, so that the node fetches it again.

use std::path::Path;

use ottla_io::{Disk, Io};

use super::{
    ClusterSettings, MetadataSettings, StartError, load::LoadError, start::read_quorum_state,
};
use crate::{
    quorum::{CommitPoint, list_snapshots, metadata_partition},
    storage::Storage,
};

/// Renames the log in `dir` as stray if it is corrupt or lacks segments. Fails instead if it may be
/// the only copy.
pub(super) async fn set_aside_if_damaged<I: Io>(
    io: &I,
    settings: &MetadataSettings,
    cluster: &ClusterSettings,
    storage: &Storage<I>,
    dir: &Path,
) -> Result<(), StartError> {
    let (name, disk) = (metadata_partition(), io.disk());
    let Some(log) = storage.get(&name) else {
        return Ok(());
    };
    let failed = |source| StartError::Io {
        path: dir.to_owned(),
        source,
    };
    let snapshots = list_snapshots(disk, dir).await.map_err(failed)?;
    let snapshot_end = snapshots.iter().map(|id| id.end_offset).max().unwrap_or(0);
    let lacks_start = log
        .offsets_if_open()
        .is_some_and(|it| it.log_start > snapshot_end);
    if !lacks_start && !log.is_damaged() {
        return Ok(());
    }
    let leader = read_quorum_state(io, dir)
        .await?
        .and_then(|it| it.election().leader);
    let has_peers = !cluster.roles.controller
        || settings
            .configured_voters
            .len()
            .max(cluster.bootstrap.len())
            > 1
        || leader.is_some_and(|id| id != settings.node_id);
    if !has_peers {
        return Err(LoadError::Offline(dir.to_owned()).into());
    }
    tracing::error!("the metadata log is damaged; keeping it as stray, and fetching it again");
    let mut point = CommitPoint::read(disk, dir).await;
    // A commit point keeps the node from founding a new cluster.
    point.offset = point.offset.max(1);
    storage.rename_as_stray(&name).await.map_err(failed)?;
    disk.create_dir_all(dir).await.map_err(failed)?;
    point.write(disk, dir).await.map_err(failed)
}
