//! The work that one broker does for the cluster: it renews the claim on the store, and deletes the
//! objects of deleted topics.

use std::{io, sync::Arc};

use ottla_core::log::remote::{
    Stop,
    changes::Change,
    claim::{Access, Intent},
    deleted::DeletedTopics,
    ledger::Ledger,
    names, topics,
};
use ottla_io::Io;
use ottla_wire::Uuid;
use tokio::sync::Notify;

use super::ledger::LedgerClient;
use crate::storage::{Cluster as _, Operation};

pub(super) async fn run<I: Io>(client: Arc<LedgerClient<I>>, due: Arc<Notify>) {
    let (io, cache, store) = (&client.io, &client.metadata.cache, &client.remote.store);
    // This reports a wrong setting before any topic needs the store.
    let _ = store.probe(cache.node_id()).await;
    let (mut observed, mut renewed) = (DeletedTopics::default(), io.now().monotonic);
    loop {
        io.timeout(store.request_timeout(), due.notified()).await;
        let (is_responsible, has_logs, is_requested, deleted) = {
            let image = cache.image();
            let ledger = Ledger::of(&image);
            (
                cache.is_live() && topics::deletes_topics(&image, cache.node_id()),
                ledger.has_logs(),
                ledger.claim().is_take_over_requested(),
                ledger.deleted_topics(),
            )
        };
        if !is_responsible || !has_logs && !is_requested && deleted.is_empty() {
            continue;
        }
        // A copy that has just started lets the original renew first.
        let mut intent = Intent::Read;
        if io.now().monotonic.since(renewed) >= store.request_timeout() {
            (intent, renewed) = (Intent::Renew, io.now().monotonic);
        }
        let is_owned = match client.access(intent).await {
            Ok(Access::Refused(stop)) if has_logs => {
                store.report(Operation::Load, names::OWNER, io::Error::other(stop));
                continue;
            }
            Ok(Access::Owned(claim)) if claim.is_provisional() && !deleted.is_empty() => {
                store.report(
                    Operation::Load,
                    names::OWNER,
                    io::Error::other(Stop::CopiedCluster),
                );
                continue;
            }
            Ok(access) => access.claim().is_some(),
            Err(_) => continue,
        };
        let due = observed.due(
            io.now().monotonic,
            Ledger::of(&cache.image()),
            client.remote.delete_delay,
        );
        for topic in due.into_iter().filter(|it| deleted.contains(it)) {
            if !is_owned
                || delete_objects(&client, topic, &mut observed)
                    .await
                    .unwrap_or(false)
            {
                let _ = client.record(Change::Forget(topic)).await;
            }
        }
    }
}

/// Returns whether the topic has no objects left, and will get none.
async fn delete_objects<I: Io>(
    client: &LedgerClient<I>,
    topic: Uuid,
    observed: &mut DeletedTopics,
) -> io::Result<bool> {
    let (store, directory) = (&client.remote.store, names::topic_directory(topic));
    let (now, names) = (client.io.now().monotonic, store.list(&directory).await?);
    let is_quiet = observed.on_listed(now, topic, names.is_empty(), store.request_timeout());
    if !names.is_empty() {
        store.delete_all(&directory, &names).await?;
    } else if is_quiet {
        store.remove_directory(&directory).await?;
        store.delete(&names::topic_marker(topic)).await?;
        tracing::info!(topic_id = %topic, "deleted the remote data of a deleted topic");
    }
    Ok(is_quiet)
}
