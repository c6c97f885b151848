//! Cluster metadata: the driver of [`ottla_core::controller`], and the image that the rest of the
//! server reads.
//!
//! On a standalone node, [`Metadata::start`] formats an empty directory, and loads the latest
//! snapshot and the log of `__cluster_metadata-0`. It then persists a new leader epoch in
//! `quorum-state`, writes the records that Kafka's controller writes on activation, and opens the
//! local partitions.
//!
//! From then on one task handles requests in order and appends the controller's records. Once they
//! are durable, it replays them into the published image, applies them to the partitions, and
//! responds. So after [`Metadata::submit`] returns, the client's next request sees the change in
//! both the image and storage. In a multi-node cluster the quorum leader handles requests, and
//! every node replays committed records (see `member`).
//!
//! All files are in Kafka's formats, so Kafka and Ottla can each start on the other's directory.

mod clock;
mod cluster;
pub(crate) mod config_warnings;
mod controller_registration;
mod driver;
mod effects;
mod format;
mod forward;
mod join;
mod load;
mod member;
mod partition_config;
mod probe;
mod publish;
mod settings;
mod start;
mod suspected_brokers;

#[cfg(test)]
mod tests;

use std::sync::{
    Arc, PoisonError, RwLock, RwLockReadGuard,
    atomic::{AtomicI64, Ordering},
};

use ottla_core::{
    config::{Layers, Value},
    controller::{ProducerIdBlock, Request, RequestError, Response, SelfRegistration},
    metadata::{ConfigResource, Endpoint, MetadataDelta, MetadataImage, features::KRAFT},
};
use ottla_io::Io;
use ottla_wire::{ErrorCode, Str, Uuid, raft::VotersRecord};
use tokio::sync::{Mutex, broadcast, mpsc, oneshot, watch};

#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::metadata::*;
pub use format::{
    BOOTSTRAP, BootstrapSettings, FormatSettings, InitialVoters, bootstrap_records,
    format_if_needed,
};
pub use load::LoadError;
pub use settings::{ClusterSettings, MetadataSettings};
pub use start::StartError;
pub(crate) use start::format_directory;

use self::cluster::Cluster;
use crate::storage::PartitionHandle;

/// A committed metadata change that this node has applied.
#[derive(Clone, Debug)]
pub struct Published {
    /// The offset of the change's last record.
    pub offset: i64,
    /// The changed entities. Their current state is in the image.
    pub delta: MetadataDelta,
}

type MetadataListener = Box<dyn Fn(&MetadataImage, &MetadataDelta) + Send + Sync>;

/// An event in the metadata task's queue.
enum ControllerEvent {
    /// A controller request and the channel for its response.
    Request(Request, oneshot::Sender<Result<Response, RequestError>>),
    /// A broker's connection closed. The flag is true if its process is known to have exited.
    BrokerLost(i32, bool),
}

impl ControllerEvent {
    /// Responds with NOT_CONTROLLER.
    fn reject(self) {
        let error = RequestError::not_controller();
        // The requester may be gone.
        match self {
            Self::Request(_, sender) => drop(sender.send(Err(error))),
            Self::BrokerLost(..) => {}
        }
    }
}

/// A handle to the cluster metadata. Clones share the state.
pub struct Metadata<I: Io> {
    shared: Arc<Shared<I>>,
}

impl<I: Io> Clone for Metadata<I> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
        }
    }
}

struct Shared<I: Io> {
    settings: Arc<MetadataSettings>,
    cluster_id: Str,
    directory_id: Uuid,
    epoch: i32,
    /// The voter set of a standalone node with a dynamic quorum.
    voters: Option<Arc<VotersRecord>>,
    registration: SelfRegistration,
    log: PartitionHandle<I>,
    image: RwLock<MetadataImage>,
    applied: AtomicI64,
    requests: mpsc::Sender<ControllerEvent>,
    listeners: std::sync::Mutex<Vec<MetadataListener>>,
    published: broadcast::Sender<Arc<Published>>,
    failed: watch::Sender<Option<Arc<str>>>,
    producer_ids: Mutex<ProducerIdBlock>,
    /// `None` on a standalone node.
    cluster: Option<Cluster<I>>,
}

impl<I: Io> Shared<I> {
    fn listeners(&self) -> std::sync::MutexGuard<'_, Vec<MetadataListener>> {
        self.listeners
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// The voter set of a dynamic quorum when the log ends at `log_end`.
    fn voters_at(&self, log_end: i64) -> Option<Arc<VotersRecord>> {
        match self.quorum() {
            Some(quorum) => quorum.voters_at(log_end).record().cloned(),
            None => self.voters.clone(),
        }
    }

    fn notify_listeners(&self, delta: &MetadataDelta) {
        let listeners = self.listeners();
        let image = self.image.read().unwrap_or_else(PoisonError::into_inner);
        for listener in &*listeners {
            listener(&image, delta);
        }
    }
}

impl<I: Io> Metadata<I> {
    /// The image of the committed metadata. Do not hold the guard while waiting: it blocks
    /// publication.
    pub fn image(&self) -> RwLockReadGuard<'_, MetadataImage> {
        self.shared
            .image
            .read()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a request to the active controller, locally or on another node. Returns after the
    /// change is durable. If the controller is local, this node has also applied the change.
    pub async fn submit(&self, request: Request) -> Result<Response, RequestError> {
        match self.quorum() {
            Some(quorum) if !quorum.is_leader() => {
                forward::to_controller(quorum, self.broker_epoch(), request).await
            }
            _ => self.submit_local(request).await,
        }
    }

    /// Sends a request to the local controller, without forwarding.
    pub(crate) async fn submit_local(&self, request: Request) -> Result<Response, RequestError> {
        let (sender, response) = oneshot::channel();
        let event = ControllerEvent::Request(request, sender);
        let sent = self.shared.requests.send(event).await;
        sent.map_err(|_| RequestError::not_controller())?;
        response
            .await
            .unwrap_or_else(|_| Err(RequestError::not_controller()))
    }

    /// Registers this broker again with new advertised endpoints, and unfences it.
    pub async fn advertise(&self, endpoints: Vec<Endpoint>) -> Result<(), RequestError> {
        let broker_id = self.shared.settings.node_id;
        let registration = SelfRegistration {
            endpoints,
            ..self.shared.registration.clone()
        };
        self.submit(Request::RegisterBroker(Box::new(registration)))
            .await?;
        self.submit(Request::UnfenceBroker { broker_id }).await?;
        Ok(())
    }

    /// Allocates a unique producer id from this broker's block.
    pub async fn next_producer_id(&self) -> Result<i64, RequestError> {
        let mut block = self.shared.producer_ids.lock().await;
        if block.length == 0 {
            let broker_id = self.shared.settings.node_id;
            match self
                .submit(Request::AllocateProducerIds {
                    broker_id,
                    broker_epoch: None,
                })
                .await?
            {
                Response::ProducerIds(new) => *block = new,
                _ => return Err(UNEXPECTED_RESPONSE),
            }
        }
        let id = block.first;
        block.first += 1;
        block.length -= 1;
        Ok(id)
    }

    /// Registers a listener for metadata changes. It is called after each change is applied to the
    /// local partitions and before the response is sent. Its first call covers the whole image. It
    /// must not block or lock the image.
    pub fn add_listener(
        &self,
        listener: impl Fn(&MetadataImage, &MetadataDelta) + Send + Sync + 'static,
    ) {
        let mut listeners = self.shared.listeners();
        if self.shared.is_live() {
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
        self.shared.published.subscribe()
    }

    /// Becomes `Some(cause)` when the metadata log is unwritable or the controller keeps rejecting
    /// this broker. The node must then stop, and recovers on restart.
    #[must_use]
    pub fn failed(&self) -> watch::Receiver<Option<Arc<str>>> {
        self.shared.failed.subscribe()
    }

    /// The settings that were passed to [`Metadata::start`].
    #[must_use]
    pub fn settings(&self) -> &MetadataSettings {
        &self.shared.settings
    }

    /// `node.id`.
    #[must_use]
    pub fn node_id(&self) -> i32 {
        self.shared.settings.node_id
    }

    /// The cluster id from `meta.properties`.
    #[must_use]
    pub fn cluster_id(&self) -> &Str {
        &self.shared.cluster_id
    }

    /// The id of the log directory that holds the metadata log.
    #[must_use]
    pub fn directory_id(&self) -> Uuid {
        self.shared.directory_id
    }

    /// The highest quorum epoch that this node knows.
    #[must_use]
    pub fn leader_epoch(&self) -> i32 {
        match self.quorum() {
            Some(quorum) => quorum.leader().borrow().epoch,
            None => self.shared.epoch,
        }
    }

    /// The voters of a dynamic quorum; `None` for a static one.
    #[must_use]
    pub fn voters(&self) -> Option<Arc<VotersRecord>> {
        self.shared.voters_at(i64::MAX)
    }

    /// The `kraft.version` level: 0 for a static quorum, and the highest supported level for a
    /// dynamic one (KIP-853).
    #[must_use]
    pub fn quorum_level(&self) -> i16 {
        self.voters().map_or(0, |_| KRAFT.supported.max)
    }

    /// The `__cluster_metadata-0` partition.
    #[must_use]
    pub fn log(&self) -> &PartitionHandle<I> {
        &self.shared.log
    }

    /// The offset of the last record that is in the image.
    #[must_use]
    pub fn applied_offset(&self) -> i64 {
        self.shared.applied.load(Ordering::Acquire)
    }

    /// Calls `read` with the image and this broker's configuration layers, including the dynamic
    /// ones.
    pub fn with_broker_layers<T>(&self, read: impl FnOnce(&MetadataImage, &Layers<'_>) -> T) -> T {
        let image = self.image();
        let layers = Layers {
            broker: image.configs(&ConfigResource::broker(self.shared.settings.node_id)),
            cluster: image.configs(&ConfigResource::broker_default()),
            file: &self.shared.settings.file,
        };
        read(&image, &layers)
    }

    /// The effective value of a broker key, including dynamic changes.
    #[must_use]
    pub fn broker_value(&self, name: &str) -> Option<Value> {
        self.with_broker_layers(|_, layers| layers.broker_value(name))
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
}

/// The response type does not match the request, which is a bug.
const UNEXPECTED_RESPONSE: RequestError = RequestError {
    code: ErrorCode::UnknownServerError,
    message: "The controller's response does not match the request type.",
};
