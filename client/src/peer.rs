//! A connection to a server at a fixed address, for requests between cluster nodes.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures_util::future::BoxFuture;
use ottla_io::Io;
use ottla_wire::{ApiRequest, Str};
use tokio::sync::Mutex;

use crate::{
    connection::{Connection, ConnectionConfig},
    error::{ConnectError, RequestError},
    security::Connector,
};

/// A connection that opens on first use and reopens after it ends. Clones share it.
#[derive(Clone, Debug)]
pub struct Peer<I: Io> {
    io: I,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    host: String,
    port: u16,
    config: ConnectionConfig,
    connection: Mutex<Option<Connection>>,
    opened: AtomicU64,
}

impl<I: Io> Peer<I> {
    /// Creates a peer for `host:port` without connecting. `client_id` identifies this node in the
    /// server's log.
    #[must_use]
    pub fn new(io: I, host: &str, port: u16, client_id: &str, connect_timeout: Duration) -> Self {
        Self::with_connector(
            io,
            (host, port),
            client_id,
            connect_timeout,
            Connector::default(),
        )
    }

    /// Like [`Peer::new`], with TLS or SASL.
    #[must_use]
    pub fn with_connector(
        io: I,
        (host, port): (&str, u16),
        client_id: &str,
        connect_timeout: Duration,
        connector: Connector,
    ) -> Self {
        let config = ConnectionConfig {
            client_id: Str::from(client_id),
            connect_timeout,
            max_in_flight: 64,
            max_response_bytes: 256 << 20,
            connector,
        };
        Self {
            io,
            shared: Arc::new(Shared {
                host: host.to_owned(),
                port,
                config,
                connection: Mutex::default(),
                opened: AtomicU64::new(0),
            }),
        }
    }

    /// The server's host and port.
    #[must_use]
    pub fn address(&self) -> (&str, u16) {
        (&self.shared.host, self.shared.port)
    }

    /// How many connections have been opened. Each may have reached another process.
    #[doc(hidden)]
    #[must_use]
    pub fn connections_opened(&self) -> u64 {
        self.shared.opened.load(Ordering::Relaxed)
    }

    /// Sends a request and waits for the response. `build` receives the highest mutually supported
    /// version. There are no retries, because only the caller knows whether a retry is safe.
    ///
    /// # Errors
    /// If connecting fails, or no response arrives within `timeout`.
    pub async fn call<R: ApiRequest>(
        &self,
        timeout: Duration,
        build: impl FnOnce(i16) -> R + Send,
    ) -> Result<(i16, R::Response), RequestError> {
        let connection = self.connection().await?;
        connection.call(&self.io, i16::MAX, timeout, build).await
    }

    /// The highest version of `R`, at most `cap`, that the server supports. Connects if necessary.
    ///
    /// # Errors
    /// If connecting fails, or there is no such version.
    pub async fn version<R: ApiRequest>(&self, cap: i16) -> Result<i16, RequestError> {
        self.connection().await?.version::<R>(cap)
    }

    /// Completes when the current connection ends. Never completes if none is open.
    pub async fn lost(&self) {
        let open = self.shared.connection.lock().await.clone();
        match open.filter(Connection::is_open) {
            Some(connection) => connection.ended().await,
            None => std::future::pending().await,
        }
    }

    async fn connection(&self) -> Result<Connection, RequestError> {
        let mut current = self.shared.connection.lock().await;
        if let Some(connection) = current.as_ref().filter(|connection| connection.is_open()) {
            return Ok(connection.clone());
        }
        let opened = self.open().await?;
        self.shared.opened.fetch_add(1, Ordering::Relaxed);
        Ok(current.insert(opened).clone())
    }

    /// Boxed, so that the handshake is compiled once and not into every caller of [`Peer::call`].
    #[inline(never)]
    fn open(&self) -> BoxFuture<'_, Result<Connection, ConnectError>> {
        let Shared {
            host, port, config, ..
        } = &*self.shared;
        Box::pin(Connection::open(&self.io, host, *port, config))
    }
}
