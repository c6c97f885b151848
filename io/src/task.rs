//! Tasks: starting one, waiting for it, ending it.
//!
//! A backend only has to run a boxed future ([`Spawn::spawn_detached`]); joining and aborting are
//! built on it here, once, so that they mean the same in production and in the simulator.

use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll},
};

use futures_util::future::{AbortHandle, Abortable, BoxFuture};
use tokio::sync::oneshot;

/// Starts tasks on the backend's executor.
pub trait Spawn {
    /// Runs `future` to its end. `name` shows in traces.
    fn spawn_detached(&self, name: &'static str, future: BoxFuture<'static, ()>);

    /// Runs `future`, which calls the disk again and again, where such a call may wait in place: to
    /// hand each of many short ones to another thread costs more than the call.
    fn spawn_at_disk_detached(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        self.spawn_detached(name, future);
    }

    /// Runs `future` and gives a handle to wait for its output or to end it early. Dropping the
    /// handle leaves the task running.
    fn spawn<F>(&self, name: &'static str, future: F) -> Task<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let (task, future) = joined(future);
        self.spawn_detached(name, future);
        task
    }

    /// As [`Spawn::spawn`], for what calls the disk again and again
    /// ([`Spawn::spawn_at_disk_detached`]). There may be a few of these at a time, not one for each
    /// connection or partition: each may keep a thread.
    fn spawn_at_disk<F>(&self, name: &'static str, future: F) -> Task<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let (task, future) = joined(future);
        self.spawn_at_disk_detached(name, future);
        task
    }

    /// Runs a long computation without blocking other tasks. Each call may occupy a thread, so the
    /// caller limits how many run at once.
    fn spawn_compute<T, F>(&self, name: &'static str, work: F) -> Task<T>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        self.spawn_at_disk(name, async move { work() })
    }
}

/// A handle to wait for the output of a future or to end it, and what is to run for that.
fn joined<F>(future: F) -> (Task<F::Output>, BoxFuture<'static, ()>)
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    let (sender, output) = oneshot::channel();
    let (abort, registration) = AbortHandle::new_pair();
    let future = Abortable::new(future, registration);
    let future = Box::pin(async move {
        if let Ok(output) = future.await {
            // Nobody waiting is fine: the handle was dropped.
            let _ = sender.send(output);
        }
    });
    (Task { output, abort }, future)
}

/// A running task: a future of its output.
#[derive(Debug)]
pub struct Task<T> {
    output: oneshot::Receiver<T>,
    abort: AbortHandle,
}

/// The task ended without an output: it was aborted or it panicked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TaskLost;

impl<T> Task<T> {
    /// Ends the task at its next suspension point.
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
