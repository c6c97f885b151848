//! Reads a socket in large pieces below TLS.
//!
//! rustls asks for 4 KiB at a time. Each such read is a system call, and may send a window update.

use std::{
    io::{IoSlice, Result},
    pin::{Pin, pin},
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

/// The most that one read takes from the socket.
const READ_BYTES: usize = 64 << 10;

/// A socket with the bytes that were read ahead. It holds no buffer while it has none of them.
pub(super) struct ReadAhead<S> {
    pub(super) socket: S,
    /// Set by each read that returns bytes.
    pub(super) has_progressed: bool,
    unread: BytesMut,
}

impl<S> ReadAhead<S> {
    pub(super) fn new(socket: S) -> Self {
        Self {
            socket,
            has_progressed: false,
            unread: BytesMut::new(),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadAhead<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        let this = self.get_mut();
        if this.unread.is_empty() {
            let mut read = BytesMut::with_capacity(READ_BYTES);
            ready!(pin!(this.socket.read_buf(&mut read)).poll(cx))?;
            this.unread = read;
        }
        let count = this.unread.len().min(buffer.remaining());
        buffer.put_slice(&this.unread[..count]);
        this.unread.advance(count);
        this.has_progressed |= count > 0;
        if this.unread.is_empty() {
            this.unread = BytesMut::new();
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ReadAhead<S> {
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
        slices: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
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
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn small_reads_get_all_bytes_from_few_large_ones_and_leave_no_buffer() {
        let sent = Vec::from_iter((0..2 * READ_BYTES + 5).map(|it| (it % 251) as u8));
        let (mut stream, mut received) = (ReadAhead::new(&sent[..]), Vec::new());
        let (mut piece, mut left_in_socket) = ([0; 4_096], Vec::new());
        while let count @ 1.. = stream.read(&mut piece).now_or_never().unwrap().unwrap() {
            received.extend_from_slice(&piece[..count]);
            left_in_socket.push(stream.socket.len());
        }
        left_in_socket.dedup();
        assert_eq!(left_in_socket, [READ_BYTES + 5, 5, 0]);
        assert_eq!(received, sent);
        assert_eq!(stream.unread.capacity(), 0);
    }
}
