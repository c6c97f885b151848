//! Cluster metadata on one node.
//!
//! | part | job |
//! | --- | --- |
//! | [`MetadataCache`] | the committed image, which the rest of the server reads |
//! | [`ControllerClient`] | sends requests to the active controller, on this node or another |
//! | `controller_driver` | the task that drives [`ottla_core::controller`] and updates the cache |
//! | [`BrokerStatus`] | this broker's registration, fencing and lease |
//!
//! The log itself belongs to [`crate::quorum`].
//!
//! On a standalone node, [`Metadata::start`] formats an empty directory, and loads the latest
//! snapshot and the log of `__cluster_metadata-0`. It then persists a new leader epoch in
//! `quorum-state`, writes the records that Kafka's controller writes on activation, and opens the
//! local partitions.
//!
//! From then on the driver handles requests in order and appends the controller's records. Once
//! they are durable, it replays them into the cache, applies them to the partitions, and responds.
//! So after [`ControllerClient::submit`] returns, the client's next request sees the change in both
//! the image and storage. In a multi-node cluster the quorum leader handles requests, and every
//! node replays committed records.
//!
//! All files are in Kafka's formats, so Kafka and Ottla can each start on the other's directory.

mod broker_status;
mod cache;
mod change_log;
mod changes;
pub(crate) mod config_warnings;
mod controller_client;
mod controller_driver;
mod credentials;
mod damaged_log;
mod format;
mod join;
mod load;
pub(crate) mod newer_release;
mod partition_config;
mod publish;
mod settings;
mod start;
mod suspected_brokers;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use ottla_core::{
    controller::{Request, RequestError, SelfRegistration},
    metadata::Endpoint,
};
use ottla_io::Io;
use tokio::sync::mpsc;

pub use self::{
    broker_status::BrokerStatus,
    cache::{MetadataCache, Published},
    controller_client::ControllerClient,
    format::{
        BOOTSTRAP, BootstrapSettings, FormatSettings, InitialVoters, bootstrap_records,
        format_if_needed,
    },
    load::LoadError,
    settings::{ClusterSettings, Connectors, MetadataSettings},
    start::StartError,
};
use self::{
    change_log::ChangeLog, controller_client::ControllerEvent, suspected_brokers::SuspectedBrokers,
};
pub(crate) use self::{
    controller_client::FORWARD_TIMEOUT, join::Security, start::format_directory,
};
#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::metadata::*;
use crate::quorum::RaftManager;

/// The parts of a node that deal with cluster metadata. Clones share them.
pub struct Metadata<I: Io> {
    /// The committed image.
    pub cache: Arc<MetadataCache>,
    /// The channel to the active controller.
    pub controller: Arc<ControllerClient<I>>,
    /// The metadata log and its quorum.
    pub raft: Arc<RaftManager<I>>,
    /// This broker's registration, fencing and lease.
    pub status: Arc<BrokerStatus>,
    pub(crate) suspected: Arc<SuspectedBrokers>,
    pub(crate) changes: Arc<ChangeLog>,
}

impl<I: Io> Clone for Metadata<I> {
    fn clone(&self) -> Self {
        Self {
            cache: Arc::clone(&self.cache),
            controller: Arc::clone(&self.controller),
            raft: Arc::clone(&self.raft),
            status: Arc::clone(&self.status),
            suspected: Arc::clone(&self.suspected),
            changes: Arc::clone(&self.changes),
        }
    }
}

impl<I: Io> Metadata<I> {
    /// Also returns the queue that the controller's driver must read.
    fn new(
        cache: MetadataCache,
        raft: RaftManager<I>,
        status: BrokerStatus,
    ) -> (Self, mpsc::Receiver<ControllerEvent>) {
        let cache = Arc::new(cache);
        let (controller, events) =
            ControllerClient::new(Arc::clone(&cache), raft.quorum().cloned());
        let metadata = Self {
            cache,
            controller: Arc::new(controller),
            raft: Arc::new(raft),
            status: Arc::new(status),
            suspected: Arc::default(),
            changes: Arc::default(),
        };
        (metadata, events)
    }

    /// Whether the image has everything that was committed when this node started. Until then its
    /// ACLs and users may be incomplete.
    pub(crate) fn is_loaded(&self) -> bool {
        let applied = self.cache.applied_offset();
        self.cache.is_live()
            || self
                .raft
                .quorum()
                .is_none_or(|it| applied + 1 >= it.first_high_watermark())
    }

    /// Whether the next records are new, and not history that this node replays at start-up.
    fn has_caught_up(&self) -> bool {
        self.cache.is_live() || self.raft.quorum().is_some() && self.is_loaded()
    }

    /// Registers this broker again with new advertised endpoints, and unfences it.
    pub async fn advertise(&self, endpoints: Vec<Endpoint>) -> Result<(), RequestError> {
        let broker_id = self.cache.node_id();
        let registration = SelfRegistration {
            endpoints,
            ..self.status.registration.clone()
        };
        self.controller
            .submit(Request::RegisterBroker(Box::new(registration)))
            .await?;
        self.controller
            .submit(Request::UnfenceBroker { broker_id })
            .await?;
        Ok(())
    }
}
