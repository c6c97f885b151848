//! The operator's procedure for a lost voter, with `ottla.metadata.log.trusted=false`.
//!
//! A voter of a dynamic quorum that stays on a new disk counts as down. The others wait for it
//! after each restart, unless `ottla storage mark current` has run.

use super::Harness;
use crate::{scenario::FaultKind, server::Server};

impl Harness {
    /// If such a voter is lost, marks the voters whose disks no fault has changed.
    pub(in crate::run) async fn continue_without_lost_voter(&self) {
        let is_lost = |it: &Server| it.has_voter_directory() == Some(false);
        if !self.scenario().distrusts_metadata_logs() || !self.started_servers().any(is_lost) {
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
