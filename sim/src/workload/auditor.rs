//! A client that keeps writing to and reading from every broker, whatever the metadata says.
//!
//! An ordinary client waits for one leader or coordinator at a time, so it rarely sees two of them
//! disagree. The auditor reaches a new leader while the old one still responds. Every response
//! without an error must be as current as the real leader's.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use futures_util::future::join_all;
use ottla_io::Clock;
use ottla_wire::{
    Str,
    messages::{
        DeleteGroupsRequest, OffsetDeleteRequest, OffsetFetchRequest,
        offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic},
        offset_fetch_request::OffsetFetchRequestTopic,
    },
    records::BatchBuilder,
};
use tokio::sync::watch;

use super::{
    list_offsets::look_up_latest,
    raw::{OldCommit, RawClient, RawError, missing_partition},
    writer::Writer,
};
use crate::{
    event::{Recorder, TopicPartition, WorkloadEvent},
    io::SimIo,
    random::SimRandom,
};

/// The groups for which auditors commit. Only the second has its offsets deleted, because a
/// deletion without a response excuses any missing offset.
const OWN_GROUPS: [&str; 2] = ["auditors", "auditors-who-delete"];

/// The last version for a single group.
const OFFSET_FETCH_VERSION: i16 = 7;

/// Each operation has its own connection to each broker, so that one cannot block another.
#[derive(Clone, Copy)]
enum Operation {
    Produce,
    ListOffsets,
    Commit,
    OffsetFetch,
}

/// What an auditor does.
pub(crate) struct AuditorPlan {
    /// Unique for each process of an auditor, and below 2^16.
    pub(crate) number: u32,
    /// Comma-separated broker addresses.
    pub(crate) bootstrap: String,
    /// The groups of other clients, whose offsets are only read.
    pub(crate) groups: Vec<Arc<str>>,
    /// There is only one, because a stale read needs a recent write to the same partition.
    pub(crate) partition: TopicPartition,
}

struct Auditor {
    io: SimIo,
    recorder: Recorder,
    plan: AuditorPlan,
    /// Makes each committed offset unique.
    commits: AtomicU32,
}

/// Runs all operations on all brokers concurrently, until `stop` is set.
pub(crate) async fn run(
    io: SimIo,
    recorder: Recorder,
    plan: AuditorPlan,
    random: SimRandom,
    stop: watch::Receiver<bool>,
) {
    use Operation::*;
    let auditor = Auditor {
        io,
        recorder,
        plan,
        commits: AtomicU32::new(0),
    };
    let brokers = auditor.plan.bootstrap.split(',');
    let tasks =
        brokers.flat_map(|it| [Produce, ListOffsets, Commit, OffsetFetch].map(|op| (it, op)));
    let tasks = tasks.zip(0..).map(|((address, operation), index)| {
        let random = random.branch(&format!("task {index}"));
        auditor.repeat(operation, address, index, random, &stop)
    });
    join_all(tasks).await;
}

impl Auditor {
    fn work(&self, work: WorkloadEvent) {
        self.recorder.work(self.io.process().node(), work);
    }

    async fn repeat(
        &self,
        operation: Operation,
        address: &str,
        index: u16,
        mut random: SimRandom,
        stop: &watch::Receiver<bool>,
    ) {
        // The checkers pair requests and responses by these numbers, which no other client has.
        let by = (1 << 15) | self.io.process().node().0 << 7 | index;
        let number = 1_500_000_000 + (self.plan.number << 7 | u32::from(index));
        let (io, recorder) = (self.io.clone(), self.recorder.clone());
        let mut writer = Writer::new(io, recorder, address.to_owned(), number);
        while !*stop.borrow() {
            let partition = &self.plan.partition;
            let raw = &mut writer.raw;
            match operation {
                Operation::Produce => drop(writer.write(partition, BatchBuilder::new()).await),
                Operation::ListOffsets => {
                    self.work(WorkloadEvent::EndAsked {
                        partition: partition.clone(),
                        by,
                    });
                    if let Ok(found) = look_up_latest(&self.io, raw, partition, by).await {
                        self.work(found);
                    }
                }
                Operation::Commit => self.commit(raw, partition, number, &mut random).await,
                Operation::OffsetFetch => {
                    let own = OWN_GROUPS.map(Arc::from);
                    let groups = [&own[..], &own[..], &own[..1], &self.plan.groups].concat();
                    let group = Arc::clone(&groups[random.index(groups.len())]);
                    self.read_commit(raw, group, partition, number).await;
                }
            }
            let pause = Duration::from_millis(random.within(10..=300));
            self.io.sleep(pause).await;
        }
    }

    /// Commits an offset, deletes it, or deletes its group. A deletion counts as a commit of -1.
    async fn commit(
        &self,
        raw: &mut RawClient,
        partition: &TopicPartition,
        consumer: u32,
        random: &mut SimRandom,
    ) {
        let choice = random.index(10);
        let group = OWN_GROUPS[usize::from(choice < 4)];
        let count = self.commits.fetch_add(1, Ordering::Relaxed);
        let unique = u64::from(self.plan.number) << 24 | u64::from(count);
        let offset = if choice < 2 { -1 } else { unique.cast_signed() };
        let commit = 1 << 63 | unique;
        self.work(WorkloadEvent::CommitSent {
            group: group.into(),
            consumer,
            commit,
            partition: partition.clone(),
            offset,
        });
        let result = match choice {
            0 => delete_group(raw, group).await,
            1 => delete_offset(raw, group, partition).await,
            _ => {
                let commit = OldCommit {
                    group: Str::from_static(group),
                    generation: -1,
                    member_id: Str::default(),
                    partition: partition.clone(),
                    offset,
                };
                raw.commit(&commit).await
            }
        };
        self.work(match result.map_err(|error| error.to_string()) {
            Ok(()) => WorkloadEvent::CommitAcknowledged { commit },
            Err(error) => WorkloadEvent::CommitFailed { commit, error },
        });
    }

    async fn read_commit(
        &self,
        raw: &mut RawClient,
        group: Arc<str>,
        partition: &TopicPartition,
        consumer: u32,
    ) {
        self.work(WorkloadEvent::CommitAsked {
            group: Arc::clone(&group),
            consumer,
            partition: partition.clone(),
        });
        if let Ok(offset) = committed_offset(raw, &group, partition).await {
            self.work(WorkloadEvent::CommitObserved {
                group,
                consumer,
                partition: partition.clone(),
                offset,
            });
        }
    }
}

/// A group's committed offset for a partition, or -1.
async fn committed_offset(
    raw: &mut RawClient,
    group: &str,
    partition: &TopicPartition,
) -> Result<i64, RawError> {
    let request = OffsetFetchRequest {
        group_id: Str::from(group),
        topics: Some(vec![OffsetFetchRequestTopic {
            name: Str::from(&*partition.topic),
            partition_indexes: vec![partition.partition],
            ..Default::default()
        }]),
        ..Default::default()
    };
    let response = raw.call(&request, OFFSET_FETCH_VERSION).await?;
    raw.checked(response.error_code)?;
    let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let found = partitions.next().ok_or_else(missing_partition)?;
    raw.checked(found.error_code)?;
    Ok(found.committed_offset)
}

async fn delete_offset(
    raw: &mut RawClient,
    group: &str,
    partition: &TopicPartition,
) -> Result<(), RawError> {
    let request = OffsetDeleteRequest {
        group_id: Str::from(group),
        topics: vec![OffsetDeleteRequestTopic {
            name: Str::from(&*partition.topic),
            partitions: vec![OffsetDeleteRequestPartition {
                partition_index: partition.partition,
            }],
        }],
    };
    let response = raw.call(&request, 0).await?;
    raw.checked(response.error_code)?;
    let mut partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    raw.checked(partitions.next().ok_or_else(missing_partition)?.error_code)
}

async fn delete_group(raw: &mut RawClient, group: &str) -> Result<(), RawError> {
    let request = DeleteGroupsRequest {
        groups_names: vec![Str::from(group)],
        ..Default::default()
    };
    let response = raw.call(&request, 2).await?;
    let result = response.results.first().ok_or_else(missing_partition)?;
    raw.checked(result.error_code)
}
