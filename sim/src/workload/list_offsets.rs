//! A client that sends ListOffsets requests for recent timestamps and for the latest offset. It
//! also pipelines requests occasionally and records the order of the responses.

use std::time::Duration;

use ottla_io::Clock;
use tokio::sync::watch;

use super::raw::{EARLIEST, LATEST, RawClient, RawError};
use crate::{
    event::{Recorder, TopicPartition, WorkloadEvent},
    io::SimIo,
    random::SimRandom,
};

/// The maximum age of a requested timestamp.
const MAX_AGE_MS: u64 = 25_000;

/// Sends random lookups until `stop` is set.
pub async fn run(
    io: SimIo,
    recorder: Recorder,
    bootstrap: String,
    partitions: Vec<TopicPartition>,
    mut random: SimRandom,
    stop: watch::Receiver<bool>,
) {
    let mut raw = RawClient::new(io.clone(), bootstrap);
    while !*stop.borrow() {
        let partition = &partitions[random.index(partitions.len())];
        let now = io.now().wall.0;
        let time = now - random.within(0..=MAX_AGE_MS).cast_signed();
        // Failures are ignored. The next iteration uses a new timestamp.
        let node = io.process().node();
        recorder.work(node, request_event(partition, time));
        if let Ok(found) = look_up(&mut raw, partition, time).await {
            recorder.work(node, found);
        }
        if random.chance(1, 2) {
            let event = WorkloadEvent::EndAsked {
                partition: partition.clone(),
                by: node.0,
            };
            recorder.work(node, event);
            if let Ok(found) = look_up_latest(&io, &mut raw, partition, node.0).await {
                recorder.work(node, found);
            }
        }
        if random.chance(1, 4) {
            let wait = random.micros(0..=500_000);
            let ids = raw.pipeline_requests(partition, wait, 2).await;
            for (expected, got) in ids.unwrap_or_default() {
                recorder.work(node, WorkloadEvent::Answered { expected, got });
            }
        }
        io.sleep(random.micros(1_000..=300_000)).await;
        if random.chance(1, 50) {
            io.sleep(Duration::from_secs(2)).await;
        }
    }
}

pub(super) async fn look_up_latest(
    io: &SimIo,
    raw: &mut RawClient,
    partition: &TopicPartition,
    by: u16,
) -> Result<WorkloadEvent, RawError> {
    let sent_at = io.now().monotonic;
    let (offset, _) = raw.list_offset(partition, LATEST).await?;
    let took = io.now().monotonic.since(sent_at).as_millis();
    Ok(WorkloadEvent::EndFound {
        partition: partition.clone(),
        by,
        offset,
        took: u64::try_from(took).unwrap_or(u64::MAX),
    })
}

/// The event to record before a timestamp lookup.
#[must_use]
pub fn request_event(partition: &TopicPartition, time: i64) -> WorkloadEvent {
    let partition = partition.clone();
    WorkloadEvent::TimeAsked { partition, time }
}

/// Looks up a timestamp. The returned event includes the log start offset before and after, which
/// bounds the valid results.
pub async fn look_up(
    raw: &mut RawClient,
    partition: &TopicPartition,
    time: i64,
) -> Result<WorkloadEvent, RawError> {
    // In a cluster, the next broker may still have records that this one has deleted.
    let deleted = match raw.has_one_broker() {
        true => raw.list_offset(partition, EARLIEST).await?.0,
        false => 0,
    };
    let (offset, timestamp) = raw.list_offset(partition, time).await?;
    let (start, _) = raw.list_offset(partition, EARLIEST).await?;
    Ok(WorkloadEvent::TimeFound {
        partition: partition.clone(),
        time,
        offset,
        timestamp,
        deleted,
        start,
    })
}
