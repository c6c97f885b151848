//! A consumer group member that uses the production client. It subscribes, polls and commits, and
//! sometimes stalls or leaves and rejoins.
//!
//! The member records its records and assignment directly after each poll, with no await in
//! between. A killed member has therefore recorded everything it saw.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use ottla_client::{
    ErrorCode, GroupError, OffsetAndMetadata, TopicPartition as ClientPartition,
    consumer::{
        Assignor, AutoOffsetReset, BatchFault, Consumer, ConsumerConfig, ConsumerError,
        ConsumerRecord, GroupMetadata, RebalanceListener,
    },
};
use ottla_io::{Clock, lock};
use ottla_wire::Str;
use tokio::sync::watch;

use super::{
    consumer::with_offset_metadata, delayed_commits::DelayedCommits, payload,
    producer::short_timeouts, raw::OldCommit,
};
#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::workload_member::*;
use crate::{
    event::{Contents, NodeId, Recorder, TopicPartition, WorkloadEvent},
    io::SimIo,
    random::SimRandom,
    scenario::client_config::{ClientSettings, configure_member},
};

/// The members' `session.timeout.ms`: the coordinator removes a member that sends no heartbeat for
/// this long.
pub const SESSION_TIMEOUT: Duration = Duration::from_secs(3);
/// `max.poll.interval.ms`, which is also the rebalance timeout.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// The configuration of a group member.
#[derive(Clone, Debug)]
pub struct MemberPlan {
    /// Identifies the first membership in events. It increases with every rejoin.
    pub number: u32,
    /// `group.id`.
    pub group: Arc<str>,
    /// Comma-separated broker addresses.
    pub bootstrap: String,
    /// The topics to subscribe to.
    pub topics: Vec<String>,
    /// The assignors, in order of preference.
    pub assignors: Vec<Assignor>,
    /// `client.rack`.
    pub rack: Option<String>,
    /// `group.instance.id`.
    pub instance: Option<Arc<str>>,
    /// Whether other members share the instance id. A fenced member then exits, as a real
    /// application would.
    pub has_namesakes: bool,
}

/// The highest offsets consumed by any member of a group. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct GroupProgress {
    ends: Arc<Mutex<BTreeMap<TopicPartition, i64>>>,
}

impl GroupProgress {
    /// Whether the group has consumed the partition up to `end`, exclusive.
    #[must_use]
    pub fn has_reached(&self, partition: &TopicPartition, end: i64) -> bool {
        end <= 0 || lock(&self.ends).get(partition).is_some_and(|at| *at >= end)
    }

    /// The sum of the consumed offsets of all partitions. It increases whenever the group makes
    /// progress.
    #[must_use]
    pub fn read(&self) -> i64 {
        lock(&self.ends).values().sum()
    }

    /// Notes that a member has consumed the partition up to `next`, exclusive.
    pub(super) fn reached(&self, partition: &TopicPartition, next: i64) {
        let mut ends = lock(&self.ends);
        let end = ends.entry(partition.clone()).or_default();
        *end = next.max(*end);
    }
}

/// The harness's signals to a member.
#[derive(Clone, Debug)]
pub struct Signals {
    /// When set, the member stops stalling and leaving, so that the group can become stable.
    pub settle: watch::Receiver<bool>,
    /// When set, the member leaves the group and exits.
    pub stop: watch::Receiver<bool>,
}

/// Consumes and commits as a group member until `signals.stop` is set.
pub async fn run(
    io: SimIo,
    recorder: Recorder,
    plan: MemberPlan,
    progress: GroupProgress,
    random: SimRandom,
    signals: Signals,
) {
    run_with(
        io,
        recorder,
        (plan, ClientSettings::new()),
        progress,
        random,
        signals,
    )
    .await;
}

pub(crate) async fn run_with(
    io: SimIo,
    recorder: Recorder,
    (plan, settings): (MemberPlan, ClientSettings),
    progress: GroupProgress,
    mut random: SimRandom,
    signals: Signals,
) {
    let mut number = plan.number;
    while !*signals.stop.borrow() {
        let mut config = ConsumerConfig {
            client: short_timeouts("member"),
            group_id: Some((&*plan.group).into()),
            group_instance_id: plan.instance.as_deref().map(Into::into),
            assignors: plan.assignors.clone(),
            client_rack: plan.rack.as_deref().map(Into::into),
            session_timeout: SESSION_TIMEOUT,
            heartbeat_interval: Duration::from_secs(1),
            max_poll_interval: POLL_INTERVAL_MAX,
            max_poll_records: random.pick(&[3, 50, 500]),
            auto_commit: false,
            auto_offset_reset: AutoOffsetReset::Earliest,
            ..ConsumerConfig::default()
        };
        let built = configure_member(&mut config, &settings).and_then(|()| {
            Consumer::new(io.clone(), [&plan.bootstrap], config).map_err(|it| it.to_string())
        });
        let consumer = match built {
            Ok(consumer) => consumer,
            Err(error) => {
                return recorder.work(
                    io.process().node(),
                    WorkloadEvent::Stuck(format!("cannot create the consumer: {error}")),
                );
            }
        };
        if let Some(instance) = plan.instance.clone() {
            let consumer = number;
            recorder.work(
                io.process().node(),
                WorkloadEvent::Named { consumer, instance },
            );
        }
        let membership = Membership {
            delayed_commits: DelayedCommits::new(io.clone(), plan.bootstrap.clone()),
            io: io.clone(),
            events: MemberRecorder::new(&io, &recorder, &plan, number),
            progress: progress.clone(),
            consumer,
        };
        let ended = membership.run(&plan.topics, &mut random, &signals).await;
        if ended == EndReason::Fenced && plan.has_namesakes {
            return;
        }
        number += 1;
        if !*signals.stop.borrow() {
            io.sleep(random.micros(10_000..=3_000_000)).await;
        }
    }
}

/// One membership, from joining to leaving.
struct Membership {
    io: SimIo,
    delayed_commits: DelayedCommits,
    events: MemberRecorder,
    progress: GroupProgress,
    consumer: Consumer<SimIo>,
}

/// The reason why a membership ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EndReason {
    /// The member left, or received a fatal group error.
    Left,
    /// Another member joined with the same `group.instance.id`.
    Fenced,
}

impl Membership {
    async fn run(
        mut self,
        topics: &[String],
        random: &mut SimRandom,
        signals: &Signals,
    ) -> EndReason {
        let mut ended = EndReason::Left;
        self.consumer.set_rebalance_listener(self.events.clone());
        if let Err(error) = self
            .consumer
            .subscribe(topics.iter().map(|topic| topic.as_str()))
        {
            self.events.stuck(&format!("cannot subscribe: {error}"));
            return ended;
        }
        let mut polls_left = random.pick(&[40_u32, 400, 4000]);
        while !*signals.stop.borrow() {
            let is_stabilizing = *signals.settle.borrow();
            if polls_left == 0 && !is_stabilizing {
                break;
            }
            polls_left = polls_left.saturating_sub(1);
            // Without faults, frequent polls find nothing new.
            let is_calm = is_stabilizing && crate::ground_truth::is_calm();
            let timeouts: &[u64] = if is_calm { &[500] } else { &[10, 50, 200] };
            let timeout = Duration::from_millis(random.pick(timeouts));
            match self.consumer.poll(timeout).await {
                Ok(records) => self.record_consumed(&records),
                Err(error) => {
                    self.events.failed(&error);
                    if let ConsumerError::Group { error, .. } = &error {
                        if is_fenced(error) {
                            ended = EndReason::Fenced;
                        }
                        break;
                    }
                    self.io.sleep(random.micros(10_000..=200_000)).await;
                }
            }
            self.record_assignment();
            if random.chance(1, 20) {
                self.resend_old_commit().await;
            }
            if (is_calm || random.chance(1, 3)) && !self.commit().await && is_stabilizing {
                // No further records may come, so repeat the commit.
                lock(&self.events.state)
                    .positions
                    .values_mut()
                    .for_each(|it| it.1 = -1);
            }
            if random.chance(1, 300) && !is_stabilizing {
                // Stall, sometimes for long enough to be removed from the group.
                self.io.sleep(random.micros(100_000..=8_000_000)).await;
            }
        }
        self.commit().await;
        // Other members consume any uncommitted records again.
        let _ = self.consumer.close().await;
        self.events.record_assignment(-1, Vec::new());
        ended
    }

    fn record_consumed(&self, records: &[ConsumerRecord]) {
        for record in records {
            let next = record.offset + 1;
            let partition = self.events.record_consumed(record);
            self.progress.reached(&partition, next);
        }
    }

    fn record_assignment(&self) {
        let generation = self
            .consumer
            .group_metadata()
            .map_or(-1, |own| self.events.unique_generation(own));
        let partitions = self.consumer.assignment();
        let partitions = partitions.iter().map(|one| self.events.partition(one));
        self.events
            .record_assignment(generation, partitions.collect());
    }

    /// Resends an old commit. If the coordinator accepts it, it is recorded as a new commit.
    async fn resend_old_commit(&mut self) {
        let generation = self.consumer.group_metadata().map(|own| own.generation);
        if let Some(accepted) = self
            .delayed_commits
            .resend_stale_generation(generation.unwrap_or(-1))
            .await
        {
            let commit = self.events.next_commit();
            self.events
                .commit_sent(commit, accepted.partition, accepted.offset);
            self.events
                .work(WorkloadEvent::CommitAcknowledged { commit });
        }
    }

    /// Returns false if the commit failed.
    async fn commit(&mut self) -> bool {
        let sent = self.events.commits(None);
        if sent.is_empty() {
            return true;
        }
        let offsets = sent
            .iter()
            .map(|(partition, _, offset)| (partition.clone(), with_offset_metadata(*offset)));
        let member = self.consumer.group_metadata();
        let outcome = self.consumer.commit_offsets(offsets.collect()).await;
        let is_committed = outcome.is_ok();
        self.events.committed(&sent, outcome);
        let (true, Some(member)) = (is_committed, member) else {
            return is_committed;
        };
        let (partition, _, offset) = &sent[0];
        let commit = OldCommit {
            group: member.group,
            generation: member.generation,
            member_id: member.member_id,
            partition: self.events.partition(partition),
            offset: *offset,
        };
        let (events, group) = (&self.events, &self.events.group);
        let before_resend = |older: &OldCommit| {
            events.work(WorkloadEvent::CommitAsked {
                group: Arc::clone(group),
                consumer: events.consumer,
                partition: older.partition.clone(),
            });
        };
        if let Some(older) = self.delayed_commits.on_commit(commit, before_resend).await {
            // The accepted commit is now the group's committed offset.
            events.work(WorkloadEvent::CommitFound {
                group: Arc::clone(group),
                consumer: events.consumer,
                partition: older.partition,
                offset: older.offset,
            });
        }
        true
    }
}

fn is_fenced(error: &GroupError) -> bool {
    matches!(error, GroupError::Broker(error) if error.code == ErrorCode::FencedInstanceId)
}

/// Records the events of one membership. Clones share the same state; one is the rebalance
/// listener.
#[derive(Clone)]
struct MemberRecorder {
    recorder: Recorder,
    node: NodeId,
    group: Arc<str>,
    consumer: u32,
    state: Arc<Mutex<MemberState>>,
}

#[derive(Default)]
struct MemberState {
    /// Newly assigned partitions without a consumed record. The next record shows where consumption
    /// resumed.
    newly_assigned: BTreeSet<ClientPartition>,
    /// The next offset to consume and the last offset sent in a commit, by partition.
    positions: BTreeMap<ClientPartition, (i64, i64)>,
    commits: u64,
    assignment: Option<(i32, Vec<TopicPartition>)>,
    /// The last member id, and the generations that were deleted before it joined.
    deleted_generations: (Str, i32),
}

/// The partition, run-wide commit id and offset of one commit.
type Commit = (ClientPartition, u64, i64);

impl MemberRecorder {
    fn new(io: &SimIo, recorder: &Recorder, plan: &MemberPlan, consumer: u32) -> Self {
        Self {
            recorder: recorder.clone(),
            node: io.process().node(),
            group: Arc::clone(&plan.group),
            consumer,
            state: Arc::default(),
        }
    }

    fn partition(&self, one: &ClientPartition) -> TopicPartition {
        TopicPartition {
            topic: (&*one.topic).into(),
            partition: one.partition,
        }
    }

    fn work(&self, work: WorkloadEvent) {
        self.recorder.work(self.node, work);
    }

    fn stuck(&self, text: &str) {
        self.work(WorkloadEvent::Stuck(format!(
            "member {}: {text}",
            self.consumer
        )));
    }

    fn record_consumed(&self, record: &ConsumerRecord) -> TopicPartition {
        let of = record.topic_partition();
        let partition = self.partition(&of);
        let (consumer, offset) = (self.consumer, record.offset);
        let mut state = lock(&self.state);
        if state.newly_assigned.remove(&of) {
            self.work(WorkloadEvent::Resumed {
                group: Arc::clone(&self.group),
                consumer,
                partition: partition.clone(),
                offset,
            });
            self.work(WorkloadEvent::Positioned {
                consumer,
                partition: partition.clone(),
                offset,
            });
            state.positions.insert(of.clone(), (offset, offset));
        }
        if let Some((position, _)) = state.positions.get_mut(&of) {
            *position = offset + 1;
        }
        let contents = payload::decode(record.value.as_deref().unwrap_or_default(), &partition);
        self.work(WorkloadEvent::Read {
            consumer,
            partition: partition.clone(),
            offset,
            contents,
        });
        partition
    }

    /// Records a corrupt batch that reached the application. An error response from the broker is
    /// correct and is ignored.
    fn failed(&self, error: &ConsumerError) {
        if let ConsumerError::Corrupt {
            partition,
            offset,
            fault,
            ..
        } = error
            && *fault != BatchFault::Refused
        {
            // After other damage, such a report would exempt the partition.
            let is_undamaged =
                crate::ground_truth::with(|it| it.losses().is_destroyed(&partition.to_string()))
                    == Some(false);
            if matches!(fault, BatchFault::Batch(_)) && is_undamaged {
                let (partition, how) = (Some(self.partition(partition)), error.to_string());
                return self.work(WorkloadEvent::DamageTold { partition, how });
            }
            self.work(WorkloadEvent::Read {
                consumer: self.consumer,
                partition: self.partition(partition),
                offset: *offset,
                contents: Contents::Changed { digest: 0 },
            });
        }
    }

    /// The member's generation, counted across deletions of the group.
    fn unique_generation(&self, own: GroupMetadata) -> i32 {
        if own.generation < 0 {
            return own.generation;
        }
        let known = &mut lock(&self.state).deleted_generations;
        if known.0 != own.member_id {
            let deleted =
                crate::ground_truth::with(|it| it.deleted_generations(own.group, &own.member_id));
            *known = (own.member_id, deleted.unwrap_or(0));
        }
        known.1 + own.generation
    }

    fn record_assignment(&self, generation: i32, partitions: Vec<TopicPartition>) {
        let mut state = lock(&self.state);
        let now = Some((generation, partitions));
        if state.assignment != now {
            if let Some((generation, partitions)) = now.clone() {
                self.work(WorkloadEvent::Assigned {
                    group: Arc::clone(&self.group),
                    consumer: self.consumer,
                    generation,
                    partitions,
                });
            }
            state.assignment = now;
        }
    }

    /// Records and returns a commit for each partition whose position has advanced, limited to
    /// `only` if set.
    fn commits(&self, only: Option<&BTreeSet<ClientPartition>>) -> Vec<Commit> {
        let mut state = lock(&self.state);
        let mut number = state.commits;
        let mut sent = Vec::new();
        for (partition, (position, committed)) in &mut state.positions {
            let is_selected = only.is_none_or(|only| only.contains(partition));
            if is_selected && position > committed {
                number += 1;
                *committed = *position;
                sent.push((partition.clone(), self.commit_number(number), *position));
            }
        }
        state.commits = number;
        drop(state);
        for (partition, commit, offset) in &sent {
            self.commit_sent(*commit, self.partition(partition), *offset);
        }
        sent
    }

    /// Allocates a commit id.
    fn next_commit(&self) -> u64 {
        let mut state = lock(&self.state);
        state.commits += 1;
        self.commit_number(state.commits)
    }

    fn commit_number(&self, count: u64) -> u64 {
        (u64::from(self.consumer) << 32) | count
    }

    fn commit_sent(&self, commit: u64, partition: TopicPartition, offset: i64) {
        self.work(WorkloadEvent::CommitSent {
            group: Arc::clone(&self.group),
            consumer: self.consumer,
            commit,
            partition,
            offset,
        });
    }

    fn committed(&self, sent: &[Commit], outcome: Result<(), ConsumerError>) {
        for (_, commit, _) in sent {
            let commit = *commit;
            self.work(match &outcome {
                Ok(()) => WorkloadEvent::CommitAcknowledged { commit },
                Err(error) => WorkloadEvent::CommitFailed {
                    commit,
                    error: error.to_string(),
                },
            });
        }
    }

    fn to_event_partitions(&self, partitions: &BTreeSet<ClientPartition>) -> Vec<TopicPartition> {
        partitions.iter().map(|one| self.partition(one)).collect()
    }

    fn record_revoked(&self, partitions: &BTreeSet<ClientPartition>, lost: bool) {
        self.work(WorkloadEvent::Gave {
            group: Arc::clone(&self.group),
            consumer: self.consumer,
            partitions: self.to_event_partitions(partitions),
            lost,
        });
        let mut state = lock(&self.state);
        for partition in partitions {
            state.newly_assigned.remove(partition);
            state.positions.remove(partition);
        }
    }
}

impl RebalanceListener for MemberRecorder {
    fn revoked(
        &mut self,
        partitions: &BTreeSet<ClientPartition>,
    ) -> BTreeMap<ClientPartition, OffsetAndMetadata> {
        // The listener does not learn the result of these commits, so their outcome stays unknown.
        let sent = self.commits(Some(partitions));
        self.record_revoked(partitions, false);
        sent.into_iter()
            .map(|(partition, _, offset)| (partition, with_offset_metadata(offset)))
            .collect()
    }

    fn lost(&mut self, partitions: &BTreeSet<ClientPartition>) {
        self.record_revoked(partitions, true);
    }

    fn assigned(&mut self, partitions: &BTreeSet<ClientPartition>) {
        self.work(WorkloadEvent::Took {
            group: Arc::clone(&self.group),
            consumer: self.consumer,
            partitions: self.to_event_partitions(partitions),
        });
        for partition in partitions {
            self.work(WorkloadEvent::CommitAsked {
                group: Arc::clone(&self.group),
                consumer: self.consumer,
                partition: self.partition(partition),
            });
        }
        lock(&self.state)
            .newly_assigned
            .extend(partitions.iter().cloned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_the_furthest_of_all_members() {
        let at = |partition| TopicPartition {
            topic: "t".into(),
            partition,
        };
        let progress = GroupProgress::default();
        assert!(progress.has_reached(&at(0), 0));
        progress.reached(&at(0), 7);
        progress.clone().reached(&at(0), 3);
        assert!(progress.has_reached(&at(0), 7));
        assert!(!progress.has_reached(&at(0), 8));
        assert!(!progress.has_reached(&at(1), 1));
    }
}
