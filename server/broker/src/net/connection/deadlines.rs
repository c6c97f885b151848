//! When a connection is closed because its client is idle, stalled or too slow.

use std::{
    task::{Context, Poll},
    time::Duration,
};

use ottla_core::{
    limits::{FRAME_BYTES_PER_SECOND_MIN, FRAME_STALL_TIMEOUT, RESPONSE_UNREAD_TIMEOUT},
    time::Instant,
};
use ottla_io::{Io, Stream};

use super::{Buffered, CloseReason, Connection, SaslPhase, SlotState};

impl<I: Io, S: Stream> Connection<I, S> {
    /// Completes when the client has missed its deadline.
    pub(super) fn poll_timer(&mut self, cx: &mut Context<'_>) -> Poll<CloseReason> {
        loop {
            let now = self.broker.io.now().monotonic;
            let (mut deadline, mut closed) = self.next_deadline(now);
            let login = self.sasl.as_deref().and_then(SaslPhase::deadline);
            if let Some(login) = login.filter(|login| *login < deadline) {
                (deadline, closed) = (login, CloseReason::AuthenticationTimeout);
            }
            if deadline <= now {
                return Poll::Ready(closed);
            }
            if self.timer_at > deadline {
                self.set_timer(deadline);
            }
            match self.timer.as_mut().poll(cx) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(()) => self.set_timer(deadline),
            }
        }
    }

    /// The client's next deadline, and the close reason if it expires.
    fn next_deadline(&mut self, now: Instant) -> (Instant, CloseReason) {
        if self.is_input_exhausted() || self.close_reason.is_some() {
            // The client is unlikely to read the outstanding responses.
            let until = self
                .last_activity
                .after(FRAME_STALL_TIMEOUT.min(self.idle_max));
            let close_reason = self.close_reason.take_if(|_| until <= now);
            return (until, close_reason.unwrap_or(CloseReason::ByClient));
        }
        let is_whole = matches!(self.frames.buffered(), Ok(Buffered::Whole { .. }));
        let reads = !is_whole && !self.is_full() && self.waiting_for_memory.is_none();
        if reads {
            self.resume();
        } else {
            self.paused_at.get_or_insert(now);
        }
        if reads && self.granted.is_some() {
            let stall_deadline = self
                .last_activity
                .after(FRAME_STALL_TIMEOUT.min(self.idle_max));
            let received = self.frames.len();
            return (
                stall_deadline.min(self.frame_deadline()),
                CloseReason::Stalled { received },
            );
        }
        // The connection is not idle while a request is in flight.
        let is_busy = self
            .slots
            .iter()
            .any(|slot| matches!(slot.state, SlotState::InFlight(..)));
        let since = if is_busy { now } else { self.last_activity };
        // A slow reader empties the kernel's buffer for seconds before the next write is possible.
        let idle = match self.output.len() > 0 || self.needs_flush {
            true => since.after(self.idle_max.max(RESPONSE_UNREAD_TIMEOUT)),
            false => since.after(self.idle_max),
        };
        if self.output.len() == 0 || idle <= now {
            return (idle, CloseReason::Idle);
        }
        let unread = self.last_activity.after(RESPONSE_UNREAD_TIMEOUT);
        let memories = [&self.broker.response_memory, &self.broker.replica_memory];
        // Reading is paused, so a partly received request also holds its memory.
        let blocks_others = self.granted.is_some()
            || self.waiting_for_memory.is_some()
            || memories.iter().any(|memory| memory.is_low());
        if unread <= now && blocks_others {
            let bytes = self.output.len();
            return (now, CloseReason::Unread { bytes });
        }
        // Check for memory pressure when the timeout expires, and periodically afterwards.
        let next_check = if unread > now {
            unread
        } else {
            now.after(RESPONSE_UNREAD_TIMEOUT)
        };
        (idle.min(next_check), CloseReason::Idle)
    }

    /// The bytes that a partly received frame lacks, which need not be read packet by packet. None
    /// if the client must show progress so often that it could then seem stalled.
    pub(super) fn awaited_bytes(&self) -> usize {
        match self.frames.buffered() {
            Ok(Buffered::Part { len }) if self.idle_max >= FRAME_STALL_TIMEOUT => {
                len + size_of::<u32>() - self.frames.len()
            }
            _ => 0,
        }
    }

    /// The deadline for the whole of a partly received frame, however slowly its bytes arrive.
    fn frame_deadline(&self) -> Instant {
        let len = match self.frames.buffered() {
            Ok(Buffered::Part { len } | Buffered::Whole { len }) => len,
            _ => 0,
        };
        let seconds = (len / FRAME_BYTES_PER_SECOND_MIN) as u64;
        self.granted_at
            .after(FRAME_STALL_TIMEOUT + Duration::from_secs(seconds))
    }

    fn set_timer(&mut self, at: Instant) {
        self.timer = Box::pin(self.broker.io.sleep_until(at));
        self.timer_at = at;
    }
}
