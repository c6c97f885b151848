//! Fetches the metadata log from the quorum leader (KIP-595).
//!
//! The log's partition decides what to fetch and applies the responses, as for any follower. This
//! task sends the pending fetch, and reports to the election what each response reveals about the
//! leader. When the partition replaces its fetch, for example after an election, the task abandons
//! the request in flight with its connection.
//!
//! Each connection may reach another process, so it starts by comparing the logs (`continuity.rs`).

use std::{pin::pin, time::Duration};

use futures_util::future::{Either, select};
use ottla_client::{Peer, RequestError};
use ottla_core::{
    limits::{REPLICA_ERROR_BACKOFF_MIN, REPLICA_RESPONSE_TIMEOUT, REPLICA_RETRY_MIN},
    partition::{EpochEnd, Found, LeaderLog, ReplicaFetch},
    quorum::{LogEnd, ReplicaKey, continuity::Verdict},
};
use ottla_io::Io;
use ottla_wire::{
    Uuid,
    messages::{
        FetchRequest, FetchResponse,
        fetch_response::{LeaderIdAndEpoch, PartitionData},
    },
};
use tokio::sync::watch;

use super::{
    Leader, Quorum, fetch_snapshot::PartialSnapshot, metadata_partition, records::voters_records,
};
use crate::{
    buggify,
    fetch_client::{
        self, AdaptiveFetchSize, FetchBytes, FetchOutcome, FetchSettings, Follower, PartitionFetch,
        bytes_in, classify, fetch_request,
    },
};

/// A connection to the quorum leader for Fetch and FetchSnapshot.
pub(super) struct LeaderConnection<I: Io> {
    pub(super) quorum: Quorum<I>,
    settings: FetchSettings,
    peer: Option<Peer<I>>,
    /// The epoch in which the logs were compared, and the number of `peer`'s connection.
    pub(super) compared: Option<(i32, u64)>,
    pub(super) fetch_size: AdaptiveFetchSize,
    /// The partly downloaded snapshot, kept between attempts.
    pub(super) partial_snapshot: Option<PartialSnapshot>,
}

impl<I: Io> LeaderConnection<I> {
    pub(super) fn new(quorum: Quorum<I>, settings: FetchSettings) -> Self {
        Self {
            quorum,
            settings,
            peer: None,
            compared: None,
            partial_snapshot: None,
            fetch_size: AdaptiveFetchSize::default(),
        }
    }

    pub(super) fn peer(&mut self, leader: i32) -> Result<Peer<I>, RequestError> {
        let address = self.quorum.address_of(leader);
        let (host, port) = address.ok_or(RequestError::NotSent)?;
        if self
            .peer
            .as_ref()
            .is_some_and(|it| it.address() != (&host, port))
        {
            self.disconnect();
        }
        let (io, me) = (&self.quorum.shared.io, self.quorum.settings().me.id);
        let connector = &self.quorum.settings().connector;
        Ok(fetch_client::connect(
            (io, connector),
            me,
            &mut self.peer,
            (&host, port),
        ))
    }

    /// Drops the connection. The next request would otherwise wait for an abandoned one.
    pub(super) fn disconnect(&mut self) {
        (self.peer, self.compared) = (None, None);
    }

    /// Whether the logs were compared in `epoch`, on the current connection.
    pub(super) fn is_compared(&self, epoch: i32) -> bool {
        let current = self
            .peer
            .as_ref()
            .map(|it| (epoch, it.connections_opened()));
        current.is_some() && current == self.compared
    }

    /// Sends `fetch` on behalf of the replica `me`. Returns `None` if the response omits the log.
    pub(super) async fn fetch(
        &mut self,
        me: ReplicaKey,
        fetch: ReplicaFetch,
        wait: Duration,
    ) -> Result<Option<PartitionData>, RequestError> {
        let peer = self.peer(fetch.leader)?;
        let (quorum, configured) = (&self.quorum, self.settings.metadata);
        let now = || quorum.shared.io.now().monotonic;
        let size = self.fetch_size.next(now(), configured.of_all);
        let bytes = FetchBytes {
            of_all: buggify::TINY_METADATA_FETCH.choose(size.bytes, 1),
            ..configured
        };
        let build = |version| quorum.fetch_request(version, me, fetch, bytes, wait);
        let result = peer.call(wait + REPLICA_RESPONSE_TIMEOUT, build).await;
        let got = result.as_ref().map(|(_, response)| bytes_in(response));
        self.fetch_size.on_response(now(), size, got);
        Ok(quorum.read_fetch_response(result?.1))
    }
}

impl<I: Io> Quorum<I> {
    /// Wakes the fetcher, because the metadata log's pending fetch has changed.
    pub(crate) fn on_pending_fetch_changed(&self) {
        self.shared.fetch_changed.send_modify(|_| {});
    }

    /// Records a leader's high watermark. A new leader reports none until it is current.
    pub(crate) fn on_high_watermark(&self, high_watermark: i64) {
        if high_watermark > 0 {
            self.shared
                .first_high_watermark
                .get_or_init(|| high_watermark);
        }
    }

    /// The offset up to which this node must replay to know what was committed when it started.
    pub(crate) fn first_high_watermark(&self) -> i64 {
        let known = self.shared.first_high_watermark.get();
        known.copied().unwrap_or(i64::MAX)
    }

    /// Stops the fetcher, because the storage is closed.
    pub(crate) fn stop_fetching(&self) {
        self.shared.fetch_changed.send_replace(false);
    }

    pub(super) fn fetch_request(
        &self,
        version: i16,
        me: ReplicaKey,
        fetch: ReplicaFetch,
        bytes: FetchBytes,
        wait: Duration,
    ) -> FetchRequest {
        let follower = Follower {
            id: me.id,
            broker_epoch: -1,
            directory_id: me.directory_id,
        };
        let snapshot = self.snapshot().filter(|id| id.end_offset == fetch.offset);
        let entry = PartitionFetch {
            name: metadata_partition(),
            // The log's directory may have no topic id.
            topic_id: Uuid::METADATA_TOPIC,
            fetch,
            log_start: fetch.log_start,
            empty_log_epoch: snapshot.map_or(0, |snapshot| snapshot.epoch),
            awaits_high_watermark: true,
        };
        FetchRequest {
            cluster_id: Some(self.settings().cluster_id.clone()),
            ..fetch_request(version, follower, &[entry], bytes, wait)
        }
    }

    /// Caches the leader's address from a response, and returns the part for the metadata log.
    pub(super) fn read_fetch_response(&self, response: FetchResponse) -> Option<PartitionData> {
        for node in &response.node_endpoints {
            let port = u16::try_from(node.port).unwrap_or(0);
            self.cache_leader_address(node.node_id, &node.host, port);
        }
        let topic = response.responses.into_iter().next()?;
        topic.partitions.into_iter().next()
    }
}

/// Why a fetch must be retried.
pub(super) enum Failure {
    /// The connection failed, or the request timed out.
    NoResponse,
    /// The node is not this cluster's active controller, or cannot serve the fetch now.
    /// It may have named the leader.
    Rejected(Option<LeaderIdAndEpoch>),
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        tracing::debug!(%error, "fetch of the metadata log failed");
        Self::NoResponse
    }
}

/// The records or the snapshot id in a response.
pub(super) fn outcome_of(
    response: Result<Option<PartitionData>, RequestError>,
) -> Result<FetchOutcome, Failure> {
    let data = response?.ok_or(Failure::Rejected(None))?;
    let hint = data.current_leader.clone();
    match classify(data) {
        FetchOutcome::OffsetOutOfRange | FetchOutcome::Retry(_) => {
            Err(Failure::Rejected(Some(hint)))
        }
        outcome => Ok(outcome),
    }
}

/// A fetch and its response, which the local log could not store.
pub(super) type Unstored = Option<(ReplicaFetch, LeaderLog)>;

/// The state of the fetcher's task.
pub(super) struct Fetcher<I: Io> {
    pub(super) connection: LeaderConnection<I>,
    /// Marked as changed with the pending fetch. False once the storage is closed.
    fetch_changed: watch::Receiver<bool>,
    unstored: watch::Sender<Unstored>,
}

impl<I: Io> Fetcher<I> {
    pub(super) fn new(connection: LeaderConnection<I>, unstored: watch::Sender<Unstored>) -> Self {
        Self {
            fetch_changed: connection.quorum.shared.fetch_changed.subscribe(),
            connection,
            unstored,
        }
    }

    /// Runs until the storage is closed.
    pub(super) async fn run(mut self) {
        let (quorum, mut leader) = (self.connection.quorum.clone(), None);
        let backoff_max = self.connection.settings.pause_max.max(REPLICA_RETRY_MIN);
        let mut backoff = Duration::ZERO;
        while *self.fetch_changed.borrow_and_update() {
            let Some(fetch) = quorum.shared.log.pending_fetch() else {
                let _ = self.fetch_changed.changed().await;
                continue;
            };
            let previous = leader.replace((fetch.leader, fetch.epoch));
            if previous != leader {
                backoff = Duration::ZERO;
            }
            if previous.is_some_and(|(id, _)| id != fetch.leader) {
                // Another node has another link.
                self.connection.fetch_size = AdaptiveFetchSize::default();
            }
            let backoff_min = match self.fetch(fetch).await {
                Ok(()) => Duration::ZERO,
                Err(Failure::NoResponse) => REPLICA_RETRY_MIN,
                Err(Failure::Rejected(hint)) => {
                    if let Some((peer, hint)) = self.connection.peer.as_ref().zip(hint) {
                        quorum.on_hint_from(peer, &hint).await;
                    }
                    // An abandoned download says nothing about the leader.
                    match is_replaced(&quorum, fetch) {
                        true => Duration::ZERO,
                        false => REPLICA_ERROR_BACKOFF_MIN,
                    }
                }
            };
            if backoff_min.is_zero() {
                backoff = Duration::ZERO;
                continue;
            }
            quorum.shared.verified.send_replace(None);
            quorum.on_leader_unreachable(fetch.epoch);
            backoff = (backoff * 2).max(backoff_min).min(backoff_max);
            let sleep = quorum.shared.io.sleep(backoff);
            unless_replaced(&quorum, fetch, sleep).await;
        }
    }

    /// Sends one fetch and delivers its response, unless the log replaces the fetch first.
    async fn fetch(&mut self, fetch: ReplicaFetch) -> Result<(), Failure> {
        let quorum = self.connection.quorum.clone();
        let Some(outcome) = unless_replaced(&quorum, fetch, Box::pin(self.request(fetch))).await
        else {
            self.connection.disconnect();
            return Ok(());
        };
        let leader_log = match outcome? {
            FetchOutcome::Log(leader_log) if self.connection.is_compared(fetch.epoch) => leader_log,
            FetchOutcome::Snapshot(end) => {
                let Some(leader_log) = self.fetch_snapshot(fetch, end).await? else {
                    return Ok(());
                };
                leader_log
            }
            _ => return Err(Failure::NoResponse),
        };
        self.connection.partial_snapshot = None;
        if matches!(leader_log.found, Found::Parted(_)) {
            // The log will end with another batch.
            self.connection.compared = None;
        }
        self.deliver(fetch, leader_log);
        if buggify::EARLY_FETCH_TIMEOUT.is_forced() {
            return Err(Failure::NoResponse);
        }
        Ok(())
    }

    /// Downloads and stores a snapshot. `None` if it is no longer needed, or cannot be stored.
    async fn fetch_snapshot(
        &mut self,
        fetch: ReplicaFetch,
        end: LogEnd,
    ) -> Result<Option<LeaderLog>, Failure> {
        let (quorum, connection) = (self.connection.quorum.clone(), &mut self.connection);
        let download = connection.download_snapshot(fetch, end);
        let Some(whole) = unless_replaced(&quorum, fetch, download)
            .await
            .transpose()?
        else {
            connection.disconnect();
            return Ok(None);
        };
        if !connection.is_compared(fetch.epoch) {
            return Err(Failure::NoResponse);
        }
        let stored = connection.store_snapshot(end, whole).await;
        if stored.is_none() {
            quorum.on_leader_response(fetch.epoch, None);
            quorum.on_log_unreadable();
            let pause = quorum
                .shared
                .io
                .sleep(connection.settings.metadata_max_wait());
            unless_replaced(&quorum, fetch, pause).await;
        }
        Ok(stored)
    }

    /// Compares the logs if the connection is new, and then sends `fetch`.
    async fn request(&mut self, fetch: ReplicaFetch) -> Result<FetchOutcome, Failure> {
        let (quorum, epoch) = (self.connection.quorum.clone(), fetch.epoch);
        let peer = self.connection.peer(fetch.leader)?;
        // This connects, if necessary.
        peer.version::<FetchRequest>(i16::MAX).await?;
        if !self.connection.is_compared(epoch) {
            quorum.shared.verified.send_replace(None);
            self.connection.compared = Some((epoch, peer.connections_opened()));
            let verdict = self.connection.verify(&peer, fetch).await;
            let is_same_connection = self.connection.is_compared(epoch);
            let compared = self.connection.compared.take();
            match verdict? {
                _ if !is_same_connection => return Err(Failure::NoResponse),
                Verdict::Continues => self.connection.compared = compared,
                Verdict::DropLastBatch => {
                    let last = quorum.batch_before(fetch.offset).await;
                    let last = last.ok_or(Failure::Rejected(None))?;
                    let found = Found::Parted(EpochEnd {
                        leader_epoch: last.partition_leader_epoch,
                        end_offset: last.base_offset,
                    });
                    self.connection.compared = compared;
                    return Ok(FetchOutcome::Log(LeaderLog {
                        log_start: 0,
                        high_watermark: -1,
                        found,
                    }));
                }
                Verdict::Foreign => {
                    self.connection.partial_snapshot = None;
                    quorum.on_foreign_leader(&peer, epoch, fetch.leader).await;
                    return Err(Failure::Rejected(None));
                }
            }
        }
        let id = Some(fetch.leader);
        quorum
            .shared
            .verified
            .send_replace(Some(Leader { epoch, id }));
        let wait = self.connection.settings.metadata_max_wait();
        outcome_of(
            self.connection
                .fetch(quorum.settings().me, fetch, wait)
                .await,
        )
    }

    fn deliver(&self, fetch: ReplicaFetch, leader_log: LeaderLog) {
        let quorum = &self.connection.quorum;
        let log = &quorum.shared.log;
        let records = match &leader_log.found {
            Found::Records(records) => Some(records),
            _ => None,
        };
        quorum.on_leader_response(fetch.epoch, records.map(|_| leader_log.high_watermark));
        if records.is_some() {
            quorum.on_high_watermark(leader_log.high_watermark);
        }
        if records.is_some_and(|it| it.is_empty()) && leader_log.high_watermark == fetch.offset {
            quorum.check_role();
        }
        // A voter set takes effect as soon as its record is in the log. A stale response does not
        // describe what the log has received since.
        if let Some(records) = records.filter(|records| !records.is_empty())
            && log.pending_fetch() == Some(fetch)
        {
            quorum.on_records_appended(fetch.offset, voters_records(records));
        }
        if log.fault().is_some() {
            self.unstored
                .send_replace(Some((fetch, leader_log.clone())));
        }
        log.on_fetch_response(Uuid::METADATA_TOPIC, fetch, leader_log);
    }
}

fn is_replaced<I: Io>(quorum: &Quorum<I>, fetch: ReplicaFetch) -> bool {
    let pending = quorum.shared.log.pending_fetch();
    pending.is_some_and(|pending| pending != fetch)
}

/// Runs `work`. Returns `None` if the log has another pending fetch, or is closed, before it ends.
pub(super) async fn unless_replaced<I: Io, T>(
    quorum: &Quorum<I>,
    fetch: ReplicaFetch,
    work: impl Future<Output = T>,
) -> Option<T> {
    let mut changed = quorum.shared.fetch_changed.subscribe();
    let replaced = async {
        while *changed.borrow_and_update() && !is_replaced(quorum, fetch) {
            let _ = changed.changed().await;
        }
    };
    match select(pin!(work), pin!(replaced)).await {
        Either::Left((result, _)) => Some(result),
        Either::Right(_) => None,
    }
}
