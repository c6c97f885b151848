//! Offset lookups, including by timestamp (`ListOffsets`, KIP-79, KIP-734).

use std::cmp::Reverse;

use bytes::Bytes;
use ottla_core::{
    batch::read_timestamps,
    limits::LOOKUP_BATCH_BYTES_MAX,
    log::{
        FileName,
        find::{self, TimeAnswer, TimePlan},
        read::{Damage, Damaged},
    },
    partition::{Isolation, ListedOffset, OffsetSpec, Partition, QueryError},
};
use ottla_io::{File, Io, OpenMode};
use ottla_wire::records::{BatchView, CodecError, streaming::StreamingCodecs};
use tokio::sync::Semaphore;

use super::{PartitionHandle, ReadError};

/// The size of the first read in search of a batch: a few index intervals.
const FIRST_READ_BYTES: usize = 64 << 10;

/// A lookup decompresses this much of a batch on its own task, and restarts on another thread if
/// that does not suffice.
const INLINE_BYTES_MAX: usize = 256 << 10;

/// The threads of this process that search large batches. Each can hold a zstd window of 128 MiB.
static LOOKUP_THREADS: Semaphore = Semaphore::const_new(2);

/// The result of a lookup, or the file search that it needs.
enum Lookup {
    Found(ListedOffset),
    Since(i64, TimePlan),
    Largest(Vec<TimePlan>),
}

impl<I: Io> PartitionHandle<I> {
    /// Looks up an offset. Returns [`ListedOffset::NONE`] if no record matches.
    pub async fn list_offset(
        &self,
        spec: OffsetSpec,
        isolation: Isolation,
        current_leader_epoch: Option<i32>,
    ) -> Result<ListedOffset, ReadError> {
        if !spec.is_start() {
            self.await_high_watermark().await;
        }
        let found = loop {
            let (_, generation) = self.file_versions();
            let lookup = self.query(|machine| {
                machine.check_online()?;
                machine.check_readable(current_leader_epoch)?;
                if isolation.needs_leader() && !spec.is_start() {
                    machine.check_high_watermark_known()?;
                }
                Ok(plan_lookup(machine, spec, isolation))
            })?;
            let found = match lookup {
                Lookup::Found(listed) => return Ok(listed),
                Lookup::Since(timestamp, plan) => {
                    self.first_since(timestamp, isolation, plan).await
                }
                Lookup::Largest(plans) => self.largest(plans).await,
            };
            match found {
                _ if self.must_read_again(generation, 0).await => {}
                // Retention deleted a segment of the plan. Plan again from the new log start
                // offset.
                Err(ReadError::Query(QueryError::OffsetOutOfRange { .. })) => {}
                found => break found?,
            }
        };
        let Some((offset, timestamp)) = found else {
            return Ok(ListedOffset::NONE);
        };
        let leader_epoch = self.query(|machine| Ok(machine.epoch_for(offset)))?;
        Ok(ListedOffset {
            offset,
            timestamp,
            leader_epoch,
        })
    }

    /// The offset and timestamp of the first record at or after `timestamp`.
    async fn first_since(
        &self,
        timestamp: i64,
        isolation: Isolation,
        mut plan: TimePlan,
    ) -> Result<Option<(i64, i64)>, ReadError> {
        loop {
            let found = self.search(plan).await?;
            if found.is_some() {
                return Ok(found);
            }
            let next = self.query(|machine| {
                Ok(machine.log().plan_time(
                    timestamp,
                    machine.end_for(isolation),
                    Some(plan.segment),
                ))
            })?;
            match next {
                Some(next) => plan = next,
                None => return Ok(None),
            }
        }
    }

    /// The offset and timestamp of the first record with the largest timestamp.
    async fn largest(&self, plans: Vec<TimePlan>) -> Result<Option<(i64, i64)>, ReadError> {
        let mut best = None;
        for plan in plans {
            let segment = Reverse(plan.segment);
            if best.is_some_and(|(time, found_in, _)| (plan.most(), segment) <= (time, found_in)) {
                continue;
            }
            let mut found = self.search(plan).await?;
            if let (None, Some(unbounded)) = (found, plan.without_lower_bound()) {
                found = self.search(unbounded).await?;
            }
            best = best.max(found.map(|(offset, time)| (time, segment, offset)));
        }
        Ok(best.map(|(time, _, offset)| (offset, time)))
    }

    /// Searches one segment for the offset and timestamp of the matching record.
    async fn search(&self, plan: TimePlan) -> Result<Option<(i64, i64)>, ReadError> {
        let found = self.search_file(plan).await;
        found.map_err(|error| self.map_missing_file(error, plan.segment, plan.segment))
    }

    async fn search_file(&self, mut plan: TimePlan) -> Result<Option<(i64, i64)>, ReadError> {
        let entry = match plan.search() {
            Some((index, search)) => self.hosted.search(index, search).await?,
            None => None,
        };
        let offset = plan.offset(entry);
        let start = self.query(|machine| Ok(machine.log().plan_position(plan.segment, offset)))?;
        let mut position = self.position(start).await?;
        let mut decompressed_max = LOOKUP_BATCH_BYTES_MAX;
        let file = self
            .hosted
            .open(FileName::Log(plan.segment), OpenMode::Read)
            .await?;
        let (mut bytes, mut found) = (Bytes::new(), None);
        loop {
            match find::search(&bytes, position, &plan)? {
                TimeAnswer::None => return Ok(found),
                TimeAnswer::More { at, len } => {
                    let left = usize::try_from(plan.end - at).unwrap_or(usize::MAX);
                    bytes = file
                        .read_at(at, len.max(FIRST_READ_BYTES).min(left))
                        .await?;
                    position = at;
                    // A file that is shorter than expected would otherwise cause an endless loop.
                    if bytes.len() < len {
                        return Err(std::io::Error::from(std::io::ErrorKind::UnexpectedEof).into());
                    }
                }
                TimeAnswer::Batch { bytes: batch, next } => {
                    let io = &self.hosted.io;
                    if let Some(record) =
                        pick(io, &batch, position, plan, &mut decompressed_max).await?
                    {
                        found = Some(record);
                        match plan.beyond(record.1) {
                            Some(beyond) => plan = beyond,
                            None => return Ok(found),
                        }
                    }
                    bytes = bytes.slice((next - position) as usize..);
                    position = next;
                }
            }
        }
    }
}

fn plan_lookup(machine: &Partition, spec: OffsetSpec, isolation: Isolation) -> Lookup {
    let at = |offset: i64, leader_epoch: i32| {
        Lookup::Found(ListedOffset {
            offset,
            timestamp: -1,
            leader_epoch,
        })
    };
    let log = machine.log();
    let end = machine.end_for(isolation);
    let planned = match spec {
        OffsetSpec::Earliest | OffsetSpec::EarliestLocal => {
            return at(log.log_start(), machine.epoch_for(log.log_start()));
        }
        OffsetSpec::Latest => return at(end, machine.replication().epoch()),
        // There is no tiered storage.
        OffsetSpec::EarliestPendingUpload | OffsetSpec::LatestTiered => None,
        // Uncommitted records do not count.
        OffsetSpec::MaxTimestamp => return Lookup::Largest(log.plan_max_timestamp(end)),
        OffsetSpec::Timestamp(timestamp) => {
            let plan = log.plan_time(timestamp, end, None);
            plan.map(|plan| Lookup::Since(timestamp, plan))
        }
    };
    planned.unwrap_or(Lookup::Found(ListedOffset::NONE))
}

/// Decompresses a batch and picks the matching record.
///
/// `decompressed_max` bounds the total decompressed size of one search. The log may hold batches
/// that were never decompressed, and each may claim a timestamp that none of its records has. A
/// batch over the limit is treated as one record, so a consumer that starts at its first offset
/// misses nothing.
async fn pick<I: Io>(
    io: &I,
    bytes: &Bytes,
    position: u64,
    plan: TimePlan,
    decompressed_max: &mut usize,
) -> Result<Option<(i64, i64)>, ReadError> {
    let damaged = || Damaged {
        segment: plan.segment,
        position,
        reason: Damage::Crc,
    };
    let batch = BatchView::new(bytes).map_err(|_| damaged())?;
    let (offset, max_timestamp) = (batch.base_offset(), batch.header().max_timestamp);
    let search = move |batch: &BatchView, max| {
        let codecs = StreamingCodecs::default();
        read_timestamps(batch.header(), batch.payload(), &codecs, max, |records| {
            find::pick(records, &plan)
        })
    };
    let max = *decompressed_max;
    let mut searched = search(&batch, max.min(INLINE_BYTES_MAX));
    if searched == Err(CodecError::TooLarge) && max > INLINE_BYTES_MAX {
        let permit = LOOKUP_THREADS.acquire().await;
        let task = io.spawn_compute("lookup", move || {
            let _permit = permit;
            search(&batch, max)
        });
        searched = task.await.map_err(|_| QueryError::Offline)?;
    }
    match searched {
        Ok((found, decompressed)) => {
            *decompressed_max -= decompressed;
            Ok(found)
        }
        Err(CodecError::TooLarge) => {
            *decompressed_max = 0;
            Ok(find::pick([(offset.max(plan.from), max_timestamp)], &plan))
        }
        Err(_) => Err(ReadError::Query(QueryError::Corrupt { offset })),
    }
}
