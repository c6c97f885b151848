//! This broker's registration, fencing and lease. The broker lifecycle's task writes them, and
//! request handlers read them.

use std::sync::{
    Arc, Mutex, MutexGuard,
    atomic::{AtomicU64, Ordering},
};

use ottla_core::{
    broker_lifecycle::{Lifecycle, incarnations::Incarnations},
    controller::SelfRegistration,
    metadata::MetadataImage,
    time::Instant,
};
use ottla_io::lock;
use ottla_wire::Uuid;
use tokio::sync::{Notify, watch};

/// This broker's standing with the controller. A standalone node is always unfenced and leased.
pub struct BrokerStatus {
    /// The registration that this node started with.
    pub(super) registration: SelfRegistration,
    incarnations: Mutex<Incarnations>,
    /// Notified when the broker must register again.
    reregister: Notify,
    unfenced: watch::Sender<bool>,
    /// When the lease expires, on the monotonic clock.
    lease: AtomicU64,
    pub(super) failed: watch::Sender<Option<Arc<str>>>,
}

impl BrokerStatus {
    pub(super) fn new(registration: SelfRegistration, is_standalone: bool) -> Self {
        Self {
            registration,
            incarnations: Mutex::default(),
            reregister: Notify::new(),
            unfenced: watch::channel(is_standalone).0,
            lease: AtomicU64::new(if is_standalone { u64::MAX } else { 0 }),
            failed: watch::channel(None).0,
        }
    }

    /// Whether this broker's lease is valid. An isolated broker is not notified when it loses
    /// leadership, but the controller waits for its session to expire, and the lease expires first.
    /// Controlled shutdown ends the lease early.
    #[must_use]
    pub fn is_leased(&self, now: Instant) -> bool {
        now.0 < self.lease.load(Ordering::Acquire)
    }

    /// Whether the controller has unfenced this broker.
    #[must_use]
    pub fn is_unfenced(&self) -> bool {
        *self.unfenced.borrow()
    }

    /// Completes once the controller has unfenced this broker.
    pub async fn wait_until_unfenced(&self) {
        let _ = self
            .unfenced
            .subscribe()
            .wait_for(|unfenced| *unfenced)
            .await;
    }

    /// Publishes the lease and the fencing state.
    pub(crate) fn publish_lifecycle(&self, lifecycle: &Lifecycle) {
        let (expiry, unfenced) = (lifecycle.lease_expiry(), lifecycle.is_unfenced());
        self.lease.store(expiry.0, Ordering::Release);
        self.unfenced
            .send_if_modified(|now| std::mem::replace(now, unfenced) != unfenced);
    }

    /// Makes `incarnation` the current incarnation id, and returns the registration to send.
    pub(crate) fn registration(&self, incarnation: Uuid) -> SelfRegistration {
        self.incarnations().begin(incarnation);
        SelfRegistration {
            incarnation,
            ..self.registration.clone()
        }
    }

    /// Whether the image contains the registration of the current incarnation.
    pub(crate) fn is_registered(&self, image: &MetadataImage) -> bool {
        let broker = image.broker(self.registration.broker_id);
        broker.is_some_and(|broker| self.incarnations().is_current(broker.incarnation))
    }

    /// Whether the image has this broker unfenced, so that Metadata responses list it. The
    /// controller's heartbeat response can say so before the record arrives.
    pub(crate) fn is_visible(&self, image: &MetadataImage) -> bool {
        let broker = image.broker(self.registration.broker_id);
        self.is_registered(image) && broker.is_some_and(|it| !it.fenced)
    }

    /// Whether another process has registered with this broker's id. The image must have contained
    /// a registration of this process before.
    pub(crate) fn is_displaced(&self, image: &MetadataImage) -> bool {
        let broker = image.broker(self.registration.broker_id);
        broker.is_some_and(|it| self.incarnations().is_displaced_by(it.incarnation))
    }

    /// Makes this broker register again, because it cannot use some replicated partitions. It leads
    /// no partition until then.
    pub(crate) fn request_reregistration(&self) {
        self.reregister.notify_one();
    }

    /// Completes after a call to [`BrokerStatus::request_reregistration`].
    pub(crate) async fn reregistration_requested(&self) {
        self.reregister.notified().await;
    }

    /// Like [`Self::fail`], for a metadata listener, which must not keep the metadata alive.
    pub(crate) fn failure_sender(&self) -> watch::Sender<Option<Arc<str>>> {
        self.failed.clone()
    }

    /// Reports a fatal error, which stops the node.
    pub(crate) fn fail(&self, why: String) {
        self.failed.send_replace(Some(why.into()));
    }

    /// Becomes `Some(cause)` when the metadata log is unwritable or the controller keeps rejecting
    /// this broker. The node must then stop, and recovers on restart.
    #[must_use]
    pub fn failed(&self) -> watch::Receiver<Option<Arc<str>>> {
        self.failed.subscribe()
    }

    fn incarnations(&self) -> MutexGuard<'_, Incarnations> {
        lock(&self.incarnations)
    }
}
