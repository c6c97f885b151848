//! One direction of a connection: an ordered byte stream with a bounded window.

use std::{collections::VecDeque, task::Waker};

use bytes::{Buf, Bytes};

/// The number of bytes that may be in flight or unread before the sender blocks. It models the send
/// and receive buffers together, and is small so that backpressure is common.
pub(super) const WINDOW_BYTES: usize = 128 * 1024;

/// One direction of a connection.
#[derive(Default)]
pub(super) struct Pipe {
    items: VecDeque<Item>,
    /// Bytes in `items`.
    buffered: usize,
    /// The arrival time of the last item. Items arrive in order.
    last_arrival: u64,
    /// The receiving end was dropped or its process has ended, so data is discarded.
    pub(super) reader_gone: bool,
    /// The sending half was closed and an EOF was queued.
    pub(super) closed: bool,
    /// The sender has been notified of a reset.
    pub(super) reset: bool,
    /// The receiver has read the EOF.
    pub(super) ended: bool,
    pub(super) reader: Option<Waker>,
    pub(super) writer: Option<Waker>,
}

struct Item {
    sent: u64,
    arrives: u64,
    payload: Payload,
}

enum Payload {
    Bytes(Bytes),
    EndOfFile,
    Reset,
}

/// The result of a non-blocking read.
pub(super) enum ReadResult {
    /// Data, at most the requested length.
    Bytes(Bytes),
    /// The peer closed its half.
    EndOfFile,
    /// The connection was reset.
    Reset,
    /// The next item arrives at this time.
    ArrivesAt(u64),
    /// No item is in flight.
    Nothing,
}

impl Pipe {
    pub(super) fn window_space(&self) -> usize {
        WINDOW_BYTES.saturating_sub(self.buffered)
    }

    pub(super) fn unread(&self) -> bool {
        self.buffered > 0
    }

    pub(super) fn push(&mut self, bytes: Bytes, now: u64, arrives: u64) {
        self.buffered += bytes.len();
        self.add(Payload::Bytes(bytes), now, arrives);
    }

    pub(super) fn push_end(&mut self, arrives: u64) {
        self.closed = true;
        self.add(Payload::EndOfFile, arrives, arrives);
    }

    /// Queues a reset after the items in flight; later items are never delivered. With `immediate`,
    /// the reset replaces all items in flight.
    pub(super) fn push_reset(&mut self, arrives: u64, immediate: bool) {
        self.closed = true;
        if immediate {
            self.items.clear();
            self.buffered = 0;
            self.last_arrival = 0;
        }
        self.add(Payload::Reset, arrives, arrives);
    }

    /// Silently discards all items in flight.
    pub(super) fn discard_in_flight(&mut self) {
        self.items.clear();
        self.buffered = 0;
    }

    /// Discards the first item that was sent before `since` and has not arrived by `now`, and all
    /// later items.
    pub(super) fn drop_unsent(&mut self, since: u64, now: u64) {
        let old = |item: &Item| item.arrives > now && item.sent < since;
        let kept = self.items.iter().position(old).unwrap_or(self.items.len());
        for item in self.items.drain(kept..) {
            if let Payload::Bytes(bytes) = item.payload {
                self.buffered -= bytes.len();
            }
        }
    }

    fn add(&mut self, payload: Payload, sent: u64, arrives: u64) {
        self.last_arrival = self.last_arrival.max(arrives);
        self.items.push_back(Item {
            sent,
            arrives: self.last_arrival,
            payload,
        });
        self.wake_reader();
    }

    /// Delays all items in flight until `earliest`, to model a retransmission.
    pub(super) fn delay(&mut self, earliest: u64) {
        for item in &mut self.items {
            if item.arrives < earliest {
                // The item stays in the sender's buffer until then, however recently it was sent.
                (item.arrives, item.sent) = (earliest, 0);
            }
        }
        self.last_arrival = self.last_arrival.max(earliest);
    }

    /// Makes all items in flight arrive at `now`, if they would arrive later.
    pub(super) fn release(&mut self, now: u64) {
        for item in &mut self.items {
            item.arrives = item.arrives.min(now);
        }
        self.last_arrival = self.last_arrival.min(now);
        self.wake_reader();
    }

    pub(super) fn take(&mut self, now: u64, len: usize) -> ReadResult {
        let Some(front) = self.items.front_mut() else {
            return if self.ended {
                ReadResult::EndOfFile
            } else {
                ReadResult::Nothing
            };
        };
        if front.arrives > now {
            return ReadResult::ArrivesAt(front.arrives);
        }
        match &mut front.payload {
            Payload::Bytes(bytes) => {
                let len = len.min(bytes.len());
                let taken = bytes.copy_to_bytes(len);
                if bytes.is_empty() {
                    self.items.pop_front();
                }
                self.buffered -= len;
                if let Some(writer) = self.writer.take() {
                    writer.wake();
                }
                ReadResult::Bytes(taken)
            }
            Payload::EndOfFile => {
                self.items.pop_front();
                self.ended = true;
                ReadResult::EndOfFile
            }
            Payload::Reset => ReadResult::Reset,
        }
    }

    /// Whether a reset has arrived, even if unread data precedes it.
    pub(super) fn is_reset(&self, now: u64) -> bool {
        let last = self.items.back();
        last.is_some_and(|item| matches!(item.payload, Payload::Reset) && item.arrives <= now)
    }

    pub(super) fn wake_reader(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }

    pub(super) fn wakers(&mut self) -> impl Iterator<Item = Waker> {
        self.reader.take().into_iter().chain(self.writer.take())
    }
}
