//! Where a share group starts in the partitions that a heartbeat has found (KIP-932).
//!
//! | the group has state for | start offset | state epoch | the partition is initialized |
//! | --- | --- | --- | --- |
//! | no partition of the topic | by `share.auto.offset.reset` | the group's | with all the others |
//! | only other partitions | 0 | 0 | by itself |
//! | this partition | unchanged | unchanged | already |
//!
//! A request may be repeated or delayed, so none of these replaces existing state.

use ottla_wire::Uuid;

use super::{PartitionSets, SharePartitions};
use crate::share::Operation;

/// One attempt to initialize partitions.
#[doc(hidden)]
#[derive(Debug)]
pub struct Initialization<'a> {
    pending: &'a SharePartitions,
    known: &'a PartitionSets,
}

impl<'a> Initialization<'a> {
    /// `known` has the group's initialized partitions.
    #[must_use]
    pub fn new(pending: &'a SharePartitions, known: &'a PartitionSets) -> Self {
        Self { pending, known }
    }

    /// The request for a partition's share coordinator.
    #[must_use]
    pub fn operation(&self, (topic, index): (Uuid, i32)) -> Operation {
        let (state_epoch, start_offset) = match self.known.get(&topic) {
            Some((_, known)) if !known.contains(&index) => (0, 0),
            _ => (self.pending.state_epoch, -1),
        };
        Operation::Initialize {
            state_epoch,
            start_offset,
        }
    }

    /// The partitions to report as initialized. If that were a part of a new topic, the next
    /// attempt would take the rest for added partitions.
    #[must_use]
    pub fn completed(&self, mut succeeded: PartitionSets) -> PartitionSets {
        succeeded.retain(|id, done| {
            self.known.contains_key(id) || self.pending.topics.get(id) == Some(done)
        });
        succeeded
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeSet;

    use proptest::{collection, prelude::*};

    use super::*;

    fn sets(indexes: BTreeSet<i32>) -> PartitionSets {
        PartitionSets::from_iter((!indexes.is_empty()).then(|| (Uuid::ONE, ("t".into(), indexes))))
    }

    proptest! {
        /// The topic grows from three partitions to six once the group can read it.
        #[test]
        fn only_added_partitions_start_at_zero_whichever_requests_fail(
            attempts in collection::vec(collection::btree_set(0..6, 0..3), 1..8),
        ) {
            let mut done = BTreeSet::new();
            for failing in attempts {
                let all: BTreeSet<i32> = (0..if done.is_empty() { 3 } else { 6 }).collect();
                let (missing, known) = (&all - &done, sets(done.clone()));
                let pending = SharePartitions { state_epoch: 7, topics: sets(missing.clone()) };
                let plan = Initialization::new(&pending, &known);
                for &index in &missing {
                    let (state_epoch, start_offset) = if index < 3 { (7, -1) } else { (0, 0) };
                    let expected = Operation::Initialize { state_epoch, start_offset };
                    prop_assert_eq!(plan.operation((Uuid::ONE, index)), expected);
                }
                let completed = plan.completed(sets(&missing - &failing));
                done.extend(completed.into_values().flat_map(|it| it.1));
                prop_assert!(!failing.is_empty() || done == all);
            }
        }
    }
}
