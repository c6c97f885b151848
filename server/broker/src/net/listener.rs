//! Listeners: accept connections within the connection limits, and close them at shutdown.

mod added;

use std::{
    collections::BTreeMap,
    future::poll_fn,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    task::Poll,
    time::Duration,
};

use futures_util::FutureExt as _;
use ottla_core::{config::connections::PerIpLimits, marks, replication::Throttle, time::Instant};
use ottla_io::{Io, Listener, Net, Stream, lock};
use tokio::{
    io::AsyncWriteExt as _,
    sync::{mpsc, watch},
};
use tracing::{debug, info, warn};

use super::{
    close_reason::CloseReason,
    connection::Connection,
    connection_quotas::{ConnectionQuotas, ConnectionSlot, connections_per_second},
    handshake,
    hosts::Hosts,
    memory::RequestMemory,
    newcomers::{Newcomer, Newcomers, evicted},
};
use crate::{
    bind::{ListenerOf, bind},
    broker::{Broker, StartError},
    context::{ClientState, ConnectionInfo},
    security::ListenerSecurity,
    settings::{ListenerSettings, NetSettings},
    warnings::Warnings,
};

/// The back-off after `accept` fails, typically for lack of file descriptors or memory.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The burst allowance of `max.connection.creation.rate`: this much time's worth of connections is
/// not throttled.
const CREATION_BURST: Duration = Duration::from_secs(1);

/// The minimum interval between a listener's warnings about failed accepts.
const ACCEPT_WARNING_INTERVAL: Duration = Duration::from_secs(10);

type StreamOf<I> = <<I as Io>::Net as Net>::Stream;

/// The progress of a shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Connections start new requests.
    Serving,
    /// Connections only complete their requests in flight.
    Draining,
    /// Connections close immediately.
    Ended,
}

/// The running listeners and their connections.
pub(crate) struct Network {
    addresses: Vec<SocketAddr>,
    phase: watch::Sender<Phase>,
    /// Closes once every network task has dropped its sender.
    tasks_ended: mpsc::Receiver<()>,
}

/// The state that all listeners of a broker share.
struct Shared<I: Io> {
    broker: Arc<Broker<I>>,
    memory: RequestMemory,
    /// For the frames of connections that have not logged in.
    login_memory: RequestMemory,
    warnings: Warnings,
    /// Handshakes are limited by cause, so that one failing client does not hide another.
    handshake_warnings: Warnings<(IpAddr, u64)>,
    next_id: AtomicU64,
    quotas: Arc<ConnectionQuotas>,
    /// Enforces `max.connection.creation.rate`.
    creation_throttle: Mutex<Throttle>,
    per_ip: Mutex<BTreeMap<IpAddr, usize>>,
    hosts: Arc<Hosts>,
    newcomers: Arc<Newcomers>,
}

/// Counts a connection against its address's limit and the broker's limit until it is dropped.
struct ConnectionGuard<I: Io> {
    shared: Arc<Shared<I>>,
    /// The address whose limit the connection counts against, if any.
    ip: Option<IpAddr>,
    _slot: ConnectionSlot,
}

impl Network {
    /// Binds every listener, and only then accepts on them.
    pub(crate) async fn start<I: Io>(broker: &Arc<Broker<I>>) -> Result<Self, StartError> {
        let settings = &broker.settings.net;
        let mut bound = Vec::new();
        for listener in &settings.listeners {
            bound.push((listener.clone(), bind(&broker.io, listener).await?));
        }
        let (phase, watched) = watch::channel(Phase::Serving);
        let (task_alive, tasks_ended) = mpsc::channel(1);
        let shared = Arc::new(Shared {
            broker: Arc::clone(broker),
            memory: RequestMemory::new(),
            login_memory: RequestMemory::new(),
            warnings: Warnings::default(),
            handshake_warnings: Warnings::default(),
            next_id: AtomicU64::new(0),
            quotas: ConnectionQuotas::from_broker_config(broker),
            creation_throttle: Mutex::default(),
            per_ip: Mutex::new(BTreeMap::new()),
            hosts: Hosts::new(&broker.settings.secret_keys),
            newcomers: Arc::default(),
        });
        if broker.listeners.has_tls() {
            let (watching, mut phase) = (Arc::clone(broker), watched.clone());
            let task = async move {
                tokio::select! {
                    biased;
                    _ = phase.wait_for(|phase| *phase != Phase::Serving) => {}
                    () = handshake::watch_stores(&watching) => {}
                }
            };
            broker.io.spawn_detached("tls-stores", Box::pin(task));
        }
        let mut addresses = Vec::new();
        for (settings, (listener, address)) in bound {
            info!(listener = &*settings.name, %address, "listening");
            addresses.push(address);
            let security = broker.listeners.get(&settings.name);
            let accepting = accept(
                Arc::clone(&shared),
                (settings, security),
                listener,
                watched.clone(),
                task_alive.clone(),
            );
            broker.io.spawn_detached("listener", Box::pin(accepting));
        }
        if settings.listeners.iter().any(|it| !it.is_for_controllers) {
            let following = added::follow(shared, watched, task_alive);
            broker
                .io
                .spawn_detached("added-listeners", Box::pin(following));
        }
        Ok(Self {
            addresses,
            phase,
            tasks_ended,
        })
    }

    pub(crate) fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// Stops accepting, gives requests in flight a grace period, and closes all connections.
    pub(crate) async fn shutdown<I: Io>(mut self, broker: &Arc<Broker<I>>) {
        let grace = broker.settings.net.shutdown_grace;
        self.phase.send_replace(Phase::Draining);
        if broker
            .io
            .timeout(grace, self.tasks_ended.recv())
            .await
            .is_none()
        {
            info!("shutdown grace period expired; closing connections with requests in flight");
            self.phase.send_replace(Phase::Ended);
            // The tasks now end without waiting. The timeout guards against a broken backend.
            let _ = broker.io.timeout(grace, self.tasks_ended.recv()).await;
        }
    }
}

fn set_buffer_sizes(listener: &impl Listener, name: &str, net: &NetSettings) {
    let (send, receive) = (
        net.socket_send_buffer_bytes,
        net.socket_receive_buffer_bytes,
    );
    if let Err(error) = listener.set_buffer_sizes(send, receive) {
        warn!(listener = name, %error, "failed to set the socket buffer sizes");
    }
}

/// Waits until the broker is unfenced, also in its own metadata. librdkafka may never connect
/// again after a response that lists no broker.
async fn wait_until_visible<I: Io>(metadata: &crate::metadata::Metadata<I>) {
    metadata.status.wait_until_unfenced().await;
    let mut images = metadata.cache.watch_image();
    while !metadata.status.is_visible(&metadata.cache.image()) {
        if images.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

/// Waits until a cluster node knows whom the listener admits.
async fn wait_for_metadata<I: Io>(
    broker: &Broker<I>,
    listener: &ListenerSettings,
    has_tls: bool,
) -> Result<(), String> {
    let metadata = &broker.metadata;
    match metadata.raft.quorum() {
        // Until the broker is unfenced, it could also serve stale metadata to clients.
        Some(_) if !listener.is_for_controllers => wait_until_visible(metadata).await,
        Some(quorum) if has_tls => {
            Box::pin(quorum.wait_for_first_fetch(|| metadata.cache.applied_offset())).await;
        }
        _ => return Ok(()),
    }
    broker.check_stored_security()
}

async fn refresh_trust<I: Io>(shared: Arc<Shared<I>>, mut phase: watch::Receiver<Phase>) {
    tokio::select! {
        biased;
        _ = phase.wait_for(|phase| *phase != Phase::Serving) => {}
        () = shared.broker.refresh_trust() => {}
    }
}

/// Accepts connections until the broker shuts down.
async fn accept<I: Io>(
    shared: Arc<Shared<I>>,
    (settings, security): (ListenerSettings, Option<Arc<ListenerSecurity>>),
    listener: ListenerOf<I>,
    mut phase: watch::Receiver<Phase>,
    alive: mpsc::Sender<()>,
) {
    let name = Arc::clone(&settings.name);
    set_buffer_sizes(&listener, &name, &shared.broker.settings.net);
    let has_tls = security.as_ref().is_some_and(|it| it.tls.is_some());
    tokio::select! {
        biased;
        _ = phase.wait_for(|phase| *phase != Phase::Serving) => return,
        current = wait_for_metadata(&shared.broker, &settings, has_tls) => if let Err(cause) = current {
            return shared.broker.metadata.status.fail(cause);
        }
    }
    if has_tls {
        // The dynamic configuration may have replaced the stores of the file.
        shared.broker.reload_tls_stores().await;
    }
    if has_tls && settings.is_for_controllers && shared.broker.has_stale_trust(has_tls) {
        let refresh = refresh_trust(Arc::clone(&shared), phase.clone());
        shared
            .broker
            .io
            .spawn_detached("refresh-trust", Box::pin(refresh));
    }
    let mut failed_at = None;
    loop {
        let accepted = tokio::select! {
            biased;
            _ = phase.wait_for(|phase| *phase != Phase::Serving) => return,
            accepted = shared.accept_one(&listener, settings.is_for_nodes) => accepted,
        };
        match accepted {
            Ok((stream, peer, slot)) => {
                // A client limit must not isolate a node, and the controller connections of a node
                // must not use up the limit of its host.
                let guard = match settings.is_for_controllers {
                    true => Some(shared.guard(None, slot)),
                    false => shared.check_ip_limit(peer.ip(), slot).await,
                };
                let Some(guard) = guard else {
                    continue;
                };
                let local = stream.local_addr().unwrap_or(peer);
                let info = shared.connection_info(&settings, security.as_deref(), (peer, local));
                let accepted = Accepted {
                    newcomer: settings.is_for_nodes.then(|| shared.newcomers.add(info.id)),
                    info,
                    security: security.clone(),
                };
                let serving = serve(guard, accepted, stream, phase.clone(), alive.clone());
                let io = &shared.broker.io;
                io.spawn_detached("connection", Box::pin(serving));
            }
            Err(error) => {
                // The error repeats many times a second while file descriptors are exhausted.
                let now = shared.broker.io.now().monotonic;
                if failed_at.is_none_or(|at: Instant| now.since(at) >= ACCEPT_WARNING_INTERVAL) {
                    failed_at = Some(now);
                    warn!(listener = &*name, %error, "a connection cannot be accepted");
                }
                shared.broker.io.sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

impl<I: Io> Shared<I> {
    fn connection_info(
        &self,
        listener: &ListenerSettings,
        security: Option<&ListenerSecurity>,
        (peer, local): (SocketAddr, SocketAddr),
    ) -> Arc<ConnectionInfo> {
        let mut client = ClientState::new(security.map(|it| it.protocol).unwrap_or_default());
        client.is_early = listener.is_for_controllers
            && security.is_some()
            && self.broker.has_stale_trust(client.protocol.has_tls());
        Arc::new(ConnectionInfo {
            id: self.next_id.fetch_add(1, Ordering::Relaxed),
            since: self.broker.io.now().monotonic,
            listener: Arc::clone(&listener.name),
            is_for_controllers: listener.is_for_controllers,
            broker_id: OnceLock::new(),
            peer,
            local,
            client_software: OnceLock::new(),
            fetch_answered: AtomicU64::default(),
            client,
        })
    }

    /// Accepts a connection and waits for a slot. The listener accepts no other connection
    /// meanwhile.
    async fn accept_one(
        &self,
        listener: &ListenerOf<I>,
        is_for_nodes: bool,
    ) -> io::Result<(StreamOf<I>, SocketAddr, ConnectionSlot)> {
        let (stream, peer) = listener.accept().await?;
        if is_for_nodes {
            if !self.broker.storage.admits_connection() {
                self.newcomers.evict_oldest().await;
            }
            return Ok((stream, peer, Arc::clone(&self.quotas).exempt_slot()));
        }
        self.throttle_creation().await;
        // Acquire the slot after the accept, so that an idle listener holds none.
        let slot = Arc::clone(&self.quotas).acquire().await;
        let slot = slot.map_err(io::Error::other)?;
        self.wait_for_descriptor().await;
        Ok((stream, peer, slot))
    }

    /// Waits until a connection would leave the logs the file descriptors that they need.
    async fn wait_for_descriptor(&self) {
        let (io, no_source) = (&self.broker.io, Ipv4Addr::UNSPECIFIED.into());
        while !self.broker.storage.admits_connection() {
            if self.warnings.admit(no_source, io.now().monotonic).is_some() {
                warn!(
                    "new connections wait, because the others use all spare file descriptors; raise the limit with LimitNOFILE or `ulimit -n`. Other brokers wait too, unless they have a listener of their own"
                );
            }
            io.sleep(ACCEPT_BACKOFF).await;
        }
    }

    /// Waits until the creation rate allows another connection.
    async fn throttle_creation(&self) {
        let (io, metadata) = (&self.broker.io, &self.broker.metadata);
        let rate = metadata
            .cache
            .with_broker_layers(|_, layers| connections_per_second(layers));
        let wait = {
            let mut creation_throttle = lock(&self.creation_throttle);
            let wait = creation_throttle.wait(io.now().monotonic, rate);
            creation_throttle.moved(1);
            wait.saturating_sub(CREATION_BURST)
        };
        if !wait.is_zero() {
            io.sleep(wait).await;
        }
    }

    fn guard(self: &Arc<Self>, ip: Option<IpAddr>, slot: ConnectionSlot) -> ConnectionGuard<I> {
        self.broker.storage.on_connection_opened();
        self.broker.metrics.connections.open.inc();
        self.broker.metrics.connections.accepted.inc();
        ConnectionGuard {
            shared: Arc::clone(self),
            ip,
            _slot: slot,
        }
    }

    /// Counts a connection from `ip`. Returns `None` if the address is at its limit.
    async fn check_ip_limit(
        self: &Arc<Self>,
        ip: IpAddr,
        slot: ConnectionSlot,
    ) -> Option<ConnectionGuard<I>> {
        let ip = ip.to_canonical();
        let metadata = &self.broker.metadata;
        let limits = metadata
            .cache
            .with_broker_layers(|_, layers| PerIpLimits::new(layers));
        let max = self.hosts.limit(&self.broker.io, &limits, ip).await;
        {
            let mut per_ip = lock(&self.per_ip);
            let count = per_ip.entry(ip).or_default();
            if *count < max {
                *count += 1;
                return Some(self.guard(Some(ip), slot));
            }
            if *count == 0 {
                per_ip.remove(&ip);
            }
        }
        self.broker.metrics.connections.refused.inc();
        self.warn(
            ip,
            &format_args!("it has {max} connections already (max.connections.per.ip)"),
        );
        None
    }

    /// Logs why a connection was closed. Warnings are rate-limited for each address.
    fn warn(&self, source: IpAddr, reason: &dyn std::fmt::Display) {
        log_close(
            self.warnings.admit(source, self.broker.io.now().monotonic),
            source,
            reason,
        );
    }

    /// Counts and logs the end of a connection.
    fn on_closed(&self, info: &ConnectionInfo, closed: &CloseReason) {
        let (broker, source) = (&self.broker, info.peer.ip().to_canonical());
        if let Some(broker_id) = info.broker_id.get() {
            broker
                .metadata
                .controller
                .probe_for_exits(&broker.io, Some(*broker_id));
        }
        match closed {
            CloseReason::Idle => marks::CONNECTION_IDLE.reach(),
            CloseReason::Stalled { .. } => marks::CONNECTION_STALLED.reach(),
            CloseReason::Frame(_) => marks::FRAME_REFUSED.reach(),
            CloseReason::Request(_) => marks::REQUEST_REFUSED.reach(),
            _ => {}
        }
        if let Some(cause) = closed.handshake_cause() {
            match closed {
                CloseReason::CreationRate => broker.metrics.connections.refused.inc(),
                _ => broker.metrics.security.failed_authentications.inc(),
            };
            let admitted =
                self.handshake_warnings
                    .admit_cause(source, cause, broker.io.now().monotonic);
            log_close(
                admitted,
                source,
                &format_args!("{closed} (listener {})", info.listener),
            );
        } else if closed.is_misbehaviour() {
            broker.metrics.connections.misbehaved.inc();
            if !matches!(closed, CloseReason::Request(error) if error.is_unsupported()) {
                self.warn(source, closed);
            }
        } else {
            debug!(connection = info.id, peer = %info.peer, "connection closed: {closed}");
        }
    }
}

impl<I: Io> Drop for ConnectionGuard<I> {
    fn drop(&mut self) {
        self.shared.broker.storage.on_connection_closed();
        self.shared.broker.metrics.connections.open.dec();
        let mut per_ip = lock(&self.shared.per_ip);
        if let Some(ip) = self.ip
            && let Some(count) = per_ip.get_mut(&ip)
        {
            *count -= 1;
            if *count == 0 {
                per_ip.remove(&ip);
            }
        }
    }
}

/// `admitted` is the result of [`Warnings::admit`].
fn log_close(admitted: Option<u64>, source: IpAddr, reason: &dyn std::fmt::Display) {
    match admitted {
        Some(0) => warn!(%source, "connection closed: {reason}"),
        Some(suppressed) => warn!(%source, suppressed, "connection closed: {reason}"),
        None => debug!(%source, "connection closed: {reason}"),
    }
}

/// A new connection, and the settings of its listener.
struct Accepted {
    info: Arc<ConnectionInfo>,
    security: Option<Arc<ListenerSecurity>>,
    newcomer: Option<Newcomer>,
}

/// Serves a connection until it closes. A handler's panic unwinds through here: it closes only this
/// connection and releases its slot.
async fn serve<I: Io>(
    guard: ConnectionGuard<I>,
    Accepted {
        info,
        security,
        mut newcomer,
    }: Accepted,
    stream: StreamOf<I>,
    mut phase: watch::Receiver<Phase>,
    _alive: mpsc::Sender<()>,
) {
    let (shared, broker) = (&guard.shared, Arc::clone(&guard.shared.broker));
    // Boxed, so that an established connection does not keep the handshake's state.
    let secured = Box::pin(async {
        if !info.is_for_controllers {
            handshake::check_creation_rate(&broker, info.peer.ip()).await?;
        }
        handshake::secure(&broker.io, security.as_deref(), &info, stream).await
    });
    let stream = tokio::select! {
        biased;
        secured = secured => secured,
        () = evicted(&mut newcomer) => Err(CloseReason::Evicted),
        _ = phase.wait_for(|phase| *phase != Phase::Serving) => Err(CloseReason::ShutDown),
    };
    let stream = match stream {
        Ok(stream) => stream,
        Err(closed) => return shared.on_closed(&info, &closed),
    };
    let mut connection = Connection::new(
        Arc::clone(&broker),
        Arc::clone(&info),
        shared.memory.clone(),
        stream,
    );
    if let Some(sasl) = security.and_then(|security| security.sasl.clone()) {
        connection.require_sasl(sasl, shared.login_memory.clone());
    }
    let closed = loop {
        let is_new = newcomer.is_some();
        let step = poll_fn(|cx| match connection.poll(cx) {
            Poll::Pending if is_new && connection.has_served() => Poll::Ready(None),
            polled => polled.map(Some),
        });
        tokio::select! {
            biased;
            changed = phase.changed() => {
                let now = changed.map_or(Phase::Ended, |()| *phase.borrow_and_update());
                match now {
                    Phase::Serving => {}
                    Phase::Draining => connection.drain(),
                    Phase::Ended => break CloseReason::ShutDown,
                }
            }
            closed = step => match closed {
                Some(closed) => break closed,
                None => newcomer = None,
            },
            () = evicted(&mut newcomer) => break CloseReason::Evicted,
        }
    };
    shared.on_closed(&info, &closed);
    broker.shares.on_connection_closed(info.id);
    let mut stream = connection.into_stream();
    if stream.is_tls() {
        // Sends `close_notify`, if that is possible without waiting.
        stream.shutdown().now_or_never();
    }
}
