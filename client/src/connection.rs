//! A pipelined connection to one broker.
//!
//! Kafka responds in request order, so a FIFO queue tracks the in-flight requests. A response whose
//! correlation ID does not match the head of the queue ends the connection. One task per connection
//! reads and writes. When it ends, each pending request learns whether it was sent.
//!
//! A request timeout aborts the connection, because later responses cannot arrive before the
//! missing one. The waiting caller aborts it. If that caller was cancelled, the next caller detects
//! the timeout ([`Connection::is_overdue`]).
//!
//! An aborted or failed connection is reset rather than closed. Otherwise unsent bytes could reach
//! the broker after a retry on another connection, and an old commit could overwrite a newer one. A
//! normal close still delivers buffered bytes.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::{Buf, Bytes, BytesMut};
use ottla_core::time::Instant;
use ottla_io::{Io, Net, Stream};
use ottla_wire::{
    ApiRequest, DecodeError, Decoder, Encoder, ErrorCode, Message, Pieces, Str,
    messages::{ApiKey, ApiVersionsRequest, ApiVersionsResponse, RequestHeader, ResponseHeader},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
};

use crate::{
    error::{ConnectError, RequestError},
    sync::{Flag, lock},
};

#[derive(Clone, Debug)]
pub(crate) struct ConnectionConfig {
    pub(crate) client_id: Str,
    pub(crate) connect_timeout: Duration,
    pub(crate) max_in_flight: usize,
    pub(crate) max_response_bytes: usize,
}

/// A connection over which versions have been negotiated. Cheap to clone; it is closed when the
/// last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    link: Arc<Link>,
}

#[derive(Debug)]
struct Link {
    outgoing: mpsc::UnboundedSender<Outgoing>,
    shared: Arc<Shared>,
    in_flight: Arc<Semaphore>,
    correlation: AtomicI32,
    versions: BTreeMap<i16, (i16, i16)>,
    client_id: Str,
}

/// State shared by the handles and the connection task.
#[derive(Debug, Default)]
struct Shared {
    closed: AtomicBool,
    aborted: AtomicBool,
    close: Notify,
    /// Set when the task has ended.
    ended: Flag,
    waiting: Mutex<VecDeque<InFlightRequest>>,
    last_used: AtomicU64,
}

/// A request queued for writing.
#[derive(Debug)]
struct Outgoing {
    correlation: i32,
    frame: Pieces,
    /// The deadline for the response.
    deadline: Instant,
    response: Option<oneshot::Sender<Result<Bytes, RequestError>>>,
    /// Acknowledges that a request without a response was written.
    written: Option<oneshot::Sender<()>>,
    permit: Option<OwnedSemaphorePermit>,
}

#[derive(Debug)]
struct InFlightRequest {
    correlation: i32,
    deadline: Instant,
    response: oneshot::Sender<Result<Bytes, RequestError>>,
    _permit: Option<OwnedSemaphorePermit>,
}

impl Connection {
    /// Connects to `host:port` and negotiates API versions.
    pub(crate) async fn open<I: Io>(
        io: &I,
        host: &str,
        port: u16,
        config: &ConnectionConfig,
    ) -> Result<Self, ConnectError> {
        let address = format!("{host}:{port}");
        let stream = connect(io, host, port, &address, config.connect_timeout).await?;
        let (outgoing, requests) = mpsc::unbounded_channel();
        let shared = Arc::new(Shared::default());
        shared
            .last_used
            .store(io.now().monotonic.0, Ordering::Relaxed);
        let task_shared = Arc::clone(&shared);
        let max_response_bytes = config.max_response_bytes;
        io.spawn_detached(
            "client-connection",
            Box::pin(async move { run(stream, requests, &task_shared, max_response_bytes).await }),
        );
        let mut link = Link {
            outgoing,
            shared,
            in_flight: Arc::new(Semaphore::new(config.max_in_flight)),
            correlation: AtomicI32::new(0),
            versions: BTreeMap::new(),
            client_id: config.client_id.clone(),
        };
        link.versions = link.negotiate(io, &address, config.connect_timeout).await?;
        Ok(Self {
            link: Arc::new(link),
        })
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.link.shared.closed.load(Ordering::Acquire)
    }

    /// Whether the connection was aborted after a timeout or an undecodable response.
    pub(crate) fn is_aborted(&self) -> bool {
        self.link.shared.aborted.load(Ordering::Acquire)
    }

    /// Whether the oldest in-flight request is past its deadline.
    pub(crate) fn is_overdue(&self, now: Instant) -> bool {
        let waiting = lock(&self.link.shared.waiting);
        waiting.front().is_some_and(|next| next.deadline <= now)
    }

    /// Completes when the connection has ended for any reason.
    pub(crate) async fn ended(&self) {
        self.link.shared.ended.wait().await;
    }

    /// Closes the connection. Pending requests fail.
    pub(crate) fn close(&self) {
        self.link.shared.close();
    }

    /// Resets the connection and discards unsent bytes, so pending requests can be retried safely.
    pub(crate) fn abort(&self) {
        self.link.shared.abort();
    }

    /// The time of the last request.
    pub(crate) fn last_used(&self) -> Instant {
        Instant(self.link.shared.last_used.load(Ordering::Relaxed))
    }

    /// The highest mutually supported version of `R`, at most `cap`.
    pub(crate) fn version<R: ApiRequest>(&self, cap: i16) -> Result<i16, RequestError> {
        let unstable = i16::from(R::KEY.latest_unstable());
        let (ours_min, ours_max) = (R::MIN_VERSION, (R::MAX_VERSION - unstable).min(cap));
        let (theirs_min, theirs_max) = self
            .link
            .versions
            .get(&R::KEY.code())
            .copied()
            .unwrap_or((0, -1));
        let version = ours_max.min(theirs_max);
        if version < ours_min.max(theirs_min) {
            let api = R::KEY;
            return Err(RequestError::UnsupportedVersion {
                api,
                ours_min,
                ours_max,
                theirs_min,
                theirs_max,
            });
        }
        Ok(version)
    }

    /// Sends a request, in order with earlier ones, and waits for its response. `build` receives
    /// the negotiated version, which is at most `cap`.
    pub(crate) async fn call<I: Io, R: ApiRequest>(
        &self,
        io: &I,
        cap: i16,
        timeout: Duration,
        build: impl FnOnce(i16) -> R + Send,
    ) -> Result<(i16, R::Response), RequestError> {
        let version = self.version::<R>(cap)?;
        let request = build(version);
        self.link
            .shared
            .last_used
            .store(io.now().monotonic.0, Ordering::Relaxed);
        let permit = Arc::clone(&self.link.in_flight).acquire_owned().await.ok();
        let deadline = io.now().monotonic.after(timeout);
        let response = self.link.start(&request, version, permit, deadline)?;
        let body = self
            .link
            .await_response(io, R::KEY, timeout, response)
            .await?;
        let response = decode::<R>(body, version);
        if response.is_err() {
            // Later responses on this connection cannot be trusted either.
            self.abort();
        }
        Ok((version, response?))
    }

    /// Sends a request to which the broker sends no response (Produce with acks=0).
    pub(crate) async fn send_only<I: Io, R: ApiRequest>(
        &self,
        io: &I,
        cap: i16,
        timeout: Duration,
        build: impl FnOnce(i16) -> R + Send,
    ) -> Result<(), RequestError> {
        let version = self.version::<R>(cap)?;
        self.link
            .shared
            .last_used
            .store(io.now().monotonic.0, Ordering::Relaxed);
        let (correlation, frame) = self.link.frame(&build(version), version)?;
        let (written, done) = oneshot::channel();
        let outgoing = Outgoing {
            correlation,
            frame,
            deadline: io.now().monotonic.after(timeout),
            response: None,
            written: Some(written),
            permit: None,
        };
        self.link
            .outgoing
            .send(outgoing)
            .map_err(|_| RequestError::NotSent)?;
        match io.timeout(timeout, done).await {
            Some(Ok(())) => Ok(()),
            Some(Err(_)) => Err(RequestError::Lost),
            None => {
                self.abort();
                Err(RequestError::TimedOut {
                    api: R::KEY,
                    timeout,
                })
            }
        }
    }
}

impl Link {
    fn frame<R: ApiRequest>(
        &self,
        request: &R,
        version: i16,
    ) -> Result<(i32, Pieces), RequestError> {
        let correlation = self.correlation.fetch_add(1, Ordering::Relaxed) & i32::MAX;
        let header = RequestHeader {
            request_api_key: R::KEY.code(),
            request_api_version: version,
            correlation_id: correlation,
            client_id: Some(self.client_id.clone()),
            ..RequestHeader::default()
        };
        let mut encoder = Encoder::framed();
        header.encode(&mut encoder, R::KEY.request_header_version(version))?;
        request.encode(&mut encoder, version)?;
        Ok((correlation, encoder.finish()))
    }

    fn start<R: ApiRequest>(
        &self,
        request: &R,
        version: i16,
        permit: Option<OwnedSemaphorePermit>,
        deadline: Instant,
    ) -> Result<oneshot::Receiver<Result<Bytes, RequestError>>, RequestError> {
        let (correlation, frame) = self.frame(request, version)?;
        let (sender, response) = oneshot::channel();
        let outgoing = Outgoing {
            correlation,
            frame,
            deadline,
            response: Some(sender),
            written: None,
            permit,
        };
        self.outgoing
            .send(outgoing)
            .map_err(|_| RequestError::NotSent)?;
        Ok(response)
    }

    async fn await_response<I: Io>(
        &self,
        io: &I,
        api: ApiKey,
        timeout: Duration,
        response: oneshot::Receiver<Result<Bytes, RequestError>>,
    ) -> Result<Bytes, RequestError> {
        match io.timeout(timeout, response).await {
            Some(Ok(body)) => body,
            Some(Err(_)) => Err(RequestError::NotSent),
            None => {
                self.shared.abort();
                Err(RequestError::TimedOut { api, timeout })
            }
        }
    }

    /// Sends ApiVersions in its latest version. A broker that does not support that version
    /// responds in version 0 with the versions that it does support.
    async fn negotiate<I: Io>(
        &self,
        io: &I,
        address: &str,
        timeout: Duration,
    ) -> Result<BTreeMap<i16, (i16, i16)>, ConnectError> {
        let not_kafka = || ConnectError::NotKafka {
            address: address.to_owned(),
        };
        let mut version = ApiVersionsRequest::MAX_VERSION;
        for _ in 0..2 {
            let request = ApiVersionsRequest {
                client_software_name: Str::from_static("ottla-client"),
                client_software_version: Str::from_static(env!("CARGO_PKG_VERSION")),
                ..ApiVersionsRequest::default()
            };
            let started = self
                .start(&request, version, None, io.now().monotonic.after(timeout))
                .map_err(|_| not_kafka())?;
            let body = self
                .await_response(io, ApiKey::ApiVersions, timeout, started)
                .await;
            let body = body.map_err(|error| match error {
                RequestError::TimedOut { timeout, .. } => ConnectError::TimedOut {
                    address: address.to_owned(),
                    timeout,
                },
                _ => not_kafka(),
            })?;
            let response = decode::<ApiVersionsRequest>(body.clone(), version)
                .or_else(|_| decode::<ApiVersionsRequest>(body, 0))
                .map_err(|_| not_kafka())?;
            if response.error_code == 0 {
                return Ok(versions(&response));
            }
            let theirs = versions(&response)
                .get(&ApiKey::ApiVersions.code())
                .copied();
            version = match (ErrorCode::from(response.error_code), theirs) {
                (ErrorCode::UnsupportedVersion, Some((_, max))) if max < version && max >= 0 => max,
                (ErrorCode::UnsupportedVersion, _) if version > 0 => 0,
                _ => return Err(not_kafka()),
            };
        }
        Err(not_kafka())
    }
}

impl Shared {
    fn abort(&self) {
        self.aborted.store(true, Ordering::Release);
        self.close();
    }

    fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.close.notify_one();
    }
}

fn versions(response: &ApiVersionsResponse) -> BTreeMap<i16, (i16, i16)> {
    response
        .api_keys
        .iter()
        .map(|api| (api.api_key, (api.min_version, api.max_version)))
        .collect()
}

fn decode<R: ApiRequest>(body: Bytes, version: i16) -> Result<R::Response, RequestError> {
    let read = || -> Result<R::Response, DecodeError> {
        let mut decoder = Decoder::new(body);
        ResponseHeader::decode(&mut decoder, R::KEY.response_header_version(version))?;
        R::Response::decode(&mut decoder, version)
    };
    read().map_err(|error| RequestError::BadResponse { api: R::KEY, error })
}

async fn connect<I: Io>(
    io: &I,
    host: &str,
    port: u16,
    address: &str,
    timeout: Duration,
) -> Result<<I::Net as Net>::Stream, ConnectError> {
    let address = || address.to_owned();
    let timed_out = || ConnectError::TimedOut {
        address: address(),
        timeout,
    };
    let resolved = io
        .timeout(timeout, io.net().resolve(host, port))
        .await
        .ok_or_else(timed_out)?;
    let resolved = resolved.map_err(|e| ConnectError::Resolve {
        address: address(),
        kind: e.kind(),
    })?;
    let mut failure = ConnectError::Resolve {
        address: address(),
        kind: io::ErrorKind::NotFound,
    };
    for to in resolved {
        match io.timeout(timeout, io.net().connect(to)).await {
            Some(Ok(stream)) => return Ok(stream),
            Some(Err(e)) => {
                failure = ConnectError::Refused {
                    address: address(),
                    kind: e.kind(),
                };
            }
            None => failure = timed_out(),
        }
    }
    Err(failure)
}

/// The connection task. Runs until either side closes or the broker violates the protocol.
async fn run<S: Stream>(
    stream: S,
    requests: mpsc::UnboundedReceiver<Outgoing>,
    shared: &Shared,
    max_response_bytes: usize,
) {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let ended: io::Result<()> = tokio::select! {
        biased;
        () = shared.close.notified() => Ok(()),
        read = read_responses(&mut reader, shared, max_response_bytes) => read,
        written = write_requests(&mut writer, requests, shared) => written,
    };
    let failed = ended.is_err();
    if let Err(error) = ended {
        tracing::debug!(%error, "connection ended");
    }
    shared.closed.store(true, Ordering::Release);
    shared.ended.set();
    let pending = std::mem::take(&mut *lock(&shared.waiting));
    if shared.aborted.load(Ordering::Acquire) || failed {
        reader.unsplit(writer).reset();
    }
    for waiting in pending {
        // The caller may have been cancelled.
        let _ = waiting.response.send(Err(RequestError::Lost));
    }
}

async fn write_requests<W: AsyncWrite + Unpin>(
    writer: &mut W,
    mut requests: mpsc::UnboundedReceiver<Outgoing>,
    shared: &Shared,
) -> io::Result<()> {
    // The loop ends when all handles are dropped, so no caller is waiting.
    while let Some(request) = requests.recv().await {
        let Outgoing {
            correlation,
            frame,
            deadline,
            response,
            written,
            permit,
        } = request;
        if let Some(response) = response {
            lock(&shared.waiting).push_back(InFlightRequest {
                correlation,
                deadline,
                response,
                _permit: permit,
            });
        }
        write_pieces(writer, frame).await?;
        if requests.is_empty() {
            writer.flush().await?;
        }
        if let Some(written) = written {
            let _ = written.send(());
        }
    }
    writer.flush().await
}

async fn write_pieces<W: AsyncWrite + Unpin>(writer: &mut W, frame: Pieces) -> io::Result<()> {
    let mut pieces: VecDeque<Bytes> = frame.into_iter().collect();
    while !pieces.is_empty() {
        let slices: Vec<io::IoSlice<'_>> = pieces
            .iter()
            .take(64)
            .map(|piece| io::IoSlice::new(piece))
            .collect();
        let mut written = writer.write_vectored(&slices).await?;
        if written == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        while let Some(first) = pieces.front_mut() {
            if written < first.len() {
                first.advance(written);
                break;
            }
            written -= first.len();
            pieces.pop_front();
        }
    }
    Ok(())
}

/// The read size when no large frame is being received.
const READ_AHEAD: usize = 32 * 1024;

async fn read_responses<R: AsyncRead + Unpin>(
    reader: &mut R,
    shared: &Shared,
    max_response_bytes: usize,
) -> io::Result<()> {
    let mut buffer = BytesMut::with_capacity(READ_AHEAD);
    loop {
        while buffer.len() < 4 {
            buffer.reserve(READ_AHEAD);
            if reader.read_buf(&mut buffer).await? == 0 {
                return Ok(());
            }
        }
        let length = i32::from_be_bytes([buffer[0], buffer[1], buffer[2], buffer[3]]);
        let length = usize::try_from(length)
            .ok()
            .filter(|l| (4..=max_response_bytes).contains(l));
        let length = length.ok_or(io::ErrorKind::InvalidData)?;
        buffer.advance(4);
        if buffer.len() < length {
            buffer.reserve(length - buffer.len());
        }
        while buffer.len() < length {
            if reader.read_buf(&mut buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let frame = buffer.split_to(length).freeze();
        let correlation = i32::from_be_bytes([frame[0], frame[1], frame[2], frame[3]]);
        let waiting = lock(&shared.waiting)
            .pop_front()
            .ok_or(io::ErrorKind::InvalidData)?;
        if waiting.correlation != correlation {
            let _ = waiting.response.send(Err(RequestError::Lost));
            return Err(io::ErrorKind::InvalidData.into());
        }
        // The caller may have been cancelled.
        let _ = waiting.response.send(Ok(frame));
    }
}
