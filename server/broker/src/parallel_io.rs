//! Runs many similar disk operations on a bounded number of threads.

use std::{
    future::Future,
    iter,
    sync::{Arc, Mutex, PoisonError},
};

use futures_util::{StreamExt, stream};
use ottla_io::Io;

/// Bounds the parallelism of [`run_parallel_io`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct IoConcurrency {
    /// The number of tasks. Each may occupy a thread.
    pub(crate) tasks: usize,
    /// The operations in flight per task. A task continues with one while others wait for a sync,
    /// and one sync serves all that wait.
    pub(crate) ops_per_task: usize,
}

/// Calls `each` on every item. Items start in order; the results are unordered.
pub(crate) async fn run_parallel_io<I, T, F, R>(
    io: &I,
    name: &'static str,
    concurrency: IoConcurrency,
    items: Vec<T>,
    each: F,
) -> Vec<R::Output>
where
    I: Io,
    T: Send + 'static,
    F: Fn(T) -> R + Clone + Send + 'static,
    R: Future + Send + 'static,
    R::Output: Send + 'static,
{
    let tasks = concurrency.tasks.min(items.len());
    let remaining = Arc::new(Mutex::new(items.into_iter()));
    let next = move || {
        remaining
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .next()
    };
    let tasks: Vec<_> = (0..tasks)
        .map(|_| {
            let done = stream::iter(iter::from_fn(next.clone()))
                .map(each.clone())
                .buffer_unordered(concurrency.ops_per_task);
            io.spawn_disk_task(name, done.collect::<Vec<_>>())
        })
        .collect();
    let mut done = Vec::new();
    for task in tasks {
        done.extend(task.await.into_iter().flatten());
    }
    done
}
