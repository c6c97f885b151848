//! Keeps the metadata image current while the metadata log cannot be written.
//!
//! The log repeats the same fetch, and receives only the first records after its end. This module
//! fetches the rest as a non-replica, because records that are not on this node's disk must not
//! advance the high watermark.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use ottla_core::{
    limits::REPLICA_RESPONSE_TIMEOUT,
    partition::{Found, LeaderLog, ReplicaFetch},
    quorum::LogEnd,
};
use ottla_io::Io;
use ottla_wire::{Uuid, messages::FetchRequest, records::batches};

use super::{
    fetcher::{FetchConnection, Fetcher, bytes_in},
    message::{FetchOutcome, Follower, PartitionFetch, classify, fetch_request},
    settings::FetchBytes,
};
use crate::metadata::UnpersistedFetch;

/// The bytes to read before applying them. The rest is read after the log's next fetch response, a
/// second later.
const READ_BYTES: usize = 4 << 20;

/// Complete batches from the active controller.
struct FetchedBatches {
    records: Bytes,
    end: LogEnd,
    high_watermark: i64,
}

impl<I: Io> Fetcher<I> {
    /// Applies the records of a fetch response, and those after them, to the metadata in memory.
    pub(super) async fn apply_unpersisted(
        &self,
        connection: &FetchConnection<I>,
        entry: &PartitionFetch,
        fetched: LeaderLog,
    ) {
        let metadata = &self.shared.metadata;
        let (mut end, mut high_watermark) = (metadata.replayed_end(), fetched.high_watermark);
        let from = end.offset.max(entry.fetch.offset);
        let mut records = BytesMut::new();
        if end.offset <= entry.fetch.offset {
            let Some(first) = complete_batches(fetched) else {
                return;
            };
            records.extend_from_slice(&first.records);
            end = first.end;
        }
        while end.offset < high_watermark && records.len() < READ_BYTES {
            let more = self.fetch_as_observer(connection, entry, end).await;
            let Some(more) = more.filter(|more| more.end.offset > end.offset) else {
                break;
            };
            records.extend_from_slice(&more.records);
            end = more.end;
            // A new leader does not report its high watermark yet.
            high_watermark = high_watermark.max(more.high_watermark);
        }
        if !records.is_empty() {
            metadata.apply_unpersisted(UnpersistedFetch {
                from,
                records: records.freeze(),
                high_watermark,
            });
        }
    }

    /// Fetches the leader's records at `from` without identifying as a replica.
    async fn fetch_as_observer(
        &self,
        connection: &FetchConnection<I>,
        entry: &PartitionFetch,
        from: LogEnd,
    ) -> Option<FetchedBatches> {
        let peer = connection.peer.as_ref()?;
        let fetches = [PartitionFetch {
            fetch: ReplicaFetch {
                offset: from.offset,
                last_epoch: Some(from.epoch),
                ..entry.fetch
            },
            ..entry.clone()
        }];
        let no_replica = Follower {
            id: -1,
            broker_epoch: -1,
            directory_id: Uuid::ZERO,
        };
        let configured = self.shared.fetching.metadata;
        let size = self.fetch_size.next(self.now(), configured.of_all);
        let bytes = FetchBytes {
            of_all: size.bytes,
            ..configured
        };
        let cluster_id = Some(self.shared.metadata.cluster_id().clone());
        let build = |version| FetchRequest {
            cluster_id,
            ..fetch_request(version, no_replica, &fetches, bytes, Duration::ZERO)
        };
        let result = peer
            .call::<FetchRequest>(REPLICA_RESPONSE_TIMEOUT, build)
            .await;
        let got = result.as_ref().map(|(_, response)| bytes_in(response));
        self.fetch_size.on_response(self.now(), size, got);
        let (_, response) = result.ok()?;
        let topic = response.responses.into_iter().next()?;
        match classify(topic.partitions.into_iter().next()?) {
            FetchOutcome::Log(log) => complete_batches(log),
            _ => None,
        }
    }
}

/// The complete batches of a response. As in Kafka, the last batch may be partial.
fn complete_batches(response: LeaderLog) -> Option<FetchedBatches> {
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
