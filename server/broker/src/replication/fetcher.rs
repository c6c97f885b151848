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
    FutureExt as _, StreamExt,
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

use super::{
    Shared,
    fetch_queue::{Changes, FetchQueue},
};
use crate::{
    buggify,
    fetch_client::{
        self, AdaptiveFetchSize, FetchBytes, FetchOutcome, Follower, PartitionFetch, SessionKey,
        bytes_in, classify, fetch_request, in_session,
    },
    storage::{DirtyPartitions, PartitionHandle},
};

/// How often a throttled partition rechecks its throttle.
const THROTTLE_RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a follower that has just received records waits for more, before the leader responds
/// with its high watermark alone.
const HIGH_WATERMARK_DELAY_MAX: Duration = Duration::from_millis(8);

/// The index of the connection that has the fetch session.
const SESSION: u32 = 0;

/// Sends the pending fetches for one leader.
pub(super) struct Fetcher<I: Io> {
    shared: Arc<Shared<I>>,
    leader: i32,
    queue: Mutex<FetchQueue>,
    /// The partitions of the session whose fetch has ended.
    ended: Arc<DirtyPartitions>,
    wakeup: Notify,
    is_stopped: AtomicBool,
    fetch_size: AdaptiveFetchSize,
}

/// One connection to the leader.
struct FetchConnection<I: Io> {
    number: u32,
    peer: Option<Peer<I>>,
    session: Option<FetchSessionHandler<SessionKey>>,
    /// The back-off after the next failure.
    backoff: Duration,
}

impl<I: Io> Fetcher<I> {
    pub(super) fn start(shared: &Arc<Shared<I>>, leader: i32) -> Arc<Self> {
        let fetcher = Arc::new(Self {
            shared: Arc::clone(shared),
            leader,
            queue: Mutex::default(),
            ended: Arc::default(),
            wakeup: Notify::new(),
            is_stopped: AtomicBool::new(false),
            fetch_size: AdaptiveFetchSize::default(),
        });
        let task = Arc::clone(&fetcher).run();
        shared.io.spawn_detached("fetcher", Box::pin(task));
        fetcher
    }

    /// Queues a partition that has a new pending fetch, once its throttle allows that.
    pub(super) fn add(self: &Arc<Self>, name: TopicPartition) {
        let Some(mut wait) = self.shared.throttle_delay(&name) else {
            return self.push([name]);
        };
        let (this, io) = (Arc::clone(self), &self.shared.io);
        let delayed = async move {
            while !wait.is_zero() {
                // The throttle rate may be raised during the wait.
                this.shared
                    .io
                    .sleep(wait.min(THROTTLE_RECHECK_INTERVAL))
                    .await;
                wait = this.shared.throttle_delay(&name).unwrap_or_default();
            }
            this.push([name]);
        };
        io.spawn_detached("throttled", Box::pin(delayed));
    }

    fn push(&self, names: impl IntoIterator<Item = TopicPartition>) {
        self.queue().push(names);
        self.wakeup.notify_one();
    }

    /// The partition's pending fetch, if it is for this leader.
    fn pending(&self, name: &TopicPartition) -> Option<PartitionFetch> {
        self.entry(name, PartitionHandle::pending_fetch)
    }

    /// The next request of the connection with this number, if it has one.
    fn next_request(&self, connection: u32) -> Option<Changes> {
        if connection != SESSION {
            return self.queue().take(|name| self.pending(name));
        }
        let watch = |it: &PartitionHandle<I>| it.watch_fetch(self.leader, &self.ended);
        let pending = |name: &TopicPartition| self.entry(name, watch);
        self.queue().take_for_session(self.ended.take(), pending)
    }

    fn entry(
        &self,
        name: &TopicPartition,
        pending: impl FnOnce(&PartitionHandle<I>) -> Option<ReplicaFetch>,
    ) -> Option<PartitionFetch> {
        let partition = self.shared.storage.get(name)?;
        let fetch = pending(&partition)?;
        (fetch.leader == self.leader).then(|| PartitionFetch {
            name: partition.name().clone(),
            topic_id: partition.topic_id(),
            fetch,
            log_start: fetch.log_start,
            empty_log_epoch: -1,
            awaits_high_watermark: true,
        })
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
        let connection = |number| FetchConnection {
            number,
            peer: None,
            session: (number == SESSION).then(FetchSessionHandler::default),
            backoff: REPLICA_RETRY_MIN,
        };
        let mut free: BTreeMap<u32, FetchConnection<I>> = (0..REPLICA_FETCH_CONNECTIONS)
            .map(|n| (n, connection(n)))
            .collect();
        let mut in_flight = FuturesUnordered::new();
        while !self.is_stopped.load(Ordering::Acquire) {
            while let Some(next) = free.first_entry()
                && let Some(changes) = self.next_request(*next.key())
            {
                in_flight.push(self.fetch(next.remove(), changes));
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

    /// Sends one Fetch request and handles its response or failure.
    async fn fetch(
        self: &Arc<Self>,
        mut connection: FetchConnection<I>,
        changes: Changes,
    ) -> FetchConnection<I> {
        let mut fetches = changes.fetches;
        for entry in &mut fetches {
            if let Some(partition) = self.shared.storage.get(&entry.name) {
                entry.log_start = partition.durable_start().await.min(entry.log_start);
            }
        }
        let configured = self.shared.fetching.topics;
        let size = self.fetch_size.next(self.now(), configured.of_all);
        let bytes = FetchBytes {
            of_all: buggify::TINY_REPLICA_FETCH.choose(size.bytes, 1),
            ..configured
        };
        let result = match self.connect(&mut connection).await {
            Ok(false) => {
                let changes = (&mut fetches, changes.removed);
                self.send_fetch(&mut connection, changes, bytes).await
            }
            // The leader takes a fetch as proof that this replica followed it after the handshake.
            // These entries are older, so they are chosen again.
            Ok(true) => {
                self.reset_session(&mut connection, &mut fetches);
                self.push(fetches.into_iter().map(|entry| entry.name));
                return connection;
            }
            Err(error) => Err(error),
        };
        let got = result.as_ref().map(bytes_in);
        self.fetch_size.on_response(self.now(), size, got);
        let error = match result {
            Ok(response) => {
                connection.backoff = REPLICA_RETRY_MIN;
                buggify::pause!(self.shared.io, LATE_FETCH_RESPONSE);
                let rejected = self.deliver(&connection, fetches, response);
                self.retry_later(rejected.await);
                return connection;
            }
            Err(error) => error,
        };
        tracing::debug!(leader = self.leader, %error, "fetch from the leader failed");
        // Only on the first failure: a leader that only this broker cannot reach remains the
        // leader.
        let metadata = &self.shared.metadata;
        if connection.backoff == REPLICA_RETRY_MIN
            && let Some(leader) = metadata.cache.image().broker(self.leader)
        {
            metadata
                .suspected
                .insert(self.now(), leader.id, leader.epoch);
        }
        self.reset_session(&mut connection, &mut fetches);
        self.shared.io.sleep(connection.backoff).await;
        connection.backoff = (connection.backoff * 2).min(self.backoff_max());
        self.push(fetches.into_iter().map(|entry| entry.name));
        connection
    }

    /// Ends the connection's session, if it has one. All its entries replace `fetches`.
    fn reset_session(
        &self,
        connection: &mut FetchConnection<I>,
        fetches: &mut Vec<PartitionFetch>,
    ) {
        if let Some(session) = &mut connection.session {
            session.on_error();
            *fetches = self.queue().end_session();
        }
    }

    /// Opens the connection unless it is open. Returns whether it is new.
    async fn connect(&self, connection: &mut FetchConnection<I>) -> Result<bool, RequestError> {
        let peer = self.peer(connection).ok_or(RequestError::NotSent)?;
        let mut handshake = pin!(peer.version::<FetchRequest>(i16::MAX));
        match handshake.as_mut().now_or_never() {
            Some(result) => result.map(|_| false),
            None => handshake.await.map(|_| true),
        }
    }

    fn now(&self) -> Instant {
        self.shared.io.now().monotonic
    }

    fn backoff_max(&self) -> Duration {
        self.shared.fetching.pause_max.max(REPLICA_RETRY_MIN)
    }

    /// Retries the partitions that the leader rejected, with exponential back-off.
    fn retry_later(self: &Arc<Self>, mut rejected: Vec<PartitionFetch>) {
        // A rejection in an old leader epoch must not increase the back-off in the new one.
        rejected.retain(|sent| {
            let is_pending = self
                .pending(&sent.name)
                .is_some_and(|it| it.fetch == sent.fetch);
            if !is_pending {
                self.queue().forget(&sent.name);
            }
            is_pending
        });
        let names = rejected.iter().map(|entry| &entry.name);
        let Some(backoff) = self.queue().next_backoff(names, self.backoff_max()) else {
            return;
        };
        let (this, io) = (Arc::clone(self), &self.shared.io);
        let later = async move {
            this.shared.io.sleep(backoff).await;
            this.push(rejected.into_iter().map(|entry| entry.name));
        };
        io.spawn_detached("fetch-retry", Box::pin(later));
    }

    /// Sends the request. Afterwards `fetches` has the entries that the response must cover.
    async fn send_fetch(
        &self,
        connection: &mut FetchConnection<I>,
        (fetches, removed): (&mut Vec<PartitionFetch>, Vec<SessionKey>),
        bytes: FetchBytes,
    ) -> Result<FetchResponse, RequestError> {
        let metadata = &self.shared.metadata;
        let mut wait = self.shared.fetching.max_wait(connection.number);
        if fetches.iter().any(|entry| !entry.awaits_high_watermark) {
            wait = wait.min(HIGH_WATERMARK_DELAY_MAX);
        }
        let me = Follower {
            id: metadata.cache.node_id(),
            broker_epoch: metadata.cache.broker_epoch(),
            directory_id: Uuid::ZERO,
        };
        let peer = self.peer(connection).ok_or(RequestError::NotSent)?;
        let timeout = wait + REPLICA_RESPONSE_TIMEOUT;
        let Some(session) = &mut connection.session else {
            let build = |version| fetch_request(version, me, fetches, bytes, wait);
            return Ok(peer.call::<FetchRequest>(timeout, build).await?.1);
        };
        let is_incremental = session.is_incremental();
        let entries = fetches.iter().map(|entry| entry.in_session(bytes));
        let session_request = session.build_update(entries.collect(), removed);
        let build = |version| in_session(version, me, fetches, bytes, wait, session_request);
        let response = peer.call::<FetchRequest>(timeout, build).await?.1;
        if response.error_code != ErrorCode::None as i16 {
            // The leader restarted, or its session cache cannot hold so many partitions.
            self.reset_session(connection, fetches);
            return Ok(response);
        }
        session.on_response(response.session_id);
        if !session.is_incremental() {
            self.reset_session(connection, fetches);
        } else if is_incremental {
            *fetches = self.entries_in(&response);
        }
        Ok(response)
    }

    /// The entries of the session that an incremental response has.
    fn entries_in(&self, response: &FetchResponse) -> Vec<PartitionFetch> {
        let mut entries = Vec::new();
        for topic in &response.responses {
            let name = match topic.topic_id.is_zero() {
                true => Some(Arc::from(topic.topic.as_str())),
                false => self.shared.storage.topic_name(topic.topic_id),
            };
            // The entries of a deleted topic leave the session with its next request.
            let Some(name) = name else { continue };
            let queue = self.queue();
            entries.extend(topic.partitions.iter().filter_map(|data| {
                let name = TopicPartition::new(Arc::clone(&name), data.partition_index);
                queue.session_entry(&name).cloned()
            }));
        }
        entries
    }

    /// Returns the client for this connection. The leader's address may change when it restarts.
    fn peer(&self, connection: &mut FetchConnection<I>) -> Option<Peer<I>> {
        let Shared { io, metadata, .. } = &*self.shared;
        let image = metadata.cache.image();
        let endpoint = image.broker(self.leader)?.endpoint(&self.shared.listener)?;
        let (me, address) = (
            metadata.cache.node_id(),
            (endpoint.host.as_str(), endpoint.port),
        );
        let connector = &metadata.cache.settings().connectors.inter_broker;
        Some(fetch_client::connect(
            (io, connector),
            me,
            &mut connection.peer,
            address,
        ))
    }

    /// Delivers the response to its partitions. Returns the fetches to retry.
    async fn deliver(
        &self,
        connection: &FetchConnection<I>,
        fetches: Vec<PartitionFetch>,
        response: FetchResponse,
    ) -> Vec<PartitionFetch> {
        let mut responses = BTreeMap::new();
        for topic in response.responses {
            for data in topic.partitions {
                let key = (topic.topic_id, topic.topic.clone(), data.partition_index);
                responses.insert(key, data);
            }
        }
        let (mut to_retry, mut errors) = (Vec::new(), BTreeSet::new());
        for entry in fetches {
            let (id, index) = (entry.topic_id, entry.name.partition);
            let by_name = || (Uuid::ZERO, Str::from(&*entry.name.topic), index);
            let data = responses.remove(&(id, Str::new(), index));
            let data = data.or_else(|| responses.remove(&by_name()));
            let outcome = data.map(classify);
            let outcome = outcome.filter(|_| !buggify::REPEATED_FETCH.is_forced());
            if connection.session.is_some() {
                match &outcome {
                    Some(FetchOutcome::Log(LeaderLog {
                        found: Found::Records(records),
                        ..
                    })) if records.is_empty() => {
                        self.queue().on_empty_session_response(&entry.name);
                    }
                    _ => self.queue().remove_from_session(&entry.name),
                }
            }
            let leader_log = match outcome {
                Some(FetchOutcome::Log(leader_log)) => Some(leader_log),
                Some(FetchOutcome::OffsetOutOfRange) => {
                    self.leader_offset_range(connection, &entry).await
                }
                Some(FetchOutcome::Retry(code)) => {
                    errors.insert(code);
                    None
                }
                // Only the metadata log has snapshots.
                Some(FetchOutcome::Snapshot(_)) | None => None,
            };
            if !leader_log.is_some_and(|log| self.apply(connection, &entry, log)) {
                to_retry.push(entry);
            }
        }
        if !errors.is_empty() {
            tracing::debug!(
                leader = self.leader,
                ?errors,
                "the leader rejected partitions of a fetch"
            );
        }
        to_retry
    }

    /// Passes the leader's response to one partition. Returns false if the partition is gone, or
    /// belongs to another topic of this name now.
    fn apply(
        &self,
        connection: &FetchConnection<I>,
        sent: &PartitionFetch,
        leader_log: LeaderLog,
    ) -> bool {
        let Some(partition) = self.shared.storage.get(&sent.name) else {
            return false;
        };
        let mut is_empty = false;
        if let Found::Records(records) = &leader_log.found {
            let bytes = records.len() as u64;
            self.shared
                .throttled(&sent.name, |throttle, _| throttle.moved(bytes));
            is_empty = bytes == 0;
            if !is_empty && !self.shared.fetching.serves_consumers {
                self.queue().expect_records(&sent.name);
            }
        }
        let is_delivered = partition.on_fetch_response(sent.topic_id, sent.fetch, leader_log);
        if is_empty && connection.number == SESSION {
            partition.free_buffers();
        }
        let is_idle = is_empty
            && connection.number != SESSION
            && partition.pending_fetch() == Some(sent.fetch);
        self.queue().on_fetched(&sent.name, is_idle);
        is_delivered
    }

    /// Queries the leader's local log start offset and log end offset.
    async fn leader_offset_range(
        &self,
        connection: &FetchConnection<I>,
        entry: &PartitionFetch,
    ) -> Option<LeaderLog> {
        let log_start = self.list_offset(connection, entry, EARLIEST_LOCAL).await?;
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
        let partition = |version| ListOffsetsPartition {
            partition_index: entry.name.partition,
            current_leader_epoch: entry.fetch.epoch,
            timestamp: match (timestamp, version) {
                (EARLIEST_LOCAL, ..8) => EARLIEST,
                _ => timestamp,
            },
            ..Default::default()
        };
        let request = |version| ListOffsetsRequest {
            replica_id: self.shared.metadata.cache.node_id(),
            topics: vec![ListOffsetsTopic {
                name: Str::from(&*entry.name.topic),
                partitions: vec![partition(version)],
                ..Default::default()
            }],
            ..Default::default()
        };
        let peer = connection.peer.as_ref()?;
        let response = peer.call::<ListOffsetsRequest>(REPLICA_RESPONSE_TIMEOUT, request);
        let (_, response) = response.await.ok()?;
        let list_offset = response.topics.first()?.partitions.first()?;
        (list_offset.error_code == ErrorCode::None as i16).then_some(list_offset.offset)
    }
}

/// The special ListOffsets timestamps for the local log start, the log start and the log end.
const EARLIEST_LOCAL: i64 = -4;
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;
