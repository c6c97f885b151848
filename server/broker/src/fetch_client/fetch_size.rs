//! Adapts a fetch's `max_bytes` to the bandwidth of the link to the leader.
//!
//! A response that times out is lost with its connection, and the follower fetches it again. On a
//! slow link that would repeat forever. The follower therefore halves `max_bytes` after a timeout,
//! and doubles it after a fast response.

use std::{
    sync::atomic::{AtomicU32, Ordering},
    time::Duration,
};

use ottla_client::RequestError;
use ottla_core::{limits::REPLICA_RESPONSE_TIMEOUT, time::Instant};

/// How often the configured size is halved at most. The result is about one batch, or a few.
const HALVINGS_MAX: u32 = 10;

/// The current fetch size for one leader. All connections to it share this, as they share the link.
#[derive(Debug, Default)]
pub(crate) struct AdaptiveFetchSize {
    halvings: AtomicU32,
}

/// The size and send time of one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestSize {
    halvings: u32,
    /// The request's `max_bytes`.
    pub(crate) bytes: i32,
    sent: Instant,
}

impl AdaptiveFetchSize {
    /// The size of the next request, given the configured size.
    pub(crate) fn next(&self, now: Instant, configured: i32) -> RequestSize {
        let halvings = self.halvings.load(Ordering::Relaxed);
        RequestSize {
            halvings,
            bytes: (configured >> halvings).max(1),
            sent: now,
        }
    }

    /// Adjusts the size after a request returned that many bytes, or failed.
    pub(crate) fn on_response(
        &self,
        now: Instant,
        request: RequestSize,
        result: Result<usize, &RequestError>,
    ) {
        let is_fast = now.since(request.sent) < FAST_RESPONSE_MAX;
        match result {
            // Of several concurrent requests that time out, only the first halves the size.
            Err(RequestError::TimedOut { .. }) => {
                let halvings = (request.halvings + 1).min(HALVINGS_MAX);
                self.halvings.fetch_max(halvings, Ordering::Relaxed);
            }
            Ok(got) if is_fast && request.halvings > 0 && got >= request.bytes as usize / 2 => {
                let (from, to) = (request.halvings, request.halvings - 1);
                let order = Ordering::Relaxed;
                let _ = self.halvings.compare_exchange(from, to, order, order);
            }
            _ => {}
        }
    }
}

/// After a response within this time, one of twice the size would not time out.
const FAST_RESPONSE_MAX: Duration =
    Duration::from_millis(REPLICA_RESPONSE_TIMEOUT.as_millis() as u64 / 2);

#[cfg(test)]
mod tests {
    use ottla_wire::messages::ApiKey;

    use super::*;

    const CONFIGURED: i32 = 10 << 20;

    /// Fetches over a link of `rate` bytes per second until the size converges, and returns the
    /// size.
    fn converged_size(fetch_size: &AdaptiveFetchSize, rate: usize) -> i32 {
        let mut now = Instant::default();
        for _ in 0..40 {
            let request = fetch_size.next(now, CONFIGURED);
            let took = Duration::from_secs_f64(f64::from(request.bytes) / rate as f64);
            now = now.after(took.min(REPLICA_RESPONSE_TIMEOUT));
            let timed_out = RequestError::TimedOut {
                api: ApiKey::Fetch,
                timeout: REPLICA_RESPONSE_TIMEOUT,
            };
            let result = match took < REPLICA_RESPONSE_TIMEOUT {
                true => Ok(request.bytes as usize),
                false => Err(&timed_out),
            };
            fetch_size.on_response(now, request, result);
        }
        fetch_size.next(now, CONFIGURED).bytes
    }

    #[test]
    fn fetch_size_shrinks_on_a_slow_link_and_recovers_on_a_fast_one() {
        let fetch_size = AdaptiveFetchSize::default();
        assert_eq!(converged_size(&fetch_size, 100 << 20), CONFIGURED);
        assert_eq!(converged_size(&fetch_size, 1_000_000), CONFIGURED / 8);
        assert_eq!(converged_size(&fetch_size, 20_000), CONFIGURED / 512);
        assert_eq!(converged_size(&fetch_size, 100 << 20), CONFIGURED);
    }

    #[test]
    fn concurrent_timeouts_halve_once_and_empty_responses_change_nothing() {
        let (fetch_size, now) = (AdaptiveFetchSize::default(), Instant::default());
        let timed_out = RequestError::TimedOut {
            api: ApiKey::Fetch,
            timeout: REPLICA_RESPONSE_TIMEOUT,
        };
        for request in [
            fetch_size.next(now, CONFIGURED),
            fetch_size.next(now, CONFIGURED),
        ] {
            fetch_size.on_response(now, request, Err(&timed_out));
        }
        let request = fetch_size.next(now, CONFIGURED);
        assert_eq!(request.bytes, CONFIGURED / 2);
        fetch_size.on_response(now, request, Ok(0));
        fetch_size.on_response(now, request, Err(&RequestError::Lost));
        assert_eq!(fetch_size.next(now, CONFIGURED), request);
    }
}
