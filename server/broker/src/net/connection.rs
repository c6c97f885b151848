//! A connection: one task that reads frames, drives their requests and writes responses in order.
//!
//! The task polls a request's future as soon as its frame is complete, in arrival order. Steps that
//! must be ordered, such as assigning offsets, happen in that first poll. Pipelined requests then
//! overlap, and each response waits in a queue for the earlier ones. A large request runs on
//! another thread instead, so the next request starts only after it has completed.
//! [`may_overlap`] decides which other requests wait.
//!
//! The task stops reading while the connection has too many requests in flight or too many unsent
//! bytes, or while the broker's request memory is exhausted. TCP then applies back-pressure to the
//! client.
//!
//! It also starts no request during a SASL step, or while a quota has muted it.
//!
//! The connection is a single poll function over plain state. It is therefore cancellation-safe,
//! and one wake-up does all available work.

mod deadlines;

use std::{
    collections::VecDeque,
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use bytes::Bytes;
use ottla_core::{
    limits::{
        CONNECTION_STEPS_PER_POLL, FRAME_INITIAL_BYTES, REQUEST_BYTES_PER_CONNECTION_MAX,
        REQUESTS_IN_FLIGHT_PER_CONNECTION_MAX, RESPONSE_BYTES_WAITING_MAX,
    },
    request_order::may_overlap,
    time::Instant,
};
use ottla_io::{Io, Stream};
use ottla_wire::messages::ApiKey;

use super::{
    authentication::SaslPhase,
    close_reason::CloseReason,
    frame::{Buffered, FrameReader},
    memory::{MemoryDemand, PendingPermit, RequestMemory, RequestPermit},
    output::Output,
};
use crate::{
    broker::Broker,
    context::ConnectionInfo,
    dispatch::{self, RequestOutcome, ResponseFuture},
    security::SaslListener,
};

/// A request in flight, or its response waiting for earlier responses.
struct Slot {
    api: ApiKey,
    started: Instant,
    frame_bytes: usize,
    is_large: bool,
    state: SlotState,
}

enum SlotState {
    /// The frame's memory is released on completion or, for Produce, with the last of its records.
    /// A delayed request's memory is accounted separately.
    InFlight(ResponseFuture, Option<RequestPermit>),
    Completed(RequestOutcome),
}

impl Slot {
    /// The frame's size while the request is in flight, then zero.
    fn request_bytes(&self) -> usize {
        match self.state {
            SlotState::InFlight(..) => self.frame_bytes,
            SlotState::Completed(_) => 0,
        }
    }

    /// The response's size once the request has completed, zero before.
    fn response_bytes(&self) -> usize {
        match &self.state {
            SlotState::Completed(RequestOutcome::Respond(pieces)) => pieces.len(),
            _ => 0,
        }
    }
}

/// A frame that releases its memory when its last slice is dropped. Its records may outlive the
/// request: they can still wait to be written after a timeout or a disconnect.
struct ChargedFrame {
    frame: Bytes,
    _permit: RequestPermit,
}

impl AsRef<[u8]> for ChargedFrame {
    fn as_ref(&self) -> &[u8] {
        &self.frame
    }
}

pub(crate) struct Connection<I: Io, S> {
    broker: Arc<Broker<I>>,
    info: Arc<ConnectionInfo>,
    memory: RequestMemory,
    stream: S,
    frames: FrameReader,
    slots: VecDeque<Slot>,
    output: Output,
    needs_flush: bool,
    /// Memory for the partly received frame. `granted_at` is the start of its receive deadline,
    /// advanced by the time for which the broker paused reading.
    granted: Option<RequestPermit>,
    granted_at: Instant,
    waiting_for_memory: Option<PendingPermit>,
    /// When the broker paused reading, if it is paused.
    paused_at: Option<Instant>,
    /// Whether the client has closed its sending side.
    read_ended: bool,
    /// Set when a request was invalid, or failed and expects no response. The connection closes
    /// after the responses to earlier requests are sent.
    close_reason: Option<CloseReason>,
    /// Whether shutdown has stopped the intake of requests.
    draining: bool,
    idle_max: Duration,
    last_activity: Instant,
    /// The time of the last read, which completed every whole frame in the buffer.
    read_at: Instant,
    timer: Pin<Box<dyn Future<Output = ()> + Send>>,
    timer_at: Instant,
    /// `None` on a listener without SASL.
    sasl: Option<Box<SaslPhase>>,
    /// The memory that replaces `memory` after the first login.
    memory_after_login: Option<RequestMemory>,
    /// Whether a request has started after the login, if one is required.
    has_served: bool,
    /// Completes when a throttle time has passed.
    mute: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

impl<I: Io, S: Stream> Connection<I, S> {
    pub(crate) fn new(
        broker: Arc<Broker<I>>,
        info: Arc<ConnectionInfo>,
        memory: RequestMemory,
        stream: S,
    ) -> Self {
        let now = broker.io.now().monotonic;
        let net = &broker.settings.net;
        let timer_at = now.after(net.connections_max_idle);
        if !info.client.protocol.has_tls() {
            info.client.files.enable();
        }
        Self {
            frames: FrameReader::new(net.socket_request_max_bytes),
            idle_max: net.connections_max_idle,
            timer: Box::pin(broker.io.sleep_until(timer_at)),
            timer_at,
            last_activity: now,
            read_at: now,
            broker,
            info,
            memory,
            stream,
            slots: VecDeque::new(),
            output: Output::default(),
            needs_flush: false,
            granted: None,
            granted_at: now,
            waiting_for_memory: None,
            paused_at: None,
            read_ended: false,
            close_reason: None,
            draining: false,
            sasl: None,
            memory_after_login: None,
            has_served: false,
            mute: None,
        }
    }

    /// Makes the client log in first. Until then its frames use `login_memory`, so that strangers
    /// cannot take the memory of authenticated clients.
    pub(crate) fn require_sasl(
        &mut self,
        listener: Arc<SaslListener>,
        login_memory: RequestMemory,
    ) {
        let sasl = SaslPhase::new(listener, self.info.since);
        self.frames.limit_for_login(Some(sasl.frame_max()));
        self.sasl = Some(Box::new(sasl));
        self.memory_after_login = Some(std::mem::replace(&mut self.memory, login_memory));
    }

    pub(crate) fn has_served(&self) -> bool {
        self.has_served
    }

    pub(crate) fn into_stream(self) -> S {
        self.stream
    }

    /// Stops starting requests. The connection closes once those in flight have their responses.
    pub(crate) fn drain(&mut self) {
        self.draining = true;
    }

    /// Does all available work. Completes when the connection must be closed.
    pub(crate) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<CloseReason> {
        let is_metered = self.broker.metadata.cache.has_quotas();
        let started = is_metered.then(|| self.broker.io.now().monotonic);
        let polled = self.poll_steps(cx);
        if let Some(started) = started {
            let time = self.broker.io.now().monotonic.since(started);
            self.info.client.add_processing_time(time);
        }
        match polled {
            Poll::Ready(Ok(())) => unreachable!("a connection ends with a reason"),
            Poll::Ready(Err(closed)) => Poll::Ready(closed),
            Poll::Pending => Poll::Pending,
        }
    }

    fn poll_steps(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), CloseReason>> {
        self.poll_slots(cx);
        for _ in 0..CONNECTION_STEPS_PER_POLL {
            self.queue_responses();
            self.poll_write(cx)?;
            let progressed = match self.poll_next_frame(cx) {
                Err(
                    close_reason @ (CloseReason::Frame(_)
                    | CloseReason::Request(_)
                    | CloseReason::Sasl(_)),
                ) => {
                    self.close_reason = Some(close_reason);
                    true
                }
                progressed => progressed?,
            };
            if self.is_done() {
                let closed = match self.close_reason.take() {
                    Some(close_reason) => close_reason,
                    None if self.draining => CloseReason::ShutDown,
                    None => CloseReason::ByClient,
                };
                return Poll::Ready(Err(closed));
            }
            if !progressed {
                return self.poll_timer(cx).map(Err);
            }
        }
        // Yield to other tasks.
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn is_done(&self) -> bool {
        let ends = self.read_ended || self.draining || self.close_reason.is_some();
        ends && self.slots.is_empty() && self.output.len() == 0 && !self.needs_flush
    }

    /// Polls every request in flight. If one fails, those before it still get their responses.
    fn poll_slots(&mut self, cx: &mut Context<'_>) {
        let mut slots = self.slots.iter_mut().enumerate();
        let failed = slots.find_map(|(at, slot)| Some((at, poll_slot(slot, cx).err()?)));
        if let Some((at, closed)) = failed {
            self.slots.truncate(at);
            self.close_reason = Some(closed);
        }
    }

    /// Moves the completed responses at the head of the queue to the output.
    fn queue_responses(&mut self) {
        while let Some(Slot {
            state: SlotState::Completed(_),
            ..
        }) = self.slots.front()
        {
            let Some(Slot {
                api,
                started,
                state: SlotState::Completed(outcome),
                ..
            }) = self.slots.pop_front()
            else {
                break;
            };
            let now = self.broker.io.now().monotonic;
            self.info.on_response(api, now);
            self.broker
                .metrics
                .requests
                .answered(api, now.since(started));
            match outcome {
                RequestOutcome::Respond(pieces) => {
                    self.output.push(pieces, &self.info.client.files)
                }
                RequestOutcome::Silence => {}
                RequestOutcome::Close => {
                    // Earlier requests have their responses; later requests get none.
                    self.slots.clear();
                    self.close_reason
                        .get_or_insert(CloseReason::FailedWithoutResponse);
                }
            }
        }
    }

    /// Writes until the stream would block.
    fn poll_write(&mut self, cx: &mut Context<'_>) -> Result<(), CloseReason> {
        while self.output.len() > 0 {
            match self.output.poll_send(&mut self.stream, cx)? {
                Poll::Ready(written) => self.written(written),
                Poll::Pending => return Ok(()),
            }
        }
        if self.needs_flush {
            match Pin::new(&mut self.stream).poll_flush(cx) {
                Poll::Ready(flushed) => {
                    flushed?;
                    self.needs_flush = false;
                }
                Poll::Pending => {}
            }
        }
        Ok(())
    }

    fn written(&mut self, written: usize) {
        self.needs_flush = true;
        self.last_activity = self.broker.io.now().monotonic;
        self.broker
            .metrics
            .connections
            .bytes_out
            .inc_by(written as u64);
    }

    /// Starts the next buffered request, or reads. Returns false if no progress is possible until
    /// the next wake-up.
    fn poll_next_frame(&mut self, cx: &mut Context<'_>) -> Result<bool, CloseReason> {
        if self.draining || self.close_reason.is_some() || self.is_input_exhausted() {
            return Ok(false);
        }
        if let Some(progressed) = self.poll_sasl(cx)? {
            return Ok(progressed);
        }
        let buffered = self.frames.buffered()?;
        if self.is_full() {
            return Ok(false);
        }
        match buffered {
            Buffered::Whole { len } => {
                let next = self.frames.api_key().and_then(|it| it.try_into().ok());
                if !self.slots.iter().all(|slot| may_overlap(slot.api, next)) {
                    return Ok(false);
                }
                if self.slots.back().is_some_and(|slot| slot.is_large) || self.is_muted(cx) {
                    return Ok(false);
                }
                let demand = self.demand(len);
                if !self.poll_permit(demand, demand.total(), cx) {
                    return Ok(false);
                }
                let frame = self.frames.take(len);
                self.start(frame, cx)?;
                Ok(true)
            }
            Buffered::Part { len } => {
                // The start of a frame is free; buffering more needs a permit.
                if self.frames.len() >= self.allowed() {
                    let share = self.frames.next_share(len);
                    if !self.poll_permit(self.demand(len), share, cx) {
                        return Ok(false);
                    }
                }
                self.poll_read(cx)
            }
            Buffered::Nothing => self.poll_read(cx),
        }
    }

    /// Drives the SASL step in flight, if there is one, and returns whether it has completed.
    fn poll_sasl(&mut self, cx: &mut Context<'_>) -> Result<Option<bool>, CloseReason> {
        let Some(sasl) = &mut self.sasl else {
            return Ok(None);
        };
        let step = match sasl.poll_step(cx)? {
            Poll::Pending => return Ok(Some(false)),
            Poll::Ready(None) => return Ok(None),
            Poll::Ready(Some(step)) => step,
        };
        let outcome = step
            .response
            .map_or(RequestOutcome::Silence, RequestOutcome::Respond);
        self.slots.push_back(Slot {
            api: step.api,
            started: step.started,
            frame_bytes: 0,
            is_large: false,
            state: SlotState::Completed(outcome),
        });
        let principal = sasl.principal();
        self.frames
            .limit_for_login(principal.is_none().then(|| sasl.frame_max()));
        if let Some(principal) = principal {
            self.info.authenticate(principal.clone());
            if let Some(memory) = self.memory_after_login.take() {
                self.memory = memory;
            }
        }
        step.failure
            .map_or(Ok(Some(true)), |failure| Err(failure.into()))
    }

    fn is_muted(&mut self, cx: &mut Context<'_>) -> bool {
        loop {
            if self
                .mute
                .as_mut()
                .is_some_and(|mute| mute.as_mut().poll(cx).is_pending())
            {
                return true;
            }
            let until = self.info.client.take_mute();
            self.mute = until.map(|until| Box::pin(self.broker.io.sleep_until(until)) as _);
            if self.mute.is_none() {
                return false;
            }
        }
    }

    /// Whether the client has closed its sending side and all of its requests were started.
    fn is_input_exhausted(&self) -> bool {
        self.read_ended && self.frames.len() == 0
    }

    /// Whether a per-connection limit forbids starting another request.
    fn is_full(&self) -> bool {
        let response_bytes = self.slots.iter().map(Slot::response_bytes).sum::<usize>();
        let request_bytes = self.slots.iter().map(Slot::request_bytes).sum::<usize>();
        self.slots.len() >= REQUESTS_IN_FLIGHT_PER_CONNECTION_MAX
            || request_bytes >= REQUEST_BYTES_PER_CONNECTION_MAX
            || self.output.len() + response_bytes >= RESPONSE_BYTES_WAITING_MAX
    }

    /// The size up to which the frame buffer may grow.
    fn allowed(&self) -> usize {
        let granted = self
            .granted
            .as_ref()
            .map_or(0, |permit| permit.bytes() + size_of::<u32>());
        granted.max(FRAME_INITIAL_BYTES)
    }

    /// The memory demand of the buffered frame, whose length is `len`.
    fn demand(&self, len: usize) -> MemoryDemand {
        let api = self.frames.api_key();
        let demand = match api == Some(ApiKey::Produce.code()) {
            true => MemoryDemand::of_records(len),
            false => MemoryDemand::of_fields(len),
        };
        // Only decoding reveals whether a fetch is from a follower, so all fetches count as
        // inter-node.
        match self.info.is_for_controllers || api == Some(ApiKey::Fetch.code()) {
            true => demand.inter_node(),
            false => demand,
        }
    }

    /// Grows the frame's permit to `bytes`. Returns false if it has to wait for memory.
    fn poll_permit(&mut self, demand: MemoryDemand, bytes: usize, cx: &mut Context<'_>) -> bool {
        loop {
            if let Some(waiting) = &mut self.waiting_for_memory {
                let Poll::Ready(permit) = waiting.as_mut().poll(cx) else {
                    return false;
                };
                self.waiting_for_memory = None;
                self.granted = Some(permit);
                // The wait for memory does not count against the client.
                self.resume();
            }
            if self
                .granted
                .as_ref()
                .is_some_and(|permit| permit.bytes() >= bytes)
            {
                return true;
            }
            if self.granted.is_none() {
                self.granted_at = self.last_activity;
            }
            match self.memory.grow(demand, self.granted.take(), bytes) {
                Ok(permit) => self.granted = Some(permit),
                Err(waiting) => self.waiting_for_memory = Some(waiting),
            }
        }
    }

    /// Resumes the client's deadlines if reading was paused.
    fn resume(&mut self) {
        if let Some(paused_at) = self.paused_at.take() {
            let now = self.broker.io.now().monotonic;
            self.granted_at = self.granted_at.after(now.since(paused_at));
            self.last_activity = now;
        }
    }

    fn poll_read(&mut self, cx: &mut Context<'_>) -> Result<bool, CloseReason> {
        if self.read_ended {
            return Err(CloseReason::Truncated {
                received: self.frames.len(),
            });
        }
        let allowed = self.allowed();
        match self.frames.poll_read(&mut self.stream, allowed, cx) {
            Poll::Pending => {
                if self.stream.take_progress() {
                    self.last_activity = self.broker.io.now().monotonic;
                }
                self.stream.expect_bytes(self.awaited_bytes());
                Ok(false)
            }
            Poll::Ready(Err(error)) => Err(error.into()),
            Poll::Ready(Ok(0)) => {
                self.read_ended = true;
                self.last_activity = self.broker.io.now().monotonic;
                match self.frames.len() {
                    0 => Ok(true),
                    received => Err(CloseReason::Truncated { received }),
                }
            }
            Poll::Ready(Ok(count)) => {
                self.last_activity = self.broker.io.now().monotonic;
                self.read_at = self.last_activity;
                self.broker
                    .metrics
                    .connections
                    .bytes_in
                    .inc_by(count as u64);
                Ok(true)
            }
        }
    }

    /// Decodes a request's header and polls its handler once.
    fn start(&mut self, frame: Bytes, cx: &mut Context<'_>) -> Result<(), CloseReason> {
        let mut permit = self.granted.take();
        if let Some(sasl) = &mut self.sasl
            && !sasl.admit((&self.broker, &self.info), &frame, &mut permit)?
        {
            return Ok(());
        }
        let frame_bytes = frame.len();
        let frame = match permit.take_if(|_| is_produce(&frame)) {
            Some(permit) => Bytes::from_owner(ChargedFrame {
                frame,
                _permit: permit,
            }),
            None => frame,
        };
        let request = dispatch::read_request(&self.broker, frame, &self.info)?;
        self.has_served |= self.memory_after_login.is_none();
        let api = request.context.api_key;
        let started = dispatch::start(&self.broker, request);
        let mut slot = Slot {
            api,
            frame_bytes,
            is_large: started.is_large,
            started: self.broker.io.now().monotonic,
            state: SlotState::InFlight(started.future, permit),
        };
        let queued = slot.started.since(self.read_at);
        self.broker.metrics.requests.on_started(api, queued);
        poll_slot(&mut slot, cx)?;
        if let SlotState::InFlight(_, permit) = &mut slot.state {
            *permit = permit
                .take()
                .map(|permit| self.memory.move_to_delayed_pool(permit));
        }
        self.slots.push_back(slot);
        Ok(())
    }
}

fn is_produce(frame: &[u8]) -> bool {
    frame.first_chunk().copied().map(i16::from_be_bytes) == Some(ApiKey::Produce.code())
}

fn poll_slot(slot: &mut Slot, cx: &mut Context<'_>) -> Result<(), CloseReason> {
    if let SlotState::InFlight(future, _) = &mut slot.state {
        match future.as_mut().poll(cx) {
            Poll::Ready(outcome) => slot.state = SlotState::Completed(outcome?),
            Poll::Pending => {}
        }
    }
    Ok(())
}
