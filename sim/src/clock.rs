//! Virtual time: madsim's clock, extended with sub-millisecond sleeps.
//!
//! madsim's `sleep` takes at least a millisecond, which is too coarse for a disk or a network. A
//! sleep that is reset keeps its exact deadline, so this module resets each one.
//!
//! madsim also adds a timer on every poll and leaves it in place when the sleep is dropped.
//! [`Sleep`] registers only once, through its own waker. Dropping it releases the task, so the
//! timer wakes no task.

use std::{
    future::Future,
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use madsim::time::{Sleep as MadsimSleep, TimeHandle};

/// The global simulated clock, in nanoseconds since the start of the run.
#[derive(Clone)]
pub struct SimClock {
    handle: TimeHandle,
}

impl SimClock {
    /// Returns the clock of the current madsim runtime.
    ///
    /// # Panics
    /// Outside of a madsim runtime.
    #[must_use]
    pub fn current() -> Self {
        Self {
            handle: TimeHandle::current(),
        }
    }

    /// Virtual nanoseconds since the run began.
    #[must_use]
    pub fn now(&self) -> u64 {
        u64::try_from(self.handle.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Completes when [`Self::now`] reaches `deadline`, or immediately if the deadline has passed.
    #[must_use]
    pub fn sleep_until(&self, deadline: u64) -> Sleep {
        Sleep {
            clock: self.clone(),
            deadline,
            armed: None,
        }
    }

    /// Completes after `duration` of virtual time.
    #[must_use]
    pub fn sleep(&self, duration: Duration) -> Sleep {
        let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        self.sleep_until(self.now().saturating_add(nanos))
    }
}

impl std::fmt::Debug for SimClock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SimClock({} ns)", self.now())
    }
}

/// The future returned by [`SimClock::sleep_until`] and [`SimClock::sleep`].
pub struct Sleep {
    clock: SimClock,
    deadline: u64,
    armed: Option<Armed>,
}

struct Armed {
    // Keeps madsim's sleep alive. It is polled only once.
    _inner: Pin<Box<MadsimSleep>>,
    slot: Arc<WakerSlot>,
}

/// Forwards a timer's wake-up to the task that is currently waiting, if any.
struct WakerSlot(Mutex<Option<Waker>>);

impl WakerSlot {
    fn set(&self, waker: Option<Waker>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = waker;
    }
}

impl Wake for WakerSlot {
    fn wake(self: Arc<Self>) {
        let waker = self.0.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let now = self.clock.now();
        if now >= self.deadline {
            return Poll::Ready(());
        }
        if let Some(armed) = &self.armed {
            armed.slot.set(Some(cx.waker().clone()));
            return Poll::Pending;
        }
        // Cap the wait at a year, which outlasts any run and cannot overflow.
        let wait = (self.deadline - now).min(365 * 24 * 3600 * 1_000_000_000);
        let deadline = self.clock.handle.now_instant() + Duration::from_nanos(wait);
        let mut inner = Box::pin(self.clock.handle.sleep_until(deadline));
        inner.as_mut().reset(deadline);
        let slot = Arc::new(WakerSlot(Mutex::new(Some(cx.waker().clone()))));
        let waker = Waker::from(Arc::clone(&slot));
        match inner.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(()) => Poll::Ready(()),
            Poll::Pending => {
                self.armed = Some(Armed {
                    _inner: inner,
                    slot,
                });
                Poll::Pending
            }
        }
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(armed) = &self.armed {
            armed.slot.set(None);
        }
    }
}

impl std::fmt::Debug for Sleep {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Sleep until {} ns", self.deadline)
    }
}

#[cfg(test)]
mod tests {
    use madsim::runtime::Runtime;

    use super::*;

    #[test]
    fn sleep_can_be_shorter_than_one_millisecond() {
        Runtime::new().block_on(async {
            let clock = SimClock::current();
            let before = clock.now();
            clock.sleep(Duration::from_micros(20)).await;
            let slept = clock.now() - before;
            assert!((20_000..25_000).contains(&slept), "{slept}");
        });
    }
}
