//! The metadata state of a node in a multi-node cluster: quorum, registration, fencing and lease.

use std::sync::{
    Mutex, PoisonError, RwLockReadGuard,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

use ottla_core::{
    broker_lifecycle::Lifecycle,
    config::Value,
    controller::{Request, RequestError, Response, SelfRegistration},
    metadata::{BrokerRegistration, MetadataImage},
    quorum::{VoterChange, voter_changes::Ack},
    time::{Duration, Instant},
};
use ottla_io::Io;
use ottla_wire::{ErrorCode, Uuid};
use tokio::sync::{Notify, watch};

use super::{
    Metadata, Shared,
    probe::{Probes, probe_for_exits},
    suspected_brokers::SuspectedBrokers,
};
use crate::{context::RequestContext, quorum::Quorum};

/// State that a standalone node does not have.
pub(super) struct Cluster<I: Io> {
    pub(super) quorum: Quorum<I>,
    /// The incarnation id of the current registration attempt; zero before the first.
    incarnation: Mutex<Uuid>,
    /// Whether metadata changes are applied to the local partitions.
    is_live: AtomicBool,
    /// Notified when the broker must register again.
    reregister: Notify,
    /// Whether the controller has unfenced this broker.
    unfenced: watch::Sender<bool>,
    /// When the lease expires, on the monotonic clock; see [`Metadata::is_leased`].
    lease: AtomicU64,
    suspected: SuspectedBrokers,
    pub(super) probes: Probes,
}

impl<I: Io> Cluster<I> {
    pub(super) fn new(quorum: Quorum<I>) -> Self {
        Self {
            quorum,
            incarnation: Mutex::new(Uuid::ZERO),
            is_live: AtomicBool::new(false),
            reregister: Notify::new(),
            unfenced: watch::channel(false).0,
            lease: AtomicU64::new(0),
            suspected: SuspectedBrokers::default(),
            probes: Probes::default(),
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

    /// Whether the image contains the registration of this broker incarnation.
    pub(super) fn is_registered(&self) -> bool {
        let image = self.image();
        let broker = image.broker(self.settings.node_id);
        let cluster = self.cluster.as_ref();
        cluster.is_some_and(|cluster| {
            broker.is_some_and(|broker| broker.incarnation == cluster.incarnation())
        })
    }

    pub(super) fn go_live(&self) {
        if let Some(cluster) = &self.cluster {
            cluster.is_live.store(true, Ordering::Release);
        }
    }

    /// Whether metadata changes are applied to the local partitions.
    pub(super) fn is_live(&self) -> bool {
        let cluster = self.cluster.as_ref();
        cluster.is_none_or(|cluster| cluster.is_live.load(Ordering::Acquire))
    }
}

impl<I: Io> Metadata<I> {
    /// The metadata quorum; `None` on a standalone node.
    #[must_use]
    pub fn quorum(&self) -> Option<&Quorum<I>> {
        self.shared.quorum()
    }

    /// Like [`Metadata::submit`], for a request from the network. A request on a controller
    /// listener is never forwarded.
    pub async fn submit_for(
        &self,
        context: &RequestContext,
        request: Request,
    ) -> Result<Response, RequestError> {
        match context.connection.is_for_controllers {
            true => self.submit_local(request).await,
            false => self.submit(request).await,
        }
    }

    /// Changes the voter set, if this node is the leader. Completes at the point that `ack`
    /// selects.
    pub(crate) async fn change_voters(
        &self,
        change: VoterChange,
        ack: Ack,
    ) -> Result<(), RequestError> {
        let quorum = self.quorum().ok_or(STANDALONE)?;
        quorum.change_voters(change, ack).await
    }

    /// This broker's epoch; -1 until the image contains its registration.
    #[must_use]
    pub fn broker_epoch(&self) -> i64 {
        let image = self.image();
        image
            .broker(self.node_id())
            .map_or(-1, |broker| broker.epoch)
    }

    /// Completes when the active controller changes or the connection to it closes.
    pub(crate) async fn controller_moved(&self) {
        match self.quorum() {
            Some(quorum) => quorum.leader_moved().await,
            None => std::future::pending().await,
        }
    }

    /// Whether metadata changes are applied to the local partitions. Until then, the broker would
    /// serve partitions that are not open yet.
    pub(crate) fn is_live(&self) -> bool {
        self.shared.is_live()
    }

    /// Makes this broker register again, because it cannot use some replicated partitions. It leads
    /// no partition until then.
    pub(crate) fn request_reregistration(&self) {
        if let Some(cluster) = &self.shared.cluster {
            cluster.reregister.notify_one();
        }
    }

    /// Completes after a call to [`Metadata::request_reregistration`].
    pub(crate) async fn reregistration_requested(&self) {
        match &self.shared.cluster {
            Some(cluster) => cluster.reregister.notified().await,
            None => std::future::pending().await,
        }
    }

    /// Reports a fatal error, which stops the node.
    pub(crate) fn fail(&self, why: String) {
        self.shared.failed.send_replace(Some(why.into()));
    }

    /// Makes `incarnation` the current incarnation id, and returns the registration to send.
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

    /// This broker's cordoned log directories; `None` until the metadata version supports them.
    pub(crate) fn cordoned_log_dirs(&self) -> Option<Vec<Uuid>> {
        let is_known = self.image().supports_cordoned_directories();
        is_known.then(|| self.shared.registration.cordoned_log_dirs.clone())
    }

    /// Publishes the state that [`Metadata::is_leased`] and [`Metadata::is_unfenced`] return.
    pub(crate) fn publish_lifecycle(&self, lifecycle: &Lifecycle) {
        if let Some(cluster) = &self.shared.cluster {
            let (expiry, unfenced) = (lifecycle.lease_expiry(), lifecycle.is_unfenced());
            cluster.lease.store(expiry.0, Ordering::Release);
            cluster
                .unfenced
                .send_if_modified(|now| std::mem::replace(now, unfenced) != unfenced);
        }
    }

    /// Whether the controller has unfenced this broker. Always true on a standalone node.
    #[must_use]
    pub fn is_unfenced(&self) -> bool {
        let cluster = self.shared.cluster.as_ref();
        cluster.is_none_or(|cluster| *cluster.unfenced.borrow())
    }

    /// Completes once the controller has unfenced this broker; immediately on a standalone node.
    pub async fn wait_until_unfenced(&self) {
        if let Some(cluster) = &self.shared.cluster {
            let mut unfenced = cluster.unfenced.subscribe();
            let _ = unfenced.wait_for(|unfenced| *unfenced).await;
        }
    }

    /// How long the controller waits for a heartbeat before it fences a broker.
    pub(crate) fn session_timeout(&self) -> Duration {
        match self.broker_value("broker.session.timeout.ms") {
            Some(Value::Integer(ms)) => Duration::from_millis(ms.max(0).cast_unsigned()),
            _ => Duration::ZERO,
        }
    }

    /// Whether this broker's lease is valid. An isolated broker is not notified when it loses
    /// leadership, but the controller waits for its session to expire, and the lease expires first.
    /// Controlled shutdown ends the lease early.
    #[must_use]
    pub fn is_leased(&self, now: Instant) -> bool {
        let cluster = self.shared.cluster.as_ref();
        cluster.is_none_or(|cluster| now.0 < cluster.lease.load(Ordering::Acquire))
    }

    /// Marks a partition leader as suspected: it closed the fetch connection or did not respond.
    pub(crate) fn suspect_broker(&self, now: Instant, broker_id: i32) {
        let epoch = self.image().broker(broker_id).map(|broker| broker.epoch);
        if let (Some(cluster), Some(epoch)) = (&self.shared.cluster, epoch) {
            cluster.suspected.insert(now, broker_id, epoch);
        }
    }

    /// Whether a broker recently failed to respond. If it is dead, its leaderships are about to
    /// move.
    pub(crate) fn is_suspected(&self, now: Instant, broker: &BrokerRegistration) -> bool {
        let cluster = self.shared.cluster.as_ref();
        cluster.is_some_and(|cluster| cluster.suspected.contains(now, broker.id, broker.epoch))
    }

    /// On the active controller, probes a broker whose connection has closed.
    pub(crate) fn on_broker_disconnected(&self, io: &I, broker_id: i32) {
        probe_for_exits(io, &self.shared, Some(broker_id));
    }
}

const STANDALONE: RequestError = RequestError {
    code: ErrorCode::UnsupportedVersion,
    message: "No other node can reach this controller. Give it a listener (controller.listener.names), and start it again.",
};
