//! Checks that tiered storage catches up after the faults end.

use std::time::Duration;

use super::harness::Harness;
use crate::{event::NodeId, ground_truth};

/// A leader searches for unreferenced objects at intervals that double.
const TIERING_TIMEOUT: Duration = Duration::from_secs(300);
/// The time allowed to delete the local copies of uploaded segments.
const LOCAL_DELETION_TIME: Duration = Duration::from_secs(2);

impl Harness {
    /// Waits for the uploads, and for the deletions that `overdue_deletion` expects of a single
    /// node. As in Kafka, a tiered log keeps even an expired segment until it is uploaded.
    pub(super) async fn wait_for_tiering(&self) {
        if !self.scenario().has_tiered_storage() || self.has_shared_damage() {
            return;
        }
        let mut topics = self.scenario().topics.iter();
        let expires = self.is_single_node() && topics.any(|it| self.has_retention(&it.name));
        // An expired active segment rolls after the others are deleted, and is then uploaded too.
        for _ in 0..2 {
            if !self.wait_for_uploads().await || !expires {
                return;
            }
            let clock = self.world().clock();
            let deadline = clock.now() + LOCAL_DELETION_TIME.as_nanos() as u64;
            while self.has_expired_segment() && clock.now() < deadline {
                clock.sleep(Duration::from_millis(100)).await;
            }
        }
    }

    /// Waits until every sealed segment is uploaded, and every object is referenced. Returns false
    /// after it has reported a timeout.
    async fn wait_for_uploads(&self) -> bool {
        let (clock, bucket) = (self.world().clock(), self.world().bucket());
        let deadline = clock.now() + TIERING_TIMEOUT.as_nanos() as u64;
        loop {
            let objects = bucket.current();
            let Some((invariant, detail)) =
                ground_truth::with(|it| it.unfinished_tiering(objects)).flatten()
            else {
                return true;
            };
            if clock.now() > deadline {
                let detail = format!("{TIERING_TIMEOUT:?} after the clients stopped, {detail}");
                let recorder = self.world().recorder();
                recorder.violation(NodeId::WORLD, invariant, detail);
                return false;
            }
            clock.sleep(Duration::from_millis(500)).await;
        }
    }
}
