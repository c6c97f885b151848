//! A latency histogram for hot paths: an observation is two atomic additions.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// The upper bound of the first bucket. Each further one doubles it, up to about 52 s.
const FIRST_BOUND_NANOS: u64 = 100_000;

/// The number of buckets with a finite bound.
const BOUNDS: usize = 20;

#[derive(Debug, Default)]
pub(crate) struct Latencies {
    buckets: [AtomicU64; BOUNDS + 1],
    /// In microseconds, because thousands of concurrent long polls would overflow nanoseconds.
    sum: AtomicU64,
}

impl Latencies {
    #[inline]
    pub(crate) fn observe(&self, time: Duration) {
        let nanos = time.as_nanos() as u64;
        let multiples = nanos.saturating_sub(1) / FIRST_BOUND_NANOS;
        let bucket = (u64::BITS - multiples.leading_zeros()) as usize;
        self.buckets[bucket.min(BOUNDS)].fetch_add(1, Relaxed);
        self.sum.fetch_add((nanos + 500) / 1000, Relaxed);
    }

    pub(crate) fn count(&self) -> u64 {
        self.buckets.iter().map(|it| it.load(Relaxed)).sum()
    }

    pub(crate) fn sum_seconds(&self) -> f64 {
        self.sum.load(Relaxed) as f64 / 1e6
    }

    /// Each bucket's upper bound in seconds, `None` for the last, and its cumulative count.
    pub(crate) fn buckets(&self) -> impl Iterator<Item = (Option<f64>, u64)> {
        let mut count = 0;
        self.buckets.iter().enumerate().map(move |(at, bucket)| {
            count += bucket.load(Relaxed);
            let bound = (at < BOUNDS).then(|| (FIRST_BOUND_NANOS << at) as f64 / 1e9);
            (bound, count)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_includes_its_upper_bound() {
        let latencies = Latencies::default();
        for micros in [0, 100, 101, 200, 400, 401, 60_000_000] {
            latencies.observe(Duration::from_micros(micros));
        }
        let buckets: Vec<_> = latencies.buckets().collect();
        let first = [(0.0001, 2), (0.0002, 4), (0.0004, 5), (0.0008, 6)];
        assert_eq!(buckets[..4], first.map(|(bound, n)| (Some(bound), n)));
        assert_eq!(buckets[19..], [(Some(52.4288), 6), (None, 7)]);
        assert_eq!(latencies.sum_seconds(), 60.001_202);
    }
}
