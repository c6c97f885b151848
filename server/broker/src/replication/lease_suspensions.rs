//! Suspends the lease for replicas that were reported as lost, until the metadata has the result.
//!
//! The controller deposes such a replica at once. Until its response or the metadata arrives, the
//! broker could otherwise serve stale offsets as the leader.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_core::partition::TopicPartition;
use ottla_io::Io;
use tokio::sync::watch;

use super::Shared;
use crate::storage::PartitionHandle;

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Ends when it is dropped.
pub(super) struct Suspension<I: Io> {
    replica: PartitionHandle<I>,
    /// Its report had ended when the current read barrier began.
    precedes_barrier: bool,
}

impl<I: Io> Suspension<I> {
    pub(super) fn begin(replica: PartitionHandle<I>) -> Self {
        replica.add_lease_suspensions(1);
        Self {
            replica,
            precedes_barrier: false,
        }
    }
}

impl<I: Io> Drop for Suspension<I> {
    fn drop(&mut self) {
        self.replica.add_lease_suspensions(-1);
    }
}

pub(super) type Suspensions<I> = BTreeMap<TopicPartition, Suspension<I>>;

/// Ends the suspensions in `reported`, once the partitions have all earlier metadata.
pub(super) async fn end_when_current<I: Io>(
    shared: &Arc<Shared<I>>,
    reported: &watch::Sender<Suspensions<I>>,
) {
    let (mut changes, cache) = (reported.subscribe(), &shared.metadata.cache);
    while changes.wait_for(|it| !it.is_empty()).await.is_ok() {
        reported.send_modify(|all| all.values_mut().for_each(|it| it.precedes_barrier = true));
        while shared.metadata.controller.read_barrier().await.is_err() {
            shared.io.sleep(RETRY_INTERVAL).await;
        }
        let applied = cache.applied_offset();
        while cache.reconciled_offset() < applied {
            shared.io.sleep(POLL_INTERVAL).await;
        }
        reported.send_modify(|all| all.retain(|_, it| !it.precedes_barrier));
    }
}
