//! The committed metadata that this node has applied. Only the controller's driver changes it.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
    time::Duration,
};

use ottla_core::{
    config::{Layers, Value},
    limits::METADATA_DELTAS_WAITING_MAX,
    metadata::{ConfigResource, MetadataDelta, MetadataImage},
};
use ottla_io::lock;
use ottla_wire::Str;
use ottla_wire::messages::create_topics_request::CreatableTopic;
use tokio::sync::{broadcast, watch};

use super::{MetadataSettings, credentials::LoggedCredentials};

/// A committed metadata change that this node has applied.
#[derive(Clone, Debug)]
pub struct Published {
    /// The offset of the change's last record.
    pub offset: i64,
    /// The changed entities. Their current state is in the image.
    pub delta: MetadataDelta,
}

fn has_quotas(image: &MetadataImage) -> bool {
    image.client_quotas().next().is_some()
}

type MetadataListener = Box<dyn Fn(&MetadataImage, &MetadataDelta) + Send + Sync>;

/// The metadata image, the configuration that follows from it, and notifications of its changes.
pub struct MetadataCache {
    settings: Arc<MetadataSettings>,
    cluster_id: Str,
    pub(super) image: RwLock<MetadataImage>,
    applied: AtomicI64,
    advanced: watch::Sender<()>,
    /// Kept on a secured node until the image has the same records.
    logged_credentials: Mutex<Option<LoggedCredentials>>,
    reconciled: AtomicI64,
    is_live: AtomicBool,
    has_skipped_records: AtomicBool,
    has_quotas: AtomicBool,
    listeners: Mutex<Vec<MetadataListener>>,
    published: broadcast::Sender<Arc<Published>>,
}

impl MetadataCache {
    /// `image` contains the records up to and including the offset `applied`.
    pub(super) fn new(
        settings: Arc<MetadataSettings>,
        cluster_id: Str,
        image: MetadataImage,
        applied: i64,
    ) -> Self {
        Self {
            settings,
            cluster_id,
            has_quotas: AtomicBool::new(has_quotas(&image)),
            image: RwLock::new(image),
            applied: AtomicI64::new(applied),
            advanced: watch::channel(()).0,
            logged_credentials: Mutex::default(),
            reconciled: AtomicI64::new(applied),
            has_skipped_records: AtomicBool::new(false),
            is_live: AtomicBool::new(false),
            listeners: Mutex::default(),
            published: broadcast::channel(METADATA_DELTAS_WAITING_MAX).0,
        }
    }

    /// The image of the committed metadata. Do not hold the guard while waiting: it blocks
    /// publication.
    pub fn image(&self) -> RwLockReadGuard<'_, MetadataImage> {
        self.image.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// The offset of the last record that is in the image.
    #[must_use]
    pub fn applied_offset(&self) -> i64 {
        self.applied.load(Ordering::Acquire)
    }

    /// The settings that were passed to [`Metadata::start`](super::Metadata::start).
    #[must_use]
    pub fn settings(&self) -> &MetadataSettings {
        &self.settings
    }

    /// `node.id`.
    #[must_use]
    pub fn node_id(&self) -> i32 {
        self.settings.node_id
    }

    /// The cluster id from `meta.properties`.
    #[must_use]
    pub fn cluster_id(&self) -> &Str {
        &self.cluster_id
    }

    /// This broker's epoch; -1 until the image contains its registration.
    #[must_use]
    pub fn broker_epoch(&self) -> i64 {
        let image = self.image();
        image
            .broker(self.node_id())
            .map_or(-1, |broker| broker.epoch)
    }

    /// Calls `read` with the image and this broker's configuration layers, including the dynamic
    /// ones.
    pub fn with_broker_layers<T>(&self, read: impl FnOnce(&MetadataImage, &Layers<'_>) -> T) -> T {
        let image = self.image();
        let layers = Layers {
            broker: image.configs(&ConfigResource::broker(self.settings.node_id)),
            cluster: image.configs(&ConfigResource::broker_default()),
            file: &self.settings.file,
        };
        read(&image, &layers)
    }

    /// The effective value of a broker key, including dynamic changes.
    #[must_use]
    pub fn broker_value(&self, name: &str) -> Option<Value> {
        self.with_broker_layers(|_, layers| layers.broker_value(name))
    }

    /// The value of an integer broker key, unless it is only the key's default.
    pub(crate) fn configured_number(&self, name: &str) -> Option<i64> {
        self.with_broker_layers(|_, layers| match layers.broker_value(name) {
            Some(Value::Integer(number)) if layers.is_set(name) => Some(number),
            _ => None,
        })
    }

    /// Replaces -1, which selects the controller's default, where this broker configures its own.
    /// Dedicated controllers often lack these keys, and the default is one replica.
    pub(crate) fn apply_topic_defaults(&self, topics: &mut [CreatableTopic]) {
        let number = |key| self.configured_number(key);
        let partitions = number("num.partitions").and_then(|it| i32::try_from(it).ok());
        // A larger factor must be rejected, and not replaced by the default.
        let factor =
            number("default.replication.factor").map(|it| it.try_into().unwrap_or(i16::MAX));
        for topic in topics {
            if topic.num_partitions == -1 {
                topic.num_partitions = partitions.unwrap_or(-1);
            }
            if topic.replication_factor == -1 {
                topic.replication_factor = factor.unwrap_or(-1);
            }
        }
    }

    /// Whether the effective value of a boolean broker key is true.
    #[must_use]
    pub fn broker_flag(&self, name: &str) -> bool {
        self.broker_value(name) == Some(Value::Boolean(true))
    }

    /// The effective value of a topic key, including broker defaults.
    #[must_use]
    pub fn topic_value(&self, topic: &str, name: &str) -> Option<Value> {
        self.with_broker_layers(|image, layers| {
            layers.topic_value(name, image.topic_configs(topic))
        })
    }

    /// How long the controller waits for a heartbeat before it fences a broker.
    pub(crate) fn session_timeout(&self) -> Duration {
        match self.broker_value("broker.session.timeout.ms") {
            Some(Value::Integer(ms)) => Duration::from_millis(ms.max(0).cast_unsigned()),
            _ => Duration::ZERO,
        }
    }

    /// Registers a listener for metadata changes. It is called after each change is applied to the
    /// local partitions and before the response is sent. Its first call covers the whole image. It
    /// must not block or lock the image.
    pub fn add_listener(
        &self,
        listener: impl Fn(&MetadataImage, &MetadataDelta) + Send + Sync + 'static,
    ) {
        let mut listeners = self.listeners();
        if self.is_live() {
            let image = self.image();
            let mut all = MetadataDelta::default();
            all.mark_all(&image);
            listener(&image, &all);
        }
        listeners.push(Box::new(listener));
    }

    /// Subscribes to future changes, each sent after this node has applied it. A receiver that gets
    /// a lag error must read the image instead.
    #[must_use]
    pub fn subscribe(&self) -> broadcast::Receiver<Arc<Published>> {
        self.published.subscribe()
    }

    /// Whether metadata changes are applied to the local partitions. Until then, the broker would
    /// serve partitions that are not open yet.
    pub(crate) fn is_live(&self) -> bool {
        self.is_live.load(Ordering::Acquire)
    }

    /// Whether a snapshot has replaced the image while the broker was serving.
    #[doc(hidden)]
    pub fn has_skipped_records(&self) -> bool {
        self.has_skipped_records.load(Ordering::Relaxed)
    }

    pub(super) fn on_snapshot_loaded(&self) {
        self.has_skipped_records
            .store(self.is_live(), Ordering::Relaxed);
    }

    pub(super) fn set_live(&self) {
        self.is_live.store(true, Ordering::Release);
    }

    /// The offset of the last record that the local partitions have acted on.
    pub(crate) fn reconciled_offset(&self) -> i64 {
        self.reconciled.load(Ordering::Acquire)
    }

    pub(super) fn on_reconciled(&self) {
        self.reconciled
            .store(self.applied_offset(), Ordering::Release);
    }

    pub(super) fn set_applied_offset(&self, offset: i64) {
        self.has_quotas
            .store(has_quotas(&self.image()), Ordering::Relaxed);
        self.applied.store(offset, Ordering::Release);
        self.logged_credentials().take_if(|it| it.end <= offset + 1);
        self.advanced.send_replace(());
    }

    /// Changes with the image, also during start-up and on a node without the broker role.
    pub(crate) fn watch_image(&self) -> watch::Receiver<()> {
        self.advanced.subscribe()
    }

    pub(super) fn logged_credentials(&self) -> MutexGuard<'_, Option<LoggedCredentials>> {
        lock(&self.logged_credentials)
    }

    /// Whether the cluster has any client quota. Without one, requests skip all measuring.
    pub(crate) fn has_quotas(&self) -> bool {
        self.has_quotas.load(Ordering::Relaxed)
    }

    pub(super) fn notify_listeners(&self, delta: &MetadataDelta) {
        let listeners = self.listeners();
        let image = self.image();
        for listener in &*listeners {
            listener(&image, delta);
        }
    }

    pub(super) fn notify_subscribers(&self, change: Published) {
        // There may be no subscriber.
        let _ = self.published.send(Arc::new(change));
    }

    fn listeners(&self) -> MutexGuard<'_, Vec<MetadataListener>> {
        lock(&self.listeners)
    }
}
