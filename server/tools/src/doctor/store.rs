//! Checks the object store of tiered storage by reading its owner. A new store has none.

use std::{io, path::Path};

use futures_util::future::join_all;
use ottla::{BrokerSettings, config::BrokerConfig, format};
use ottla_client::admin::Admin;
use ottla_core::log::remote::{check::TIMEOUT, names};
use ottla_io::{Clock as _, Spawn as _, objects::Location, real::RealIo};
use rustix::fs::{Access, access};

use super::findings::Findings;
use crate::tiered::open_store;

const REMEDY: &str = "check ottla.remote.storage.url, and the bucket, endpoint and credentials or the folder's permissions";

/// Has each broker read its store, with its own credentials.
pub(super) async fn check_brokers(admin: &Admin<RealIo>, ids: &[i32], findings: &mut Findings) {
    let results = join_all(ids.iter().map(|id| admin.check_object_store(*id, &[]))).await;
    for (id, result) in ids.iter().zip(results) {
        match result {
            Ok(None) => {}
            Ok(Some(Ok(_))) => {
                findings.ok("tiering", format!("broker {id} can read its object store"));
            }
            Ok(Some(Err(why))) => {
                let message = format!("broker {id} cannot use its object store: {why}");
                findings.error("tiering", message, REMEDY);
            }
            Err(error) => findings.warning(
                "tiering",
                format!("not checked: any object store of broker {id}: {error}"),
                "use a principal with Describe on the cluster",
            ),
        }
    }
}

/// Reads a node's store, with the credentials of this process.
pub(super) async fn check_file(io: &RealIo, config: &BrokerConfig, findings: &mut Findings) {
    let Some(location) = &config.remote_storage else {
        return;
    };
    // The check of the disks reports a failure here.
    let dirs = format::inspect(io, &BrokerSettings::new(config)).await;
    let identity = dirs.into_iter().flatten().find_map(|it| it.identity);
    let cluster_id = identity.map(|it| it.cluster_id);
    let cluster_id = cluster_id.as_deref().or(config.cluster_id.as_deref());
    let root = names::cluster_directory(cluster_id.unwrap_or("unformatted"));
    let result = io.timeout(TIMEOUT, read(io, location, &root)).await;
    match result.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into())) {
        Ok(()) => findings.ok("tiering", "this process can read the object store"),
        Err(error) => findings.error(
            "tiering",
            format!("this process cannot use the object store: {error}"),
            format!("run this with the node's user and environment; {REMEDY}"),
        ),
    }
}

async fn read(io: &RealIo, location: &Location, root: &str) -> io::Result<()> {
    let (store, owner) = (
        open_store(io, location)?,
        format!("{root}/{}", names::OWNER),
    );
    store.get(&owner).await?;
    if let Location::Folder(folder) = location {
        let directory = folder.join(root);
        // A network mount may block.
        let task = io.spawn_compute("check-folder", move || check_writable(&directory));
        task.await.map_err(|_| io::ErrorKind::Interrupted)??;
    }
    Ok(())
}

/// The first write creates a missing directory in its nearest ancestor.
fn check_writable(directory: &Path) -> io::Result<()> {
    let existing = directory
        .ancestors()
        .find(|it| it.symlink_metadata().is_ok());
    let existing = existing.unwrap_or(Path::new("."));
    access(existing, Access::WRITE_OK | Access::EXEC_OK).map_err(|error| {
        io::Error::other(format!("cannot write to {}: {error}", existing.display()))
    })
}
