//! The replica fetcher: fetches all partitions that follow one leader.
//!
//! A partition sends its next fetch once all records it received are durable, so the fetch offset
//! tells the leader the follower's durable log end (ADR 0014). A broker responds in order on each
//! connection, and partitions that wait for new records must not delay one that has just synced.
//! The fetcher therefore uses several connections. A pending fetch goes out at once on the first
//! free one. The more requests already wait at the leader, the shorter the `max_wait_ms` of the
//! next.
//!
//! Most partitions of a large cluster are idle for long periods. The first connection keeps a fetch
//! session (KIP-227) for them, so requests and responses omit them until something changes. A
//! partition that received records uses another connection for its next fetch. It returns to the
//! session when that fetch comes back empty.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::{
    StreamExt,
    future::{Either, select},
    stream::FuturesUnordered,
};
use ottla_client::{Peer, RequestError};
use ottla_core::{
    fetch::FetchSessionHandler,
    limits::{REPLICA_FETCH_CONNECTIONS, REPLICA_RESPONSE_TIMEOUT, REPLICA_RETRY_MIN},
    partition::{Found, LeaderLog, ReplicaFetch, TopicPartition},
    time::Instant,
};
use ottla_io::Io;
use ottla_wire::{
    ErrorCode, Str, Uuid,
    messages::{
        FetchRequest, FetchResponse, ListOffsetsRequest,
        list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic},
    },
};
use tokio::sync::Notify;

use crate::{metadata::voters_records, quorum::Quorum};

use super::{
    Shared, Source,
    fetch_queue::{FetchQueue, Fetches},
    fetch_size::AdaptiveFetchSize,
    message::{
        FetchOutcome, Follower, PartitionFetch, SessionKey, classify, fetch_request, in_session,
    },
    settings::FetchBytes,
    snapshot::PartialSnapshot,
};

/// How often a throttled partition rechecks its throttle.
const THROTTLE_RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The index of the connection that has the fetch session.
pub(super) const SESSION: u32 = 0;

/// Sends the pending fetches for one leader.
pub(super) struct Fetcher<I: Io> {
    pub(super) shared: Arc<Shared<I>>,
    source: Source,
    queue: Mutex<FetchQueue>,
    wakeup: Notify,
    is_stopped: AtomicBool,
    pub(super) fetch_size: AdaptiveFetchSize,
    /// The partly downloaded metadata snapshot, kept between attempts.
    pub(super) partial_snapshot: Mutex<Option<PartialSnapshot>>,
}

/// One connection to the leader.
pub(super) struct FetchConnection<I: Io> {
    number: u32,
    pub(super) peer: Option<Peer<I>>,
    session: Option<FetchSessionHandler<SessionKey>>,
    /// The back-off after the next failure.
    backoff: Duration,
}

impl<I: Io> Fetcher<I> {
    pub(super) fn start(shared: &Arc<Shared<I>>, source: Source) -> Arc<Self> {
        let fetcher = Arc::new(Self {
            shared: Arc::clone(shared),
            source,
            queue: Mutex::default(),
            wakeup: Notify::new(),
            is_stopped: AtomicBool::new(false),
            fetch_size: AdaptiveFetchSize::default(),
            partial_snapshot: Mutex::default(),
        });
        let task = Arc::clone(&fetcher);
        shared
            .io
            .spawn_detached("fetcher", Box::pin(async move { task.run().await }));
        fetcher
    }

    pub(super) fn add(self: &Arc<Self>, name: TopicPartition, fetch: ReplicaFetch) {
        let Some(mut wait) = self.shared.throttle_delay(&name) else {
            let mut queue = self.queue();
            if queue.in_session.get(&name) != Some(&fetch) {
                queue.new.insert(name, fetch);
                self.wakeup.notify_one();
            }
            return;
        };
        let this = Arc::clone(self);
        let delayed = async move {
            while !wait.is_zero() {
                // The throttle rate may be raised during the wait.
                this.shared
                    .io
                    .sleep(wait.min(THROTTLE_RECHECK_INTERVAL))
                    .await;
                wait = this.shared.throttle_delay(&name).unwrap_or_default();
            }
            this.requeue([(name, fetch)]);
        };
        self.shared
            .io
            .spawn_detached("throttled", Box::pin(delayed));
    }

    fn requeue(&self, fetches: impl IntoIterator<Item = (TopicPartition, ReplicaFetch)>) {
        // The check runs under the queue's lock, so a newer fetch of the partition is queued after
        // this one.
        self.queue()
            .requeue(fetches, |name| self.pending_fetch(name));
        self.wakeup.notify_one();
    }

    /// The partition's current pending fetch.
    fn pending_fetch(&self, name: &TopicPartition) -> Option<ReplicaFetch> {
        self.shared.storage.get(name)?.pending_requests().fetch
    }

    pub(super) fn forget(&self, name: &TopicPartition) {
        self.queue().forget(name);
        self.swap_partial_snapshot(None);
    }

    /// Stops the fetcher's task.
    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Release);
        self.wakeup.notify_one();
    }

    fn queue(&self) -> MutexGuard<'_, FetchQueue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn run(self: Arc<Self>) {
        let has_session = self.has_session();
        let connection = |number| FetchConnection {
            number,
            peer: None,
            session: (has_session && number == SESSION).then(FetchSessionHandler::default),
            backoff: REPLICA_RETRY_MIN,
        };
        let mut free: BTreeMap<u32, FetchConnection<I>> = (0..REPLICA_FETCH_CONNECTIONS)
            .map(|n| (n, connection(n)))
            .collect();
        let mut in_flight = FuturesUnordered::new();
        while !self.is_stopped.load(Ordering::Acquire) {
            while let Some((number, connection)) = free.pop_first() {
                let fetches = self.queue().take(number);
                let fetches = self.current_fetches(fetches);
                if fetches.is_empty() {
                    free.insert(number, connection);
                    break;
                }
                if connection.session.is_some() {
                    let entries = fetches
                        .iter()
                        .map(|entry| (entry.name.clone(), entry.fetch));
                    self.queue().in_session = entries.collect();
                }
                in_flight.push(self.fetch(connection, fetches));
            }
            let wakeup = pin!(self.wakeup.notified());
            if in_flight.is_empty() {
                wakeup.await;
            } else if let Either::Left((Some(connection), _)) =
                select(in_flight.next(), wakeup).await
            {
                free.insert(connection.number, connection);
            }
        }
    }

    /// Drops the fetches that are stale: a partition may have changed its leader since it was
    /// queued.
    fn current_fetches(&self, fetches: Fetches) -> Vec<PartitionFetch> {
        let if_current = |(name, fetch): (TopicPartition, ReplicaFetch)| {
            let partition = self.shared.storage.get(&name)?;
            (partition.pending_requests().fetch == Some(fetch)).then(|| PartitionFetch {
                topic_id: match self.source {
                    // The metadata log's directory may have no topic id.
                    Source::Controller(_) => Uuid::METADATA_TOPIC,
                    Source::Broker(_) => partition.topic_id(),
                },
                empty_log_epoch: self.empty_log_epoch(fetch.offset),
                name,
                log_start: fetch.log_start,
                fetch,
            })
        };
        fetches.into_iter().filter_map(if_current).collect()
    }

    /// See [`PartitionFetch::empty_log_epoch`], for a log that ends at `offset`.
    fn empty_log_epoch(&self, offset: i64) -> i32 {
        let Source::Controller(_) = self.source else {
            return -1;
        };
        let quorum = self.shared.metadata.quorum();
        let snapshot = quorum.and_then(Quorum::snapshot);
        let snapshot = snapshot.filter(|snapshot| snapshot.end_offset == offset);
        snapshot.map_or(0, |snapshot| snapshot.epoch)
    }

    /// Sends one Fetch request and handles its response or failure.
    async fn fetch(
        self: &Arc<Self>,
        mut connection: FetchConnection<I>,
        mut fetches: Vec<PartitionFetch>,
    ) -> FetchConnection<I> {
        if let Source::Broker(_) = self.source {
            for entry in &mut fetches {
                if let Some(partition) = self.shared.storage.get(&entry.name) {
                    entry.log_start = partition.durable_start().await.min(entry.log_start);
                }
            }
        }
        let configured = match self.source {
            Source::Controller(_) => self.shared.fetching.metadata,
            Source::Broker(_) => self.shared.fetching.topics,
        };
        let size = self.fetch_size.next(self.now(), configured.of_all);
        let bytes = FetchBytes {
            of_all: size.bytes,
            ..configured
        };
        let result = self.send_fetch(&mut connection, &fetches, bytes).await;
        let got = result.as_ref().map(|(response, _)| bytes_in(response));
        self.fetch_size.on_response(self.now(), size, got);
        let error = match result {
            Ok((response, is_incremental)) => {
                connection.backoff = REPLICA_RETRY_MIN;
                let to_retry = self
                    .deliver(&connection, fetches, response, is_incremental)
                    .await;
                self.retry_later(to_retry);
                return connection;
            }
            Err(error) => error,
        };
        tracing::debug!(leader = ?self.source, %error, "fetch from the leader failed");
        let metadata = &self.shared.metadata;
        match (self.source, fetches.first()) {
            (Source::Controller(_), Some(entry)) => {
                metadata.on_controller_unreachable(entry.fetch.epoch)
            }
            (Source::Controller(_), None) => {}
            // Only on the first failure: a leader that only this broker cannot reach remains the
            // leader.
            (Source::Broker(id), _) if connection.backoff == REPLICA_RETRY_MIN => {
                metadata.suspect_broker(self.shared.io.now().monotonic, id);
            }
            (Source::Broker(_), _) => {}
        }
        if let Some(session) = &mut connection.session {
            session.on_error();
            self.queue().in_session.clear();
        }
        self.shared.io.sleep(connection.backoff).await;
        connection.backoff = (connection.backoff * 2).min(self.backoff_max());
        self.requeue(fetches.into_iter().map(|entry| (entry.name, entry.fetch)));
        connection
    }

    /// The metadata log needs no session: it is one partition that always has new records.
    fn has_session(&self) -> bool {
        matches!(self.source, Source::Broker(_))
    }

    pub(super) fn now(&self) -> Instant {
        self.shared.io.now().monotonic
    }

    fn backoff_max(&self) -> Duration {
        self.shared.fetching.pause_max.max(REPLICA_RETRY_MIN)
    }

    /// Retries the partitions that the leader rejected, with exponential back-off.
    fn retry_later(self: &Arc<Self>, mut to_retry: Vec<PartitionFetch>) {
        // A rejection in an old leader epoch must not increase the back-off in the new one.
        to_retry.retain(|entry| self.pending_fetch(&entry.name) == Some(entry.fetch));
        let names = to_retry.iter().map(|entry| &entry.name);
        let Some(backoff) = self.queue().next_backoff(names, self.backoff_max()) else {
            return;
        };
        let this = Arc::clone(self);
        let later = async move {
            this.shared.io.sleep(backoff).await;
            this.requeue(to_retry.into_iter().map(|entry| (entry.name, entry.fetch)));
        };
        self.shared
            .io
            .spawn_detached("fetch-retry", Box::pin(later));
    }

    /// Returns the response, and whether it is incremental (omits unchanged partitions).
    async fn send_fetch(
        &self,
        connection: &mut FetchConnection<I>,
        fetches: &[PartitionFetch],
        bytes: FetchBytes,
    ) -> Result<(FetchResponse, bool), RequestError> {
        let metadata = &self.shared.metadata;
        let fetching = &self.shared.fetching;
        let wait = match self.source {
            Source::Controller(_) => fetching.metadata_max_wait(connection.number),
            Source::Broker(_) => fetching.max_wait(connection.number),
        };
        let me = Follower {
            id: metadata.node_id(),
            broker_epoch: metadata.broker_epoch(),
            directory_id: match self.source {
                Source::Controller(_) => metadata.replica_key().directory_id,
                Source::Broker(_) => Uuid::ZERO,
            },
        };
        let peer = self.peer(connection)?;
        let cluster_id = match self.source {
            Source::Controller(_) => Some(metadata.cluster_id().clone()),
            Source::Broker(_) => None,
        };
        let timeout = wait + REPLICA_RESPONSE_TIMEOUT;
        let Some(session) = &mut connection.session else {
            let build = |version| FetchRequest {
                cluster_id,
                ..fetch_request(version, me, fetches, bytes, wait)
            };
            let on_response = peer.call::<FetchRequest>(timeout, build);
            return Ok((on_response.await?.1, false));
        };
        let is_incremental = session.is_incremental();
        let session_request = session.build_request(
            fetches
                .iter()
                .map(|entry| entry.in_session(bytes))
                .collect(),
        );
        let build = |version| in_session(version, me, fetches, bytes, wait, session_request);
        let response = peer.call::<FetchRequest>(timeout, build).await?.1;
        if response.error_code != ErrorCode::None as i16 {
            // The leader restarted, or its session cache cannot hold so many partitions.
            session.on_error();
            self.queue().in_session.clear();
            return Ok((response, false));
        }
        session.on_response(response.session_id);
        Ok((response, is_incremental))
    }

    /// Returns the client for this connection. The leader's address may change when it restarts.
    fn peer(&self, connection: &mut FetchConnection<I>) -> Result<Peer<I>, RequestError> {
        let (host, port) = match self.source {
            Source::Controller(id) => self.shared.metadata.controller_address(id),
            Source::Broker(id) => {
                let image = self.shared.metadata.image();
                let broker = image.broker(id);
                let endpoint = broker.and_then(|broker| broker.endpoint(&self.shared.listener));
                endpoint.map(|endpoint| (endpoint.host.as_str().to_owned(), endpoint.port))
            }
        }
        .ok_or(RequestError::NotSent)?;
        let cached = connection.peer.take();
        let cached = cached.filter(|peer| peer.address() == (host.as_str(), port));
        let name = format!("replica-{}", self.shared.metadata.node_id());
        let new = || {
            Peer::new(
                self.shared.io.clone(),
                &host,
                port,
                &name,
                REPLICA_RESPONSE_TIMEOUT,
            )
        };
        Ok(connection.peer.insert(cached.unwrap_or_else(new)).clone())
    }

    /// Delivers the response to its partitions. Returns the fetches to retry.
    async fn deliver(
        &self,
        connection: &FetchConnection<I>,
        fetches: Vec<PartitionFetch>,
        response: FetchResponse,
        is_incremental: bool,
    ) -> Vec<PartitionFetch> {
        if let (Source::Controller(_), Some(quorum)) = (self.source, self.shared.metadata.quorum())
        {
            for node in &response.node_endpoints {
                let port = u16::try_from(node.port).unwrap_or(0);
                quorum.cache_leader_address(node.node_id, &node.host, port);
            }
        }
        let mut responses = BTreeMap::new();
        for topic in response.responses {
            for data in topic.partitions {
                let key = (topic.topic_id, topic.topic.clone(), data.partition_index);
                responses.insert(key, data);
            }
        }
        let mut to_retry = Vec::new();
        let mut errors = BTreeSet::new();
        for entry in fetches {
            let (id, index) = (entry.topic_id, entry.name.partition);
            let by_name = (Uuid::ZERO, Str::from(&*entry.name.topic), index);
            let data = responses.remove(&(id, Str::new(), index));
            let data = data.or_else(|| responses.remove(&by_name));
            if data.is_none() && is_incremental {
                continue;
            }
            if connection.session.is_some() {
                // The partition's next fetch may be identical, and must still be queued.
                self.queue().in_session.remove(&entry.name);
            }
            let Some(data) = data else {
                if let Source::Controller(_) = self.source {
                    // The node is not this cluster's active controller.
                    self.shared
                        .metadata
                        .on_controller_unreachable(entry.fetch.epoch);
                }
                to_retry.push(entry);
                continue;
            };
            let leader = (
                data.current_leader.leader_epoch,
                data.current_leader.leader_id,
            );
            let result = match classify(data) {
                FetchOutcome::Log(result) => Some(result),
                FetchOutcome::Snapshot(id) => self.download_snapshot(connection, &entry, id).await,
                FetchOutcome::OffsetOutOfRange => {
                    self.leader_offset_range(connection, &entry).await
                }
                FetchOutcome::Retry(code) => {
                    errors.insert(code);
                    None
                }
            };
            self.notify_quorum(&entry, leader, result.as_ref());
            match (result, self.shared.storage.get(&entry.name)) {
                (Some(result), Some(partition)) => {
                    let has_new_data = match &result.found {
                        Found::Records(records) => !records.is_empty(),
                        _ => true,
                    };
                    self.on_partition_fetched(connection, &entry, has_new_data);
                    if let (Source::Broker(_), Found::Records(records)) =
                        (self.source, &result.found)
                    {
                        let bytes = records.len() as u64;
                        self.shared
                            .throttled(&entry.name, |throttle, _| throttle.moved(bytes));
                    }
                    let is_metadata = matches!(self.source, Source::Controller(_));
                    let is_unpersisted = is_metadata && partition.fault().is_some();
                    let unpersisted = is_unpersisted.then(|| result.clone());
                    // A stale response does not describe what the log has received since.
                    if partition.pending_requests().fetch == Some(entry.fetch) {
                        self.update_voters(&entry, &result);
                    }
                    if !partition.on_fetch_response(entry.topic_id, entry.fetch, result) {
                        to_retry.push(entry);
                        continue;
                    }
                    // The log keeps fetching meanwhile, because the leader relies on its followers'
                    // fetches.
                    if let Some(leader_log) = unpersisted {
                        self.apply_unpersisted(connection, &entry, leader_log).await;
                    }
                }
                (None, Some(_)) => to_retry.push(entry),
                (_, None) => {}
            }
        }
        if !errors.is_empty() {
            tracing::debug!(leader = ?self.source, ?errors, "the leader rejected partitions of a fetch");
        }
        to_retry
    }

    /// Resets a partition's back-off. A partition whose fetch came back empty moves into the
    /// session: the other connections are for active partitions, which are few if one broker leads
    /// many.
    fn on_partition_fetched(
        &self,
        connection: &FetchConnection<I>,
        entry: &PartitionFetch,
        has_new_data: bool,
    ) {
        let mut queue = self.queue();
        queue.reset_backoff(&entry.name);
        if !has_new_data && connection.number != SESSION && self.has_session() {
            queue.idle.insert(entry.name.clone(), entry.fetch);
        }
    }

    /// Reports to the quorum what a fetch of the metadata log revealed about the leader.
    fn notify_quorum(
        &self,
        entry: &PartitionFetch,
        (epoch, leader): (i32, i32),
        result: Option<&LeaderLog>,
    ) {
        let Source::Controller(_) = self.source else {
            return;
        };
        let metadata = &self.shared.metadata;
        if let Some(result) = result {
            let is_log = matches!(result.found, Found::Records(_));
            let high_watermark = is_log.then_some(result.high_watermark);
            metadata.on_controller_response(entry.fetch.epoch, high_watermark);
            return;
        }
        if epoch >= 0 {
            metadata.on_controller_hint(epoch, (leader >= 0).then_some(leader));
        }
        metadata.on_controller_unreachable(entry.fetch.epoch);
    }

    /// A voter set takes effect as soon as its record is in the metadata log.
    fn update_voters(&self, entry: &PartitionFetch, result: &LeaderLog) {
        if let (Source::Controller(_), Found::Records(records)) = (self.source, &result.found)
            && let Some(quorum) = self.shared.metadata.quorum()
            && !records.is_empty()
        {
            quorum.on_records_appended(entry.fetch.offset, voters_records(records));
        }
    }

    /// Queries the leader's log start offset and log end offset.
    async fn leader_offset_range(
        &self,
        connection: &FetchConnection<I>,
        entry: &PartitionFetch,
    ) -> Option<LeaderLog> {
        let log_start = self.list_offset(connection, entry, EARLIEST).await?;
        let log_end = self.list_offset(connection, entry, LATEST).await?;
        Some(LeaderLog {
            log_start,
            high_watermark: 0,
            found: Found::OutOfRange { log_end },
        })
    }

    async fn list_offset(
        &self,
        connection: &FetchConnection<I>,
        entry: &PartitionFetch,
        timestamp: i64,
    ) -> Option<i64> {
        let partition = ListOffsetsPartition {
            partition_index: entry.name.partition,
            current_leader_epoch: entry.fetch.epoch,
            timestamp,
            ..Default::default()
        };
        let request = ListOffsetsRequest {
            replica_id: self.shared.metadata.node_id(),
            topics: vec![ListOffsetsTopic {
                name: Str::from(&*entry.name.topic),
                partitions: vec![partition],
                ..Default::default()
            }],
            ..Default::default()
        };
        let peer = connection.peer.as_ref()?;
        let response = peer.call::<ListOffsetsRequest>(REPLICA_RESPONSE_TIMEOUT, |_| request);
        let (_, response) = response.await.ok()?;
        let list_offset = response.topics.first()?.partitions.first()?;
        (list_offset.error_code == ErrorCode::None as i16).then_some(list_offset.offset)
    }
}

/// The total size of the records in a response.
pub(super) fn bytes_in(response: &FetchResponse) -> usize {
    let partitions = response
        .responses
        .iter()
        .flat_map(|topic| &topic.partitions);
    let records = partitions.filter_map(|data| data.records.as_ref());
    records.map(|records| records.len()).sum()
}

/// The special ListOffsets timestamps for the log start and the log end.
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;
