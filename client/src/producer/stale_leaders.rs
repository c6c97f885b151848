//! Partitions whose leader failed a Produce request. The sender refreshes metadata until it finds a
//! new leader, instead of waiting for the next retry.

use std::collections::BTreeMap;

use ottla_core::time::Instant;
use ottla_wire::ErrorCode;

use super::{accumulator::Accumulator, partition::Outcome};
use crate::types::TopicPartition;

/// Maps each such partition to the leader that failed.
#[derive(Debug, Default)]
pub(super) struct StaleLeaders(BTreeMap<TopicPartition, i32>);

impl StaleLeaders {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Updates the set from the outcomes of a request to `node`.
    pub(super) fn on_outcomes(&mut self, node: i32, outcomes: &[(TopicPartition, u64, Outcome)]) {
        for (partition, _, outcome) in outcomes {
            if indicates_stale_leader(outcome) {
                self.0.insert(partition.clone(), node);
            } else {
                self.0.remove(partition);
            }
        }
    }

    /// Cancels the retry back-off of each partition that has a new leader.
    pub(super) fn retry_moved(
        &mut self,
        accumulator: &mut Accumulator,
        now: Instant,
        leader: impl Fn(&TopicPartition) -> Option<i32>,
    ) {
        self.0.retain(|partition, node| {
            let moved = leader(partition).is_some_and(|next| next != *node);
            if moved {
                accumulator.retry_now(partition, now);
            }
            !moved && accumulator.has(partition)
        });
    }
}

fn indicates_stale_leader(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Failed { retry, .. } => *retry,
        Outcome::Rejected(error) => matches!(
            error.code,
            ErrorCode::NotLeaderOrFollower
                | ErrorCode::LeaderNotAvailable
                | ErrorCode::FencedLeaderEpoch
        ),
        Outcome::Acked(_) => false,
    }
}
