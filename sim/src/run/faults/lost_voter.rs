//! The operator's procedure for a lost voter, with `ottla.metadata.log.trusted=false`.
//!
//! A voter of a dynamic quorum that stays on a new disk counts as down. So does one that joined on
//! an empty volume, once its own is back. The others wait for it after each restart, unless
//! `ottla storage mark current` has run.

use std::time::Duration;

use super::Harness;
use crate::{scenario::FaultKind, server::Server};

/// The time in which a cluster starts if it waits for no voter.
const START_TIME: Duration = Duration::from_secs(10);

impl Harness {
    /// Whether the cluster does not start, and a voter set names a directory that no node has.
    async fn waits_for_removed_volume(&self) -> bool {
        let starts = async {
            while !self.started_servers().all(Server::is_ready) {
                self.world().clock().sleep(START_TIME / 100).await;
            }
        };
        let is_gone = |id| !self.started_servers().any(|it| it.has_directory(id));
        !self.with_timeout(START_TIME, starts).await
            && self
                .started_servers()
                .flat_map(Server::voter_directories)
                .any(is_gone)
    }

    /// If such a voter is lost, marks the voters whose disks no fault has changed.
    pub(in crate::run) async fn continue_without_lost_voter(&self) {
        let is_lost = |it: &Server| it.has_voter_directory() == Some(false);
        if !self.scenario().distrusts_metadata_logs()
            || !self.started_servers().any(is_lost) && !self.waits_for_removed_volume().await
        {
            return;
        }
        for server in self.started_servers() {
            let was_mishandled = self.scenario().faults.iter().any(|it| {
                FaultKind::MISTAKES.contains(&it.fault) && *it.node == **server.node().name()
            });
            if server.has_voter_directory() == Some(true) && !was_mishandled {
                let _up = server.lifecycle_lock().lock().await;
                self.stop_server(server).await;
                server.mark_current_at_each_start();
                server.start();
            }
        }
    }
}
