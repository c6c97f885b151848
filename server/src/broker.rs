//! The broker: everything that a node holds, put together.
//!
//! [`Broker::start`] opens what is on disk, in the order in which one part needs the other, and only
//! then listens; [`RunningBroker::shutdown`] takes the same steps backwards. Handlers get the
//! [`Broker`] and find all they need in it.

use std::{
    future::Future,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex, Once},
};

use ottla_core::{limits::FAREWELL, metadata::Endpoint, replication::Throttle};
use ottla_io::Io;
use ottla_wire::Str;

use crate::{
    coordinator::Groups,
    dispatch::LargeRequests,
    handlers::{Creations, NextLeaders, client_quotas, fetch::FetchSessions},
    membership::Membership,
    metadata::{self, Metadata},
    metrics::{Metrics, partitions::Partitions},
    net::{Network, ResponseMemory},
    replication,
    settings::BrokerSettings,
    storage::{OpenError, Storage},
    validation::Validation,
};

/// What a node holds.
pub struct Broker<I: Io> {
    /// The world.
    pub io: I,
    /// What it was told.
    pub settings: BrokerSettings,
    /// The log directories and the partitions in them.
    pub storage: Storage<I>,
    /// The cluster's metadata, and its controller.
    pub metadata: Metadata<I>,
    /// The groups that this node coordinates.
    pub groups: Groups<I>,
    /// What readers asked for before.
    pub fetch_sessions: FetchSessions,
    /// What answers to clients' fetches may hold.
    pub(crate) response_memory: ResponseMemory,
    /// What answers to other replicas may hold: writes wait for those, and must not wait for slow readers.
    pub(crate) replica_memory: ResponseMemory,
    /// Those that lead what this node led until just now.
    pub(crate) next_leaders: NextLeaders<I>,
    /// Validates produced batches.
    pub(crate) validation: Validation,
    /// Topics that are being made because clients asked for them.
    pub(crate) creations: Creations,
    /// The threads for large requests.
    pub(crate) large_requests: LargeRequests,
    /// Keeps to `leader.replication.throttled.rate`.
    pub(crate) throttle: Mutex<Throttle>,
    /// What is counted.
    pub metrics: Metrics,
}

/// A broker that accepts connections.
pub struct RunningBroker<I: Io> {
    broker: Arc<Broker<I>>,
    network: Network,
    /// None where this node is all of its cluster, or no broker.
    membership: Option<Membership>,
}

/// Why a broker cannot start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The log directories cannot be used.
    #[error(transparent)]
    Storage(#[from] OpenError),
    /// The metadata cannot be loaded or its quorum not be taken up.
    #[error(transparent)]
    Metadata(#[from] metadata::StartError),
    /// A listener's host name says nothing.
    #[error("listener {listener}: the host {host} cannot be resolved: {source}")]
    Resolve {
        /// The listener's name.
        listener: Arc<str>,
        /// The host name.
        host: String,
        /// What the resolver said.
        source: io::Error,
    },
    /// A listener cannot be bound.
    #[error("listener {listener}: {}", bind_reason(.address, .source))]
    Listen {
        /// The listener's name.
        listener: Arc<str>,
        /// Its address.
        address: SocketAddr,
        /// What the network said.
        source: io::Error,
    },
}

fn bind_reason(address: &SocketAddr, source: &io::Error) -> String {
    match source.kind() {
        io::ErrorKind::AddrInUse => format!("{address} is taken by another process"),
        _ => format!("{address} cannot be listened on: {source}"),
    }
}

impl<I: Io> Broker<I> {
    /// Opens the log directories and listens.
    ///
    /// # Errors
    /// When a log directory cannot be used or a listener cannot be bound. Nothing is left running.
    pub async fn start(io: I, settings: BrokerSettings) -> Result<RunningBroker<I>, StartError> {
        let storage = Storage::open(io.clone(), settings.storage.clone()).await?;
        let metadata = settings.metadata.clone();
        let metadata = match Metadata::start(io.clone(), metadata, storage.clone()).await {
            Ok(metadata) => metadata,
            Err(error) => {
                storage.shutdown().await;
                return Err(error.into());
            }
        };
        let groups = Groups::new(io.clone(), storage.clone(), settings.groups.clone());
        let followed_by = groups.clone();
        metadata.follow(move |image, delta| followed_by.publish(image, delta));
        // Only now a node of a cluster knows what that has.
        let told = Once::new();
        metadata.follow(move |image, _| told.call_once(|| client_quotas::warn_of_quotas(image)));
        let node_id = settings.node_id;
        metadata.follow(move |image, delta| {
            metadata::config_warnings::warn_of_configs(node_id, image, delta);
        });
        let fetch_sessions = FetchSessions::new(
            settings.fetch_session_slots,
            settings.fetch_session_idle_min,
        );
        let metrics = Metrics::new();
        metrics.register_collector(Box::new(Partitions {
            metadata: metadata.clone(),
            storage: storage.clone(),
        }));
        let broker = Arc::new(Self {
            io,
            settings,
            storage,
            metadata,
            groups,
            fetch_sessions,
            response_memory: ResponseMemory::new(),
            replica_memory: ResponseMemory::new(),
            next_leaders: NextLeaders::default(),
            validation: Validation::default(),
            creations: Creations::default(),
            large_requests: LargeRequests::default(),
            throttle: Mutex::default(),
            metrics,
        });
        match broker.listen().await {
            Ok((network, endpoints)) => Ok(RunningBroker {
                membership: broker.join(endpoints),
                broker,
                network,
            }),
            Err(error) => {
                broker.groups.shutdown();
                broker.storage.shutdown().await;
                Err(error)
            }
        }
    }

    /// Registers with the controllers of a cluster, and copies what this node follows from then on.
    fn join(self: &Arc<Self>, endpoints: Vec<Endpoint>) -> Option<Membership> {
        let cluster = self.settings.metadata.cluster.clone()?;
        let (io, metadata) = (&self.io, self.metadata.clone());
        replication::start(io, self.storage.clone(), metadata.clone(), &cluster);
        let epoch = self.storage.clean_epoch();
        let is_broker = cluster.roles.broker;
        is_broker.then(|| Membership::start(io, metadata, cluster, endpoints, epoch))
    }

    /// Listens. Where an advertised port was left to the system, clients are told the one it chose.
    async fn listen(self: &Arc<Self>) -> Result<(Network, Vec<Endpoint>), StartError> {
        let network = Network::start(self).await?;
        let mut endpoints = self.settings.metadata.endpoints.clone();
        if endpoints.iter().all(|endpoint| endpoint.port != 0) {
            return Ok((network, endpoints));
        }
        let bound = self.settings.net.listeners.iter().zip(network.addresses());
        for (listener, address) in bound {
            let name = Str::from(&*listener.name);
            for endpoint in endpoints
                .iter_mut()
                .filter(|e| e.listener == name && e.port == 0)
            {
                endpoint.port = address.port();
            }
        }
        if self.metadata.quorum().is_some() {
            // It says so when it registers.
            return Ok((network, endpoints));
        }
        match self.metadata.advertise(endpoints.clone()).await {
            Ok(()) => Ok((network, endpoints)),
            Err(error) => {
                network.shutdown(self).await;
                Err(metadata::StartError::Refused(error).into())
            }
        }
    }
}

impl<I: Io> RunningBroker<I> {
    /// What it holds.
    #[must_use]
    pub fn broker(&self) -> &Arc<Broker<I>> {
        &self.broker
    }

    /// The bound addresses, in the order of the configured listeners.
    #[must_use]
    pub fn addresses(&self) -> &[SocketAddr] {
        self.network.addresses()
    }

    /// Completes, with the reason, when the node cannot go on: its metadata can no longer be changed, or its cluster
    /// does not take it in. It must then be shut down, and recovers when it starts again.
    pub fn failed(&self) -> impl Future<Output = Arc<str>> + Send + use<I> {
        let mut failed = self.broker.metadata.failed();
        async move {
            let failed = failed.wait_for(Option::is_some).await;
            let reason = failed.ok().and_then(|reason| reason.clone());
            match reason {
                Some(reason) => reason,
                // Nobody is left who could fail.
                None => std::future::pending().await,
            }
        }
    }

    /// Goes on answering for as long as producers may not know who leads instead: a connection that ends tells them less.
    async fn say_farewell(&self) {
        let Broker { io, storage, .. } = &*self.broker;
        if let Some(until) = storage.passes_on_until() {
            io.sleep_until(until.after(FAREWELL)).await;
        }
    }

    /// Stops: no more connections, the requests under way end (within a bound), and everything is
    /// written and marked as cleanly shut down.
    pub async fn shutdown(self) {
        if let Some(membership) = &self.membership {
            membership.leave(&self.broker.io).await;
            self.say_farewell().await;
        }
        // Members that wait for a rebalance are told to look elsewhere, or they would hold this up.
        self.broker.groups.shutdown();
        let metadata = &self.broker.metadata;
        if let Some(quorum) = metadata.quorum() {
            quorum.stop().await;
        }
        self.network.shutdown(&self.broker).await;
        self.broker.groups.shutdown();
        let epoch = match &self.membership {
            Some(membership) => membership.epoch(),
            // It has registered itself when it started.
            None => metadata.quorum().is_none().then(|| metadata.broker_epoch()),
        };
        match epoch {
            Some(epoch) => self.broker.storage.shutdown_as(epoch).await,
            None => self.broker.storage.shutdown().await,
        }
    }
}
