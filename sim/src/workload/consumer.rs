//! A consumer with manually assigned partitions that commits offsets for a group.
//!
//! It fetches with the raw client and commits through the admin API, so client retries cannot hide
//! broker behavior. It starts at the group's committed offset, which exposes lost or regressed
//! commits during the run. Alternatively it starts at the log's start or end and does not commit.
//! Some consumers are slow, so that retention deletes segments they are reading.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use ottla_client::{Client, OffsetAndMetadata, TopicPartition as ClientPartition, admin::Admin};
use ottla_io::Clock;
use ottla_wire::ErrorCode;
use tokio::sync::watch;

use super::{
    producer::short_timeouts,
    raw::{EARLIEST, LATEST, RawClient, RawError},
};
use crate::{
    event::{Recorder, TopicPartition, WorkloadEvent},
    io::SimIo,
    random::SimRandom,
};

/// The configuration of a manually assigned consumer.
#[derive(Clone, Debug)]
pub struct ConsumerPlan {
    /// Identifies the consumer in events. It changes with every restart of the node.
    pub number: u32,
    /// The group for which it commits offsets.
    pub group: Arc<str>,
    /// Comma-separated broker addresses.
    pub bootstrap: String,
    /// The assigned partitions.
    pub partitions: Vec<TopicPartition>,
    /// The initial position in each partition.
    pub start: Start,
    /// The longest pause between rounds of fetches.
    pub pause_max: Duration,
}

/// A consumer's initial position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// The group's committed offset. Only these consumers commit.
    Committed,
    /// The log start offset.
    Earliest,
    /// The latest offset.
    Latest,
}

/// Replaces a fetched offset whose metadata does not match it. No client commits this value, so the
/// checker reports it.
const METADATA_MISMATCH: i64 = -2;

/// An offset to commit, with metadata that repeats the offset.
pub(super) fn with_offset_metadata(offset: i64) -> OffsetAndMetadata {
    OffsetAndMetadata {
        metadata: offset.to_string(),
        ..OffsetAndMetadata::new(offset)
    }
}

/// Creates an admin client with short timeouts. Returns `None` if the address is invalid.
#[must_use]
pub fn admin(io: SimIo, bootstrap: &str) -> Option<Admin<SimIo>> {
    let client = Client::new(io, [bootstrap], short_timeouts("admin")).ok()?;
    Some(Admin::with_client(client))
}

/// Fetches a group's committed offset for a partition, or -1 if there is none.
pub async fn committed(
    admin: &Admin<SimIo>,
    group: &str,
    partition: &TopicPartition,
) -> Result<i64, String> {
    let target = client_partition(partition);
    let found = admin
        .list_group_offsets(group, Some(std::slice::from_ref(&target)))
        .await;
    let found = found.map_err(|error| error.to_string())?;
    Ok(match found.get(&target) {
        None => -1,
        Some(committed) if *committed == with_offset_metadata(committed.offset) => committed.offset,
        Some(_) => METADATA_MISMATCH,
    })
}

/// Consumes and commits until `stop` is set.
pub async fn consume(
    io: SimIo,
    recorder: Recorder,
    plan: ConsumerPlan,
    mut random: SimRandom,
    mut stop: watch::Receiver<bool>,
) {
    if plan.partitions.is_empty() {
        // There are more consumers than partitions. The harness owns the sender, so the wait cannot
        // fail.
        let _ = stop.wait_for(|stop| *stop).await;
        return;
    }
    let Some(admin) = admin(io.clone(), &plan.bootstrap) else {
        return;
    };
    let mut consumer = AssignedConsumer {
        raw: RawClient::new(io.clone(), plan.bootstrap.clone()),
        admin,
        recorder,
        positions: BTreeMap::new(),
        commits: 0,
        io,
        plan,
    };
    while !*stop.borrow() {
        for partition in consumer.plan.partitions.clone() {
            if consumer
                .poll_partition(&partition, &mut random)
                .await
                .is_err()
            {
                consumer.io.sleep(random.micros(10_000..=200_000)).await;
            }
        }
        let pause = u64::try_from(consumer.plan.pause_max.as_micros()).unwrap_or(0);
        // Without faults, frequent fetches find nothing new.
        let pause = if crate::ground_truth::is_calm() {
            pause.max(1_000_000)
        } else {
            pause
        };
        if pause > 0 {
            consumer.io.sleep(random.micros(0..=pause)).await;
        }
    }
}

struct AssignedConsumer {
    io: SimIo,
    raw: RawClient,
    admin: Admin<SimIo>,
    recorder: Recorder,
    plan: ConsumerPlan,
    positions: BTreeMap<TopicPartition, i64>,
    commits: u64,
}

impl AssignedConsumer {
    /// Initializes the partition's position, or fetches once from it.
    async fn poll_partition(
        &mut self,
        partition: &TopicPartition,
        random: &mut SimRandom,
    ) -> Result<(), String> {
        let Some(position) = self.positions.get(partition).copied() else {
            let at = self.start(partition).await?;
            self.position(partition, at);
            return Ok(());
        };
        let wait = Duration::from_millis(random.pick(&[0, 20, 200]));
        let page = match self.raw.fetch(partition, position, wait).await {
            Ok(page) => page,
            Err(RawError::Answered(ErrorCode::OffsetOutOfRange)) => {
                return self.out_of_range(partition, position).await;
            }
            Err(error) => return Err(error.to_string()),
        };
        if let Some(event) = page.unrequested_batch_event(partition, position) {
            self.work(event);
        }
        for fetched in page.records {
            self.work(WorkloadEvent::Read {
                consumer: self.plan.number,
                partition: partition.clone(),
                offset: fetched.offset,
                contents: fetched.contents,
            });
        }
        self.positions.insert(partition.clone(), page.next_offset);
        if let Some(how) = page.damage {
            let partition = Some(partition.clone());
            self.work(WorkloadEvent::DamageTold { partition, how });
            return Err("damaged".to_owned());
        }
        let commits = self.plan.start == Start::Committed && random.chance(1, 3);
        if page.next_offset > position && commits {
            self.commit(partition, page.next_offset).await;
        }
        Ok(())
    }

    async fn start(&mut self, partition: &TopicPartition) -> Result<i64, String> {
        let end = match self.plan.start {
            Start::Earliest => EARLIEST,
            Start::Latest => LATEST,
            Start::Committed => {
                let offset = committed(&self.admin, &self.plan.group, partition).await?;
                self.work(WorkloadEvent::CommitFound {
                    group: Arc::clone(&self.plan.group),
                    consumer: self.plan.number,
                    partition: partition.clone(),
                    offset,
                });
                return Ok(offset.max(0));
            }
        };
        let found = self.raw.list_offset(partition, end).await;
        found
            .map(|(offset, _)| offset)
            .map_err(|error| error.to_string())
    }

    fn position(&mut self, partition: &TopicPartition, offset: i64) {
        self.work(WorkloadEvent::Positioned {
            consumer: self.plan.number,
            partition: partition.clone(),
            offset,
        });
        self.positions.insert(partition.clone(), offset);
    }

    /// Resets the position to the log start offset if the records were deleted.
    ///
    /// The consumer has read everything before its position. The position can therefore exceed the
    /// log end only if the log was truncated, and a reset must not hide that.
    async fn out_of_range(
        &mut self,
        partition: &TopicPartition,
        position: i64,
    ) -> Result<(), String> {
        let start = self.raw.list_offset(partition, EARLIEST).await;
        let (start, _) = start.map_err(|error| error.to_string())?;
        if start <= position {
            return Err("OFFSET_OUT_OF_RANGE for an offset that was not deleted".to_owned());
        }
        self.position(partition, start);
        Ok(())
    }

    async fn commit(&mut self, partition: &TopicPartition, offset: i64) {
        self.commits += 1;
        let commit = (u64::from(self.plan.number) << 32) | self.commits;
        self.work(WorkloadEvent::CommitSent {
            group: Arc::clone(&self.plan.group),
            consumer: self.plan.number,
            commit,
            partition: partition.clone(),
            offset,
        });
        let target = client_partition(partition);
        let offsets = BTreeMap::from([(target.clone(), with_offset_metadata(offset))]);
        let group = &*self.plan.group;
        let error = match self.admin.alter_group_offsets(group, &offsets).await {
            Ok(results) => match results.get(&target) {
                Some(Ok(())) => None,
                Some(Err(error)) => Some(error.to_string()),
                None => Some("the response omits the partition".to_owned()),
            },
            Err(error) => Some(error.to_string()),
        };
        self.work(match error {
            None => WorkloadEvent::CommitAcknowledged { commit },
            Some(error) => WorkloadEvent::CommitFailed { commit, error },
        });
    }

    fn work(&self, work: WorkloadEvent) {
        self.recorder.work(self.io.process().node(), work);
    }
}

fn client_partition(partition: &TopicPartition) -> ClientPartition {
    ClientPartition::new(partition.name(), partition.partition)
}
