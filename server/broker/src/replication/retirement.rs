//! Deletes the directories of reassigned replicas, once their leaders have confirmed the committed
//! records ([`ottla_core::metadata::reconcile::retirement`]).

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};

use futures_util::future::join_all;
use ottla_core::{
    limits::{REPLICA_FETCH_ENTRIES_MAX, REPLICA_RESPONSE_TIMEOUT, REPLICA_RETRY_MIN},
    metadata::reconcile::{
        Reconciler,
        retirement::{Retired, Verdict},
    },
    partition::EpochEnd,
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str,
    messages::{
        OffsetForLeaderEpochRequest,
        offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic},
    },
};

use super::Shared;
use crate::fetch_client;

const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// A retired directory, and the current leader epoch of its partition.
type Query = (PathBuf, Retired, i32);

/// Runs until replication has stopped.
pub(super) async fn run<I: Io>(shared: Weak<Shared<I>>) {
    let mut backoff = REPLICA_RETRY_MIN;
    while let Some(shared) = shared.upgrade() {
        let mut by_leader: BTreeMap<i32, Vec<Query>> = BTreeMap::new();
        for (dir, retired) in shared.storage.retired().list() {
            if let Verdict::Ask { leader, epoch } = decide(&shared, &dir, &retired, None).await {
                let queries = by_leader.entry(leader).or_default();
                queries.push((dir, retired, epoch));
            }
        }
        let asked = by_leader.iter().map(|(id, it)| ask(&shared, *id, it));
        join_all(asked).await;
        let (io, retired) = (shared.io.clone(), Arc::clone(shared.storage.retired()));
        drop(shared);
        let added = retired.added.notified();
        let is_added = if retired.list().is_empty() {
            added.await;
            true
        } else {
            io.timeout(backoff, added).await.is_some()
        };
        backoff = match is_added {
            true => REPLICA_RETRY_MIN,
            false => (backoff * 2).min(BACKOFF_MAX),
        };
    }
}

/// Returns the verdict, and carries it out if it is final.
async fn decide<I: Io>(
    shared: &Shared<I>,
    dir: &Path,
    retired: &Retired,
    leader_end: Option<EpochEnd>,
) -> Verdict {
    let cache = &shared.metadata.cache;
    let verdict = Reconciler::new(
        &cache.image(),
        cache.node_id(),
        false,
        &cache.settings().file,
    )
    .verdict(retired, leader_end);
    match verdict {
        Verdict::Delete => shared.storage.delete_retired(dir).await,
        Verdict::Keep => {
            if let Some(kept) = shared.storage.keep_retired(dir).await {
                tracing::error!(
                    dir = %kept.display(), committed_end = retired.committed.end_offset,
                    leader_end = leader_end.map(|it| it.end_offset),
                    "the leader does not confirm the committed records of a replica that was reassigned from this broker; keeping its directory, which may be their last copy"
                );
            }
        }
        Verdict::Wait | Verdict::Ask { .. } => {}
    }
    verdict
}

async fn ask<I: Io>(shared: &Shared<I>, leader: i32, queries: &[Query]) -> Option<()> {
    let cache = &shared.metadata.cache;
    let (mut asked, mut topics) = (BTreeMap::new(), BTreeMap::<Str, Vec<_>>::new());
    let peer = {
        let image = cache.image();
        for (dir, retired, epoch) in queries.iter().take(REPLICA_FETCH_ENTRIES_MAX) {
            let topic = Str::from(image.topic_by_id(retired.topic_id)?.name.as_str());
            // A second directory of one partition waits for the next request.
            asked
                .entry((topic.clone(), retired.partition))
                .or_insert_with(|| {
                    let partitions = topics.entry(topic).or_default();
                    partitions.push(OffsetForLeaderPartition {
                        partition: retired.partition,
                        current_leader_epoch: *epoch,
                        leader_epoch: retired.committed.leader_epoch,
                        ..Default::default()
                    });
                    (dir, retired)
                });
        }
        let endpoint = image.broker(leader)?.endpoint(&shared.listener)?;
        let connector = &cache.settings().connectors.inter_broker;
        let address = (endpoint.host.as_str(), endpoint.port);
        fetch_client::connect((&shared.io, connector), cache.node_id(), &mut None, address)
    };
    let topic = |(topic, partitions)| OffsetForLeaderTopic {
        topic,
        partitions,
        ..Default::default()
    };
    let request = |_| OffsetForLeaderEpochRequest {
        replica_id: cache.node_id(),
        topics: topics.into_iter().map(topic).collect(),
        ..Default::default()
    };
    let response = peer.call::<OffsetForLeaderEpochRequest>(REPLICA_RESPONSE_TIMEOUT, request);
    for topic in response.await.ok()?.1.topics {
        for end in topic.partitions {
            if end.error_code == ErrorCode::None as i16
                && let Some((dir, retired)) = asked.get(&(topic.topic.clone(), end.partition))
            {
                let end = EpochEnd {
                    leader_epoch: end.leader_epoch,
                    end_offset: end.end_offset,
                };
                decide(shared, dir, retired, Some(end)).await;
            }
        }
    }
    Some(())
}
