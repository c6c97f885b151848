//! The cluster's metadata: the driver of [`ottla_core::controller`], and the image that everybody goes by.
//!
//! Where this node is all of its cluster, [`Metadata::start`] formats an empty directory, loads the newest snapshot and the log of
//! `__cluster_metadata-0`, makes this node the leader under a new epoch (durable in `quorum-state`
//! before anything else), writes what Kafka's controller writes at this point, and opens this
//! node's partitions. From then on one task takes requests in order, appends the controller's
//! records, and, once they are durable, replays them onto the published image, acts on them, and
//! answers. So when [`Metadata::submit`] returns, the next request of the same client finds the
//! change in the image and in the storage. In a quorum of several, one of them decides, and all replay what is settled
//! (`member`).
//!
//! All files are Kafka's: either broker starts on a directory of the other.

mod clock;
mod cluster;
pub(crate) mod config_warnings;
mod driver;
mod effects;
mod format;
mod forward;
mod join;
mod load;
mod member;
mod missed;
mod own_registration;
mod own_vote;
mod partition_config;
mod probe;
mod publish;
mod quorum;
mod records;
mod settings;
mod snapshot;
mod snapshot_copy;
mod start;
mod voters;

#[cfg(test)]
mod tests;

use std::sync::{
    Arc, PoisonError, RwLock, RwLockReadGuard,
    atomic::{AtomicI64, Ordering},
};

use ottla_core::{
    config::{Layers, Value},
    controller::{AnswerError, ProducerIdBlock, Request, Response, SelfRegistration},
    metadata::{ConfigResource, Endpoint, MetadataDelta, MetadataImage, features::KRAFT},
};
use ottla_io::Io;
use ottla_wire::{ErrorCode, Str, Uuid, raft::VotersRecord};
use tokio::sync::{Mutex, broadcast, mpsc, oneshot, watch};

pub(crate) use cluster::Unwritten;
pub use format::{
    BOOTSTRAP, Beginning, FirstVoters, FormatSettings, METADATA_FOLDER, bootstrap_records,
    format_if_needed,
};
pub use load::LoadError;
pub use partition_config::partition_config;
pub use quorum::{ControllerEndpoint, QUORUM_STATE, QuorumState};
pub(crate) use records::named_voters;
pub use records::{DecodeBatchError, EncodeBatchError, LogRecord, decode_batches};
pub use settings::{ClusterSettings, MetadataSettings};
pub use snapshot::{SnapshotError, SnapshotId, list_snapshots};
pub use start::StartError;
pub(crate) use start::format_directory;
pub(crate) use voters::Answered;

use self::cluster::Cluster;
use crate::{quorum::VoterChange, storage::PartitionHandle};

/// A change of the metadata that is committed, and that this node has acted on.
#[derive(Clone, Debug)]
pub struct Published {
    /// The offset of the last record that made it.
    pub offset: i64,
    /// What changed. How things are now is in the image.
    pub delta: MetadataDelta,
}

type Follower = Box<dyn Fn(&MetadataImage, &MetadataDelta) + Send + Sync>;

/// What comes to the metadata's task.
enum Asked {
    /// Somebody asks the controller.
    Request(Request, oneshot::Sender<Result<Response, AnswerError>>),
    /// A broker's connection ended, and perhaps its process.
    BrokerLost(i32, bool),
    /// Somebody changes who votes.
    Voters(VoterChange, Answered, voters::Waiting),
}

impl Asked {
    /// Says that this node does not decide.
    fn refuse(self) {
        let error = AnswerError::not_controller();
        // Nobody there any more is fine.
        match self {
            Self::Request(_, sender) => drop(sender.send(Err(error))),
            Self::Voters(.., sender) => drop(sender.send(Err(error))),
            Self::BrokerLost(..) => {}
        }
    }
}

/// The cluster's metadata. Clones are the same.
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
    /// Those of a dynamic quorum that is this node alone.
    voters: Option<Arc<VotersRecord>>,
    registration: SelfRegistration,
    log: PartitionHandle<I>,
    image: RwLock<MetadataImage>,
    applied: AtomicI64,
    requests: mpsc::Sender<Asked>,
    followers: std::sync::Mutex<Vec<Follower>>,
    published: broadcast::Sender<Arc<Published>>,
    failed: watch::Sender<Option<Arc<str>>>,
    producer_ids: Mutex<ProducerIdBlock>,
    /// None where this node is all of its cluster.
    cluster: Option<Cluster<I>>,
}

impl<I: Io> Shared<I> {
    fn followers(&self) -> std::sync::MutexGuard<'_, Vec<Follower>> {
        self.followers
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// The voters of a dynamic quorum where the log ends at `log_end`.
    fn voters_at(&self, log_end: i64) -> Option<Arc<VotersRecord>> {
        match self.quorum() {
            Some(quorum) => quorum.voters_at(log_end).record().cloned(),
            None => self.voters.clone(),
        }
    }

    fn tell_followers(&self, delta: &MetadataDelta) {
        let followers = self.followers();
        let image = self.image.read().unwrap_or_else(PoisonError::into_inner);
        for follower in &*followers {
            follower(&image, delta);
        }
    }
}

impl<I: Io> Metadata<I> {
    /// The image of what is committed and acted on. A guard is not to be held while waiting for
    /// anything: publication waits for it.
    pub fn image(&self) -> RwLockReadGuard<'_, MetadataImage> {
        self.shared
            .image
            .read()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Asks the controller, here or on the node that leads the quorum. The answer comes after the change is durable; if it
    /// was decided here, this node has acted on it, too.
    pub async fn submit(&self, request: Request) -> Result<Response, AnswerError> {
        match self.quorum() {
            Some(quorum) if !quorum.is_leader() => {
                forward::ask(quorum, self.broker_epoch(), request).await
            }
            _ => self.decide(request).await,
        }
    }

    /// Asks the controller of this node.
    pub(crate) async fn decide(&self, request: Request) -> Result<Response, AnswerError> {
        let (sender, answer) = oneshot::channel();
        let asked = Asked::Request(request, sender);
        let sent = self.shared.requests.send(asked).await;
        sent.map_err(|_| AnswerError::not_controller())?;
        answer
            .await
            .unwrap_or_else(|_| Err(AnswerError::not_controller()))
    }

    /// Tells clients other addresses of this broker.
    pub async fn advertise(&self, endpoints: Vec<Endpoint>) -> Result<(), AnswerError> {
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

    /// A producer id that nobody else has, from this broker's block.
    pub async fn next_producer_id(&self) -> Result<i64, AnswerError> {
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
                _ => return Err(UNEXPECTED_ANSWER),
            }
        }
        let id = block.first;
        block.first += 1;
        block.length -= 1;
        Ok(id)
    }

    /// Has `follower` told of every change, after this node's partitions follow it and before
    /// anyone is answered; and of the whole image now. It must not wait, nor ask for the image.
    pub fn follow(
        &self,
        follower: impl Fn(&MetadataImage, &MetadataDelta) + Send + Sync + 'static,
    ) {
        let mut followers = self.shared.followers();
        if self.shared.is_live() {
            let image = self.image();
            let mut all = MetadataDelta::default();
            all.mark_all(&image);
            follower(&image, &all);
        }
        followers.push(Box::new(follower));
    }

    /// The changes from now on, each after this node acted on it. Who lags too far behind is told
    /// so and must look at the image.
    #[must_use]
    pub fn subscribe(&self) -> broadcast::Receiver<Arc<Published>> {
        self.shared.published.subscribe()
    }

    /// Becomes `Some(why)` when the metadata log can no longer be written, or no controller takes this broker in: the
    /// node must end, and recover when it starts again.
    #[must_use]
    pub fn failed(&self) -> watch::Receiver<Option<Arc<str>>> {
        self.shared.failed.subscribe()
    }

    /// What it was told.
    #[must_use]
    pub fn settings(&self) -> &MetadataSettings {
        &self.shared.settings
    }

    /// `node.id`.
    #[must_use]
    pub fn node_id(&self) -> i32 {
        self.shared.settings.node_id
    }

    /// The cluster's id.
    #[must_use]
    pub fn cluster_id(&self) -> &Str {
        &self.shared.cluster_id
    }

    /// The id of the directory that the metadata log is in.
    #[must_use]
    pub fn directory_id(&self) -> Uuid {
        self.shared.directory_id
    }

    /// The quorum's epoch.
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

    /// The level of `kraft.version`: a quorum whose voters are in its log runs the one that has them there (KIP-853).
    #[must_use]
    pub fn quorum_level(&self) -> i16 {
        self.voters().map_or(0, |_| KRAFT.supported.max)
    }

    /// The partition that the metadata is in.
    #[must_use]
    pub fn log(&self) -> &PartitionHandle<I> {
        &self.shared.log
    }

    /// The offset of the last record that is in the image.
    #[must_use]
    pub fn applied_offset(&self) -> i64 {
        self.shared.applied.load(Ordering::Acquire)
    }

    /// Asks something of this broker's configuration as it is now, dynamic changes included.
    pub fn with_broker_layers<T>(&self, ask: impl FnOnce(&MetadataImage, &Layers<'_>) -> T) -> T {
        let image = self.image();
        let layers = Layers {
            broker: image.configs(&ConfigResource::broker(self.shared.settings.node_id)),
            cluster: image.configs(&ConfigResource::broker_default()),
            file: &self.shared.settings.file,
        };
        ask(&image, &layers)
    }

    /// The value in force of a broker key, dynamic changes included.
    #[must_use]
    pub fn broker_value(&self, name: &str) -> Option<Value> {
        self.with_broker_layers(|_, layers| layers.broker_value(name))
    }

    /// Whether a broker key that is true or false is true now.
    #[must_use]
    pub fn broker_flag(&self, name: &str) -> bool {
        self.broker_value(name) == Some(Value::Boolean(true))
    }

    /// The value in force of a topic key.
    #[must_use]
    pub fn topic_value(&self, topic: &str, name: &str) -> Option<Value> {
        self.with_broker_layers(|image, layers| {
            layers.topic_value(name, image.topic_configs(topic))
        })
    }
}

/// The controller answered another question: a fault of ours.
const UNEXPECTED_ANSWER: AnswerError = AnswerError {
    code: ErrorCode::UnknownServerError,
    message: "The controller's answer is of another kind than the request.",
};
