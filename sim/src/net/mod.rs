//! The simulated network.
//!
//! madsim's TCP has no backpressure and no resets, and it immediately refuses a connection across a
//! network partition. This model behaves like Linux TCP wherever a broker can observe the
//! difference:
//!
//! - A connection is two pipes with a bounded window, so a receiver that stops reading blocks the
//!   sender.
//! - Data arrives after the link's latency, split at arbitrary points. Data, EOFs and resets wait
//!   while the link is partitioned in their direction.
//! - Connecting across a partition, or to a host without power, retransmits the SYN and times out
//!   after about two minutes. Connecting to a live host without a listener is refused.
//! - The kernel closes the connections of a killed process, with a reset if data was unread.
//! - A node that loses power sends nothing. After it restarts, it answers data for old connections
//!   with a reset.
//! - A node can also silently lose its connections. They are then half-open: the peer notices only
//!   when it sends and receives a reset.
//!
//! The caller sets other faults per [`Link`]: partitions, delays, bandwidth limits and firewalls.
//!
//! Every host has its own address and a loopback address.

mod connect;
mod frames;
mod link;
mod pipe;
mod state;
mod stream;

use std::{
    io::{Error, ErrorKind, Result},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use ottla_io::Net;

use self::state::NetState;
pub use self::{
    connect::SimListener,
    link::{ConnectPolicy, Delay, DelayDistribution, Link, LinkState},
    stream::SimStream,
};
#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::net::*;
use crate::{
    clock::SimClock,
    event::{EventKind, NodeId, Recorder},
    probes::PipeId,
    process::Process,
    random::SimRandom,
};

/// The network that connects all nodes of a run.
#[derive(Clone)]
pub struct Network {
    clock: SimClock,
    recorder: Recorder,
    state: Arc<Mutex<NetState>>,
}

impl Network {
    /// Creates a network without hosts.
    #[must_use]
    pub fn new(random: SimRandom, recorder: Recorder) -> Self {
        let state = Arc::new(Mutex::new(NetState::new(random)));
        Self {
            clock: SimClock::current(),
            recorder,
            state,
        }
    }

    /// Adds a named host and returns its address.
    #[must_use]
    pub fn add_host(&self, node: NodeId, name: &str) -> IpAddr {
        self.lock().add_host(node, name)
    }

    /// Returns a handle through which `process` accesses the network.
    #[must_use]
    pub fn attach(&self, process: Process) -> SimNet {
        SimNet {
            network: self.clone(),
            process,
        }
    }

    /// Sets the faults of one direction. Data in flight on a partitioned link waits until the
    /// partition heals.
    pub fn set_link(&self, link: Link, state: LinkState) {
        let wakers = self.lock().set_link(link, state);
        wakers.into_iter().for_each(std::task::Waker::wake);
    }

    /// The current faults of a link.
    #[must_use]
    pub fn link(&self, link: Link) -> LinkState {
        self.lock().link(link)
    }

    /// The total number of bytes sent on a link so far.
    #[must_use]
    pub fn bytes_sent(&self, link: Link) -> u64 {
        self.lock().bytes_sent.get(&link).copied().unwrap_or(0)
    }

    /// The number of connection attempts on a link so far.
    pub(crate) fn attempts(&self, link: Link) -> u64 {
        self.lock().attempts.get(&link).copied().unwrap_or(0)
    }

    /// Resets every connection between two nodes and discards data in flight. Returns the number of
    /// connections.
    pub fn reset_between(&self, one: NodeId, other: NodeId) -> usize {
        let (count, wakers) = self.lock().reset_between(one, other);
        wakers.into_iter().for_each(std::task::Waker::wake);
        count
    }

    /// Delivers the messages that are held back on a pipe now.
    pub(crate) fn release(&self, (connection, end): PipeId) {
        if let Some(connection) = self.lock().connections.get_mut(&connection) {
            connection.pipes[end].release(self.clock.now());
        }
    }

    /// Whether any data is in flight to a receiver that may still read it.
    #[must_use]
    pub fn is_busy(&self) -> bool {
        self.lock().is_busy()
    }

    /// Silently drops a node's connections to all other nodes, leaving them half-open. Returns the
    /// number of connections.
    pub fn sever(&self, node: NodeId) -> usize {
        let (count, wakers) = self.lock().sever(node);
        wakers.into_iter().for_each(std::task::Waker::wake);
        count
    }

    /// Closes the connections and listeners of a process that has ended, as the kernel does.
    pub fn process_ended(&self, process: &Process) {
        let now = self.clock.now();
        let wakers = self.lock().process_ended(process, now);
        wakers.into_iter().for_each(std::task::Waker::wake);
    }

    /// Powers a node off without notifying its peers.
    pub fn power_lost(&self, node: NodeId) {
        self.lock().power_lost(node);
    }

    /// Powers a node on. It answers data for its old connections with resets.
    pub fn power_restored(&self, node: NodeId) {
        let now = self.clock.now();
        let wakers = self.lock().power_restored(node, now);
        wakers.into_iter().for_each(std::task::Waker::wake);
    }

    fn lock(&self) -> MutexGuard<'_, NetState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl std::fmt::Debug for Network {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Network")
    }
}

/// One process's handle to the network.
#[derive(Clone, Debug)]
pub struct SimNet {
    network: Network,
    process: Process,
}

impl SimNet {
    /// The total delay of this node's traffic by lost packets, which occur without any fault.
    pub(crate) fn packet_loss_delay(&self) -> std::time::Duration {
        let state = self.network.lock();
        let micros = state.packet_loss_micros.get(&self.process.node());
        std::time::Duration::from_micros(micros.copied().unwrap_or(0))
    }

    fn record(&self, what: EventKind) {
        self.network.recorder.record(self.process.node(), what);
    }
}

impl Net for SimNet {
    type Listener = SimListener;
    type Stream = SimStream;

    async fn listen(&self, address: SocketAddr) -> Result<SimListener> {
        self.process.park_if_dead().await;
        let address = self.network.lock().listen(&self.process, address)?;
        Ok(SimListener::new(self.clone(), address))
    }

    async fn resolve(&self, host: &str, port: u16) -> Result<Vec<SocketAddr>> {
        self.process.park_if_dead().await;
        if let Ok(address) = host.parse::<IpAddr>() {
            return Ok(vec![SocketAddr::new(address, port)]);
        }
        if host == "localhost" {
            return Ok(vec![SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port)]);
        }
        match self.network.lock().address_of(host) {
            Some(address) => Ok(vec![SocketAddr::new(address, port)]),
            None => Err(Error::new(
                ErrorKind::NotFound,
                format!("unknown host {host}"),
            )),
        }
    }

    async fn connect(&self, to: SocketAddr) -> Result<SimStream> {
        self.process.park_if_dead().await;
        self.record(EventKind::Connecting(to));
        let connected = connect::connect(self, to).await;
        self.process.park_if_dead().await;
        match &connected {
            Ok(stream) => self.record(EventKind::Connected {
                connection: stream.connection(),
            }),
            Err(error) => self.record(EventKind::ConnectFailed(error.to_string())),
        }
        connected
    }
}

#[cfg(test)]
mod tests;
