//! Reading the clocks, sleeping and timeouts.

use core::future::Future;
use std::{pin::pin, time::Duration};

use futures_util::future::{Either, select};
use ottla_core::{
    expiry::ExpiryClock,
    time::{Instant, Now},
};

/// A node's monotonic clock and wall clock.
pub trait Clock {
    /// Reads the monotonic clock and the wall clock together.
    fn now(&self) -> Now;

    /// The reference of this process against jumps of the wall clock. `None` trusts that clock.
    #[doc(hidden)]
    fn expiry_clock(&self) -> Option<&ExpiryClock> {
        None
    }

    /// The function that asks whether a time service has synchronized the wall clock. With `None`,
    /// a node trusts the clock that it starts with.
    #[doc(hidden)]
    fn synchronization_check(&self) -> Option<fn() -> bool> {
        None
    }

    /// Like [`Clock::now`], for deleting what has expired.
    #[doc(hidden)]
    fn expiry_now(&self) -> Now {
        let now = self.now();
        self.expiry_clock().map_or(now, |it| it.limit(now))
    }

    /// Like [`Clock::now`], for stamping what will expire.
    #[doc(hidden)]
    fn stamp_now(&self) -> Now {
        let now = self.now();
        self.expiry_clock().map_or(now, |it| it.stamp(now))
    }

    /// Completes once the monotonic clock has reached `deadline`; at once if it has passed.
    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + Send + 'static;

    /// Completes after `duration` on the monotonic clock.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send + 'static {
        self.sleep_until(self.now().monotonic.after(duration))
    }

    /// Runs `future` for at most `duration`, and returns `None` on timeout. The future is polled
    /// before the timer, so it wins if both are ready.
    fn timeout<F>(
        &self,
        duration: Duration,
        future: F,
    ) -> impl Future<Output = Option<F::Output>> + Send
    where
        F: Future + Send,
        F::Output: Send,
    {
        let sleep = self.sleep(duration);
        async move {
            match select(pin!(future), pin!(sleep)).await {
                Either::Left((output, _)) => Some(output),
                Either::Right(((), _)) => None,
            }
        }
    }
}

/// Completes at `deadline`; never if there is none. The timer starts at the first poll.
#[doc(hidden)]
pub async fn wait_for_timer(clock: &impl Clock, deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => clock.sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}
