//! Compares a leader's log with the local one, before anything is taken from it. The rules are in
//! [`ottla_core::quorum::continuity`]. Only Fetch and FetchSnapshot are used, so the leader may be
//! Apache Kafka.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use ottla_client::Peer;
use ottla_core::{
    limits::REPLICA_RESPONSE_TIMEOUT,
    partition::{Found, ReplicaFetch},
    quorum::{
        LogEnd,
        continuity::{Comparison, Verdict},
        lineage::Lineage,
    },
};
use ottla_io::{Disk, Io};
use ottla_wire::{
    Uuid,
    messages::FetchRequest,
    metadata::MetadataRecord,
    records::{BatchHeader, HEADER_LEN},
};

use super::{
    DecodeBatchError, LogRecord, METADATA_TOPIC, Quorum, SnapshotId, decode_batches,
    fetcher::{Failure, LeaderConnection, outcome_of},
    records::Decoded,
    unpersisted::{NO_REPLICA, complete_batches},
};
use crate::{
    fetch_client::{FetchBytes, FetchOutcome},
    storage::{Isolation, Storage},
};

/// The size of one read from the local log.
const READ_BYTES: usize = 4 << 20;

/// Only the header of the first batch is compared.
const ONE_BATCH: FetchBytes = FetchBytes {
    least: 0,
    of_each: HEADER_LEN as i32,
    of_all: HEADER_LEN as i32,
};

/// The ids of the topics that have a partition in the log directories.
pub(crate) fn stored_topics<I: Io>(storage: &Storage<I>) -> BTreeSet<Uuid> {
    let mut topics = BTreeSet::new();
    for partition in storage.iter() {
        if *partition.name().topic != *METADATA_TOPIC && !partition.topic_id().is_zero() {
            topics.insert(partition.topic_id());
        }
    }
    topics
}

/// Visits the metadata records of whole batches. `None` if there is none, or one is damaged.
fn visit_records(bytes: Bytes, mut visit: impl FnMut(&MetadataRecord)) -> Option<Decoded> {
    let decoded = decode_batches(bytes, |_, record| {
        if let LogRecord::Metadata(record) = record {
            visit(&record);
        }
        Ok::<_, DecodeBatchError>(())
    });
    decoded.ok().flatten()
}

/// A fetch after `end`, from the leader of `epoch`.
pub(super) fn fetch_after(end: LogEnd, leader: i32, epoch: i32) -> ReplicaFetch {
    ReplicaFetch {
        leader,
        epoch,
        offset: end.offset,
        last_epoch: (end.offset > 0).then_some(end.epoch),
        log_start: 0,
        high_watermark: i64::MAX,
    }
}

impl<I: Io> Quorum<I> {
    /// The end of the local records that are known to be committed.
    pub(super) fn committed(&self) -> i64 {
        let (offsets, stored) = (
            self.shared.log.offsets_if_open(),
            self.shared.local.committed.offset,
        );
        offsets.map_or(0, |it| it.high_watermark.max(stored).min(it.log_end))
    }

    /// The local batch that ends at `end`, if it can be read.
    pub(super) async fn batch_before(&self, end: i64) -> Option<BatchHeader> {
        let log = &self.shared.log;
        log.offsets_if_open().filter(|it| it.log_start < end)?;
        let bytes = log.read_from(end - 1, 1, Isolation::LogEnd).await.ok()?;
        bytes.first_chunk().map(BatchHeader::read)
    }

    /// Asks the leader of `epoch` for the local batch that ends at `end`.
    pub(super) async fn compare(
        &self,
        peer: &Peer<I>,
        epoch: i32,
        end: i64,
    ) -> Result<Comparison, Failure> {
        let Some(own) = self.batch_before(end).await else {
            return Ok(Comparison::Unknown);
        };
        // An empty response may mean that the leader is short of memory. If its log ends before the
        // batch, the second fetch diverges.
        for offset in [own.base_offset, own.next_offset()] {
            let after = LogEnd {
                epoch: own.partition_leader_epoch,
                offset,
            };
            let (me, fetch) = (self.settings().me, fetch_after(after, -1, epoch));
            let build = |version| self.fetch_request(version, me, fetch, ONE_BATCH, Duration::ZERO);
            let result = peer
                .call::<FetchRequest>(REPLICA_RESPONSE_TIMEOUT, build)
                .await;
            let data = result.map(|(_, response)| self.read_fetch_response(response));
            let FetchOutcome::Log(log) = outcome_of(data)? else {
                return Ok(Comparison::Unknown);
            };
            match log.found {
                Found::Records(records) => {
                    if let Some(header) =
                        records.first_chunk().filter(|_| offset == own.base_offset)
                    {
                        return Ok(Comparison::of(&own, &BatchHeader::read(header)));
                    }
                }
                // The leader has the batch in its snapshot, where the batch's epoch ends.
                Found::Parted(at) if at.leader_epoch == after.epoch && at.end_offset >= end => {
                    return Ok(Comparison::Unknown);
                }
                _ => return Ok(Comparison::Missing),
            }
        }
        Err(Failure::Rejected(None))
    }

    /// What the log directories reveal of the history, without the metadata log.
    fn stored_lineage(&self, committed: LogEnd) -> Lineage {
        let storage = &self.shared.storage;
        let directories = storage.directories().iter().map(|it| it.id).collect();
        Lineage::new(
            self.settings().me.id,
            committed,
            directories,
            stored_topics(storage),
        )
    }

    /// Reads the local snapshot and log. `None` if they cannot be read.
    async fn lineage(&self) -> Option<Lineage> {
        let (log, offset) = (&self.shared.log, self.committed());
        let snapshot = self.snapshot().unwrap_or(SnapshotId::EMPTY);
        let mut next = snapshot.end_offset;
        let (epoch, offset) = match offset > next {
            true => (log.epoch_of(offset - 1)?, offset),
            false => (snapshot.epoch, next),
        };
        let mut lineage = self.stored_lineage(LogEnd { epoch, offset });
        if next > 0 {
            let path = self.snapshot_path(snapshot);
            let bytes = self.shared.io.disk().read(&path).await.ok()?;
            visit_records(bytes, |record| lineage.add(record))?;
        }
        while next < log.offsets_if_open()?.log_end {
            let bytes = log
                .read_from(next, READ_BYTES, Isolation::LogEnd)
                .await
                .ok()?;
            next = visit_records(bytes, |record| lineage.add(record))?.next_offset;
        }
        Some(lineage)
    }
}

impl<I: Io> LeaderConnection<I> {
    /// Compares the log of `fetch`'s leader, at `peer`, with the local one.
    pub(super) async fn verify(
        &mut self,
        peer: &Peer<I>,
        fetch: ReplicaFetch,
    ) -> Result<Verdict, Failure> {
        let quorum = self.quorum.clone();
        let last = quorum.compare(peer, fetch.epoch, fetch.offset).await?;
        let committed = match last {
            Comparison::Same => last,
            _ => {
                quorum
                    .compare(peer, fetch.epoch, quorum.committed())
                    .await?
            }
        };
        match Verdict::of(last, committed) {
            Some(verdict) => Ok(verdict),
            None => Ok(Verdict::given(last, self.is_related(fetch).await?)),
        }
    }

    /// Reads the leader's snapshot and log, without storing them, until they prove a common origin.
    pub(super) async fn is_related(&mut self, fetch: ReplicaFetch) -> Result<bool, Failure> {
        let quorum = self.quorum.clone();
        let (mut end, mut replica) = (LogEnd::default(), quorum.settings().me);
        // Replay reports a damaged log.
        let lineage = quorum
            .lineage()
            .await
            .unwrap_or_else(|| quorum.stored_lineage(end));
        let (mut shares, mut contradicts) = (!lineage.needs_proof(), false);
        while !shares && !contradicts {
            let next = fetch_after(end, fetch.leader, fetch.epoch);
            let outcome = outcome_of(self.fetch(replica, next, Duration::ZERO).await);
            // Later offsets must not count as replicated.
            replica = NO_REPLICA;
            match outcome? {
                FetchOutcome::Snapshot(at) if at.offset > end.offset => {
                    let bytes = self.download_snapshot(fetch, at).await?;
                    let read = visit_records(bytes, |record| {
                        shares |= lineage.shares(record);
                        contradicts |= lineage.contradicts(at, record);
                    });
                    read.ok_or(Failure::Rejected(None))?;
                    end = at;
                }
                // A new leader may need this voter before it can commit, and serve the rest.
                FetchOutcome::Log(log) if log.high_watermark <= 0 && quorum.is_voter() => {
                    return Ok(true);
                }
                FetchOutcome::Log(log) if (1..=end.offset).contains(&log.high_watermark) => break,
                FetchOutcome::Log(log) => {
                    let more = complete_batches(log).ok_or(Failure::Rejected(None))?;
                    let read = visit_records(more.records, |it| shares |= lineage.shares(it));
                    read.ok_or(Failure::Rejected(None))?;
                    end = more.end;
                }
                _ => return Err(Failure::Rejected(None)),
            }
        }
        Ok(shares && !contradicts)
    }
}
