//! An HTTP socket, with limits on the number of connections and on their idle time.

use std::{
    collections::VecDeque,
    fmt, io,
    net::SocketAddr,
    pin::Pin,
    str::FromStr,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::future::BoxFuture;
use ottla_io::{Clock, Disk, Io, real::RealIo};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
    sync::{OwnedSemaphorePermit, Semaphore, oneshot},
};

/// A browser opens six connections.
const CONNECTIONS_MIN: usize = 16;
const CONNECTIONS_MAX: usize = 256;

/// A listener gets one in this many of the process's file descriptors, which fits the reserve that
/// a broker keeps.
const DESCRIPTOR_SHARE: usize = 32;

/// Frees the slot of a silent connection. It is longer than any operation may take.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// `HOST:PORT`, optionally prefixed with `http://`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ListenAddress {
    pub(super) host: String,
    pub(super) port: u16,
}

impl FromStr for ListenAddress {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.strip_prefix("http://").unwrap_or(text);
        let parts = text.trim_end_matches('/').rsplit_once(':');
        let address = parts.and_then(|(host, port)| {
            let host = host.trim_start_matches('[').trim_end_matches(']');
            let port = port.parse().ok()?;
            let is_valid = !host.is_empty() && !host.contains([',', '/']);
            is_valid.then(|| Self {
                host: host.to_owned(),
                port,
            })
        });
        address.ok_or("expected one HOST:PORT, such as 127.0.0.1:9080")
    }
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

impl ListenAddress {
    #[expect(clippy::disallowed_methods, reason = "axum serves tokio's listener")]
    pub(super) async fn bind(&self) -> io::Result<TcpListener> {
        TcpListener::bind((self.host.as_str(), self.port)).await
    }
}

/// A listener whose connections cannot take the file descriptors of a broker's logs.
#[derive(Debug)]
pub struct LimitedListener {
    io: RealIo,
    socket: TcpListener,
    slots: Arc<Semaphore>,
    /// Each closes a connection when it is dropped, oldest first. `None` if none is ever closed.
    open: Option<VecDeque<oneshot::Sender<()>>>,
}

impl LimitedListener {
    /// Connections beyond the limit wait.
    pub(super) fn new(io: RealIo, socket: TcpListener) -> Self {
        let share = io.disk().open_files_max() / DESCRIPTOR_SHARE;
        let slots = Semaphore::new(share.clamp(CONNECTIONS_MIN, CONNECTIONS_MAX));
        Self {
            io,
            socket,
            slots: Arc::new(slots),
            open: None,
        }
    }

    /// A connection beyond the limit closes the oldest, so that a probe always gets in.
    pub fn evicting(io: RealIo, socket: TcpListener) -> Self {
        Self {
            open: Some(VecDeque::new()),
            ..Self::new(io, socket)
        }
    }
}

impl axum::serve::Listener for LimitedListener {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        let (stream, peer) = axum::serve::Listener::accept(&mut self.socket).await;
        let evicted = self.open.as_mut().map(|open| {
            open.retain(|it| !it.is_closed());
            if self.slots.available_permits() == 0 {
                open.pop_front();
            }
            let (evict, evicted) = oneshot::channel();
            open.push_back(evict);
            evicted
        });
        // The semaphore is never closed.
        let slot = Arc::clone(&self.slots).acquire_owned().await.ok();
        // A failure only delays the small writes of a live tail.
        let _ = stream.set_nodelay(true);
        let connection = Connection {
            idle: Box::pin(self.io.sleep(IDLE_TIMEOUT)),
            io: self.io.clone(),
            stream,
            evicted,
            is_evicted: false,
            _slot: slot,
        };
        (connection, peer)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }
}

/// A connection of a [`LimitedListener`].
pub struct Connection {
    io: RealIo,
    stream: TcpStream,
    idle: BoxFuture<'static, ()>,
    evicted: Option<oneshot::Receiver<()>>,
    is_evicted: bool,
    _slot: Option<OwnedSemaphorePermit>,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.stream.fmt(f)
    }
}

impl Connection {
    /// Restarts the idle timer after progress, and fails a blocked call when the timer expires.
    fn or_time_out<T>(
        &mut self,
        cx: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        let has_fired = |it: &mut oneshot::Receiver<()>| Pin::new(it).poll(cx).is_ready();
        self.is_evicted |= self.evicted.take_if(has_fired).is_some();
        let polled = match polled {
            _ if self.is_evicted => Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into())),
            Poll::Pending if self.idle.as_mut().poll(cx).is_pending() => return Poll::Pending,
            Poll::Pending => Poll::Ready(Err(io::ErrorKind::TimedOut.into())),
            ready => ready,
        };
        self.idle = Box::pin(self.io.sleep(IDLE_TIMEOUT));
        // Register the waker, because a read that is already blocked may not be polled again.
        let _ = self.idle.as_mut().poll(cx);
        polled
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_read(cx, buffer);
        self.or_time_out(cx, polled)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.or_time_out(cx, polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listen_address_is_one_host_and_port() {
        let parse = |text: &str| text.parse::<ListenAddress>().map(|it| it.to_string());
        assert_eq!(parse("http://localhost:80/").unwrap(), "localhost:80");
        assert_eq!(parse("[::1]:0").unwrap(), "[::1]:0");
        for bad in [
            "",
            "9080",
            ":9080",
            "a:b",
            "a:70000",
            "a:1,b:2",
            "https://a:1",
        ] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
