//! A consumer that reads all partitions through one incremental fetch session (KIP-227), as Kafka's
//! Java consumer does. Requests and responses list only the partitions that changed.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use ottla_io::Clock;
use ottla_wire::{
    ErrorCode,
    messages::{
        FetchRequest, FetchResponse,
        fetch_request::{FetchTopic, ForgottenTopic},
    },
    records::batches,
};
use tokio::sync::watch;

use super::{
    member::GroupProgress,
    raw::{self, EARLIEST, Page, RawClient, RawError},
};
use crate::{
    comparisons,
    event::{Recorder, TopicPartition, WorkloadEvent},
    ground_truth,
    io::SimIo,
    random::SimRandom,
};

const STALE: &str = "stale_fetch_session";

/// The configuration of a fetch session consumer.
#[derive(Clone, Debug)]
pub struct SessionPlan {
    /// Identifies the consumer in events. It changes with every restart of the node.
    pub number: u32,
    /// Comma-separated broker addresses.
    pub bootstrap: String,
    /// The partitions to consume.
    pub partitions: Vec<TopicPartition>,
}

/// Consumes until `stop` is set.
pub async fn read(
    io: SimIo,
    recorder: Recorder,
    plan: SessionPlan,
    progress: GroupProgress,
    mut random: SimRandom,
    stop: watch::Receiver<bool>,
) {
    // With a small limit, most partitions in a response have updated offsets but no records.
    let max_bytes = random.pick(&[1 << 10, raw::MAX_BYTES]);
    let mut client = SessionConsumer {
        max_bytes,
        known: BTreeMap::new(),
        failed: BTreeSet::new(),
        io: io.clone(),
        raw: RawClient::new(io.clone(), plan.bootstrap.clone()),
        recorder,
        progress,
        node: io.process().node(),
        session: (0, 0),
        positions: BTreeMap::new(),
        changed: BTreeSet::new(),
        paused: BTreeMap::new(),
        to_forget: BTreeSet::new(),
        plan,
    };
    while !*stop.borrow() {
        if let Err(error) = client.fetch_once(&mut random).await {
            // Without a response it is unknown whether the broker processed the request. Sometimes
            // keep the session, so that the broker must report an unknown session or a wrong epoch.
            if matches!(error, RawError::Answered(_)) || random.chance(1, 2) {
                client.forget_session();
            }
            io.sleep(random.micros(10_000..=200_000)).await;
        }
        if random.chance(1, 100) {
            client.forget_session();
        }
    }
}

/// What a replica would respond to a fetch.
struct Served {
    leader_epoch: i32,
    high_watermark: i64,
    /// The log start offset across both tiers, or -1 while it is unknown.
    earliest: i64,
}

struct SessionConsumer {
    io: SimIo,
    raw: RawClient,
    recorder: Recorder,
    progress: GroupProgress,
    node: crate::event::NodeId,
    plan: SessionPlan,
    /// The session id and next epoch. `(0, 0)` requests a new session.
    session: (i32, i32),
    positions: BTreeMap<TopicPartition, i64>,
    /// The last high watermark and log start offset that the broker returned for each partition.
    known: BTreeMap<TopicPartition, (i64, i64)>,
    /// Partitions for which the last response had an error.
    failed: BTreeSet<TopicPartition>,
    /// The size limit of a response.
    max_bytes: i32,
    /// Partitions whose fetch offset must be sent in the next request.
    changed: BTreeSet<TopicPartition>,
    /// Partitions that are temporarily removed from the session, with the offsets at which to
    /// resume.
    paused: BTreeMap<TopicPartition, i64>,
    /// Removed partitions that the next request must list as forgotten.
    to_forget: BTreeSet<TopicPartition>,
}

impl SessionConsumer {
    async fn fetch_once(&mut self, random: &mut SimRandom) -> Result<(), RawError> {
        self.pause_or_resume_partition(random);
        for partition in self.plan.partitions.clone() {
            if !self.positions.contains_key(&partition) && !self.paused.contains_key(&partition) {
                let (start, _) = self.raw.list_offset(&partition, EARLIEST).await?;
                self.position(partition, start);
            }
        }
        if ground_truth::is_calm() {
            self.max_bytes = raw::MAX_BYTES;
        }
        let wait = Duration::from_millis(random.pick(&[0, 20, 500]));
        let request = self.request(wait);
        // In a cluster, other clients may have seen a later leader.
        let records_offsets = random.chance(1, 2) && self.raw.has_one_broker();
        // Occasionally disconnect before the response, which loses it.
        let disconnects = random.chance(1, 25);
        if records_offsets {
            let consumer = self.plan.number;
            self.recorder
                .work(self.node, WorkloadEvent::NewsAsked { consumer });
        }
        if disconnects {
            self.raw.fetch_and_disconnect(&request).await;
            return Err(RawError::Unanswered(
                "disconnected before the response".to_owned(),
            ));
        }
        let (before, absent) = (self.offsets_of_broker(), self.absent_replicas());
        let response = self.raw.fetch_in_session(&request).await?;
        self.check_omissions(&response, &absent);
        self.changed.clear();
        self.to_forget.clear();
        self.session = match (response.session_id, self.session.1) {
            // The broker has no free session slot, so the next request is a full fetch again.
            (0, _) => (0, 0),
            (id, epoch) => (id, epoch.checked_add(1).unwrap_or(1)),
        };
        self.on_response(&response)?;
        self.check_freshness(&before);
        if records_offsets {
            self.record_known_offsets();
        }
        let has_read = !self.changed.is_empty();
        if self.session.0 == 0 {
            self.changed.extend(self.positions.keys().cloned());
        }
        self.wait_or_move(has_read, random).await;
        Ok(())
    }

    /// Paces the fetches, and sometimes continues on the next broker.
    async fn wait_or_move(&mut self, has_read: bool, random: &mut SimRandom) {
        let (is_calm, is_cluster) = (ground_truth::is_calm(), !self.raw.has_one_broker());
        let pause = match (is_calm, has_read) {
            // The end of the run waits for this consumer.
            (true, true) => return,
            (true, false) => 1_000_000,
            // A partition with an error makes each fetch return at once.
            _ if is_cluster => 200_000,
            _ => return,
        };
        self.io.sleep(random.micros(20_000..=pause)).await;
        let moves_one_in = match self.known.len() < self.positions.len() {
            true if is_calm => 1,
            true => 5,
            false => 30,
        };
        if is_cluster && random.chance(1, moves_one_in) {
            self.raw.next_broker();
            self.forget_session();
        }
    }

    /// The partitions of which the session's broker has no replica, with their partition epochs.
    fn absent_replicas(&self) -> BTreeSet<(TopicPartition, i32)> {
        let id = self.raw.current_broker();
        let absent = self.positions.keys().filter_map(|it| {
            let epoch = ground_truth::with(|truth| {
                truth.epoch_without_replica(id, it.name(), it.partition)
            })??;
            Some((it.clone(), epoch))
        });
        absent.collect()
    }

    /// A response lists every partition that has an error or had one in the previous response.
    /// Otherwise the consumer never looks for the new leader, or never resumes.
    fn check_omissions(
        &mut self,
        response: &FetchResponse,
        absent: &BTreeSet<(TopicPartition, i32)>,
    ) {
        let is_listed = |partition: &TopicPartition| {
            let topics = response
                .responses
                .iter()
                .filter(|it| it.topic.as_str() == partition.name());
            topics
                .flat_map(|it| &it.partitions)
                .any(|it| it.partition_index == partition.partition)
        };
        let mut failed = std::mem::take(&mut self.failed);
        failed.retain(|it| self.positions.contains_key(it));
        let (still_absent, id) = (self.absent_replicas(), self.raw.current_broker());
        let absent = absent
            .intersection(&still_absent)
            .map(|it| (&it.0, "it has no replica"));
        for (partition, reason) in absent.chain(
            failed
                .iter()
                .map(|it| (it, "its last response had an error")),
        ) {
            comparisons::count(STALE);
            if !is_listed(partition) {
                let detail = format!(
                    "broker {id} omits {partition} from a fetch session, although {reason}"
                );
                self.recorder.violation(self.node, STALE, detail);
            }
        }
    }

    /// The state of each replica on the session's broker.
    fn offsets_of_broker(&self) -> BTreeMap<TopicPartition, Served> {
        let id = self.raw.current_broker();
        let of = |partition: &TopicPartition| {
            let (topic, index) = (partition.name(), partition.partition);
            let offsets = ground_truth::with(|it| it.offsets_on(id, topic, index))??;
            let earliest = ground_truth::with(|it| it.earliest_on(id, topic, index))?;
            let served = Served {
                leader_epoch: offsets.leader_epoch,
                high_watermark: offsets.high_watermark,
                earliest: earliest.unwrap_or(-1),
            };
            Some((partition.clone(), served))
        };
        self.positions.keys().filter_map(of).collect()
    }

    /// After a response, the consumer knows at least what its broker knew at the request.
    fn check_freshness(&self, before: &BTreeMap<TopicPartition, Served>) {
        for (partition, after) in self.offsets_of_broker() {
            let before = before.get(&partition);
            let before = before.filter(|it| it.leader_epoch == after.leader_epoch);
            let Some((&(high_watermark, start), before)) = self.known.get(&partition).zip(before)
            else {
                continue;
            };
            let least_high_watermark = before.high_watermark.min(after.high_watermark);
            // A broker that lacks the manifest responds with a log start offset of -1.
            let least_start = match start {
                -1 => -1,
                _ => before.earliest.min(after.earliest),
            };
            for (name, known, actual) in [
                ("high watermark", high_watermark, least_high_watermark),
                ("log start offset", start, least_start),
            ] {
                comparisons::count(STALE);
                if known < actual {
                    let detail = format!(
                        "a fetch session has {name} {known} for {partition}; broker {} had {actual} at the request",
                        self.raw.current_broker()
                    );
                    self.recorder.violation(self.node, STALE, detail);
                }
            }
        }
    }

    fn position(&mut self, partition: TopicPartition, offset: i64) {
        self.recorder.work(
            self.node,
            WorkloadEvent::Positioned {
                consumer: self.plan.number,
                partition: partition.clone(),
                offset,
            },
        );
        self.positions.insert(partition.clone(), offset);
        self.changed.insert(partition);
    }

    /// Occasionally removes a partition for a while, as when a consumer's assignment changes.
    fn pause_or_resume_partition(&mut self, random: &mut SimRandom) {
        if !self.paused.is_empty() {
            if random.chance(1, 5) {
                for (partition, offset) in std::mem::take(&mut self.paused) {
                    self.positions.insert(partition.clone(), offset);
                    self.changed.insert(partition);
                }
                self.to_forget.clear();
            }
            return;
        }
        let may_pause = self.session.0 != 0 && self.positions.len() > 1;
        if may_pause && random.chance(1, 20) {
            let at = random.index(self.positions.len());
            let some = self.positions.iter().nth(at);
            if let Some((partition, offset)) = some.map(|(name, at)| (name.clone(), *at)) {
                self.positions.remove(&partition);
                self.changed.remove(&partition);
                self.known.remove(&partition);
                self.to_forget.insert(partition.clone());
                self.paused.insert(partition, offset);
            }
        }
    }

    fn request(&self, wait: Duration) -> FetchRequest {
        let forgotten = self.to_forget.iter().map(|partition| ForgottenTopic {
            topic: partition.name().into(),
            partitions: vec![partition.partition],
            ..ForgottenTopic::default()
        });
        FetchRequest {
            max_wait_ms: i32::try_from(wait.as_millis()).unwrap_or(0),
            min_bytes: 1,
            max_bytes: self.max_bytes,
            session_id: self.session.0,
            session_epoch: self.session.1,
            topics: self.changed_topics(),
            forgotten_topics_data: forgotten.collect(),
            ..FetchRequest::default()
        }
    }

    fn changed_topics(&self) -> Vec<FetchTopic> {
        let mut topics: BTreeMap<&str, FetchTopic> = BTreeMap::new();
        for partition in &self.changed {
            let offset = self.positions.get(partition).copied().unwrap_or(0);
            let topic = topics
                .entry(partition.name())
                .or_insert_with(|| FetchTopic {
                    topic: partition.name().into(),
                    ..FetchTopic::default()
                });
            topic
                .partitions
                .push(raw::fetch_partition(partition, offset));
        }
        topics.into_values().collect()
    }

    /// Records an event if the response exceeds `max_bytes`. Only a single oversized batch may do
    /// that.
    fn check_response_size(&self, response: &FetchResponse) {
        let partitions = response
            .responses
            .iter()
            .flat_map(|topic| &topic.partitions);
        let records = partitions.filter_map(|data| data.records.clone());
        let sizes = records
            .flat_map(batches)
            .flatten()
            .map(|batch| batch.bytes().len() as u64);
        let (got, largest) = sizes.fold((0, 0), |(sum, most), size| (sum + size, size.max(most)));
        let wanted = largest.max(u64::try_from(self.max_bytes).unwrap_or(0));
        if got > wanted {
            let consumer = self.plan.number;
            let event = WorkloadEvent::Overfull {
                consumer,
                wanted,
                got,
            };
            self.recorder.work(self.node, event);
        }
    }

    fn on_response(&mut self, response: &FetchResponse) -> Result<(), RawError> {
        self.check_response_size(response);
        for topic in &response.responses {
            for data in &topic.partitions {
                let is_match = |one: &&TopicPartition| {
                    one.name() == topic.topic.as_str() && one.partition == data.partition_index
                };
                let Some(partition) = self.plan.partitions.iter().find(is_match).cloned() else {
                    continue;
                };
                if self.paused.contains_key(&partition) {
                    let (wanted, got) = (-1, data.high_watermark);
                    let event = WorkloadEvent::Unwanted {
                        partition,
                        wanted,
                        got,
                    };
                    self.recorder.work(self.node, event);
                    continue;
                }
                match raw::check(data.error_code) {
                    Ok(()) => {
                        let offsets = (data.high_watermark, data.log_start_offset);
                        self.known.insert(partition.clone(), offsets);
                    }
                    Err(RawError::Answered(ErrorCode::OffsetOutOfRange)) => {
                        self.positions.remove(&partition);
                        self.known.remove(&partition);
                        continue;
                    }
                    // The partition stays in the session, and may move to this broker.
                    Err(_) if !self.raw.has_one_broker() => {
                        self.known.remove(&partition);
                        self.failed.insert(partition);
                        continue;
                    }
                    Err(error) => {
                        self.known.remove(&partition);
                        return Err(error);
                    }
                }
                self.on_records(partition, data.records.clone().unwrap_or_default());
            }
        }
        Ok(())
    }

    fn on_records(&mut self, partition: TopicPartition, bytes: bytes::Bytes) {
        let from = self.positions.get(&partition).copied().unwrap_or(0);
        let mut page = Page::at(from);
        raw::read(bytes, &partition, &mut page);
        if let Some(event) = page.unrequested_batch_event(&partition, from) {
            self.recorder.work(self.node, event);
        }
        if let Some(how) = page.damage {
            let partition = Some(partition.clone());
            self.recorder
                .work(self.node, WorkloadEvent::DamageTold { partition, how });
        }
        let next = page.next_offset;
        for fetched in page.records {
            self.recorder.work(
                self.node,
                WorkloadEvent::Read {
                    consumer: self.plan.number,
                    partition: partition.clone(),
                    offset: fetched.offset,
                    contents: fetched.contents,
                },
            );
        }
        if next > from {
            self.progress.reached(&partition, next);
            self.positions.insert(partition.clone(), next);
            self.changed.insert(partition);
        }
    }

    fn record_known_offsets(&self) {
        let now = self.io.now().wall.0;
        for (partition, (high_watermark, log_start)) in &self.known {
            let known = WorkloadEvent::NewsKnown {
                consumer: self.plan.number,
                partition: partition.clone(),
                high_watermark: *high_watermark,
                log_start: *log_start,
                now,
            };
            self.recorder.work(self.node, known);
        }
    }

    fn forget_session(&mut self) {
        self.session = (0, 0);
        self.known.clear();
        self.to_forget.clear();
        self.changed.extend(self.positions.keys().cloned());
    }
}
