//! The work that one broker does for the cluster: it renews the claim on the store, and deletes the
//! objects of deleted topics.

use std::{io, sync::Arc};

use ottla_core::log::remote::{
    changes::Change,
    deleted::{Action, DeletedTopics, Outcome},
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
    let (now, delay) = (|| io.now().monotonic, client.remote.delete_delay);
    let mut sweep = DeletedTopics::new(now(), store.request_timeout());
    loop {
        io.timeout(store.request_timeout(), due.notified()).await;
        let intent = Some(cache.image())
            .filter(|image| cache.is_live() && topics::deletes_topics(image, cache.node_id()))
            .and_then(|image| sweep.begin_round(now(), Ledger::of(&image)));
        let Some(intent) = intent else { continue };
        let Ok(access) = client.access(intent).await else {
            continue;
        };
        let first = sweep.on_checked(now(), access, Ledger::of(&cache.image()), delay);
        let mut next = first.unwrap_or_else(|stop| {
            store.report(Operation::Load, names::OWNER, io::Error::other(stop));
            None
        });
        while let Some((topic, action)) = next {
            let outcome = perform(&client, topic, action).await;
            next = sweep.step(now(), outcome.unwrap_or(Outcome::Failed));
        }
    }
}

async fn perform<I: Io>(
    client: &LedgerClient<I>,
    topic: Uuid,
    action: Action,
) -> io::Result<Outcome> {
    let (store, directory) = (&client.remote.store, names::topic_directory(topic));
    match action {
        Action::List => return store.list(&directory).await.map(Outcome::Listed),
        Action::Delete(names) => store.delete_all(&directory, &names).await?,
        Action::RemoveDirectory => {
            store.remove_directory(&directory).await?;
            store.delete(&names::topic_marker(topic)).await?;
            tracing::info!(topic_id = %topic, "deleted the remote data of a deleted topic");
        }
        Action::Forget => client.record(Change::Forget(topic)).await?,
    }
    Ok(Outcome::Done)
}
