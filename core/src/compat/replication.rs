//! Deprecated names in [`crate::replication`] that have been renamed.

use crate::{replication::Replication, time::Instant};

impl Replication {
    #[deprecated(note = "use `is_high_watermark_known`")]
    #[doc(hidden)]
    #[must_use]
    pub fn knows_its_end(&self) -> bool {
        self.is_high_watermark_known()
    }

    #[deprecated(note = "use `reported_high_watermark`")]
    #[doc(hidden)]
    #[must_use]
    pub fn told_end(&self) -> i64 {
        self.reported_high_watermark()
    }

    #[deprecated(note = "use `is_leadership_confirmed_since`")]
    #[doc(hidden)]
    #[must_use]
    pub fn is_followed_since(&self, then: Instant) -> bool {
        self.is_leadership_confirmed_since(then)
    }

    #[deprecated(note = "use `on_durable_end`")]
    #[doc(hidden)]
    pub fn made_durable(
        &mut self,
        now: Instant,
        replica: i32,
        end: i64,
        leader_log_end: i64,
    ) -> Option<i64> {
        self.on_durable_end(now, replica, end, leader_log_end)
    }

    #[deprecated(note = "use `on_replica_fetch`")]
    #[doc(hidden)]
    pub fn reported(
        &mut self,
        replica: i32,
        log_start: i64,
        broker_epoch: i64,
        sent_after: Instant,
    ) {
        self.on_replica_fetch(replica, log_start, broker_epoch, sent_after);
    }

    #[deprecated(note = "use `expand_maximal_isr`")]
    #[doc(hidden)]
    pub fn count_also(&mut self, members: &[i32]) {
        self.expand_maximal_isr(members);
    }

    #[deprecated(note = "use `set_maximal_isr`")]
    #[doc(hidden)]
    pub fn count_only(&mut self, members: &[i32]) {
        self.set_maximal_isr(members);
    }

    #[deprecated(note = "use `reset_out_of_sync_replicas`")]
    #[doc(hidden)]
    pub fn forget_outsiders(&mut self) {
        self.reset_out_of_sync_replicas();
    }

    #[deprecated(note = "use `freeze_high_watermark`")]
    #[doc(hidden)]
    pub fn hold(&mut self, frozen: bool) -> Option<i64> {
        self.freeze_high_watermark(frozen)
    }

    #[deprecated(note = "use `next_lag_deadline`")]
    #[doc(hidden)]
    #[must_use]
    pub fn lags_at(&self) -> Option<Instant> {
        self.next_lag_deadline()
    }

    #[deprecated(note = "use `on_leader_high_watermark`")]
    #[doc(hidden)]
    pub fn leader_settled(&mut self, high_watermark: i64, durable_end: i64) -> Option<i64> {
        self.on_leader_high_watermark(high_watermark, durable_end)
    }

    #[deprecated(note = "use `on_log_start`")]
    #[doc(hidden)]
    pub fn log_starts(&mut self, log_start: i64) {
        self.on_log_start(log_start);
    }
}
