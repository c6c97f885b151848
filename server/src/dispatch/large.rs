//! Processes large requests on separate threads, so that they do not delay other connections.
//!
//! Decoding, the handler and encoding are one future. Each poll of it runs on a separate thread.
//! A request holds no thread while it waits, for example in a long poll.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll, Wake, Waker},
};

use ottla_core::{limits::LARGE_REQUEST_THREADS_MAX, time::Instant};
use ottla_io::Io;
use ottla_wire::messages::ApiKey;
use tokio::sync::{Notify, Semaphore};

use super::{RequestError, RequestOutcome, ResponseFuture};
use crate::{broker::Broker, context::RequestContext, net::Warnings};

/// The state that all large requests of a broker share.
#[derive(Debug)]
pub(crate) struct LargeRequests {
    threads: Arc<Semaphore>,
    /// Held while a rejection is built. Rejections are the largest responses, so they are built
    /// one at a time, which also leaves the other threads to requests within the limits.
    pub(super) rejecting: tokio::sync::Mutex<()>,
    warnings: Mutex<BTreeMap<ApiKey, Warnings>>,
}

impl Default for LargeRequests {
    fn default() -> Self {
        Self {
            threads: Arc::new(Semaphore::new(LARGE_REQUEST_THREADS_MAX)),
            rejecting: tokio::sync::Mutex::default(),
            warnings: Mutex::default(),
        }
    }
}

impl LargeRequests {
    /// Logs a rejection, at most once a minute for each API and client address.
    pub(super) fn warn(&self, context: &RequestContext, now: Instant, error: &RequestError) {
        let peer = context.connection.peer;
        let mut warnings = self.warnings.lock().unwrap_or_else(PoisonError::into_inner);
        let of_api = warnings.entry(context.api_key).or_default();
        if let Some(suppressed) = of_api.admit(peer.ip().to_canonical(), now) {
            tracing::warn!(%peer, client_id = context.client_id(), suppressed, "{error}");
        }
    }
}

/// Records that the request is to be polled again.
#[derive(Default)]
struct Woken(Notify);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// Runs `future` to completion, with every poll on a separate thread.
pub(super) async fn run<I: Io>(
    broker: Arc<Broker<I>>,
    mut future: ResponseFuture,
) -> Result<RequestOutcome, RequestError> {
    let woken = Arc::new(Woken::default());
    loop {
        // The semaphore is never closed.
        let permit = Arc::clone(&broker.large_requests.threads)
            .acquire_owned()
            .await;
        let waker = Waker::from(Arc::clone(&woken));
        let step = broker.io.spawn_disk_task("large-request", async move {
            let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
            drop(permit);
            (future, polled)
        });
        match step.await {
            Ok((_, Poll::Ready(result))) => return result,
            Ok((pending, Poll::Pending)) => future = pending,
            // The handler panicked, or the runtime is shutting down.
            Err(_) => return Ok(RequestOutcome::Close),
        }
        woken.0.notified().await;
    }
}
