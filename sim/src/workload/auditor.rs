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
        offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics},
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

/// The groups for which auditors commit. The hashes of a set's names are consecutive, so it covers
/// the three partitions of the offsets topic. There are two sets, because a commit that hangs on a
/// deposed coordinator also blocks the reads of its group.
const OWN_GROUPS: [[&str; 3]; 2] = [
    ["auditors-0", "auditors-1", "auditors-2"],
    ["auditors-3", "auditors-4", "auditors-5"],
];

/// The only group whose offsets are also deleted, because a deletion without a response excuses any
/// missing offset.
const DELETED_GROUP: &str = "auditors-deleted";

/// The first version for several groups.
const OFFSET_FETCH_VERSION: i16 = 8;

/// Each operation has its own connection to each broker, so that one cannot block another.
#[derive(Clone, Copy)]
enum Operation {
    Produce,
    ListOffsets,
    Commit,
    /// Reads this set of [`OWN_GROUPS`], or all other groups.
    OffsetFetch(Option<usize>),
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
    let [first, second, others] = [Some(0), Some(1), None].map(OffsetFetch);
    let operations = [Produce, ListOffsets, Commit, first, second, others];
    let tasks = brokers.flat_map(|broker| operations.map(|operation| (broker, operation)));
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
                Operation::Commit => {
                    for group in random.pick(&OWN_GROUPS).into_iter().chain([DELETED_GROUP]) {
                        self.commit(raw, group, number, &mut random).await;
                    }
                }
                Operation::OffsetFetch(set) => self.read_commits(raw, set, number).await,
            }
            let pause = Duration::from_millis(random.within(10..=600));
            self.io.sleep(pause).await;
        }
    }

    /// Commits an offset, deletes it, or deletes its group. A deletion counts as a commit of -1.
    async fn commit(
        &self,
        raw: &mut RawClient,
        group: &'static str,
        consumer: u32,
        random: &mut SimRandom,
    ) {
        let partition = &self.plan.partition;
        let choice = if group == DELETED_GROUP {
            random.index(4)
        } else {
            2
        };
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

    /// Reads the committed offsets of several groups with one request.
    async fn read_commits(&self, raw: &mut RawClient, set: Option<usize>, consumer: u32) {
        let (plan, mut request) = (&self.plan, OffsetFetchRequest::default());
        let others = plan.groups.iter().map(|group| &**group);
        let groups: Vec<&str> = match set {
            Some(set) => OWN_GROUPS[set].into(),
            None => others.chain([DELETED_GROUP]).collect(),
        };
        for group in groups {
            self.work(WorkloadEvent::CommitAsked {
                group: group.into(),
                consumer,
                partition: plan.partition.clone(),
            });
            request.groups.push(OffsetFetchRequestGroup {
                group_id: Str::from(group),
                topics: Some(vec![OffsetFetchRequestTopics {
                    name: Str::from(&*plan.partition.topic),
                    partition_indexes: vec![plan.partition.partition],
                    ..Default::default()
                }]),
                ..Default::default()
            });
        }
        let response = raw.call(&request, OFFSET_FETCH_VERSION).await;
        let groups = response.iter().flat_map(|response| &response.groups);
        for group in groups.filter(|group| group.error_code == 0) {
            let partitions = group.topics.iter().flat_map(|topic| &topic.partitions);
            for found in partitions.filter(|found| found.error_code == 0) {
                self.work(WorkloadEvent::CommitObserved {
                    group: Arc::from(&*group.group_id),
                    consumer,
                    partition: plan.partition.clone(),
                    offset: found.committed_offset,
                });
            }
        }
    }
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
