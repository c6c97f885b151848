//! Invariants of a [`Partition`], checked after every step when debug assertions are on.
//!
//! The simulator runs them at every step, so none may depend on the size of the log or on the
//! number of pending requests.

use super::{Condition, Offsets, Partition};
use crate::replication::Role;

impl Partition {
    /// Panics if the partition's state is inconsistent.
    pub(super) fn assert_invariants(&self) {
        self.assert_role();
        match self.condition {
            Condition::Online | Condition::Closing { .. } => {
                self.assert_offsets();
                self.assert_replica_offsets();
                self.durability.assert_invariants(&self.log);
                self.waiters.assert_invariants(
                    self.log.written_end(),
                    self.replication.high_watermark(),
                    self.durability.unwritten_bytes(),
                );
            }
            // The offsets are unordered here: a follower that restarts at the leader's log start
            // offset sets it before the driver reopens the log.
            Condition::Offline => self.waiters.assert_empty(),
            Condition::Closed => {}
        }
    }

    fn assert_role(&self) {
        let (role, replicas) = (self.replication.role(), self.replication.replicas());
        self.fetch_loop
            .assert_invariants(role, self.replication.epoch());
        if !self.replication.is_leader() {
            assert!(replicas.is_empty(), "{role:?} tracks replicas {replicas:?}");
            return;
        }
        assert!(
            replicas.is_sorted_by(|a, b| a.id < b.id),
            "replica ids are not strictly increasing: {replicas:?}"
        );
        let find = |id: i32| {
            let at = replicas.binary_search_by_key(&id, |replica| replica.id);
            at.ok().map(|at| &replicas[at])
        };
        assert!(
            find(self.me).is_some(),
            "leader {} is not among its replicas {replicas:?}",
            self.me
        );
        // The controller may elect any ISR member, so each must hold back the high watermark.
        let counts = |id: &i32| find(*id).is_some_and(|replica| replica.counts);
        assert!(
            self.isr.members.iter().all(counts),
            "ISR {:?} is not a subset of the maximal ISR in {replicas:?}",
            self.isr.members
        );
    }

    fn assert_offsets(&self) {
        let Offsets {
            log_start,
            last_stable,
            high_watermark,
            log_end,
            ..
        } = self.offsets();
        assert!(
            [log_start, last_stable, high_watermark, log_end].is_sorted(),
            "expected log start {log_start} <= last stable offset {last_stable} \
             <= high watermark {high_watermark} <= log end {log_end}"
        );
        let (recovery_point, written) = (self.recovery_point(), self.log.written_end());
        assert!(
            recovery_point <= written,
            "recovery point {recovery_point} is after written offset {written}"
        );
        let active_base = self.log.active_base();
        assert!(
            active_base <= log_end,
            "the active segment starts at {active_base}, after log end {log_end}"
        );
    }

    fn assert_replica_offsets(&self) {
        let log_end = self.log.log_end();
        if let Role::Leader { epoch_start } = self.replication.role() {
            assert!(
                epoch_start <= log_end,
                "the leader epoch starts at {epoch_start}, after log end {log_end}"
            );
        }
        for replica in self.replication.replicas() {
            assert!(
                replica.durable_end.is_none_or(|end| end <= log_end),
                "{replica:?} is ahead of the leader's log end {log_end}"
            );
        }
    }
}
