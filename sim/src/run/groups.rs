//! The part of consumer, share and streams groups in a run.

use std::time::Duration;

use ottla_client::admin::{Admin, ConfigAlteration, ConfigResource, ResourceType};
use ottla_core::share::dead_letters::{COPY_ENABLE, TOPIC_NAME};

use super::harness::Harness;
use crate::{
    ground_truth,
    io::SimIo,
    settings::DEAD_LETTERS,
    workload::{
        groups::{sharer, streamer, subscriber},
        operator,
        raw::RawClient,
    },
};

/// Covers the sessions of killed members, and a lock timeout for each delivery of a record.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(90);
const UPGRADE_BACKOFF: Duration = Duration::from_millis(200);

impl Harness {
    /// Configures the share group. A broker that knows a topic created afterwards knows this too.
    pub(super) async fn configure_groups(&self, admin: &Admin<SimIo>) {
        if self.scenario().workload.sharers > 0 {
            let group = ConfigResource {
                kind: ResourceType::Group,
                name: sharer::GROUP.into(),
            };
            let mut changes = vec![ConfigAlteration::set("share.auto.offset.reset", "earliest")];
            if self.workload().transactional_sharers {
                changes.push(ConfigAlteration::set(
                    "share.isolation.level",
                    "read_committed",
                ));
            }
            if self.workload().dead_letters {
                changes.push(ConfigAlteration::set(TOPIC_NAME, DEAD_LETTERS));
                changes.push(ConfigAlteration::set(COPY_ENABLE, "true"));
            }
            if let Err(error) = admin.alter_configs(&group, &changes, false).await {
                self.report_stuck(format!(
                    "configuring group {} failed: {error}",
                    sharer::GROUP
                ));
            }
        }
    }

    /// Completes the upgrade of an older release, which lacks the features of the newer groups.
    pub(super) async fn enable_groups(&self) {
        if self.scenario().cluster.release.is_none() || self.scenario().queue_topic().is_none() {
            return;
        }
        let upgrade = async {
            let mut raw = RawClient::new(self.checker_node().start(), self.bootstrap());
            while !operator::upgrade_all(&mut raw).await {
                self.world().clock().sleep(UPGRADE_BACKOFF).await;
            }
        };
        if !self.with_timeout(COMPLETION_TIMEOUT, upgrade).await {
            self.report_stuck(format!(
                "the features cannot be upgraded within {COMPLETION_TIMEOUT:?}"
            ));
        }
    }

    /// Waits until every task has an owner and every record is done. The clients must be running.
    pub(super) async fn check_groups(&self) {
        let workload = self.workload();
        let partitions = subscriber::tasks().filter(|_| workload.subscribers > 0);
        let tasks: Vec<String> = partitions
            .chain(streamer::tasks().filter(|_| workload.streamers > 0))
            .collect();
        ground_truth::with(|it| it.groups.drain());
        let unfinished = || {
            ground_truth::with(|it| it.has_intact_groups().then(|| it.groups.unfinished(&tasks)))??
        };
        if self.expect_within(COMPLETION_TIMEOUT, unfinished).await {
            self.check_dead_letters().await;
        }
    }
}
