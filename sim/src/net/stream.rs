//! One end of a connection, as tokio's `AsyncRead` and `AsyncWrite`.

use std::{
    future::Future,
    io::{Error, ErrorKind, IoSlice, Result},
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll},
};

use ottla_io::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{
    SimNet,
    link::{LIMITED_CHUNK_BYTES, Link},
    pipe::{ReadResult, WINDOW_BYTES},
};
use crate::{clock::Sleep, event::EventKind, hash::digest};

/// One end of a simulated TCP connection.
#[derive(Debug)]
pub struct SimStream {
    net: SimNet,
    number: u64,
    end: usize,
    local: SocketAddr,
    peer: SocketAddr,
    /// Fires when the next data arrives.
    arrival: Option<Sleep>,
    /// The link was partitioned at the last read, so the data must be retransmitted.
    was_partitioned: bool,
}

impl SimStream {
    pub(super) fn new(
        net: SimNet,
        number: u64,
        end: usize,
        local: SocketAddr,
        peer: SocketAddr,
    ) -> Self {
        Self {
            net,
            number,
            end,
            local,
            peer,
            arrival: None,
            was_partitioned: false,
        }
    }

    /// The connection's number, unique within the run.
    #[must_use]
    pub fn connection(&self) -> u64 {
        self.number
    }

    pub(super) fn round_trip(&self) -> Option<u64> {
        let mut state = self.net.network.lock();
        let connection = state.connections.get(&self.number)?;
        let (from, to) = (connection.ends[0].node, connection.ends[1].node);
        Some(state.latency(Link { from, to }) + state.latency(Link { from: to, to: from }))
    }

    /// Reads without blocking.
    fn try_read(&mut self, len: usize, cx: &Context<'_>) -> ReadResult {
        let now = self.net.network.clock.now();
        let mut state = self.net.network.lock();
        let Some(connection) = state.connections.get(&self.number) else {
            return ReadResult::Reset;
        };
        if connection.ends[self.end].severed {
            return ReadResult::Reset;
        }
        let from = connection.ends[1 - self.end].node;
        let to = connection.ends[self.end].node;
        let cut = state.is_partitioned(Link { from, to });
        let retransmit_at = match self.was_partitioned && !cut {
            true => Some(state.retransmission(now)),
            false => None,
        };
        self.was_partitioned = cut;
        // A read usually returns all available data, and sometimes a random prefix.
        let len = match state.random.chance(1, 4) {
            true => len.min(state.random.within(1..=len.max(1) as u64) as usize),
            false => len,
        };
        let Some(connection) = state.connections.get_mut(&self.number) else {
            return ReadResult::Reset;
        };
        let pipe = &mut connection.pipes[1 - self.end];
        if let Some(retransmit_at) = retransmit_at {
            pipe.delay(retransmit_at);
        }
        let found = if cut {
            ReadResult::Nothing
        } else {
            pipe.take(now, len)
        };
        if matches!(found, ReadResult::ArrivesAt(_) | ReadResult::Nothing) {
            pipe.reader = Some(cx.waker().clone());
        }
        found
    }

    fn record_end(&self, how: &'static str) {
        self.net.record(EventKind::Ended {
            connection: self.number,
            how,
        });
    }

    /// Queues data for sending. Returns `None` if the window is full.
    fn send(&mut self, buffer: &[u8], cx: &Context<'_>) -> Option<Result<usize>> {
        let now = self.net.network.clock.now();
        let mut state = self.net.network.lock();
        let broken = |kind: ErrorKind| Some(Err(Error::from(kind)));
        let Some(connection) = state.connections.get(&self.number) else {
            return broken(ErrorKind::ConnectionReset);
        };
        if connection.ends[self.end].severed {
            return broken(ErrorKind::ConnectionReset);
        }
        let (own, peer) = (
            connection.ends[self.end].node,
            connection.ends[1 - self.end].node,
        );
        let (link, back) = (
            Link {
                from: own,
                to: peer,
            },
            Link {
                from: peer,
                to: own,
            },
        );
        let pipe = &connection.pipes[self.end];
        if pipe.reset || pipe.closed {
            return broken(ErrorKind::BrokenPipe);
        }
        if connection.pipes[1 - self.end].is_reset(now) && !state.is_partitioned(back) {
            return broken(ErrorKind::ConnectionReset);
        }
        let window_space = pipe.window_space();
        let (gone, powered) = (pipe.reader_gone, state.is_powered(peer));
        let is_limited = state.link(link).bytes_per_second.is_some();
        let max_len = match is_limited {
            true => buffer.len().min(window_space).min(LIMITED_CHUNK_BYTES),
            false => buffer.len().min(window_space),
        };
        let taken = match max_len > 1 && state.random.chance(1, 8) {
            true => state.random.within(1..=max_len as u64) as usize,
            false => max_len,
        };
        let arrives = state.arrival(link, now, taken);
        let reset_at = arrives + state.latency(back);
        let connection = state.connections.get_mut(&self.number)?;
        if gone && powered {
            // The peer's kernel answers with a reset, which arrives after a round trip.
            connection.pipes[self.end].reset = true;
            connection.pipes[1 - self.end].push_reset(reset_at, false);
            return Some(Ok(buffer.len()));
        }
        let pipe = &mut connection.pipes[self.end];
        if window_space == 0 && !buffer.is_empty() {
            pipe.writer = Some(cx.waker().clone());
            return None;
        }
        if taken > 0 {
            connection.transmit((self.number, self.end), &buffer[..taken], now, arrives);
        }
        Some(Ok(taken))
    }
}

impl AsyncRead for SimStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<Result<()>> {
        let stream = &mut *self;
        if !stream.net.process.is_alive() {
            return Poll::Pending;
        }
        if buffer.remaining() == 0 {
            return Poll::Ready(Ok(()));
        }
        loop {
            match stream.try_read(buffer.remaining(), cx) {
                ReadResult::Bytes(bytes) => {
                    stream.arrival = None;
                    let len = bytes.len() as u64;
                    stream.net.record(EventKind::Received {
                        connection: stream.number,
                        len,
                    });
                    buffer.put_slice(&bytes);
                    return Poll::Ready(Ok(()));
                }
                ReadResult::EndOfFile => {
                    stream.record_end("reached EOF");
                    return Poll::Ready(Ok(()));
                }
                ReadResult::Reset => {
                    stream.record_end("was reset");
                    return Poll::Ready(Err(ErrorKind::ConnectionReset.into()));
                }
                ReadResult::Nothing => {
                    stream.arrival = None;
                    return Poll::Pending;
                }
                ReadResult::ArrivesAt(at) => {
                    let mut sleep = stream.net.network.clock.sleep_until(at);
                    let ready = Pin::new(&mut sleep).poll(cx).is_ready();
                    stream.arrival = Some(sleep);
                    if !ready {
                        return Poll::Pending;
                    }
                }
            }
        }
    }
}

impl AsyncWrite for SimStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<Result<usize>> {
        if !self.net.process.is_alive() {
            return Poll::Pending;
        }
        match self.send(buffer, cx) {
            None => Poll::Pending,
            Some(result) => {
                if let Ok(len) = &result {
                    self.net.record(EventKind::Sent {
                        connection: self.number,
                        len: *len as u64,
                        digest: digest(&[&buffer[..*len]]),
                    });
                }
                Poll::Ready(result)
            }
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        if let [slice] = slices {
            return self.poll_write(cx, slice);
        }
        // Concatenate the slices, so that a partial write can end anywhere in any of them.
        let mut data = Vec::new();
        for slice in slices {
            let capacity = WINDOW_BYTES - data.len();
            data.extend_from_slice(&slice[..slice.len().min(capacity)]);
        }
        self.poll_write(cx, &data)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Result<()>> {
        if !self.net.process.is_alive() {
            return Poll::Pending;
        }
        let now = self.net.network.clock.now();
        let mut state = self.net.network.lock();
        let Some(connection) = state.connections.get(&self.number) else {
            return Poll::Ready(Err(ErrorKind::NotConnected.into()));
        };
        let (from, to) = (
            connection.ends[self.end].node,
            connection.ends[1 - self.end].node,
        );
        let arrives = now + state.latency(Link { from, to });
        if let Some(connection) = state.connections.get_mut(&self.number)
            && !connection.pipes[self.end].closed
            && !connection.ends[self.end].dropped
        {
            connection.pipes[self.end].push_end(arrives);
        }
        Poll::Ready(Ok(()))
    }
}

impl Stream for SimStream {
    fn peer_addr(&self) -> Result<SocketAddr> {
        Ok(self.peer)
    }

    fn local_addr(&self) -> Result<SocketAddr> {
        Ok(self.local)
    }

    fn reset(self) {
        if self.net.process.is_alive() {
            self.record_end("sent a reset");
            let now = self.net.network.clock.now();
            self.net
                .network
                .lock()
                .close_end(self.number, self.end, now, true);
        }
    }
}

impl Drop for SimStream {
    fn drop(&mut self) {
        if self.net.process.is_alive() {
            let now = self.net.network.clock.now();
            self.net
                .network
                .lock()
                .close_end(self.number, self.end, now, false);
        }
    }
}
