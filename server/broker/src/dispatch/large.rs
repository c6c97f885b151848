//! Processes large requests on separate threads, so that they do not delay other connections.
//!
//! Decoding, the handler and encoding are one future. Each poll of it runs on a separate thread.
//! A request holds no thread while it waits, for example in a long poll.

use std::{
    sync::Arc,
    task::{Context, Poll, Wake, Waker},
};

use ottla_io::Io;
use tokio::sync::Notify;

use super::{RequestError, RequestOutcome, ResponseFuture};
use crate::{
    broker::Broker,
    context::{ConnectionInfo, RequestContext},
};

/// Logs a rejection, at most once a minute for each API and client address.
pub(super) fn warn_of_rejection<I: Io>(
    broker: &Broker<I>,
    context: &RequestContext,
    error: &RequestError,
) {
    let (peer, now) = (context.connection.peer, broker.io.now().monotonic);
    let (api, source) = (context.api_key, peer.ip().to_canonical());
    if let Some(suppressed) = broker.large_requests.admit_warning(api, source, now) {
        tracing::warn!(%peer, client_id = context.client_id(), suppressed, "{error}");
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
    connection: Arc<ConnectionInfo>,
    mut future: ResponseFuture,
) -> Result<RequestOutcome, RequestError> {
    let woken = Arc::new(Woken::default());
    loop {
        // The semaphore is never closed.
        let permit = Arc::clone(&broker.large_requests.threads)
            .acquire_owned()
            .await;
        let waker = Waker::from(Arc::clone(&woken));
        let is_metered = broker.metadata.cache.has_quotas();
        let (io, connection) = (broker.io.clone(), Arc::clone(&connection));
        let step = broker.io.spawn_disk_task("large-request", async move {
            let started = io.now().monotonic;
            let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
            if is_metered {
                connection
                    .client
                    .add_processing_time(io.now().monotonic.since(started));
            }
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
