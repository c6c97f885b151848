//! TCP listeners and connections on tokio.

use std::{
    io::{ErrorKind, IoSlice, Result},
    net::SocketAddr,
    ops::RangeInclusive,
    os::fd::AsFd,
    pin::Pin,
    task::{Context, Poll, ready},
};

use rustix::net::sockopt;
use tokio::{
    io::{AsyncRead, AsyncWrite, Interest, ReadBuf},
    net::{TcpListener, TcpSocket, TcpStream, lookup_host},
};

use super::os::os;
use crate::{
    net::{Listener, Net, Stream},
    range::{self, FileRange},
};

/// Length of the kernel's queue of connections that have not been accepted yet.
const BACKLOG: u32 = 1024;

/// Descriptors reserved for files and outbound connections.
const DESCRIPTORS_RESERVED: usize = 256;

/// Minimum connection limit, even if few descriptors are available.
const CONNECTIONS_MIN: usize = 64;

/// The bytes that a reader may wait for at once. Fewer save less than the two system calls cost.
const WAKE_BYTES: RangeInclusive<usize> = 8 << 10..=128 << 10;

/// The operating system's TCP.
#[derive(Clone, Copy, Debug)]
pub struct RealNet;

/// A listening socket.
#[derive(Debug)]
pub struct RealListener(TcpListener);

/// A TCP connection with Nagle's algorithm disabled.
#[derive(Debug)]
pub struct RealStream {
    socket: TcpStream,
    /// The received bytes at which the kernel wakes the reader.
    wake_at: usize,
}

/// Whether a connection stays within this host. Such a path has no queue for pacing to protect, and
/// the timers of pacing cost a third of its throughput.
fn is_local(own: SocketAddr, peer: SocketAddr) -> bool {
    peer.ip().to_canonical().is_loopback() || peer.ip() == own.ip()
}

impl RealStream {
    fn new(stream: TcpStream, peer: SocketAddr) -> Self {
        // This fails only if the peer has already disconnected, which the first read reports.
        let _ = stream.set_nodelay(true);
        if stream.local_addr().is_ok_and(|own| is_local(own, peer)) {
            os().stop_pacing(stream.as_fd());
        }
        Self {
            socket: stream,
            wake_at: 1,
        }
    }
}

impl Net for RealNet {
    type Listener = RealListener;
    type Stream = RealStream;

    async fn listen(&self, address: SocketAddr) -> Result<RealListener> {
        let socket = match address {
            SocketAddr::V4(_) => TcpSocket::new_v4()?,
            SocketAddr::V6(_) => TcpSocket::new_v6()?,
        };
        // A restart must not wait for the old connections' TIME_WAIT.
        socket.set_reuseaddr(true)?;
        // Accepted sockets inherit keepalive. Without it, the connection of a client that lost
        // power would stay open until the idle timeout.
        socket.set_keepalive(true)?;
        socket.bind(address)?;
        Ok(RealListener(socket.listen(BACKLOG)?))
    }

    async fn resolve(&self, host: &str, port: u16) -> Result<Vec<SocketAddr>> {
        Ok(lookup_host((host, port)).await?.collect())
    }

    async fn connect(&self, to: SocketAddr) -> Result<RealStream> {
        Ok(RealStream::new(TcpStream::connect(to).await?, to))
    }

    fn room(&self) -> usize {
        self.available_connections()
    }

    fn available_connections(&self) -> usize {
        let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
        let limit = limit.map_or(usize::MAX, |limit| {
            usize::try_from(limit).unwrap_or(usize::MAX)
        });
        let open = std::fs::read_dir(os().descriptors_dir()).map_or(0, Iterator::count);
        limit
            .saturating_sub(open + DESCRIPTORS_RESERVED)
            .max(CONNECTIONS_MIN)
    }
}

impl Listener for RealListener {
    type Stream = RealStream;

    async fn accept(&self) -> Result<(RealStream, SocketAddr)> {
        let (stream, peer) = self.0.accept().await?;
        Ok((RealStream::new(stream, peer), peer))
    }

    fn set_buffer_sizes(&self, send: Option<usize>, receive: Option<usize>) -> Result<()> {
        send.map_or(Ok(()), |it| {
            sockopt::set_socket_send_buffer_size(&self.0, it)
        })?;
        receive.map_or(Ok(()), |it| {
            sockopt::set_socket_recv_buffer_size(&self.0, it)
        })?;
        Ok(())
    }

    fn local_addr(&self) -> Result<SocketAddr> {
        self.0.local_addr()
    }
}

impl Stream for RealStream {
    fn peer_addr(&self) -> Result<SocketAddr> {
        self.socket.peer_addr()
    }

    fn local_addr(&self) -> Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn reset(self) {
        // Closing a socket with a zero linger time sends RST. If setting the option fails, dropping
        // the socket still closes the connection.
        let _ = sockopt::set_socket_linger(&self.socket, Some(std::time::Duration::ZERO));
    }

    /// A sender of small pieces, such as librdkafka with TLS, would wake the reader for each.
    fn expect_bytes(&mut self, bytes: usize) {
        let wake_at = match bytes < *WAKE_BYTES.start() {
            true => 1,
            false => 1 << bytes.min(*WAKE_BYTES.end()).ilog2(),
        };
        if wake_at != self.wake_at && os().wake_reader_at(self.socket.as_fd(), wake_at) {
            self.wake_at = wake_at;
        }
    }

    fn poll_send_range(&mut self, cx: &mut Context<'_>, range: &FileRange) -> Poll<Result<usize>> {
        let Some(file) = range.file().descriptor() else {
            return range.poll_copy_to(self, cx);
        };
        loop {
            ready!(self.socket.poll_write_ready(cx))?;
            let send = || os().send_file(self.socket.as_fd(), file, range.position(), range.len());
            match self.socket.try_io(Interest::WRITABLE, send) {
                Ok(0) if !range.is_empty() => return Poll::Ready(Err(range::truncated())),
                Err(error) => match error.kind() {
                    ErrorKind::WouldBlock | ErrorKind::Interrupted => {}
                    ErrorKind::Unsupported => return range.poll_copy_to(self, cx),
                    _ => return Poll::Ready(Err(error)),
                },
                sent => return Poll::Ready(sent),
            }
        }
    }
}

impl AsyncRead for RealStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        Pin::new(&mut self.socket).poll_read(cx, buffer)
    }
}

impl AsyncWrite for RealStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<Result<usize>> {
        Pin::new(&mut self.socket).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::real::run;

    #[test]
    fn accepted_connection_has_tcp_keepalive_enabled() {
        let keepalive = run(|_| async {
            let listener = RealNet.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
            let address = listener.local_addr().unwrap();
            let _client = RealNet.connect(address).await.unwrap();
            let (accepted, _) = listener.accept().await.unwrap();
            sockopt::socket_keepalive(&accepted.socket)
        });
        assert!(keepalive.unwrap().unwrap());
    }

    #[test]
    fn reader_gets_the_bytes_that_it_expects_and_then_fewer_and_the_end() {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

        let received = run(|_| async {
            let listener = RealNet.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
            let client = RealNet.connect(listener.local_addr().unwrap()).await;
            let (mut client, mut accepted) = (client.unwrap(), listener.accept().await.unwrap().0);
            accepted.expect_bytes(32 << 10);
            client.write_all(&[1; 32 << 10]).await.unwrap();
            accepted.read_exact(&mut [0; 32 << 10]).await.unwrap();
            // This byte arrives while the reader still expects many.
            client.write_all(&[2]).await.unwrap();
            accepted.expect_bytes(0);
            let mut received = vec![accepted.read_u8().await.unwrap()];
            accepted.expect_bytes(1 << 20);
            client.write_all(&[3]).await.unwrap();
            drop(client);
            accepted.read_to_end(&mut received).await.unwrap();
            received
        });
        assert_eq!(received.unwrap(), [2, 3]);
    }

    #[test]
    fn only_a_connection_within_the_host_is_local() {
        for (own, peer, expected) in [
            ("127.0.0.1:9092", "127.0.0.2:1", true),
            ("[::ffff:127.0.0.1]:9092", "[::ffff:127.0.0.2]:1", true),
            ("[::1]:9092", "[::1]:1", true),
            ("192.0.2.1:9092", "192.0.2.1:1", true),
            ("192.0.2.1:9092", "192.0.2.2:9092", false),
            ("[2001:db8::1]:9092", "[2001:db8::2]:1", false),
        ] {
            let found = is_local(own.parse().unwrap(), peer.parse().unwrap());
            assert_eq!(found, expected, "{own} and {peer}");
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn local_connection_has_the_hosts_congestion_control_unless_that_paces() {
        let (default, ends) = run(|_| async {
            let listener = RealNet.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
            let client = RealNet.connect(listener.local_addr().unwrap()).await;
            let ends = [client.unwrap(), listener.accept().await.unwrap().0];
            (
                sockopt::tcp_congestion(&listener.0).unwrap(),
                ends.map(|it| sockopt::tcp_congestion(&it.socket).unwrap()),
            )
        })
        .unwrap();
        let expected = match default.starts_with("bbr") {
            true => "reno",
            false => &default,
        };
        assert_eq!(ends, [expected; 2]);
    }

    #[test]
    fn accepted_connection_has_the_listeners_buffer_sizes() {
        let sizes = run(|_| async {
            let listener = RealNet.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
            listener
                .set_buffer_sizes(Some(20_000), Some(30_000))
                .unwrap();
            let _client = RealNet.connect(listener.local_addr().unwrap()).await;
            let (accepted, _) = listener.accept().await.unwrap();
            let send = sockopt::socket_send_buffer_size(&accepted.socket).unwrap();
            (
                send,
                sockopt::socket_recv_buffer_size(&accepted.socket).unwrap(),
            )
        });
        // Linux doubles a size, for its own bookkeeping.
        assert!(matches!(
            sizes.unwrap(),
            (20_000, 30_000) | (40_000, 60_000)
        ));
    }
}
