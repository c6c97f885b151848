//! The lease: the period in which the controller does not replace this broker as a leader.
//!
//! An isolated broker is not notified when it loses leadership. But the controller waits for its
//! session to expire, and the lease expires first.
//!
//! The controller does not wait if the broker asks to be fenced or to shut down, so
//! [`Lifecycle`](super::Lifecycle) ends the lease first. Nor does it wait if the process appears to
//! have exited. The broker may not notice that, so a read also needs `confirmation.rs`.

use serde::{Deserialize, Serialize};

use crate::time::{Duration, Instant};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Lease {
    expiry: Instant,
    #[serde(skip)]
    start: Option<Instant>,
}

impl Lease {
    /// How long a successful heartbeat guarantees leadership.
    ///
    /// A deposed controller keeps responding until it notices that it has lost leadership, while
    /// the session on its successor is already running. The lease is shorter than the session by
    /// that window. It lasts at least half the session, so that heartbeats can renew it in time;
    /// below three fetch timeouts, only a read's confirmation covers the rest of the window.
    pub(super) fn duration(session_timeout: Duration, quorum_fetch_timeout: Duration) -> Duration {
        let deposed_window = quorum_fetch_timeout * 3 / 2;
        let covered = session_timeout.saturating_sub(deposed_window);
        covered.max(session_timeout / 2)
    }

    /// Renews the lease after a successful heartbeat. It counts from `sent_at`, because the
    /// controller renewed the session at some later time, and the response may have been delayed.
    pub(super) fn renew(&mut self, sent_at: Instant, duration: Duration) {
        self.expiry = sent_at.after(duration);
        self.start = Some(sent_at);
    }

    /// Ends the lease, because leadership may move at any time.
    pub(super) fn end(&mut self) {
        *self = Self::default();
    }

    pub(super) fn start(self) -> Option<Instant> {
        self.start
    }

    pub(super) fn expiry(self) -> Instant {
        self.expiry
    }
}
