//! The cause of an event: a task of a process, or a fault of the scenario.
//!
//! Tasks and faults are numbered in start order. The number is hashed with every event, so two
//! histories diverge as soon as a different task performs the same action, even before that has a
//! visible effect.

use std::{
    cell::Cell,
    pin::Pin,
    task::{Context, Poll},
};

thread_local! {
    // Each run has its own thread.
    static CURRENT: Cell<CauseId> = const { Cell::new(CauseId::WORLD) };
}

/// Identifies a task or fault within a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CauseId(pub u32);

impl CauseId {
    /// The harness, which sets up the run and performs the final read.
    pub const WORLD: Self = Self(0);
}

/// The cause of the future that is being polled.
#[must_use]
pub fn current() -> CauseId {
    CURRENT.get()
}

/// A future with a cause; see [`crate::event::Recorder::caused`].
#[derive(Debug)]
pub struct Caused<F> {
    cause: CauseId,
    future: Pin<Box<F>>,
}

impl<F: Future> Caused<F> {
    pub(crate) fn new(cause: CauseId, future: F) -> Self {
        Self {
            cause,
            future: Box::pin(future),
        }
    }
}

/// Restores the previous cause on drop, even after a panic.
struct CauseGuard(CauseId);

impl Drop for CauseGuard {
    fn drop(&mut self) {
        CURRENT.set(self.0);
    }
}

impl<F: Future> Future for Caused<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let _guard = CauseGuard(CURRENT.replace(self.cause));
        self.future.as_mut().poll(context)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn cause_is_set_during_a_poll_and_the_outer_cause_is_restored() {
        let inner = Caused::new(CauseId(2), async { current() });
        let outer = Caused::new(CauseId(1), async { (inner.await, current()) });
        assert_eq!(outer.now_or_never(), Some((CauseId(2), CauseId(1))));
        assert_eq!(current(), CauseId::WORLD);
    }
}
