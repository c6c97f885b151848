//! Performs an operation for each entry of a request, a bounded number at a time.

use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream};

/// An entry of four bytes can become an operation of four kilobytes. This many still cover the
/// partitions of a large broker, so that they share their syncs.
const OPERATIONS_IN_FLIGHT_MAX: usize = 4096;

/// Starts the operations in order, and returns their results in that order. The iterator must
/// create them on demand.
pub(super) fn fan_out<'a, F>(
    operations: impl Iterator<Item = F> + Send + 'a,
) -> BoxFuture<'a, Vec<F::Output>>
where
    F: Future<Output: Send + 'a> + Send + 'a,
{
    let numbered = operations
        .enumerate()
        .map(|(at, it)| it.map(move |result| (at, result)));
    let results = stream::iter(numbered).buffer_unordered(OPERATIONS_IN_FLIGHT_MAX);
    let in_order = |mut results: Vec<(usize, F::Output)>| {
        results.sort_unstable_by_key(|(at, _)| *at);
        results.into_iter().map(|(_, result)| result).collect()
    };
    results.collect().map(in_order).boxed()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn operation_starts_when_any_other_ends_and_results_keep_their_order() {
        let count = OPERATIONS_IN_FLIGHT_MAX + 10;
        let (mut senders, receivers): (Vec<_>, Vec<_>) = (0..count)
            .map(|n| {
                let (sender, receiver) = oneshot::channel::<()>();
                (sender, receiver.map(move |_| n))
            })
            .unzip();
        let started = AtomicUsize::new(0);
        let mut all = fan_out(
            receivers
                .into_iter()
                .inspect(|_| _ = started.fetch_add(1, Relaxed)),
        );
        senders.remove(7);
        assert_eq!((&mut all).now_or_never(), None);
        assert_eq!(started.load(Relaxed), OPERATIONS_IN_FLIGHT_MAX + 1);
        drop(senders);
        assert_eq!(all.now_or_never(), Some((0..count).collect()));
    }
}
