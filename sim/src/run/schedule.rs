//! Starts and stops the nodes of a scenario's `[schedule]`.

use super::harness::Harness;
use crate::scenario::Period;

impl Harness {
    /// `start` is the virtual time at which the workload began.
    pub(super) async fn run_period(self, name: String, period: Period, start: u64) {
        let clock = self.world().clock();
        clock
            .sleep_until(start + period.from.0.as_nanos() as u64)
            .await;
        self.unstarted().remove(&name);
        let Some(client) = self.client(&name) else {
            let _up = self.server(&name).lifecycle_lock().lock().await;
            return self.server(&name).start();
        };
        self.start_client(client);
        if let Some(until) = period.until {
            clock.sleep_until(start + until.0.as_nanos() as u64).await;
            client.leaves.send_replace(true);
        }
    }
}
