//! Transactional ids and their last transactions.

use futures_util::future::join_all;
use serde_json::json;

use super::{Long, Named, Reply, paging::Query};
use crate::identity::Identity;

/// A row names only this many partitions of a transaction, and counts the rest.
const PARTITIONS_SHOWN_MAX: usize = 20;

pub(super) async fn list(identity: &Identity, query: Query) -> Reply {
    let admin = &identity.reader;
    let mut listed = admin.list_transactions(&[]).await?;
    // Open transactions come first, because they block read_committed consumers.
    listed.sort_by_key(|it| it.state != "Ongoing");
    let page = query.select(listed, |it| format!("{} {}", it.transactional_id, it.state));
    let ids = page.rows.iter().map(|it| it.transactional_id.as_str());
    let described = Vec::from_iter(ids.map(|id| admin.describe_transaction(id)));
    let described = join_all(described).await;
    let rows = page.rows.iter().zip(&described).map(|(listing, details)| {
        let details = details.as_ref().ok();
        let partitions = details.map_or(&[][..], |it| &it.partitions);
        let shown = partitions.iter().take(PARTITIONS_SHOWN_MAX);
        json!({
            "name": listing.transactional_id.as_str(),
            "state": details.map_or(&listing.state, |it| &it.state).as_str(),
            "coordinator": listing.coordinator,
            "producerId": Long(listing.producer_id),
            "producerEpoch": details.map(|it| it.producer_epoch),
            "timeoutMs": details.map(|it| it.timeout.as_millis()),
            "startTime": details.and_then(|it| it.start_time).map(Long),
            "partitionCount": partitions.len(),
            "partitions": Vec::from_iter(shown.map(ToString::to_string)),
        })
    });
    Ok(page.to_json(rows))
}

pub(super) async fn abort(identity: &Identity, Named { name }: Named) -> Reply {
    identity.writer.abort_transaction(&name).await?;
    Ok(json!({}))
}
