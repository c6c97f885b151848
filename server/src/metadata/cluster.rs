//! What the metadata of a node knows of the others in its cluster.

use std::sync::{
    Mutex, PoisonError, RwLockReadGuard,
    atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering},
};

use bytes::Bytes;
use ottla_core::{
    config::Value,
    controller::{AnswerError, Request, Response, SelfRegistration},
    metadata::{BrokerRegistration, MetadataImage},
    quorum::{LogEnd, ReplicaKey},
    time::{Duration, Instant},
};
use ottla_io::Io;
use ottla_wire::Uuid;
use tokio::sync::{Notify, watch};

use super::{
    Metadata, Shared,
    missed::Missed,
    probe::{Probes, look_for_the_dead},
};
use crate::{context::RequestContext, quorum::Quorum};

/// What only a node has that lives with others.
pub(super) struct Cluster<I: Io> {
    pub(super) quorum: Quorum<I>,
    /// Tells this run of the broker from others, once it has begun to register.
    incarnation: Mutex<Uuid>,
    /// Its partitions follow the metadata.
    is_live: AtomicBool,
    /// It has to register anew.
    rejoin: Notify,
    /// The controller has let it in.
    admitted: watch::Sender<bool>,
    /// Until when the controller has no other broker lead what this one leads: see [`Metadata::is_leased`].
    lease: AtomicU64,
    missed: Missed,
    pub(super) probes: Probes,
    unwritten: watch::Sender<Unwritten>,
    /// The epoch of the last record that this node has replayed.
    replayed_epoch: AtomicI32,
}

/// What the leader's metadata log has behind this node's, which has no room or cannot be written.
#[derive(Clone, Debug, Default)]
pub(crate) struct Unwritten {
    /// The offset that was asked for.
    pub(crate) from: i64,
    /// Whole batches from there on.
    pub(crate) records: Bytes,
    /// What lies before this offset is settled.
    pub(crate) high_watermark: i64,
}

impl<I: Io> Cluster<I> {
    pub(super) fn new(quorum: Quorum<I>, unwritten: watch::Sender<Unwritten>) -> Self {
        Self {
            quorum,
            incarnation: Mutex::new(Uuid::ZERO),
            is_live: AtomicBool::new(false),
            rejoin: Notify::new(),
            admitted: watch::channel(false).0,
            lease: AtomicU64::new(0),
            missed: Missed::default(),
            probes: Probes::default(),
            unwritten,
            replayed_epoch: AtomicI32::new(0),
        }
    }

    fn incarnation(&self) -> Uuid {
        *self
            .incarnation
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl<I: Io> Shared<I> {
    pub(super) fn quorum(&self) -> Option<&Quorum<I>> {
        self.cluster.as_ref().map(|cluster| &cluster.quorum)
    }

    pub(super) fn image(&self) -> RwLockReadGuard<'_, MetadataImage> {
        self.image.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the image holds what this run of the broker has registered.
    pub(super) fn is_registered(&self) -> bool {
        let image = self.image();
        let broker = image.broker(self.settings.node_id);
        let cluster = self.cluster.as_ref();
        cluster.is_some_and(|cluster| {
            broker.is_some_and(|broker| broker.incarnation == cluster.incarnation())
        })
    }

    /// This node has replayed a record of this epoch.
    pub(super) fn replayed(&self, epoch: i32) {
        if let Some(cluster) = &self.cluster {
            cluster.replayed_epoch.store(epoch, Ordering::Release);
        }
    }

    pub(super) fn go_live(&self) {
        if let Some(cluster) = &self.cluster {
            cluster.is_live.store(true, Ordering::Release);
        }
    }

    /// Whether this node's partitions follow the metadata.
    pub(super) fn is_live(&self) -> bool {
        let cluster = self.cluster.as_ref();
        cluster.is_none_or(|cluster| cluster.is_live.load(Ordering::Acquire))
    }
}

impl<I: Io> Metadata<I> {
    /// This node's part in the quorum; none where it is all of it.
    #[must_use]
    pub fn quorum(&self) -> Option<&Quorum<I>> {
        self.shared.quorum()
    }

    /// As [`Metadata::submit`], for a request that came over a connection. Who asks a controller means this one.
    pub async fn submit_for(
        &self,
        context: &RequestContext,
        request: Request,
    ) -> Result<Response, AnswerError> {
        match context.connection.is_for_controllers {
            true => self.decide(request).await,
            false => self.submit(request).await,
        }
    }

    /// This node's replica of the metadata log.
    pub(crate) fn replica_key(&self) -> ReplicaKey {
        match self.quorum() {
            Some(quorum) => quorum.settings().me,
            None => ReplicaKey {
                id: self.node_id(),
                directory_id: self.directory_id(),
            },
        }
    }

    /// The epoch of this broker's registration; -1 before the metadata has it.
    #[must_use]
    pub fn broker_epoch(&self) -> i64 {
        let image = self.image();
        image
            .broker(self.node_id())
            .map_or(-1, |broker| broker.epoch)
    }

    /// Where a controller is reached.
    pub(crate) fn controller_address(&self, id: i32) -> Option<(String, u16)> {
        self.quorum()?.address_of(id)
    }

    /// The leader of the quorum has answered this node's fetch. So much of its log is settled, if it has said that.
    pub(crate) fn controller_answered(&self, epoch: i32, settled: Option<i64>) {
        if let Some(quorum) = self.quorum() {
            quorum.leader_answered(epoch, settled);
        }
    }

    /// The leader of the quorum has records that this node cannot write down: it goes by them all the same. It would answer
    /// for topics that are deleted, and could not make room by deleting them.
    pub(crate) fn told_unwritten(&self, unwritten: Unwritten) {
        if let Some(cluster) = &self.shared.cluster {
            cluster.unwritten.send_replace(unwritten);
        }
    }

    /// Where the metadata that this node goes by ends: behind its log, if that cannot be written.
    pub(crate) fn replayed_end(&self) -> LogEnd {
        let cluster = self.shared.cluster.as_ref();
        let epoch = cluster.map(|cluster| cluster.replayed_epoch.load(Ordering::Acquire));
        LogEnd {
            epoch: epoch.unwrap_or_default(),
            offset: self.applied_offset() + 1,
        }
    }

    /// The leader of the quorum does not answer.
    pub(crate) fn controller_lost(&self, epoch: i32) {
        if let Some(quorum) = self.quorum() {
            quorum.leader_lost(epoch);
        }
    }

    /// Completes when another controller leads, or the connection to the one that does has ended.
    pub(crate) async fn controller_moved(&self) {
        match self.quorum() {
            Some(quorum) => quorum.leader_moved().await,
            None => std::future::pending().await,
        }
    }

    /// Some node has said who leads the quorum.
    pub(crate) fn heard_of_controller(&self, epoch: i32, leader: Option<i32>) {
        if let Some(quorum) = self.quorum() {
            quorum.heard_of(epoch, leader);
        }
    }

    /// Whether this node's partitions follow the metadata: before, it would answer for what is not open yet.
    pub(crate) fn is_live(&self) -> bool {
        self.shared.is_live()
    }

    /// Has this broker register anew: it cannot use replicas that others have, and leads nothing before that.
    pub(crate) fn rejoin(&self) {
        if let Some(cluster) = &self.shared.cluster {
            cluster.rejoin.notify_one();
        }
    }

    /// Completes when [`Metadata::rejoin`] was called.
    pub(crate) async fn is_to_rejoin(&self) {
        match &self.shared.cluster {
            Some(cluster) => cluster.rejoin.notified().await,
            None => std::future::pending().await,
        }
    }

    /// This node cannot go on, and is to end.
    pub(crate) fn fail(&self, why: String) {
        self.shared.failed.send_replace(Some(why.into()));
    }

    /// What this run of the broker registers, or with a new `incarnation` the next.
    pub(crate) fn registration(&self, incarnation: Uuid) -> SelfRegistration {
        if let Some(cluster) = &self.shared.cluster {
            *cluster
                .incarnation
                .lock()
                .unwrap_or_else(PoisonError::into_inner) = incarnation;
        }
        SelfRegistration {
            incarnation,
            ..self.shared.registration.clone()
        }
    }

    /// Which of this broker's log directories get no new replicas, as soon as all controllers understand that.
    pub(crate) fn cordoned_log_dirs(&self) -> Option<Vec<Uuid>> {
        let is_known = self.image().knows_cordoned_directories();
        is_known.then(|| self.shared.registration.cordoned_log_dirs.clone())
    }

    /// Says whether the controller lets this broker serve.
    pub(crate) fn admit(&self, admitted: bool) {
        if let Some(cluster) = &self.shared.cluster {
            cluster
                .admitted
                .send_if_modified(|now| std::mem::replace(now, admitted) != admitted);
        }
    }

    /// Whether the controller lets this broker serve.
    #[must_use]
    pub fn is_admitted(&self) -> bool {
        let cluster = self.shared.cluster.as_ref();
        cluster.is_none_or(|cluster| *cluster.admitted.borrow())
    }

    /// Completes once the controller has let this broker serve: at once where it is alone.
    pub async fn admitted(&self) {
        if let Some(cluster) = &self.shared.cluster {
            let mut admitted = cluster.admitted.subscribe();
            let _ = admitted.wait_for(|admitted| *admitted).await;
        }
    }

    /// How long the controller waits for a heartbeat before it has others lead.
    pub(crate) fn session_timeout(&self) -> Duration {
        match self.broker_value("broker.session.timeout.ms") {
            Some(Value::Integer(ms)) => Duration::from_millis(ms.max(0).cast_unsigned()),
            _ => Duration::ZERO,
        }
    }

    /// The controller has answered a heartbeat that was sent at `sent`.
    pub(crate) fn heartbeat_answered(&self, sent: Instant) {
        let Some(cluster) = &self.shared.cluster else {
            return;
        };
        let session = self.session_timeout();
        // A controller that another one has replaced answers until it has noticed.
        let unnoticed = cluster.quorum.settings().timing.fetch * 3 / 2;
        let lease = session.saturating_sub(unnoticed).max(session / 2);
        cluster.lease.store(sent.after(lease).0, Ordering::Release);
    }

    /// The controller may have others lead at any time from now on: this broker asks for that, or is registered no more.
    pub(crate) fn end_lease(&self) {
        if let Some(cluster) = &self.shared.cluster {
            cluster.lease.store(0, Ordering::Release);
        }
    }

    /// Whether the controller has nobody take this broker's place yet. A broker that cannot be reached does not hear that it has
    /// been replaced; but unless it asks to go, that is only when its session has ended, and it knows when that may be.
    #[must_use]
    pub fn is_leased(&self, now: Instant) -> bool {
        let cluster = self.shared.cluster.as_ref();
        cluster.is_none_or(|cluster| now.0 < cluster.lease.load(Ordering::Acquire))
    }

    /// A broker that this one follows has ended its connection, or does not answer.
    pub(crate) fn leader_missed(&self, now: Instant, broker_id: i32) {
        let epoch = self.image().broker(broker_id).map(|broker| broker.epoch);
        if let (Some(cluster), Some(epoch)) = (&self.shared.cluster, epoch) {
            cluster.missed.note(now, broker_id, epoch);
        }
    }

    /// Whether a broker did not answer this one a moment ago, and is about to lose what it leads if it is gone.
    pub(crate) fn is_missed(&self, now: Instant, broker: &BrokerRegistration) -> bool {
        let cluster = self.shared.cluster.as_ref();
        cluster.is_some_and(|cluster| cluster.missed.has(now, broker.id, broker.epoch))
    }

    /// Has the controller, if that is this node, look whether a broker is gone whose connection ended.
    pub(crate) fn broker_lost(&self, io: &I, broker_id: i32) {
        look_for_the_dead(io, &self.shared, Some(broker_id));
    }
}
