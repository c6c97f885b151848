//! Checks that tiered storage catches up after the faults end.

use std::time::Duration;

use super::harness::Harness;
use crate::{event::NodeId, ground_truth};

/// A leader searches for unreferenced objects at intervals that double.
const TIERING_TIMEOUT: Duration = Duration::from_secs(300);

impl Harness {
    /// Waits until every sealed segment is uploaded, and every object is referenced.
    pub(super) async fn wait_for_tiering(&self) {
        if !self.scenario().has_tiered_storage() || self.expects_damage() {
            return;
        }
        let (clock, bucket) = (self.world().clock(), self.world().bucket());
        let deadline = clock.now() + TIERING_TIMEOUT.as_nanos() as u64;
        loop {
            let objects = bucket.current();
            let Some((invariant, detail)) =
                ground_truth::with(|it| it.unfinished_tiering(objects)).flatten()
            else {
                return;
            };
            if clock.now() > deadline {
                let detail = format!("{TIERING_TIMEOUT:?} after the clients stopped, {detail}");
                return self
                    .world()
                    .recorder()
                    .violation(NodeId::WORLD, invariant, detail);
            }
            clock.sleep(Duration::from_millis(500)).await;
        }
    }
}
