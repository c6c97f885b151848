//! Spawning, joining and aborting tasks.
//!
//! A backend only has to run a boxed future ([`Spawn::spawn_detached`]). Joining and aborting are
//! implemented here, so they behave the same in production and in the simulator.

use std::{
    future::Future,
    pin::Pin,
    sync::{Mutex, MutexGuard, PoisonError},
    task::{Context, Poll},
};

use futures_util::future::{AbortHandle, Abortable, BoxFuture};
use tokio::sync::oneshot;

/// Locks `mutex`, even if a task has panicked while holding it.
#[doc(hidden)]
#[inline]
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Starts tasks on the backend's executor.
pub trait Spawn {
    /// Runs `future` to completion. `name` appears in traces.
    fn spawn_detached(&self, name: &'static str, future: BoxFuture<'static, ()>);

    /// Runs `future` where its disk calls may block inline. Handing each of many short calls to
    /// another thread would cost more than the calls.
    fn spawn_disk_task_detached(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        #[allow(deprecated, reason = "a backend may override only the former name")]
        self.spawn_at_disk_detached(name, future);
    }

    #[deprecated(note = "use `spawn_disk_task_detached`")]
    #[doc(hidden)]
    fn spawn_at_disk_detached(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        self.spawn_detached(name, future);
    }

    /// Runs `future` and returns a handle to join or abort it. Dropping the handle leaves the task
    /// running.
    fn spawn<F>(&self, name: &'static str, future: F) -> Task<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let (task, future) = with_handle(future);
        self.spawn_detached(name, future);
        task
    }

    /// Like [`Spawn::spawn`], for a task that makes many disk calls (see
    /// [`Spawn::spawn_disk_task_detached`]). Each such task may occupy a thread, so run only a few
    /// at a time, not one per connection or partition.
    fn spawn_disk_task<F>(&self, name: &'static str, future: F) -> Task<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let (task, future) = with_handle(future);
        self.spawn_disk_task_detached(name, future);
        task
    }

    #[deprecated(note = "use `spawn_disk_task`")]
    #[doc(hidden)]
    fn spawn_at_disk<F>(&self, name: &'static str, future: F) -> Task<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.spawn_disk_task(name, future)
    }

    /// Runs a long computation without blocking other tasks. Each call may occupy a thread, so the
    /// caller limits how many run at once.
    fn spawn_compute<T, F>(&self, name: &'static str, work: F) -> Task<T>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        self.spawn_disk_task(name, async move { work() })
    }
}

/// Wraps `future` for spawning. Returns its handle and the future that the backend must run.
fn with_handle<F>(future: F) -> (Task<F::Output>, BoxFuture<'static, ()>)
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    let (sender, output) = oneshot::channel();
    let (abort, registration) = AbortHandle::new_pair();
    let future = Abortable::new(future, registration);
    // An async block would hold the future twice: as a capture, and while it awaits it.
    let future = futures_util::FutureExt::map(future, |result| {
        if let Ok(output) = result {
            // The send fails if the handle was dropped, which is harmless.
            let _ = sender.send(output);
        }
    });
    (Task { output, abort }, Box::pin(future))
}

/// Handle of a spawned task. Awaiting it yields the task's output.
#[derive(Debug)]
pub struct Task<T> {
    output: oneshot::Receiver<T>,
    abort: AbortHandle,
}

/// The task ended without an output: it was aborted or it panicked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TaskLost;

impl<T> Task<T> {
    /// Cancels the task at its next suspension point.
    pub fn abort(&self) {
        self.abort.abort();
    }
}

impl<T> Future for Task<T> {
    type Output = Result<T, TaskLost>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.output).poll(cx).map_err(|_| TaskLost)
    }
}
