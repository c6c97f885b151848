//! Builds a cluster: binds its gateways, and connects its nodes to them.

use std::{
    io::ErrorKind,
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, atomic::AtomicU64},
};

use ottla::Loggers;
use ottla_client::{Client, admin::Admin};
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
    cluster::{CLIENT_ID, Cluster},
    fault_state::FaultState,
    gateway::{self, NodeRouter},
    node::Node,
    topology::{self, Addresses, Member, NodeId, Topology},
};

/// Listens on a port of the loopback interface.
async fn listen(io: &RealIo, port: u16) -> Result<(SocketAddr, RealListener), Failure> {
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
                injector: Mutex::new(FaultState::new(seed)),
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
}
