//! The work that one broker does for the cluster: it renews the claim on the store, and deletes the
//! objects of deleted topics.

use std::{collections::BTreeMap, io, sync::Arc};

use ottla_core::{
    log::remote::{
        changes::Change,
        claim::{Access, Intent},
        ledger::Ledger,
        names, topics,
    },
    time::Instant,
};
use ottla_io::Io;
use ottla_wire::Uuid;
use tokio::sync::Notify;

use super::ledger::LedgerClient;
use crate::storage::{Cluster as _, Operation};

/// The request timeouts for which a deleted topic's directory must stay empty before the ledger
/// forgets it, because an upload may still be in flight.
const QUIET_TIMEOUTS: u32 = 20;

pub(super) async fn run<I: Io>(client: Arc<LedgerClient<I>>, due: Arc<Notify>) {
    let (io, cache, store) = (&client.io, &client.metadata.cache, &client.remote.store);
    // This reports a wrong setting before any topic needs the store.
    let _ = store.probe(cache.node_id()).await;
    let (mut empty_since, mut renewed) = (BTreeMap::new(), io.now().monotonic);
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
        empty_since.retain(|topic, _| is_responsible && deleted.contains(topic));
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
            Ok(access) => access.claim().is_some(),
            Err(_) => continue,
        };
        for topic in deleted {
            if !is_owned
                || delete_objects(&client, topic, &mut empty_since)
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
    empty_since: &mut BTreeMap<Uuid, Instant>,
) -> io::Result<bool> {
    let (store, directory) = (&client.remote.store, names::topic_directory(topic));
    let (now, names) = (client.io.now().monotonic, store.list(&directory).await?);
    let is_quiet = now.since(*empty_since.entry(topic).or_insert(now))
        >= QUIET_TIMEOUTS * store.request_timeout();
    if !names.is_empty() {
        empty_since.remove(&topic);
        store.delete_all(&directory, &names).await?;
    } else if is_quiet {
        store.remove_directory(&directory).await?;
        store.delete(&names::topic_marker(topic)).await?;
        tracing::info!(topic_id = %topic, "deleted the remote data of a deleted topic");
    }
    Ok(names.is_empty() && is_quiet)
}
