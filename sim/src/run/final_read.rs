//! The final reads of all logs and committed offsets.
//!
//! The first pass is the checkers' ground truth. The second pass follows a power loss and must find
//! the same data.

use std::{collections::BTreeSet, time::Duration};

use ottla_client::{TopicPartition as ClientPartition, admin::Admin};
use ottla_io::Clock;
use ottla_wire::ErrorCode;

use super::harness::{Harness, MEMBERS, READERS};
use crate::{
    event::{PartitionFiles, TopicPartition, WorkloadEvent},
    io::SimIo,
    scenario::Scenario,
    settings,
    workload::{
        consumer, list_offsets,
        member::GroupProgress,
        raw::{EARLIEST, Fetched, LATEST, RawClient, RawError},
    },
};

/// The back-off before retrying a failed request.
const RETRY_BACKOFF: Duration = Duration::from_millis(500);

/// The number of error responses after which an error counts as permanent.
const MAX_ERRORS: u32 = 20;
/// The time after which a coordinator with a damaged log counts as permanently unavailable.
const DAMAGED_GROUP_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of pipelined requests. It exceeds the number that a connection serves in a row.
const PIPELINED_REQUESTS: u32 = 150;
/// How many times the pipelined requests may be attempted.
const PIPELINE_ATTEMPTS: u32 = 5;
/// The number of timestamp lookups per partition on the idle cluster.
const TIMESTAMP_LOOKUPS: u64 = 40;
/// How many partitions of a topic get them.
const PROBED_PARTITIONS: i32 = 8;

/// Identifies one of the two final passes over all logs.
#[derive(Clone, Copy)]
pub(super) enum ReadPass {
    /// On the idle cluster. This is the checkers' ground truth.
    Final,
    /// After the final power loss.
    AfterPowerLoss,
}

impl ReadPass {
    fn start(self, partition: &TopicPartition, offset: i64, now: i64) -> WorkloadEvent {
        let partition = partition.clone();
        match self {
            Self::Final => WorkloadEvent::FinalStart {
                partition,
                offset,
                now,
            },
            Self::AfterPowerLoss => WorkloadEvent::AgainStart { partition, offset },
        }
    }

    fn record(self, partition: &TopicPartition, fetched: Fetched) -> WorkloadEvent {
        let (partition, offset, contents) = (partition.clone(), fetched.offset, fetched.contents);
        match self {
            Self::Final => WorkloadEvent::Final {
                partition,
                offset,
                timestamp: fetched.timestamp,
                contents,
            },
            Self::AfterPowerLoss => WorkloadEvent::Again {
                partition,
                offset,
                contents,
            },
        }
    }

    fn end(self, partition: &TopicPartition, offset: i64) -> WorkloadEvent {
        let partition = partition.clone();
        match self {
            Self::Final => WorkloadEvent::FinalEnd { partition, offset },
            Self::AfterPowerLoss => WorkloadEvent::AgainEnd { partition, offset },
        }
    }
}

/// The partition of the offsets topic that has a group's commits. As in Kafka, Java's hash of the
/// name selects it.
fn offsets_partition(group: &str, scenario: &Scenario) -> TopicPartition {
    const KEY: &str = "offsets.topic.num.partitions";
    let hash = group.bytes().fold(0_i32, |hash, it| {
        hash.wrapping_mul(31).wrapping_add(it.into())
    });
    let base = settings::base_settings("");
    let count = scenario.cluster.config.get(KEY).unwrap_or(&base[KEY]);
    TopicPartition {
        topic: settings::OFFSETS.into(),
        partition: hash.checked_abs().unwrap_or(0) % count.trim().parse().unwrap_or(1),
    }
}

impl Harness {
    pub(super) async fn read_all_logs(&self, pass: ReadPass) {
        let io = self.checker_node().start();
        let mut raw = RawClient::new(io.clone(), self.bootstrap());
        let Some(admin) = consumer::admin(io.clone(), &self.bootstrap()) else {
            return;
        };
        let has_probes = self.scenario().expect.log_probes;
        self.servers()[0].record_truncations();
        let mut unreadable = BTreeSet::new();
        for partition in self.partitions() {
            self.read_log(&mut raw, &partition, pass).await;
            self.read_commits(&admin, &partition, &mut unreadable).await;
            if matches!(pass, ReadPass::Final) {
                if has_probes && partition.partition < PROBED_PARTITIONS {
                    self.look_up_timestamps(&io, &mut raw, &partition).await;
                }
                self.record_log_size(&admin, &partition).await;
            }
            self.read_files(&partition);
        }
        if matches!(pass, ReadPass::Final) && has_probes {
            self.check_pipelining(&mut raw).await;
        }
        for partition in self.own_topics().partitions() {
            self.read_log(&mut raw, &partition, pass).await;
        }
        if self.scenario().cluster.upgraded && !self.expects_damage() {
            self.check_upgraded_records(&mut raw).await;
        }
        self.read_replicas(&admin).await;
        self.check_replica_files().await;
    }

    /// Records the state of idle logs with retention. Call this before further writes, which would
    /// refresh the active segment's timestamp.
    pub(super) async fn record_idle_retention(&self) {
        if !self.is_single_node() {
            return;
        }
        self.wait_for_tiering().await;
        let mut raw = RawClient::new(self.checker_node().start(), self.bootstrap());
        for partition in self.partitions() {
            if self.has_retention(partition.name())
                && let Ok((start, _)) = raw.list_offset(&partition, EARLIEST).await
            {
                self.record_event(ReadPass::Final.start(
                    &partition,
                    start,
                    self.broker_wall_time(),
                ));
                self.read_files(&partition);
            }
        }
    }

    /// The first broker's wall clock, in milliseconds.
    fn broker_wall_time(&self) -> i64 {
        let wall = self.servers()[0].node().wall();
        wall.at(self.world().clock().now())
    }

    async fn back_off(&self) {
        self.world().clock().sleep(RETRY_BACKOFF).await;
    }

    fn record_event(&self, work: WorkloadEvent) {
        self.world().recorder().work(self.checker_node().id(), work);
    }

    async fn read_log(&self, raw: &mut RawClient, partition: &TopicPartition, pass: ReadPass) {
        let mut at = None;
        let mut errors = 0;
        loop {
            let Some(offset) = at else {
                match raw.list_offset(partition, EARLIEST).await {
                    Ok((start, _)) => {
                        let start = self.retained_from(partition, start, pass);
                        self.record_event(pass.start(partition, start, self.broker_wall_time()));
                        at = Some(start);
                    }
                    Err(error) => {
                        if self.is_permanent_error(&mut errors, partition, &error) {
                            return;
                        }
                        self.back_off().await;
                    }
                }
                continue;
            };
            match raw.fetch(partition, offset, Duration::ZERO).await {
                Ok(page) => {
                    for fetched in &page.records {
                        self.record_event(pass.record(partition, *fetched));
                    }
                    at = Some(page.next_offset);
                    if let Some(how) = page.damage {
                        self.record_reported_damage(Some(partition), how);
                        return;
                    }
                    // A new leader's high watermark may lag behind the committed offset. An empty
                    // fetch confirms the end.
                    let is_confirmed = self.is_single_node() || page.next_offset == offset;
                    if page.next_offset >= page.high_watermark && is_confirmed {
                        self.record_event(pass.end(partition, page.next_offset));
                        return;
                    }
                }
                // Retention advanced the log start offset.
                Err(RawError::Answered(ErrorCode::OffsetOutOfRange)) => at = None,
                Err(error) => {
                    if self.is_permanent_error(&mut errors, partition, &error) {
                        return;
                    }
                    self.back_off().await;
                }
            }
        }
    }

    /// The offset at which to start reading. Each broker applies retention independently, so a
    /// later leader may still have records that an earlier one deleted. That is not a violation.
    fn retained_from(&self, partition: &TopicPartition, start: i64, pass: ReadPass) -> i64 {
        let mut starts = self.starts();
        // Retention can also advance the start during the final read.
        let highest = starts.entry(partition.clone()).or_insert(start);
        *highest = start.max(*highest);
        let may_reappear = matches!(pass, ReadPass::AfterPowerLoss)
            && !self.is_single_node()
            && self.has_retention(partition.name());
        match may_reappear {
            true => *highest,
            false => start,
        }
    }

    /// Whether to stop retrying. If the scenario expects corruption, a permanent error counts as
    /// the broker's report of it.
    fn is_permanent_error(
        &self,
        errors: &mut u32,
        partition: &TopicPartition,
        error: &RawError,
    ) -> bool {
        *errors += u32::from(matches!(error, RawError::Answered(_)));
        let is_permanent = self.is_destroyed(partition) && *errors >= MAX_ERRORS;
        if is_permanent {
            self.record_reported_damage(Some(partition), error.to_string());
        }
        is_permanent
    }

    pub(super) fn record_reported_damage(&self, partition: Option<&TopicPartition>, how: String) {
        let partition = partition.cloned();
        self.record_event(WorkloadEvent::DamageTold { partition, how });
    }

    /// `unreadable` collects the groups whose damaged log has not loaded.
    async fn read_commits(
        &self,
        admin: &Admin<SimIo>,
        partition: &TopicPartition,
        unreadable: &mut BTreeSet<&str>,
    ) {
        for group in self.groups() {
            let (offsets, mut offset) = (offsets_partition(group, self.scenario()), -1);
            let read = async {
                offset = loop {
                    match consumer::committed(admin, group, partition).await {
                        Ok(offset) => break offset,
                        Err(_) => self.back_off().await,
                    }
                };
            };
            if !self.is_destroyed(&offsets) {
                read.await;
            } else if unreadable.contains(group)
                || !self.with_timeout(DAMAGED_GROUP_TIMEOUT, read).await
            {
                unreadable.insert(group);
                // Damage outside any partition is reported for the one that is read.
                let is_located = self.has_damaged_files(&offsets);
                let damaged = if is_located { &offsets } else { partition };
                let how = format!("the offsets of group {group} cannot be fetched");
                self.record_reported_damage(Some(damaged), how);
                continue;
            }
            self.record_event(WorkloadEvent::CommitFound {
                group: group.into(),
                consumer: 0,
                partition: partition.clone(),
                offset,
            });
        }
    }

    /// The groups that commit offsets in this run.
    fn groups(&self) -> impl Iterator<Item = &'static str> {
        let workload = self.workload();
        let groups = [(READERS, workload.consumers), (MEMBERS, workload.members)];
        groups
            .into_iter()
            .filter(|(_, size)| *size > 0)
            .map(|(group, _)| group)
    }

    async fn look_up_timestamps(
        &self,
        io: &SimIo,
        raw: &mut RawClient,
        partition: &TopicPartition,
    ) {
        let span = self.world().clock().now() / 1_000_000;
        // Every other lookup is next to a record's exact timestamp, where a wrong bound shows.
        let mut boundary = None;
        for step in 0..TIMESTAMP_LOOKUPS {
            let spread = io.now().wall.0 - (span * step / TIMESTAMP_LOOKUPS).cast_signed();
            let exact = boundary.take();
            let time = exact.unwrap_or(spread);
            self.record_event(list_offsets::request_event(partition, time));
            if let Ok(found) = list_offsets::look_up(raw, partition, time).await {
                if let WorkloadEvent::TimeFound {
                    timestamp: at @ 1..,
                    ..
                } = found
                {
                    boundary = exact.is_none().then_some(at - 1 + (step % 3).cast_signed());
                }
                self.record_event(found);
            }
        }
    }

    /// Checks that pipelined requests are all answered in order, without further requests to wake
    /// the broker.
    async fn check_pipelining(&self, raw: &mut RawClient) {
        let Some(partition) = self
            .partitions()
            .into_iter()
            .find(|it| !self.is_destroyed(it))
        else {
            return;
        };
        for _ in 0..PIPELINE_ATTEMPTS {
            let ids = raw.pipeline_requests(&partition, Duration::ZERO, PIPELINED_REQUESTS);
            if let Ok(ids) = ids.await {
                for (expected, got) in ids {
                    self.record_event(WorkloadEvent::Answered { expected, got });
                }
                return;
            }
            self.back_off().await;
        }
        self.report_stuck(format!(
            "some of {PIPELINED_REQUESTS} pipelined requests got no response"
        ));
    }

    /// Records the on-disk state that the broker would recover from.
    fn read_files(&self, partition: &TopicPartition) {
        // In a cluster it is unknown which broker's files match the data that was read.
        if self.is_destroyed(partition) || !self.is_single_node() {
            return;
        }
        let files = self.servers()[0]
            .node()
            .disk()
            .dir_contents(&partition.to_string());
        let files = files.iter().map(|(name, bytes)| (&**name, &**bytes));
        let stored = Box::new(PartitionFiles::parse(files));
        self.record_event(WorkloadEvent::FilesRead {
            partition: partition.clone(),
            stored,
        });
    }

    async fn record_log_size(&self, admin: &Admin<SimIo>, partition: &TopicPartition) {
        // The size of a tiered log is checked with each of its manifests.
        let mut tiered = self.scenario().topics.iter().filter(|it| it.is_tiered());
        if !self.is_single_node() || tiered.any(|it| it.name == partition.name()) {
            return;
        }
        let named = ClientPartition::new(partition.name(), partition.partition);
        let Ok(responses) = admin.describe_log_dirs(&[1]).await else {
            return;
        };
        let dirs = responses.into_values().flatten().flatten();
        for dir in dirs {
            if let Some(replica) = dir.replicas.get(&named)
                && !replica.is_future
            {
                self.record_event(WorkloadEvent::FinalSize {
                    partition: partition.clone(),
                    bytes: replica.size,
                });
            }
        }
    }

    /// Waits until `progress` reaches the end of these partitions.
    pub(super) async fn wait_until_consumed(
        &self,
        progress: &GroupProgress,
        partitions: &[TopicPartition],
    ) {
        let io = self.checker_node().start();
        let mut raw = RawClient::new(io, self.bootstrap());
        for partition in partitions {
            let mut errors = 0;
            loop {
                let start = raw.list_offset(partition, EARLIEST).await;
                let end = raw.list_offset(partition, LATEST).await;
                if let Err(error) = &end
                    && self.is_permanent_error(&mut errors, partition, error)
                {
                    break;
                }
                // A log is empty if its last record was deleted.
                if let (Ok((start, _)), Ok((end, _))) = (start, end)
                    && (start >= end || progress.has_reached(partition, end))
                {
                    break;
                }
                self.world().clock().sleep(Duration::from_millis(100)).await;
            }
        }
    }
}
