//! The rules of `invalid_metadata` for reassignments: a partition moves only where a client asked,
//! or back, and a new replica counts only once it has caught up.

use std::collections::BTreeSet;

use ottla_core::metadata::PartitionImage;

/// The directory and the target replicas of every request so far. Any of them may still arrive.
#[derive(Default)]
pub(crate) struct Reassignments(BTreeSet<(String, Vec<i32>)>);

fn without(partition: &PartitionImage, omitted: &[i32]) -> Vec<i32> {
    let replicas = partition.replicas.iter().copied();
    replicas.filter(|id| !omitted.contains(id)).collect()
}

impl Reassignments {
    /// A client is about to request a reassignment, or without `replicas` a cancellation.
    pub(crate) fn on_request(&mut self, dir: String, replicas: Option<Vec<i32>>) {
        self.0.extend(replicas.map(|it| (dir, it)));
    }

    /// Checks one change. Returns its target if no client has asked for that, or the broken rule.
    pub(super) fn check(
        &self,
        dir: &str,
        (before, now): (&PartitionImage, &PartitionImage),
    ) -> Result<Option<Vec<i32>>, &'static str> {
        if now.partition_epoch != before.partition_epoch + 1 {
            return Ok(None);
        }
        let target = without(now, &now.removing_replicas);
        let originals = without(before, &before.adding_replicas);
        let is_accounted_for = |id: &i32| {
            originals.contains(id) || now.adding_replicas.contains(id) || now.is_in_sync(*id)
        };
        if !target.iter().all(is_accounted_for) {
            return Err("a replica counts as added before it is in the ISR");
        }
        let is_requested = target == without(before, &before.removing_replicas)
            || target == originals && *now.replicas == *originals
            || self.0.contains(&(dir.to_owned(), target.clone()));
        Ok((!is_requested).then_some(target))
    }
}
