//! A development cluster: its nodes, and the state that its gateways, faults and API share.

use std::{
    io::ErrorKind,
    net::{Ipv4Addr, SocketAddr},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use ottla::Loggers;
use ottla_client::{Client, admin::Admin};
use ottla_core::time::Instant;
use ottla_io::{
    Clock, Io, Listener, Net, Random, Spawn,
    host::{MemoryDisk, Sandbox},
    real::{RealIo, RealListener},
};
use ottla_tools::{
    health,
    tool::{self, Failure},
};
use ottla_wire::Uuid;
use tokio::sync::watch;

use super::{
    conditions::{Active, Link, NodeConditions, Party},
    gateway::{self, NodeRouter},
    injector::Injector,
    lock,
    node::{Node, Running},
    observer::Observer,
    timeline::Lane,
    topology::{self, Addresses, Member, NodeId, Topology},
};

/// The `client.id` of the cluster's own requests.
pub(super) const CLIENT_ID: &str = "ottla-dev";

/// How often failed nodes are restarted, and states and leaders are added to the timeline.
const TICK: Duration = Duration::from_millis(100);

pub(super) struct Cluster {
    pub(super) io: RealIo,
    pub(super) seed: u64,
    /// In the order of their ids.
    pub(super) nodes: Vec<Node>,
    pub(super) admin: Admin<RealIo>,
    pub(super) active: watch::Sender<Vec<Active>>,
    pub(super) next_fault: AtomicU64,
    pub(super) injector: Mutex<Injector>,
    pub(super) observer: Mutex<Observer>,
    pub(super) page: crate::TimelinePage,
    started: Instant,
}

/// Listens on a port of the loopback interface.
pub(super) async fn listen(io: &RealIo, port: u16) -> Result<(SocketAddr, RealListener), Failure> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let listener = io.net().listen(address).await;
    let listener = listener.map_err(|error| cannot_listen(address, &error))?;
    Ok((listener.local_addr()?, listener))
}

pub(super) fn cannot_listen(address: SocketAddr, error: &std::io::Error) -> Failure {
    let advice = match error.kind() {
        ErrorKind::AddrInUse => "; port 0 selects free ports",
        _ => "",
    };
    Failure::new(format!("cannot listen on {address}: {error}{advice}"))
}

/// Binds the gateways. Brokers get consecutive ports from `first_port`, unless that is 0.
async fn bind(
    io: &RealIo,
    members: Vec<Member>,
    first_port: u16,
) -> Result<(Vec<(Member, Addresses)>, Vec<(NodeId, RealListener)>), Failure> {
    let mut bound: Vec<_> = (members.into_iter().map(|it| (it, Addresses::default()))).collect();
    let mut listeners = Vec::new();
    for (index, (member, addresses)) in (0..).zip(bound.iter_mut().filter(|it| it.0.is_broker)) {
        let port = first_port.checked_add(if first_port == 0 { 0 } else { index });
        let port = port.ok_or_else(|| Failure::new("--port leaves too few ports for the nodes"))?;
        let (address, listener) = listen(io, port).await?;
        addresses.broker = Some(address);
        listeners.push((member.id, listener));
    }
    for (member, addresses) in bound.iter_mut().filter(|it| it.0.is_controller) {
        let (address, listener) = listen(io, 0).await?;
        addresses.controller = Some(address);
        listeners.push((member.id, listener));
    }
    Ok((bound, listeners))
}

impl Cluster {
    /// Binds the gateways and checks the configuration. [`Cluster::supervise`] starts the nodes.
    pub(super) async fn new(
        io: &RealIo,
        topology: &Topology,
        (first_port, seed): (u16, u64),
        loggers: &Loggers,
        page: crate::TimelinePage,
    ) -> Result<Arc<Self>, Failure> {
        let members = topology.members().map_err(Failure::new)?;
        let (members, listeners) = bind(io, members, first_port).await?;
        // An id that starts with a dash would look like an option.
        let cluster_id = Uuid::from_parts(io.random_u64() >> 1, io.random_u64()).to_string();
        let settings = |member| topology.settings(member, &members, &cluster_id);
        let configs: Vec<_> = members.iter().map(settings).collect();
        let parsed = topology::parse(&configs[0]).map_err(Failure::new)?;
        let is_users = |warning: &&String| topology.config.keys().any(|it| warning.contains(it));
        (parsed.warnings().iter().filter(is_users)).for_each(|it| tool::warn(it));
        let mut config = health::client_config();
        CLIENT_ID.clone_into(&mut config.client_id);
        let bootstrap = members.iter().filter_map(|(_, at)| at.broker);
        let client = Client::new(io.clone(), bootstrap.map(|it| it.to_string()), config)?;
        let cluster = Arc::new_cyclic(|cluster| {
            let nodes = members
                .iter()
                .cloned()
                .zip(configs)
                .map(|(member, config)| {
                    let (id, cluster) = (member.0.id, cluster.clone());
                    let disk = MemoryDisk::new(topology.disk_bytes);
                    let sandbox = Sandbox::new(disk, NodeRouter { id, cluster });
                    Node::new(member, config, sandbox, loggers.clone())
                });
            Self {
                io: io.clone(),
                seed,
                page,
                nodes: nodes.collect(),
                admin: Admin::with_client(client),
                active: watch::Sender::default(),
                next_fault: AtomicU64::new(1),
                injector: Mutex::new(Injector::new(seed)),
                observer: Mutex::default(),
                started: io.now().monotonic,
            }
        });
        for (node, listener) in listeners {
            let serve = gateway::serve(Arc::clone(&cluster), node, listener);
            io.spawn_detached("gateway", Box::pin(serve));
        }
        Ok(cluster)
    }

    /// Keeps every node in the state that the faults prescribe, until the process exits.
    pub(super) async fn supervise(self: Arc<Self>) {
        loop {
            self.reconcile();
            self.sample_leaders();
            self.io.sleep(TICK).await;
        }
    }

    pub(super) fn reconcile(&self) {
        let mut failures = Vec::new();
        {
            // While this is borrowed no fault starts, so no node starts by an outdated list.
            let active = self.active.borrow();
            for node in &self.nodes {
                let conditions = NodeConditions::of(node.member.id, &active);
                let failure = node.reconcile(self.io.now().monotonic, conditions);
                failures.extend(failure.map(|reason| (&node.member.name, reason)));
            }
        }
        for (name, reason) in failures {
            self.announce(
                &[Lane::Node(name.clone())],
                &format!("{name} exited: {reason}"),
            );
        }
        for node in &self.nodes {
            let (now, state) = (self.elapsed(), node.state_name());
            (lock(&self.observer).timeline).set_node_state(now, &node.member.name, state);
        }
    }

    fn sample_leaders(&self) {
        if let Some(running) = self.most_current() {
            let (now, mut observer) = (self.elapsed(), lock(&self.observer));
            observer.on_metadata(now, &running.broker.metadata.cache.image());
        }
    }

    /// Prints an event, and adds it to the timeline.
    pub(super) fn announce(&self, lanes: &[Lane], text: &str) {
        let now = self.elapsed();
        lock(&self.observer).timeline.add_fault(now, lanes, text);
        tool::note(&format!("[{:8.3}s] {text}", now.as_secs_f64()));
    }

    /// The time since the cluster was created.
    pub(super) fn elapsed(&self) -> Duration {
        self.io.now().monotonic.since(self.started)
    }

    pub(super) fn node(&self, id: NodeId) -> &Node {
        &self.nodes[id.unsigned_abs() as usize - 1]
    }

    /// The value for a client's `bootstrap.servers`.
    pub(super) fn bootstrap(&self) -> String {
        let addresses = self.nodes.iter().filter_map(|it| it.public.broker);
        Vec::from_iter(addresses.map(|it| it.to_string())).join(",")
    }

    /// The running node with the latest metadata.
    pub(super) fn most_current(&self) -> Option<Running> {
        let running = self.nodes.iter().filter_map(Node::running);
        running.max_by_key(|it| it.broker.metadata.cache.applied_offset())
    }

    /// The leader of the metadata quorum in the highest epoch that any node knows.
    pub(super) fn controller(&self) -> Option<NodeId> {
        let leaders = self.nodes.iter().filter_map(Node::running).map(|running| {
            let quorum = running.broker.metadata.raft.quorum();
            let leader = quorum.map(|it| *it.leader().borrow());
            // A standalone node has no quorum, and is its own controller.
            leader.map_or((0, Some(running.broker.settings.node_id)), |it| {
                (it.epoch, it.id)
            })
        });
        leaders.max()?.1
    }

    /// A connection that is opened now.
    pub(super) fn link(&self, client: Party, server: NodeId) -> Link {
        let next_fault = self.next_fault.load(Ordering::Relaxed);
        Link {
            client,
            server,
            next_fault,
        }
    }

    /// Completes when no fault blocks this direction of a connection.
    pub(super) async fn wait_until_open(&self, link: Link, is_response: bool) {
        let mut active = self.active.subscribe();
        drop(
            active
                .wait_for(|it| !link.is_blocked(is_response, it))
                .await,
        );
    }
}
