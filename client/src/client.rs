//! The connection pool and metadata cache shared by the producer, consumer and admin client.
//!
//! Connections are opened lazily and kept, one per broker and [`ConnectionKind`]. A broker handles
//! one request per connection at a time, so requests that block (Fetch, JoinGroup) have their own
//! connections. Reconnects back off exponentially with jitter (KIP-144). A caller waits out the
//! back-off, within its own deadline. When no known broker responds, the client falls back to the
//! bootstrap servers (KIP-899).

mod topics;

pub use topics::TopicError;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};

use ottla_core::time::Instant;
use ottla_io::Io;
use ottla_wire::{ApiRequest, Str};
use tokio::sync::{Mutex as AsyncMutex, Notify};

use self::topics::Interest;
use crate::{
    backoff::Backoff,
    connection::{Connection, ConnectionConfig},
    error::{ConnectError, RequestError},
    metadata::Metadata,
    random::SmallRng,
    security::{ClientProperties, Connector, SecurityError},
    sync::lock,
};

/// Settings common to the producer, consumer and admin client, with their Kafka keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientConfig {
    /// `client.id`: names this client in the broker's logs and metrics.
    pub client_id: String,
    /// `request.timeout.ms`: how long to wait for a response.
    pub request_timeout: Duration,
    /// `default.api.timeout.ms`: how long an operation may take, retries included.
    pub api_timeout: Duration,
    /// `retry.backoff.ms` and `retry.backoff.max.ms`.
    pub retry_backoff: Backoff,
    /// `reconnect.backoff.ms` and `reconnect.backoff.max.ms`.
    pub reconnect_backoff: Backoff,
    /// `socket.connection.setup.timeout.ms`.
    pub connect_timeout: Duration,
    /// `connections.max.idle.ms`: brokers close idle connections after ten minutes, so this is
    /// less.
    pub max_idle: Duration,
    /// `metadata.max.age.ms`: metadata older than this is refreshed.
    pub metadata_max_age: Duration,
    /// The maximum in-flight requests per connection. Further requests wait.
    pub max_in_flight: usize,
    /// The maximum response size. A larger response closes the connection.
    pub max_response_bytes: usize,
    /// `allow.auto.create.topics`: whether a metadata request may create a missing topic, if the
    /// broker allows auto-creation.
    pub allow_auto_create_topics: bool,
}

impl ClientConfig {
    /// Takes the client id and the timeouts that `properties` has.
    ///
    /// # Errors
    /// If a timeout is not a number.
    pub fn apply(&mut self, properties: &ClientProperties) -> Result<(), SecurityError> {
        if let Some(id) = properties.get("client.id") {
            id.clone_into(&mut self.client_id);
        }
        for (key, timeout) in [
            ("request.timeout.ms", &mut self.request_timeout),
            ("default.api.timeout.ms", &mut self.api_timeout),
            (
                "socket.connection.setup.timeout.ms",
                &mut self.connect_timeout,
            ),
        ] {
            let invalid = |_| SecurityError(format!("{key} must be a number of milliseconds"));
            if let Some(ms) = properties.get(key) {
                *timeout = Duration::from_millis(ms.parse::<u32>().map_err(invalid)?.into());
            }
        }
        Ok(())
    }
}

impl Default for ClientConfig {
    fn default() -> Self {
        let ms = Duration::from_millis;
        Self {
            client_id: "ottla-client".to_owned(),
            request_timeout: ms(30_000),
            api_timeout: ms(60_000),
            retry_backoff: Backoff {
                initial: ms(100),
                max: ms(1_000),
            },
            reconnect_backoff: Backoff {
                initial: ms(50),
                max: ms(1_000),
            },
            connect_timeout: ms(10_000),
            max_idle: ms(540_000),
            metadata_max_age: ms(300_000),
            max_in_flight: 64,
            // Above the broker's limit on a Fetch response, with headroom for one large batch.
            max_response_bytes: 256 << 20,
            allow_auto_create_topics: true,
        }
    }
}

/// Selects one of the connections to a broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ConnectionKind {
    /// Produce requests, and requests that do not block.
    Main,
    /// Fetch requests, which block on the broker until data arrives.
    Fetch,
    /// Heartbeats and commits.
    Coordinator,
    /// JoinGroup and SyncGroup, which block on the coordinator until the other members join.
    Join,
}

/// A client: the connections and metadata that producers, consumers and admins are built on.
/// Cheap to clone; clones share everything.
#[derive(Debug)]
pub struct Client<I: Io> {
    pub(crate) io: I,
    shared: Arc<Shared>,
}

impl<I: Io> Clone for Client<I> {
    fn clone(&self) -> Self {
        Self {
            io: self.io.clone(),
            shared: Arc::clone(&self.shared),
        }
    }
}

#[derive(Debug)]
struct Shared {
    config: ClientConfig,
    connection: ConnectionConfig,
    bootstrap: Vec<(String, u16)>,
    slots: Mutex<Slots>,
    /// Addresses of brokers known only from FindCoordinator.
    extra_brokers: Mutex<BTreeMap<i32, (Str, u16)>>,
    cache: Arc<MetadataCache>,
    rng: Mutex<SmallRng>,
}

/// The metadata cache, which several clients may share.
#[derive(Debug, Default)]
struct MetadataCache {
    metadata: Mutex<Arc<Metadata>>,
    interest: Mutex<Interest>,
    refresh: AsyncMutex<Refresh>,
    broker_removed: Notify,
}

impl MetadataCache {
    /// Wakes the connection attempts if `next` lacks a broker of `previous`.
    fn on_refresh(&self, previous: &Metadata, next: &Metadata) {
        if previous
            .brokers
            .keys()
            .any(|id| !next.brokers.contains_key(id))
        {
            self.broker_removed.notify_waiters();
        }
    }

    /// Completes when a broker that is listed now no longer is.
    async fn wait_for_removal(&self, node: i32) {
        let is_listed = || lock(&self.metadata).brokers.contains_key(&node);
        if !is_listed() {
            return std::future::pending().await;
        }
        loop {
            let removed = self.broker_removed.notified();
            if !is_listed() {
                return;
            }
            removed.await;
        }
    }
}

/// A slot for each broker and connection kind used so far.
type Slots = BTreeMap<(i32, ConnectionKind), Arc<AsyncMutex<Slot>>>;

/// One connection and its reconnect back-off. The lock is held while connecting.
#[derive(Debug, Default)]
struct Slot {
    connection: Option<Connection>,
    failures: u32,
    retry_at: Instant,
    last_failure: Option<(Instant, ConnectError)>,
}

impl Slot {
    fn is_open(&self) -> bool {
        self.connection.as_ref().is_some_and(Connection::is_open)
    }

    /// Whether the last request timed out or the last connect failed. A dead host can leave its
    /// other connections looking open. Failures older than `window` are ignored, because the slot
    /// may not have been used since.
    fn is_unresponsive(&self, now: Instant, window: Duration) -> bool {
        let aborted = self.connection.as_ref().filter(|it| it.is_aborted());
        let timed_out = aborted.map(Connection::last_used);
        let connect_failed = self.last_failure.as_ref().map(|(at, _)| *at);
        let last = timed_out.max(connect_failed);
        last.is_some_and(|at| now.since(at) < window)
    }
}

/// Its lock allows one metadata refresh at a time.
#[derive(Debug, Default)]
struct Refresh {
    /// Consecutive failures.
    failures: u32,
}

impl<I: Io> Client<I> {
    /// Creates a client from `bootstrap` addresses (each `host:port`). It connects on first use.
    pub fn new<S: AsRef<str>>(
        io: I,
        bootstrap: impl IntoIterator<Item = S>,
        config: ClientConfig,
    ) -> Result<Self, ConnectError> {
        Self::with_connector(io, bootstrap, config, Connector::default())
    }

    /// Like [`Client::new`], with TLS or SASL.
    pub fn with_connector<S: AsRef<str>>(
        io: I,
        bootstrap: impl IntoIterator<Item = S>,
        config: ClientConfig,
        connector: Connector,
    ) -> Result<Self, ConnectError> {
        let bootstrap = parse_bootstrap(bootstrap)?;
        Ok(Self::with_cache(
            io,
            bootstrap,
            (config, connector),
            Arc::default(),
        ))
    }

    /// Creates a client with its own connections that shares this client's metadata cache, so that
    /// one refresh serves both.
    pub(crate) fn with_shared_metadata(&self) -> Self {
        let Shared {
            config,
            connection,
            bootstrap,
            cache,
            ..
        } = &*self.shared;
        let (io, cache) = (self.io.clone(), Arc::clone(cache));
        let settings = (config.clone(), connection.connector.clone());
        Self::with_cache(io, bootstrap.clone(), settings, cache)
    }

    fn with_cache(
        io: I,
        bootstrap: Vec<(String, u16)>,
        (config, connector): (ClientConfig, Connector),
        cache: Arc<MetadataCache>,
    ) -> Self {
        let seed = io.random_u64();
        let connection = ConnectionConfig {
            client_id: Str::from(config.client_id.as_str()),
            connect_timeout: config.connect_timeout,
            max_in_flight: config.max_in_flight,
            max_response_bytes: config.max_response_bytes,
            connector,
        };
        let shared = Shared {
            config,
            connection,
            bootstrap,
            slots: Mutex::default(),
            extra_brokers: Mutex::default(),
            cache,
            rng: Mutex::new(SmallRng::new(seed)),
        };
        Self {
            io,
            shared: Arc::new(shared),
        }
    }

    /// The settings that the client was created with.
    #[must_use]
    pub fn config(&self) -> &ClientConfig {
        &self.shared.config
    }

    /// The deadline of an operation that starts now (`default.api.timeout.ms`).
    pub(crate) fn api_deadline(&self) -> Instant {
        self.io.now().monotonic.after(self.config().api_timeout)
    }

    /// A snapshot of the cached metadata. Sends no request.
    #[must_use]
    pub fn metadata(&self) -> Arc<Metadata> {
        Arc::clone(&lock(&self.shared.cache.metadata))
    }

    /// The retry back-off after `failures` failures.
    pub(crate) fn retry_delay(&self, failures: u32) -> Duration {
        self.shared
            .config
            .retry_backoff
            .wait(failures, &mut lock(&self.shared.rng))
    }

    /// Applies a leader hint from a response (KIP-951). Returns whether it updated the cache.
    pub(crate) fn update_leader(
        &self,
        topic: &str,
        partition: i32,
        leader: i32,
        epoch: i32,
    ) -> bool {
        lock(&self.shared.cache.metadata).update_leader(topic, partition, leader, epoch)
    }

    /// Records a broker address from a response. The cached metadata may lack the broker or have an
    /// outdated address.
    pub(crate) fn update_broker_address(&self, node: i32, host: &Str, port: i32) {
        if let Ok(port) = u16::try_from(port)
            && !lock(&self.shared.cache.metadata).update_address(node, host, port)
        {
            lock(&self.shared.extra_brokers).insert(node, (host.detach(), port));
        }
    }

    /// Sends a request to broker `node` in the highest mutually supported version, at most `cap`.
    pub(crate) async fn call<R: ApiRequest>(
        &self,
        node: i32,
        kind: ConnectionKind,
        cap: i16,
        build: impl FnOnce(i16) -> R + Send,
    ) -> Result<(i16, R::Response), RequestError> {
        self.call_within(node, kind, cap, self.shared.config.request_timeout, build)
            .await
    }

    /// Like [`Client::call`], with an explicit timeout.
    pub(crate) async fn call_within<R: ApiRequest>(
        &self,
        node: i32,
        kind: ConnectionKind,
        cap: i16,
        timeout: Duration,
        build: impl FnOnce(i16) -> R + Send,
    ) -> Result<(i16, R::Response), RequestError> {
        let connection = self.connection(node, kind).await?;
        connection.call(&self.io, cap, timeout, build).await
    }

    /// Tries brokers until one responds: connected brokers first, then other known brokers, then
    /// the bootstrap servers.
    pub(crate) async fn call_any<R: ApiRequest>(
        &self,
        cap: i16,
        build: impl Fn(i16) -> R + Send + Sync,
    ) -> Result<(i16, R::Response), RequestError> {
        self.call_any_until(cap, build, |_| true).await
    }

    /// Like [`Client::call_any`], but also tries the next broker if a response fails `is_usable`.
    pub(crate) async fn call_any_until<R: ApiRequest>(
        &self,
        cap: i16,
        build: impl Fn(i16) -> R + Send + Sync,
        is_usable: impl Fn(&R::Response) -> bool + Send + Sync,
    ) -> Result<(i16, R::Response), RequestError> {
        let mut failure = RequestError::Connect(ConnectError::NoBootstrap);
        for node in self.candidates() {
            match self.call(node, ConnectionKind::Main, cap, &build).await {
                Ok(response) if is_usable(&response.1) => return Ok(response),
                Ok(_) => failure = RequestError::NotReady,
                Err(error) if error.is_retriable() => failure = error,
                Err(error) => return Err(error),
            }
        }
        Err(failure)
    }

    fn candidates(&self) -> Vec<i32> {
        let mut nodes: Vec<i32> = self.metadata().brokers.keys().copied().collect();
        let mut bootstrap: Vec<i32> = (1..=self.shared.bootstrap.len())
            .map(|i| -(i as i32))
            .collect();
        let mut rng = lock(&self.shared.rng);
        for list in [&mut nodes, &mut bootstrap] {
            for i in (1..list.len()).rev() {
                list.swap(i, rng.below(i + 1));
            }
        }
        drop(rng);
        let now = self.io.now().monotonic;
        let window = self.shared.config.max_idle;
        let (mut open, mut unresponsive) = (BTreeSet::new(), BTreeSet::new());
        for ((node, _), slot) in lock(&self.shared.slots).iter() {
            match slot.try_lock() {
                Ok(slot) => {
                    open.extend(slot.is_open().then_some(*node));
                    unresponsive.extend(slot.is_unresponsive(now, window).then_some(*node));
                }
                // The lock holder is connecting, and may fail.
                Err(_) => unresponsive.extend([*node]),
            }
        }
        // Unresponsive brokers sort after brokers that were never tried.
        nodes.sort_by_key(|node| (unresponsive.contains(node), !open.contains(node)));
        nodes.extend(bootstrap);
        nodes
    }

    fn address(&self, node: i32) -> Result<(String, u16), ConnectError> {
        if let Some(broker) = self.metadata().brokers.get(&node) {
            return Ok((broker.host.to_string(), broker.port));
        }
        if node < 0 {
            let index = usize::try_from(-(i64::from(node) + 1)).unwrap_or(usize::MAX);
            if let Some(address) = self.shared.bootstrap.get(index) {
                return Ok(address.clone());
            }
        }
        let extra_brokers = lock(&self.shared.extra_brokers);
        let (host, port) = extra_brokers
            .get(&node)
            .ok_or(ConnectError::UnknownNode { node })?;
        Ok((host.to_string(), *port))
    }

    /// Returns the open connection of this kind to a broker, connecting if necessary.
    pub(crate) async fn connection(
        &self,
        node: i32,
        kind: ConnectionKind,
    ) -> Result<Connection, ConnectError> {
        let requested_at = self.io.now().monotonic;
        let slot = Arc::clone(lock(&self.shared.slots).entry((node, kind)).or_default());
        let mut slot = slot.lock().await;
        let now = self.io.now().monotonic;
        if let Some(connection) = &slot.connection {
            if connection.is_open()
                && now.since(connection.last_used()) < self.shared.config.max_idle
                && !connection.is_overdue(now)
            {
                return Ok(connection.clone());
            }
            connection.abort();
            slot.connection = None;
        }
        // Callers that waited during a failed connection attempt share its error.
        if let Some((failed_at, error)) = &slot.last_failure
            && *failed_at > requested_at
        {
            return Err(error.clone());
        }
        self.io.sleep_until(slot.retry_at).await;
        let (host, port) = self.address(node)?;
        // A fenced broker may never respond, and its partitions have other leaders.
        let opened = tokio::select! {
            biased;
            opened = Connection::open(&self.io, &host, port, &self.shared.connection) => opened,
            () = self.shared.cache.wait_for_removal(node) => Err(ConnectError::UnknownNode { node }),
        };
        match opened {
            Ok(connection) => {
                *slot = Slot {
                    connection: Some(connection.clone()),
                    ..Slot::default()
                };
                Ok(connection)
            }
            Err(error) => {
                let now = self.io.now().monotonic;
                let wait = {
                    let mut rng = lock(&self.shared.rng);
                    self.shared
                        .config
                        .reconnect_backoff
                        .wait(slot.failures, &mut rng)
                };
                slot.failures = slot.failures.saturating_add(1);
                slot.retry_at = now.after(wait);
                slot.last_failure = Some((now, error.clone()));
                Err(error)
            }
        }
    }

    /// Closes every connection.
    pub(crate) async fn close(&self) {
        let slots: Vec<_> = lock(&self.shared.slots).values().cloned().collect();
        for slot in slots {
            if let Some(connection) = slot.lock().await.connection.take() {
                connection.close();
            }
        }
    }
}

/// Retries with exponential back-off until a deadline.
pub(crate) struct Retry<'a, I: Io> {
    client: &'a Client<I>,
    deadline: Instant,
    failures: u32,
}

impl<'a, I: Io> Retry<'a, I> {
    pub(crate) fn until(client: &'a Client<I>, deadline: Instant) -> Self {
        Self {
            client,
            deadline,
            failures: 0,
        }
    }

    /// Sets the deadline to `api_timeout` from now.
    pub(crate) fn new(client: &'a Client<I>) -> Self {
        Self::until(client, client.api_deadline())
    }

    pub(crate) fn failures(&self) -> u32 {
        self.failures
    }

    /// Sleeps for the back-off. Returns `false` at once if that would reach the deadline.
    pub(crate) async fn backoff(&mut self) -> bool {
        let wait = self.client.retry_delay(self.failures);
        self.failures = self.failures.saturating_add(1);
        if self.deadline.since(self.client.io.now().monotonic) <= wait {
            return false;
        }
        self.client.io.sleep(wait).await;
        true
    }
}

fn parse_bootstrap<S: AsRef<str>>(
    bootstrap: impl IntoIterator<Item = S>,
) -> Result<Vec<(String, u16)>, ConnectError> {
    let mut parsed = Vec::new();
    for list in bootstrap {
        for text in list
            .as_ref()
            .split(',')
            .map(str::trim)
            .filter(|t| !t.is_empty())
        {
            let bad = || ConnectError::BadAddress {
                text: text.to_owned(),
            };
            let (host, port) = text.rsplit_once(':').ok_or_else(bad)?;
            let host = host
                .strip_prefix('[')
                .and_then(|h| h.strip_suffix(']'))
                .unwrap_or(host);
            let port: u16 = port.parse().map_err(|_| bad())?;
            if host.is_empty() || port == 0 {
                return Err(bad());
            }
            parsed.push((host.to_owned(), port));
        }
    }
    if parsed.is_empty() {
        Err(ConnectError::NoBootstrap)
    } else {
        Ok(parsed)
    }
}

#[cfg(test)]
mod tests {
    use ottla_io::real::{self, RealIo};

    use super::*;
    use crate::{metadata::Broker, mock_broker};

    /// A client whose cached metadata lists `nodes`, all on one port.
    fn client_with_brokers(io: RealIo, nodes: &[i32], port: u16) -> Client<RealIo> {
        let client = Client::new(io, ["127.0.0.1:1"], ClientConfig::default()).unwrap();
        let broker = |&id: &i32| Broker {
            id,
            host: "127.0.0.1".into(),
            port,
            rack: None,
        };
        let brokers = nodes.iter().map(broker);
        *lock(&client.shared.cache.metadata) = Arc::new(Metadata {
            brokers: brokers.map(|broker| (broker.id, broker)).collect(),
            ..Metadata::default()
        });
        client
    }

    #[test]
    fn address_from_a_response_overrides_cached_metadata() {
        let found = real::run(|io| async move {
            let client = client_with_brokers(io, &[2], 1);
            client.update_broker_address(2, &"new".into(), 3);
            client.address(2)
        });
        assert_eq!(found.unwrap(), Ok(("new".to_owned(), 3)));
    }

    #[test]
    fn connection_attempt_ends_when_the_metadata_drops_its_broker() {
        use ottla_io::net::{Listener as _, Net as _};
        use ottla_wire::messages::{ApiKey, MetadataResponse};

        real::run(|io| async move {
            let silent = io.net().listen(([127, 0, 0, 1], 0).into()).await.unwrap();
            let port = mock_broker::start(&io, &[(ApiKey::Metadata, 7)], |received| {
                received.respond(&MetadataResponse {
                    brokers: mock_broker::single_broker(1, received.port),
                    ..Default::default()
                })
            })
            .await;
            let client = client_with_brokers(io, &[1, 2], silent.local_addr().unwrap().port());
            client.update_broker_address(1, &"127.0.0.1".into(), port.into());
            let attempt = client.connection(2, ConnectionKind::Main);
            let refresh = client.refresh_metadata(client.metadata().version);
            let (attempt, refresh) = futures_util::future::join(attempt, refresh).await;
            assert_eq!(refresh.unwrap().brokers.len(), 1);
            assert_eq!(attempt.err(), Some(ConnectError::UnknownNode { node: 2 }));
        })
        .unwrap();
    }

    #[test]
    fn second_client_shares_metadata_but_not_connections() {
        real::run(|io| async move {
            let port = mock_broker::start(&io, &[], |_| bytes::Bytes::new()).await;
            let client = client_with_brokers(io, &[1], port);
            client.connection(1, ConnectionKind::Main).await.unwrap();
            let second = client.with_shared_metadata();
            assert!(second.metadata().brokers.contains_key(&1));
            assert!(lock(&second.shared.slots).is_empty());
        })
        .unwrap();
    }

    #[test]
    fn unresponsive_broker_is_the_last_candidate() {
        real::run(|io| async move {
            let port = mock_broker::start(&io, &[], |_| bytes::Bytes::new()).await;
            let client = client_with_brokers(io, &[1, 2, 3], port);
            for (node, kind) in [
                (1, ConnectionKind::Main),
                (1, ConnectionKind::Fetch),
                (2, ConnectionKind::Main),
            ] {
                client.connection(node, kind).await.unwrap();
            }
            client
                .connection(1, ConnectionKind::Fetch)
                .await
                .unwrap()
                .abort();
            for _ in 0..20 {
                assert_eq!(client.candidates()[..3], [2, 3, 1]);
            }
        })
        .unwrap();
    }

    #[test]
    fn a_bootstrap_list_is_split_at_commas_and_checked() {
        let parsed = parse_bootstrap(["a:1, b:2,", "[::1]:3"]).unwrap();
        assert_eq!(
            parsed,
            [
                ("a".to_owned(), 1),
                ("b".to_owned(), 2),
                ("::1".to_owned(), 3)
            ]
        );
        assert_eq!(parse_bootstrap([""]), Err(ConnectError::NoBootstrap));
        for bad in ["a", "a:", ":1", "a:x", "a:70000", "a:0"] {
            assert_eq!(
                parse_bootstrap([bad]),
                Err(ConnectError::BadAddress {
                    text: bad.to_owned()
                })
            );
        }
    }
}
