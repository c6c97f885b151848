//! The network: listeners, connections and streams.

use std::{
    future::Future,
    io::Result,
    net::SocketAddr,
    task::{Context, Poll},
};

use tokio::io::{AsyncRead, AsyncWrite};

use crate::range::FileRange;

/// Network operations of a node: listening, name resolution and connecting.
pub trait Net: Clone + Send + Sync + 'static {
    /// The listener that [`Net::listen`] returns.
    type Listener: Listener<Stream = Self::Stream>;
    /// The type of both outbound and accepted connections.
    type Stream: Stream;

    /// Binds `address` (port 0 picks a free one) and listens on it.
    fn listen(&self, address: SocketAddr) -> impl Future<Output = Result<Self::Listener>> + Send;

    /// Resolves a host name or a literal IP address.
    fn resolve(
        &self,
        host: &str,
        port: u16,
    ) -> impl Future<Output = Result<Vec<SocketAddr>>> + Send;

    /// Connects to a listener. If the peer does not respond, the wait depends on the backend, so
    /// callers should set their own timeout.
    fn connect(&self, to: SocketAddr) -> impl Future<Output = Result<Self::Stream>> + Send;

    /// How many more connections can be opened now, after reserving descriptors for files.
    fn available_connections(&self) -> usize {
        #[allow(deprecated, reason = "a backend may override only the former name")]
        self.room()
    }

    #[deprecated(note = "use `available_connections`")]
    #[doc(hidden)]
    fn room(&self) -> usize {
        usize::MAX
    }
}

/// A bound, listening address.
pub trait Listener: Send + Sync + 'static {
    /// The type of accepted connections.
    type Stream: Stream;

    /// Waits for the next connection, and returns it with the peer's address.
    fn accept(&self) -> impl Future<Output = Result<(Self::Stream, SocketAddr)>> + Send;

    /// The bound address, with the actual port if port 0 was requested.
    fn local_addr(&self) -> Result<SocketAddr>;

    /// Sets the send and the receive buffer of later connections, in bytes. `None` leaves a size to
    /// the backend, which may also round or ignore it.
    fn set_buffer_sizes(&self, _send: Option<usize>, _receive: Option<usize>) -> Result<()> {
        Ok(())
    }
}

/// A connection: an ordered byte stream in each direction.
///
/// `poll_shutdown` closes only the sending half. The peer then reads end of file and may continue
/// to send. Dropping the stream closes both halves, and a peer that sends afterwards gets a reset.
/// Writes are subject to backpressure when the peer does not read.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static {
    /// The address of the remote end.
    fn peer_addr(&self) -> Result<SocketAddr>;

    /// The address of the local end.
    fn local_addr(&self) -> Result<SocketAddr>;

    /// Closes the connection immediately and discards unsent data. The peer sees a reset.
    fn reset(self);

    /// Like `poll_write`, for a range of a file. Fails with `UnexpectedEof` if the file ends before
    /// the range's first byte.
    fn poll_send_range(&mut self, cx: &mut Context<'_>, range: &FileRange) -> Poll<Result<usize>> {
        range.poll_copy_to(self, cx)
    }

    /// Called after a read is pending, if the reader can do nothing before `_bytes` more have
    /// arrived. Until the next call, fewer may not wake it, but the end of the stream does.
    fn expect_bytes(&mut self, _bytes: usize) {}

    /// Whether bytes have arrived since the last call that a read may not have returned, such as a
    /// part of a TLS record.
    fn take_progress(&mut self) -> bool {
        false
    }
}
