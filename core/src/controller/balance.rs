//! Periodic leader elections: preferred elections for `auto.leader.rebalance.enable`, and unclean
//! elections for leaderless partitions once `unclean.leader.election.enable` is set.

use alloc::vec::Vec;

use ottla_wire::metadata::MetadataRecord;
use serde::{Deserialize, Serialize};

use super::{
    ClusterView, Elector,
    leadership::{Election, Target},
};
use crate::{
    config::Value,
    time::{Duration, Instant, Now},
};

/// When each periodic election last ran.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct PeriodicElections {
    preferred: Instant,
    unclean: Instant,
}

impl PeriodicElections {
    /// Starts both intervals at `at`.
    pub(super) const fn starting_at(at: Instant) -> Self {
        Self {
            preferred: at,
            unclean: at,
        }
    }

    /// When the next election is due. `None` with fewer than two brokers, since leadership cannot
    /// move.
    pub(super) fn due(&self, cluster: ClusterView<'_>) -> Option<Instant> {
        cluster.image.brokers().nth(1)?;
        let unclean = self.unclean_due(cluster);
        Some(
            self.preferred_due(cluster)
                .map_or(unclean, |due| due.min(unclean)),
        )
    }

    fn preferred_due(&self, cluster: ClusterView<'_>) -> Option<Instant> {
        let key = "auto.leader.rebalance.enable";
        let is_enabled = cluster.with_layers(|layers| layers.broker_value(key));
        let interval = interval(cluster, "leader.imbalance.check.interval.seconds");
        let due = self.preferred.after(Duration::from_secs(interval));
        (is_enabled == Some(Value::Boolean(true))).then_some(due)
    }

    fn unclean_due(&self, cluster: ClusterView<'_>) -> Instant {
        let interval = interval(cluster, "unclean.leader.election.interval.ms");
        self.unclean.after(Duration::from_millis(interval))
    }

    /// The records that elect preferred leaders, if that election is due.
    pub(super) fn elect_preferred(
        &mut self,
        elector: Elector<'_>,
        now: Now,
    ) -> Vec<MetadataRecord> {
        if self
            .preferred_due(elector.cluster)
            .is_none_or(|due| due > now.monotonic)
        {
            return Vec::new();
        }
        self.preferred = now.monotonic;
        elector.elect_where(Election::Preferred, |replicas, leader| {
            replicas.first() != Some(&leader)
        })
    }

    /// The records that elect leaders for leaderless partitions, if that election is due.
    pub(super) fn elect_leaderless(
        &mut self,
        elector: Elector<'_>,
        now: Now,
    ) -> Vec<MetadataRecord> {
        if self.unclean_due(elector.cluster) > now.monotonic {
            return Vec::new();
        }
        self.unclean = now.monotonic;
        elector.elect_where(Election::Online, |_, leader| leader < 0)
    }
}

fn interval(cluster: ClusterView<'_>, key: &str) -> u64 {
    cluster.broker_number(key).max(1).cast_unsigned()
}

impl Elector<'_> {
    fn elect_where(
        &self,
        election: Election,
        needs_election: impl Fn(&[i32], i32) -> bool,
    ) -> Vec<MetadataRecord> {
        let mut records = Vec::new();
        for topic in self.cluster.image.topics() {
            for (&index, partition) in &topic.partitions {
                if !needs_election(&partition.replicas, partition.leader) {
                    continue;
                }
                let mut target = Target::of(partition);
                target.election = election;
                records
                    .extend(self.change_partition(topic, index, target, |id| self.is_active(id)));
            }
        }
        records
    }
}
