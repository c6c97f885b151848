//! Produces as fast as a quota allows, while ignoring the throttle times.

use std::time::Duration;

use bytes::Bytes;
use ottla_io::{Clock as _, Io as _};

use super::{
    Abandon, Tenant, WRONG_THROTTLING,
    requests::{self, NO_PARTITION},
};
use crate::{comparisons, probes, workload::raw::RawClient};

pub(super) const BYTES_PER_SECOND: u32 = 20_000;
/// What a quota allows at once, given a secured cluster's `quota.window.num`.
const BURST: Duration = Duration::from_secs(1);
/// An upper bound on a request's bytes other than its records.
const OVERHEAD_BYTES: u32 = 200;
/// Rounding of throttle times.
const ROUNDING: Duration = Duration::from_millis(20);
/// The time for a response between faults, if no packet is lost.
const LATENCY_MAX: Duration = Duration::from_millis(200);

fn time_for(bytes: u32) -> Duration {
    Duration::from_secs(1) * bytes / BYTES_PER_SECOND
}

impl Tenant {
    /// `bystander` is another user's connection to the same broker.
    pub(super) async fn exhaust_quota(
        &mut self,
        session: &mut RawClient,
        bystander: &mut RawClient,
    ) -> Result<(), Abandon> {
        let size = self.random.within(3000..=10_000) as u32;
        let records = Bytes::from(vec![0; size as usize]);
        let request = requests::produce(&self.plan.topic, NO_PARTITION, records);
        let start = self.io.now().monotonic;
        let elapsed = || self.io.now().monotonic.since(start);
        let started_at = self.recorder.lock().last_at();
        let mut unmuted_by = Duration::ZERO;
        let packet_loss_delay = || self.io.net().packet_loss_delay();
        let mut loss_before = packet_loss_delay();
        for sent in (0..3 * BYTES_PER_SECOND).step_by(size as usize) {
            let throttle_ms = session.call(&request, 9).await?.throttle_time_ms;
            let throttle = Duration::from_millis(throttle_ms.unsigned_abs().into());
            let responded = elapsed();
            let loss = packet_loss_delay();
            let due = unmuted_by + LATENCY_MAX + loss.saturating_sub(loss_before);
            let other = bystander.call(&request, 9).await?.throttle_time_ms;
            let other_due = responded + LATENCY_MAX + packet_loss_delay().saturating_sub(loss);
            let is_calm = probes::disturbances(|it| it.is_calm_since(started_at));
            comparisons::count(WRONG_THROTTLING);
            let problem = if time_for(sent) > BURST + responded + ROUNDING {
                format!("the broker accepted {sent} bytes in {responded:?}")
            } else if throttle > time_for(size + OVERHEAD_BYTES) + ROUNDING {
                format!("{size} bytes were throttled for {throttle:?}")
            } else if is_calm && responded > due {
                format!("a connection was muted until {responded:?}, not {unmuted_by:?}")
            } else if other != 0 || is_calm && elapsed() > other_due {
                "another user was delayed".to_owned()
            } else {
                (unmuted_by, loss_before) = (responded + throttle, loss);
                continue;
            };
            let detail = format!("with a quota of {BYTES_PER_SECOND} bytes a second, {problem}");
            return Err(self.report(WRONG_THROTTLING, detail));
        }
        Ok(())
    }
}
