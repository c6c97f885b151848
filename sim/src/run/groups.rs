//! The part of consumer, share and streams groups in a run.

use std::time::Duration;

use ottla_client::admin::{Admin, ConfigAlteration, ConfigResource, ResourceType};

use super::harness::Harness;
use crate::{
    event::NodeId,
    ground_truth,
    io::SimIo,
    workload::groups::{sharer, streamer, subscriber},
};

/// Covers the sessions of killed members, and a lock timeout for each delivery of a record.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(90);

impl Harness {
    /// Configures the share group. A broker that knows a topic created afterwards knows this too.
    pub(super) async fn configure_groups(&self, admin: &Admin<SimIo>) {
        if self.scenario().workload.sharers > 0 {
            let group = ConfigResource {
                kind: ResourceType::Group,
                name: sharer::GROUP.into(),
            };
            let earliest = [ConfigAlteration::set("share.auto.offset.reset", "earliest")];
            if let Err(error) = admin.alter_configs(&group, &earliest, false).await {
                self.report_stuck(format!(
                    "configuring group {} failed: {error}",
                    sharer::GROUP
                ));
            }
        }
    }

    /// Waits until every task has an owner and every record is done. The clients must be running.
    pub(super) async fn check_groups(&self) {
        let (clock, workload) = (self.world().clock(), &self.scenario().workload);
        let partitions = subscriber::tasks().filter(|_| workload.subscribers > 0);
        let tasks: Vec<String> = partitions
            .chain(streamer::tasks().filter(|_| workload.streamers > 0))
            .collect();
        let deadline = clock.now() + COMPLETION_TIMEOUT.as_nanos() as u64;
        let unfinished = || {
            ground_truth::with(|it| {
                it.groups.is_draining = true;
                it.expects_durability
                    .then(|| it.groups.unfinished(&tasks))?
            })
        };
        while let Some((invariant, detail)) =
            unfinished().flatten().filter(|_| !self.expects_damage())
        {
            if clock.now() > deadline {
                let detail = format!("{detail}, {COMPLETION_TIMEOUT:?} after the faults ended");
                return self
                    .world()
                    .recorder()
                    .violation(NodeId::WORLD, invariant, detail);
            }
            clock.sleep(Duration::from_millis(200)).await;
        }
    }
}
