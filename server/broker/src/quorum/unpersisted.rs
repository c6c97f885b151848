//! Keeps the metadata image current while the metadata log cannot be written or read. Otherwise
//! this node would keep serving deleted topics, and could not free space by deleting them.
//!
//! The log repeats the same fetch, and receives only the first records after its end. This task
//! fetches the rest as a non-replica, because records that are not on this node's disk must not
//! advance the high watermark. The log keeps fetching meanwhile, because the leader relies on its
//! followers' fetches.
//!
//! An offline or unreadable log is bypassed: this task fetches after the last replayed record. The
//! log may still have a divergent tail at those offsets. That is harmless, because replay and
//! snapshots use the log only below its own high watermark.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ottla_core::{
    partition::{Found, LeaderLog, ReplicaFetch},
    quorum::{LogEnd, ReplicaKey, continuity::Comparison},
};
use ottla_io::Io;
use ottla_wire::{
    Uuid,
    messages::FetchRequest,
    records::{BatchHeader, batches},
};
use tokio::sync::watch;

use super::{
    Leader, Quorum, SnapshotId,
    continuity::fetch_after,
    fetch_snapshot::snapshot_id,
    fetcher::{LeaderConnection, Unstored, unless_replaced},
};
use crate::fetch_client::{FetchOutcome, classify};

/// The bytes to read before applying them. The rest is read after the log's next fetch response, a
/// second later.
const READ_BYTES: usize = 4 << 20;

pub(super) const NO_REPLICA: ReplicaKey = ReplicaKey {
    id: -1,
    directory_id: Uuid::ZERO,
};

/// Records from the leader's metadata log that the local log cannot store, because its disk is full
/// or unwritable.
#[derive(Clone, Debug, Default)]
pub(crate) struct UnpersistedFetch {
    /// The fetch offset.
    pub(crate) from: i64,
    /// Complete batches from that offset on.
    pub(crate) records: Bytes,
    /// The leader's high watermark.
    pub(crate) high_watermark: i64,
    /// The leader's snapshot, if it has deleted the records.
    pub(crate) snapshot: Option<(SnapshotId, Bytes)>,
}

impl UnpersistedFetch {
    /// The batches below the high watermark.
    pub(crate) fn committed(&self) -> Bytes {
        let all = batches(self.records.clone()).map_while(Result::ok);
        let committed = all.take_while(|it| it.next_offset() <= self.high_watermark);
        self.records
            .slice(..committed.map(|it| it.size()).sum::<usize>())
    }
}

/// Complete batches from the active controller.
pub(super) struct FetchedBatches {
    pub(super) records: Bytes,
    pub(super) end: LogEnd,
    high_watermark: i64,
}

/// The batches that this process has replayed last.
#[derive(Debug, Default)]
pub(super) struct LastBatches {
    /// Identifies this node's history while the log cannot.
    replayed: Option<BatchHeader>,
    unpersisted: Option<Bytes>,
    snapshot_end: i64,
}

impl<I: Io> Quorum<I> {
    /// Records the last of the batches that were just replayed.
    pub(crate) fn on_batches_replayed(&self, records: Bytes, is_persisted: bool) {
        if let Some(batch) = batches(records).map_while(Result::ok).last() {
            let last = &mut self.state().last_batches;
            last.replayed = Some(*batch.header());
            if !is_persisted {
                last.unpersisted = Some(Bytes::copy_from_slice(batch.bytes()));
            }
        }
    }

    /// Records that the image was replaced with a snapshot.
    pub(crate) fn on_snapshot_replayed(&self, end_offset: i64) {
        self.state().last_batches = LastBatches {
            snapshot_end: end_offset,
            ..LastBatches::default()
        };
    }

    /// The end of the last snapshot from a leader. The local log below it was not replayed.
    #[doc(hidden)]
    #[must_use]
    pub fn replayed_snapshot_end(&self) -> i64 {
        self.state().last_batches.snapshot_end
    }

    /// The last batch that was replayed from a leader's response instead of the local log.
    #[doc(hidden)]
    #[must_use]
    pub fn last_unpersisted_batch(&self) -> Option<Bytes> {
        self.state().last_batches.unpersisted.clone()
    }

    /// Records the end of the replayed metadata. It is past the log end if the log is unwritable.
    pub(crate) fn on_replayed(&self, end: LogEnd) {
        self.state().replayed = end;
    }

    /// Asks the leader for the records after the replayed ones, because the log cannot supply them.
    pub(crate) fn on_log_unreadable(&self) {
        self.shared.log_unreadable.notify_one();
    }
}

/// Publishes the records of each response in `unstored`, and those after them, to `output`. Runs
/// until the fetcher ends.
pub(super) async fn run<I: Io>(
    mut connection: LeaderConnection<I>,
    mut unstored: watch::Receiver<Unstored>,
    output: watch::Sender<UnpersistedFetch>,
) {
    let quorum = connection.quorum.clone();
    loop {
        let is_unreadable = tokio::select! {
            biased;
            changed = unstored.changed() => match changed {
                Ok(()) => false,
                Err(_) => return,
            },
            () = quorum.shared.log_unreadable.notified() => true,
        };
        let outcome = if is_unreadable {
            let (io, timeout) = (&quorum.shared.io, quorum.settings().request_timeout);
            let read = io.timeout(timeout, read_from_leader(&mut connection)).await;
            if !matches!(read, Some(Some(_))) {
                // An offline log sends no fetch that would reveal a new leader.
                quorum.shared.leader_unknown.notify_one();
            }
            read
        } else {
            let Some((fetch, response)) = unstored.borrow_and_update().clone() else {
                continue;
            };
            unless_replaced(&quorum, fetch, read_on(&mut connection, fetch, response)).await
        };
        match outcome {
            Some(Some(fetched)) => drop(output.send_replace(fetched)),
            Some(None) => {}
            None => connection.disconnect(),
        }
    }
}

/// The records after the replayed ones, which may be none. `None` if no leader provides them.
async fn read_from_leader<I: Io>(connection: &mut LeaderConnection<I>) -> Option<UnpersistedFetch> {
    let quorum = connection.quorum.clone();
    let leader = *quorum.shared.leader.borrow();
    let id = leader.id.filter(|_| !quorum.is_leader())?;
    let peer = connection.peer(id).ok()?;
    // This connects, if necessary.
    peer.version::<FetchRequest>(i16::MAX).await.ok()?;
    if !connection.is_compared(leader.epoch) {
        let opened = peer.connections_opened();
        let continues = continues_replayed(connection, leader).await?;
        connection.compared = Some(continues.then_some((leader.epoch, opened))?);
    }
    let fetch = fetch_after(quorum.state().replayed, id, leader.epoch);
    let data = connection.fetch(NO_REPLICA, fetch, Duration::ZERO).await;
    let fetched = match classify(data.ok()??) {
        FetchOutcome::Log(response) => {
            if matches!(response.found, Found::Records(_)) {
                quorum.on_high_watermark(response.high_watermark);
            }
            read_on(connection, fetch, response).await
        }
        FetchOutcome::Snapshot(end) => {
            let whole = connection.download_snapshot(fetch, end).await.ok()?;
            let snapshot = Some((snapshot_id(end), whole));
            Some(UnpersistedFetch {
                snapshot,
                ..UnpersistedFetch::default()
            })
        }
        _ => return None,
    };
    connection.partial_snapshot = None;
    connection
        .is_compared(leader.epoch)
        .then(|| fetched.unwrap_or_default())
}

/// Whether `leader` has the last replayed batch, so that its log is not a foreign one.
async fn continues_replayed<I: Io>(
    connection: &mut LeaderConnection<I>,
    leader: Leader,
) -> Option<bool> {
    let own = connection.quorum.state().last_batches.replayed;
    let Some(own) = own else {
        return shares_origin(connection, leader).await;
    };
    let (epoch, offset) = (own.partition_leader_epoch, own.base_offset);
    let fetch = fetch_after(LogEnd { epoch, offset }, leader.id?, leader.epoch);
    let data = connection.fetch(NO_REPLICA, fetch, Duration::ZERO).await;
    match classify(data.ok()??) {
        FetchOutcome::Log(LeaderLog {
            found: Found::Records(records),
            ..
        }) => {
            let theirs = BatchHeader::read(records.first_chunk()?);
            Some(Comparison::of(&own, &theirs) == Comparison::Same)
        }
        FetchOutcome::Snapshot(_) => shares_origin(connection, leader).await,
        _ => None,
    }
}

/// Decides where there is no batch to compare.
async fn shares_origin<I: Io>(
    connection: &mut LeaderConnection<I>,
    leader: Leader,
) -> Option<bool> {
    let is_verified = *connection.quorum.shared.verified.borrow() == Some(leader);
    let fetch = fetch_after(LogEnd::default(), leader.id?, leader.epoch);
    Some(is_verified || Box::pin(connection.is_related(fetch)).await.ok()?)
}

async fn read_on<I: Io>(
    connection: &mut LeaderConnection<I>,
    fetch: ReplicaFetch,
    response: LeaderLog,
) -> Option<UnpersistedFetch> {
    let mut end = connection.quorum.state().replayed;
    let (from, mut high_watermark) = (end.offset.max(fetch.offset), response.high_watermark);
    let mut records = BytesMut::new();
    if end.offset <= fetch.offset {
        let first = complete_batches(response)?;
        records.extend_from_slice(&first.records);
        end = first.end;
    }
    while end.offset < high_watermark && records.len() < READ_BYTES {
        let next = ReplicaFetch {
            offset: end.offset,
            last_epoch: Some(end.epoch),
            ..fetch
        };
        let data = connection.fetch(NO_REPLICA, next, Duration::ZERO).await;
        let more = match data.ok().flatten().map(classify) {
            Some(FetchOutcome::Log(log)) => complete_batches(log),
            _ => None,
        };
        let Some(more) = more.filter(|more| more.end.offset > end.offset) else {
            break;
        };
        records.extend_from_slice(&more.records);
        end = more.end;
        // A new leader does not report its high watermark yet.
        high_watermark = high_watermark.max(more.high_watermark);
    }
    (!records.is_empty()).then(|| UnpersistedFetch {
        from,
        records: records.freeze(),
        snapshot: None,
        high_watermark,
    })
}

/// The complete batches of a response. As in Kafka, the last batch may be partial.
pub(super) fn complete_batches(response: LeaderLog) -> Option<FetchedBatches> {
    let Found::Records(records) = response.found else {
        return None;
    };
    let (mut all, mut end) = (batches(records.clone()), None);
    while let Some(Ok(batch)) = all.next() {
        end = Some(LogEnd {
            epoch: batch.header().partition_leader_epoch,
            offset: batch.next_offset(),
        });
    }
    Some(FetchedBatches {
        records: records.slice(..all.position()),
        end: end?,
        high_watermark: response.high_watermark,
    })
}

#[cfg(test)]
mod tests {
    use ottla_wire::records::BatchBuilder;

    use super::*;

    fn batch(base: i64, epoch: i32) -> Bytes {
        let mut batch = BatchBuilder::new().base_offset(base).leader_epoch(epoch);
        for _ in 0..2 {
            batch.push(0, None, Some(b"record")).unwrap();
        }
        batch.build()
    }

    #[test]
    fn partial_last_batch_of_a_response_is_dropped() {
        let response = |records: Vec<u8>| LeaderLog {
            log_start: 0,
            high_watermark: 9,
            found: Found::Records(records.into()),
        };
        let mut two = batch(5, 1).to_vec();
        two.extend_from_slice(&batch(7, 3));
        let mut torn = two.clone();
        torn.extend_from_slice(&batch(9, 3)[..70]);
        let fetched = complete_batches(response(torn)).unwrap();
        assert_eq!(fetched.records, two);
        let (epoch, offset) = (3, 9);
        assert_eq!(fetched.end, LogEnd { epoch, offset });
        assert!(complete_batches(response(two[..70].to_vec())).is_none());
        assert!(complete_batches(response(Vec::new())).is_none());
    }
}
