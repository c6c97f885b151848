//! The state of the network: hosts, listeners, connections and links.

use std::{
    collections::{BTreeMap, VecDeque},
    io::{ErrorKind, Result},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    ops::RangeInclusive,
    task::Waker,
};

use bytes::Bytes;

use super::{
    frames::{Found, Frames},
    link::{ConnectPolicy, LATENCY_NANOS_MAX, Link, LinkState},
    pipe::Pipe,
};
use crate::{
    event::NodeId,
    probes::{self, Occurrence, PipeId, Treatment},
    process::Process,
    random::SimRandom,
};

/// The length of a listener's accept queue.
const BACKLOG: usize = 128;
/// The first ephemeral port, as on Linux.
const EPHEMERAL_PORT_MIN: u16 = 32_768;
/// After a partition heals or power returns, TCP resumes at its next retransmission.
const RETRANSMISSION_MICROS: RangeInclusive<u64> = 200_000..=3_000_000;

pub(super) struct NetState {
    pub(super) random: SimRandom,
    hosts: BTreeMap<NodeId, Host>,
    names: BTreeMap<String, NodeId>,
    listeners: BTreeMap<(NodeId, u16), ListenerState>,
    pub(super) connections: BTreeMap<u64, Connection>,
    pub(super) links: BTreeMap<Link, LinkState>,
    /// When each bandwidth-limited link finishes sending its queued data.
    pub(super) busy_until: BTreeMap<Link, u64>,
    /// The total number of bytes sent on each link.
    pub(super) bytes_sent: BTreeMap<Link, u64>,
    /// The number of connection attempts on each link.
    pub(super) attempts: BTreeMap<Link, u64>,
    /// The microseconds by which lost packets have delayed the traffic from and to each node.
    pub(super) packet_loss_micros: BTreeMap<NodeId, u64>,
    next_connection: u64,
}

struct Host {
    address: IpAddr,
    powered: bool,
    next_port: u16,
}

struct ListenerState {
    process: Process,
    waiting: VecDeque<u64>,
    waker: Option<Waker>,
}

/// End 0 initiated the connection and end 1 accepted it.
pub(super) struct Connection {
    pub(super) ends: [End; 2],
    /// `pipes[n]` carries the data that end n sends.
    pub(super) pipes: [Pipe; 2],
    pub(super) frames: Frames,
}

impl Connection {
    /// Queues bytes, unless a fault intercepts a message that starts in them.
    pub(super) fn transmit(&mut self, pipe: PipeId, bytes: &[u8], now: u64, mut arrives: u64) {
        let (number, end) = pipe;
        let ends = Occurrence {
            node: self.ends[end].node,
            peer: self.ends[1 - end].node,
        };
        let mut is_dropped = false;
        self.frames.scan(end, bytes, |found| match found {
            Found::Start(message) => match probes::on_message(message, ends, pipe) {
                Treatment::Deliver => {}
                Treatment::Hold => arrives = arrives.max(now + probes::HOLD_NANOS_MAX),
                Treatment::Drop => is_dropped = true,
            },
            Found::Captured(exchange, frame) => {
                probes::note(|changes| changes.frames.push((number, end == 1, exchange, frame)));
            }
        });
        if !is_dropped {
            return self.pipes[end].push(Bytes::copy_from_slice(bytes), now, arrives);
        }
        for pipe in &mut self.pipes {
            pipe.push_reset(0, true);
            pipe.wakers().for_each(Waker::wake);
        }
    }
}

pub(super) struct End {
    pub(super) node: NodeId,
    pub(super) address: SocketAddr,
    /// The owning process. `None` before the end is accepted and after it is dropped.
    pub(super) process: Option<Process>,
    pub(super) dropped: bool,
    /// The host silently lost the connection. The owning process sees a reset.
    pub(super) severed: bool,
}

/// The result of sending one SYN.
pub(super) enum Attempt {
    /// The connection's number and the initiator's address.
    Connected(u64, SocketAddr),
    /// The host answered with a reset.
    Refused,
    /// The SYN was not answered.
    NoResponse,
}

impl NetState {
    pub(super) fn new(random: SimRandom) -> Self {
        Self {
            random,
            hosts: BTreeMap::new(),
            names: BTreeMap::new(),
            listeners: BTreeMap::new(),
            connections: BTreeMap::new(),
            links: BTreeMap::new(),
            busy_until: BTreeMap::new(),
            bytes_sent: BTreeMap::new(),
            attempts: BTreeMap::new(),
            packet_loss_micros: BTreeMap::new(),
            next_connection: 1,
        }
    }

    pub(super) fn add_host(&mut self, node: NodeId, name: &str) -> IpAddr {
        let [high, low] = node.0.to_be_bytes();
        let address = IpAddr::V4(Ipv4Addr::new(10, 0, high, low));
        let host = Host {
            address,
            powered: true,
            next_port: EPHEMERAL_PORT_MIN,
        };
        self.hosts.insert(node, host);
        self.names.insert(name.to_owned(), node);
        address
    }

    pub(super) fn address_of(&self, name: &str) -> Option<IpAddr> {
        Some(self.hosts.get(self.names.get(name)?)?.address)
    }

    pub(super) fn listen(&mut self, process: &Process, address: SocketAddr) -> Result<SocketAddr> {
        let node = process.node();
        let port = match address.port() {
            0 => self.free_port(node),
            port => port,
        };
        let own = self.hosts.get(&node).map(|host| host.address);
        let ip = address.ip();
        if !(ip.is_unspecified() || ip.is_loopback() || Some(ip) == own) {
            return Err(ErrorKind::AddrNotAvailable.into());
        }
        if self.listeners.contains_key(&(node, port)) {
            return Err(ErrorKind::AddrInUse.into());
        }
        let listening = ListenerState {
            process: process.clone(),
            waiting: VecDeque::new(),
            waker: None,
        };
        self.listeners.insert((node, port), listening);
        Ok(SocketAddr::new(ip, port))
    }

    pub(super) fn stop_listening(&mut self, node: NodeId, port: u16, now: u64) {
        if let Some(listening) = self.listeners.remove(&(node, port)) {
            for connection in listening.waiting {
                self.close_end(connection, 1, now, true);
            }
        }
    }

    /// Takes the next connection from the accept queue. If it is empty, registers `waker`.
    pub(super) fn accept(&mut self, node: NodeId, port: u16, waker: &Waker) -> Option<u64> {
        let listening = self.listeners.get_mut(&(node, port))?;
        let accepted = listening.waiting.pop_front();
        if accepted.is_none() {
            listening.waker = Some(waker.clone());
        }
        accepted
    }

    fn free_port(&mut self, node: NodeId) -> u16 {
        let Some(host) = self.hosts.get_mut(&node) else {
            return EPHEMERAL_PORT_MIN;
        };
        loop {
            let port = host.next_port;
            host.next_port = port.checked_add(1).unwrap_or(EPHEMERAL_PORT_MIN);
            if !self.listeners.contains_key(&(node, port)) {
                return port;
            }
        }
    }

    fn node_at(&self, from: NodeId, address: IpAddr) -> Option<NodeId> {
        if address.is_loopback() || address.is_unspecified() {
            return Some(from);
        }
        self.hosts
            .iter()
            .find(|(_, host)| host.address == address)
            .map(|(node, _)| *node)
    }

    /// Sends one SYN.
    pub(super) fn attempt(&mut self, process: &Process, to: SocketAddr) -> Attempt {
        let from = process.node();
        let Some(target) = self.node_at(from, to.ip()) else {
            return Attempt::NoResponse;
        };
        let forward = Link { from, to: target };
        let back = Link {
            from: target,
            to: from,
        };
        *self.attempts.entry(forward).or_default() += 1;
        let powered = self.hosts.get(&target).is_some_and(|host| host.powered);
        if !powered || self.is_partitioned(forward) || self.is_partitioned(back) {
            return Attempt::NoResponse;
        }
        match self.link(forward).connects {
            ConnectPolicy::Served => {}
            ConnectPolicy::Refused => return Attempt::Refused,
            ConnectPolicy::Dropped => return Attempt::NoResponse,
        }
        match self.listeners.get(&(target, to.port())) {
            None => return Attempt::Refused,
            Some(listening) if listening.waiting.len() >= BACKLOG => return Attempt::NoResponse,
            Some(_) => {}
        }
        let number = self.next_connection;
        self.next_connection += 1;
        let own = match target == from {
            true => to.ip(),
            false => self.hosts.get(&from).map_or(to.ip(), |host| host.address),
        };
        let local = SocketAddr::new(own, self.free_port(from));
        let end = |node, address, process| End {
            node,
            address,
            process,
            dropped: false,
            severed: false,
        };
        let connection = Connection {
            ends: [
                end(from, local, Some(process.clone())),
                end(target, to, None),
            ],
            pipes: [Pipe::default(), Pipe::default()],
            frames: Frames::default(),
        };
        self.connections.insert(number, connection);
        if let Some(listening) = self.listeners.get_mut(&(target, to.port())) {
            listening.waiting.push_back(number);
            if let Some(waker) = listening.waker.take() {
                waker.wake();
            }
        }
        Attempt::Connected(number, local)
    }

    pub(super) fn set_link(&mut self, link: Link, state: LinkState) -> Vec<Waker> {
        if self.links.insert(link, state).unwrap_or_default() == state {
            return Vec::new();
        }
        if state.bytes_per_second.is_none() {
            self.busy_until.remove(&link);
        }
        self.take_wakers(|from, to| from == link.from && to == link.to)
    }

    /// Returns the wakers of the pipes whose direction matches, so that their tasks poll again.
    fn take_wakers(&mut self, is_match: impl Fn(NodeId, NodeId) -> bool) -> Vec<Waker> {
        let mut wakers = Vec::new();
        for connection in self.connections.values_mut() {
            for end in 0..2 {
                if is_match(connection.ends[end].node, connection.ends[1 - end].node) {
                    wakers.extend(connection.pipes[end].wakers());
                }
            }
        }
        wakers
    }

    /// The time at which data blocked by a partition or a power loss is retransmitted.
    pub(super) fn retransmission(&mut self, now: u64) -> u64 {
        now + self.random.within(RETRANSMISSION_MICROS) * 1_000
    }

    pub(super) fn is_busy(&self) -> bool {
        let pipes = self.connections.values().flat_map(|one| &one.pipes);
        let mut pipes = pipes.filter(|pipe| !pipe.reader_gone);
        pipes.any(Pipe::unread)
    }

    pub(super) fn reset_between(&mut self, one: NodeId, other: NodeId) -> (usize, Vec<Waker>) {
        let mut count = 0;
        let mut wakers = Vec::new();
        for connection in self.connections.values_mut() {
            let nodes = [connection.ends[0].node, connection.ends[1].node];
            if nodes != [one, other] && nodes != [other, one] {
                continue;
            }
            count += 1;
            for pipe in &mut connection.pipes {
                pipe.push_reset(0, true);
                wakers.extend(pipe.wakers());
            }
        }
        (count, wakers)
    }

    /// Silently drops all connections of a host, as when its address moves or its network driver
    /// restarts. The local process sees a reset. The peers notice only when they send.
    pub(super) fn sever(&mut self, node: NodeId) -> (usize, Vec<Waker>) {
        let mut count = 0;
        let mut wakers = Vec::new();
        for connection in self.connections.values_mut() {
            let nodes = [connection.ends[0].node, connection.ends[1].node];
            let Some(end) = (0..2).find(|end| nodes[*end] == node) else {
                continue;
            };
            if nodes[1 - end] == node || connection.ends[end].dropped {
                continue;
            }
            count += 1;
            connection.ends[end].dropped = true;
            connection.ends[end].severed = true;
            connection.pipes[end].discard_in_flight();
            connection.pipes[1 - end].reader_gone = true;
            wakers.extend(connection.pipes[end].writer.take());
            wakers.extend(connection.pipes[1 - end].wakers());
        }
        self.forget_dead();
        (count, wakers)
    }

    pub(super) fn process_ended(&mut self, process: &Process, now: u64) -> Vec<Waker> {
        let node = process.node();
        let ports: Vec<u16> = self
            .listeners
            .iter()
            .filter(|((at, _), listening)| {
                *at == node && listening.process.number() == process.number()
            })
            .map(|((_, port), _)| *port)
            .collect();
        for port in ports {
            self.stop_listening(node, port, now);
        }
        for (connection, end) in self.ends_of(process) {
            let random_reset = self.random.chance(1, 2);
            self.close_end(connection, end, now, random_reset);
        }
        self.take_wakers(|from, to| from == node || to == node)
    }

    fn ends_of(&self, process: &Process) -> Vec<(u64, usize)> {
        let mut ends = Vec::new();
        for (number, connection) in &self.connections {
            for (index, end) in connection.ends.iter().enumerate() {
                if end.node == process.node() && !end.dropped {
                    ends.push((*number, index));
                }
            }
        }
        ends
    }

    pub(super) fn power_lost(&mut self, node: NodeId) {
        if let Some(host) = self.hosts.get_mut(&node) {
            host.powered = false;
        }
        self.listeners.retain(|(at, _), _| *at != node);
        for connection in self.connections.values_mut() {
            for end in 0..2 {
                if connection.ends[end].node == node {
                    connection.ends[end].dropped = true;
                    connection.ends[end].process = None;
                    // Data that the node already sent still arrives. Data sent to it gets no reply.
                    connection.pipes[1 - end].reader_gone = true;
                }
            }
        }
        self.forget_dead();
    }

    pub(super) fn power_restored(&mut self, node: NodeId, now: u64) -> Vec<Waker> {
        if let Some(host) = self.hosts.get_mut(&node) {
            host.powered = true;
        }
        let waiting: Vec<(u64, usize)> = self
            .connections
            .iter()
            .flat_map(|(number, connection)| {
                (0..2)
                    .filter(|end| {
                        connection.ends[*end].node == node
                            && connection.ends[*end].dropped
                            && connection.pipes[1 - end].unread()
                    })
                    .map(|end| (*number, end))
            })
            .collect();
        for (number, end) in waiting {
            let arrives = self.retransmission(now);
            if let Some(connection) = self.connections.get_mut(&number) {
                connection.pipes[end].push_reset(arrives, true);
                connection.pipes[1 - end].reset = true;
            }
        }
        self.take_wakers(|_, to| to == node)
    }

    pub(super) fn is_powered(&self, node: NodeId) -> bool {
        self.hosts.get(&node).is_some_and(|host| host.powered)
    }

    /// Closes both halves, as dropping a socket does. Sends a reset if data was unread or `reset`
    /// is set, and an EOF otherwise.
    pub(super) fn close_end(&mut self, number: u64, end: usize, now: u64, reset: bool) {
        let Some(connection) = self.connections.get_mut(&number) else {
            return;
        };
        if std::mem::replace(&mut connection.ends[end].dropped, true) {
            return;
        }
        connection.ends[end].process = None;
        let link = Link {
            from: connection.ends[end].node,
            to: connection.ends[1 - end].node,
        };
        // Data blocked by a partition is still in the send buffer, which a reset discards.
        let all_unsent = reset && self.is_partitioned(link);
        let Some(connection) = self.connections.get_mut(&number) else {
            return;
        };
        let unread = connection.pipes[1 - end].unread();
        connection.pipes[1 - end].reader_gone = true;
        let arrives = now + self.latency(link);
        let Some(connection) = self.connections.get_mut(&number) else {
            return;
        };
        let pipe = &mut connection.pipes[end];
        if reset || unread {
            if all_unsent {
                pipe.discard_in_flight();
            } else if reset {
                // Data older than the maximum latency was blocked by an earlier partition, so it is
                // discarded too.
                pipe.drop_unsent(now.saturating_sub(LATENCY_NANOS_MAX), now);
            }
            pipe.push_reset(arrives, false);
        } else if !pipe.closed {
            pipe.push_end(arrives);
        }
        let wakers: Vec<Waker> = connection.pipes.iter_mut().flat_map(Pipe::wakers).collect();
        wakers.into_iter().for_each(Waker::wake);
        self.forget_dead_one(number);
    }

    fn forget_dead_one(&mut self, number: u64) {
        if self
            .connections
            .get(&number)
            .is_some_and(|c| c.ends[0].dropped && c.ends[1].dropped)
        {
            self.connections.remove(&number);
        }
    }

    fn forget_dead(&mut self) {
        self.connections
            .retain(|_, c| !(c.ends[0].dropped && c.ends[1].dropped));
    }
}
