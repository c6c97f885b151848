//! With Kafka's flush policy, a record is safe while one replica that acknowledged it has kept its
//! page cache. A broker that has lost its cache counts again once it has caught up.

use super::{GroundTruth, losses::topic_of};
use crate::event::NodeId;

impl GroundTruth {
    /// Whether `node` can lose its page cache without a risk to any record. If so, it counts as
    /// having lost it.
    pub(crate) fn claim_cache_loss(&mut self, node: NodeId) -> bool {
        self.note_cache_losses(&[]);
        let Some(id) = self.broker_id(node) else {
            return true;
        };
        let is_safe = self.cluster.losses.unsynced.keys().all(|it| *it == id);
        if is_safe {
            self.note_cache_losses(&[node]);
        }
        is_safe
    }

    /// These nodes may have lost unsynced writes.
    pub(super) fn note_cache_losses(&mut self, nodes: &[NodeId]) {
        let restarted = self.cluster.losses.unsynced.iter().filter(|it| *it.1);
        for id in Vec::from_iter(restarted.map(|it| *it.0)) {
            if self.has_caught_up(id) {
                self.cluster.losses.unsynced.remove(&id);
            }
        }
        let ids = Vec::from_iter(nodes.iter().filter_map(|it| self.broker_id(*it)));
        let (losses, scenario) = (&mut self.cluster.losses, &self.cluster.scenario);
        losses
            .unsynced
            .extend(ids.into_iter().map(|id| (id, false)));
        let dirs = self.partitions.values().map(|it| &it.0);
        let is_harmed = |dir: &&String| {
            scenario.defers_syncs(topic_of(dir))
                && losses.unsynced.len() >= scenario.acknowledged_copies(topic_of(dir))
        };
        losses.harmed.extend(dirs.filter(is_harmed).cloned());
    }

    /// `None` for a dedicated controller, which syncs all that it writes.
    fn broker_id(&self, node: NodeId) -> Option<i32> {
        let brokers = self.cluster.scenario.cluster.brokers;
        self.cluster
            .id_of(node)
            .filter(|id| id.unsigned_abs() <= brokers)
    }

    /// Whether a restarted broker has registered, and is a complete member of all its ISRs.
    fn has_caught_up(&self, id: i32) -> bool {
        let is_unfenced = self
            .cluster
            .running(id)
            .is_some_and(|it| it.metadata.status.is_unfenced());
        let has_fault = self
            .cluster
            .server(id)
            .is_some_and(|it| it.node.disk().faults().may_fail());
        let mut replicas = self.partitions.iter().filter(|(_, (dir, partition))| {
            partition.has_replica(id) && self.cluster.scenario.defers_syncs(topic_of(dir))
        });
        is_unfenced
            && !has_fault
            && !self.may_miss_metadata
            && replicas.all(|(key, (dir, partition))| {
                let offsets = self.offsets_on(id, topic_of(dir), key.1);
                partition.is_in_sync(id)
                    && offsets.is_some_and(|it| it.log_end >= self.commits.end_of(*key))
            })
    }
}
