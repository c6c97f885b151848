//! Drives a [`RecoveryElection`]: sends ElectLeaders for the leaderless partitions whose replica on
//! this broker is back online.

use std::sync::Arc;

use ottla_core::{controller::Request, replica::recovery_election::RecoveryElection};
use ottla_io::Io;
use ottla_wire::messages::ElectLeadersRequest;
use tokio::sync::broadcast::error::RecvError;

use super::Shared;

/// Sends ElectLeaders for the partitions for which the controller did not elect a leader itself.
pub(super) async fn request_election<I: Io>(shared: Arc<Shared<I>>, election: RecoveryElection) {
    let mut updates = shared.metadata.cache.subscribe();
    let deadline = election.next_timer();
    let leaderless = loop {
        let now = shared.io.now().monotonic;
        let result = election.poll(now, &shared.metadata.cache.image());
        if let Some(leaderless) = result {
            break leaderless;
        }
        let update = shared.io.timeout(deadline.since(now), updates.recv());
        if let Some(Err(RecvError::Closed)) = update.await {
            shared.io.sleep_until(deadline).await;
        }
    };
    if leaderless.is_empty() {
        return;
    }
    for topic in &leaderless {
        let (partitions, topic) = (topic.partitions.len(), topic.topic.as_str());
        tracing::info!(
            topic,
            partitions,
            "requesting an election for leaderless partitions"
        );
    }
    let request = ElectLeadersRequest {
        topic_partitions: Some(leaderless),
        ..Default::default()
    };
    // If this fails, the controller elects a leader at its next leader rebalance.
    if let Err(error) = shared
        .metadata
        .controller
        .submit(Request::ElectLeaders(request))
        .await
    {
        tracing::debug!(%error, "ElectLeaders failed");
    }
}
