//! Invariants of a [`Replica`], checked after every step when debug assertions are on.

use super::{Replica, Role, State};
use crate::{
    limits::{PARTITION_REOPEN_DELAY_MAX, PARTITION_REOPEN_DELAY_MIN},
    partition::Partition,
};

impl Replica {
    /// Panics if the replica's state is inconsistent.
    pub(super) fn assert_invariants(&self) {
        let (state, partition) = (self.state, self.partition());
        let has_partition = match state {
            State::Open { .. } => true,
            State::Reopening(reopen) => reopen.cut_to.is_some(),
            State::Failed | State::Closed { .. } => false,
        };
        assert_eq!(partition.is_some(), has_partition, "partition in {state:?}");
        if let State::Reopening(reopen) = state {
            assert!(
                !partition.is_some_and(Partition::is_online),
                "the partition is online in {state:?}"
            );
            assert!(
                (PARTITION_REOPEN_DELAY_MIN..=PARTITION_REOPEN_DELAY_MAX).contains(&reopen.backoff),
                "the back-off is out of bounds in {state:?}"
            );
            assert!(
                reopen.retry_at.is_none() || reopen.has_failed,
                "the replica backs off without reporting a fault: {state:?}"
            );
        }
        assert!(
            !self.is_fenced || matches!(self.role, Some(Role::Leader { .. })),
            "only a leader can be fenced: {:?}",
            self.role
        );
        if let Some(partition) = partition.filter(|partition| partition.is_online()) {
            let replication = partition.replication();
            assert!(
                !replication.is_leader() || self.fenced_epoch < Some(replication.epoch()),
                "the replica leads in epoch {}, but epoch {:?} is fenced",
                replication.epoch(),
                self.fenced_epoch
            );
        }
    }
}
