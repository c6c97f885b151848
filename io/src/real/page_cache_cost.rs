//! Measures the CPU cost of the page cache, to choose between buffered and direct I/O.
//!
//! The page cache serves later reads, and flushes to the device in a few large writes. With
//! recycled pages it costs only a copy: 0.3 ms of CPU time per megabyte. In a virtual machine whose
//! host must first allocate each new page, it costs 2 ms per megabyte or more (docs/adr/0010). The
//! cost changes while a broker runs, so it is measured continuously. While it is high, large reads
//! and writes use direct I/O, except for an occasional probe that measures the cost again.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use rustix::time::{ClockId, clock_gettime};

/// CPU time per megabyte above which page allocation dominates the cost.
const DIRECT_IO_THRESHOLD: Duration = Duration::from_micros(1000);

/// While the cost is high, one in this many operations uses the page cache as a probe.
const PROBE_INTERVAL: u64 = 32;

/// Each sample has a weight of 1/N in the moving average.
const SMOOTHING: u64 = 4;

/// Moving average of the CPU cost of adding data to the page cache.
#[derive(Debug, Default)]
pub(super) struct PageCacheCost {
    /// Nanoseconds per megabyte; 0 before the first sample.
    average: AtomicU64,
    /// Number of operations while the cost was high, including probes.
    operations: AtomicU64,
    /// Whether to use direct I/O regardless of the measured cost.
    is_forced: AtomicBool,
}

impl PageCacheCost {
    pub(super) fn force_direct_io(&self, is_forced: bool) {
        self.is_forced.store(is_forced, Ordering::Relaxed);
    }

    /// Whether the cost exceeds the threshold, or direct I/O is forced.
    pub(super) fn is_high(&self) -> bool {
        let average = u128::from(self.average.load(Ordering::Relaxed));
        self.is_forced.load(Ordering::Relaxed) || average > DIRECT_IO_THRESHOLD.as_nanos()
    }

    /// Whether the next large write or uncached read should use direct I/O.
    pub(super) fn should_bypass(&self) -> bool {
        let is_probe =
            || (self.operations.fetch_add(1, Ordering::Relaxed) + 1).is_multiple_of(PROBE_INTERVAL);
        self.is_high() && (self.is_forced.load(Ordering::Relaxed) || !is_probe())
    }

    /// Runs `copy`, which adds `bytes` to the page cache, and records its CPU time.
    pub(super) fn measure<T>(&self, bytes: usize, copy: impl FnOnce() -> T) -> T {
        let start = thread_cpu_time();
        let copied = copy();
        self.record(bytes, thread_cpu_time().saturating_sub(start));
        copied
    }

    fn record(&self, bytes: usize, elapsed: Duration) {
        let nanos = u64::try_from(elapsed.as_nanos()).unwrap_or(u64::MAX);
        let sample = nanos.saturating_mul(1 << 20) / (bytes as u64).max(1);
        // A concurrent update may be lost, which is acceptable for an average.
        let before = match self.average.load(Ordering::Relaxed) {
            0 => sample,
            average => average,
        };
        let average = before - before / SMOOTHING + sample / SMOOTHING;
        self.average.store(average.max(1), Ordering::Relaxed);
    }
}

/// CPU time of the current thread, which is independent of other load on the machine.
fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEGABYTE: usize = 1 << 20;

    /// Simulates 100 large writes, and returns how many use direct I/O.
    fn count_direct(cost: &PageCacheCost, per_megabyte: Duration) -> usize {
        let is_direct = |_: &usize| {
            let direct = cost.should_bypass();
            if !direct {
                cost.record(2 * MEGABYTE, 2 * per_megabyte);
            }
            direct
        };
        (0..100).filter(is_direct).count()
    }

    #[test]
    fn writes_use_direct_io_only_while_the_page_cache_is_expensive() {
        let cost = PageCacheCost::default();
        let (expensive, cheap) = (Duration::from_millis(2), Duration::from_micros(300));
        assert_eq!(count_direct(&cost, cheap), 0);
        let direct = count_direct(&cost, expensive);
        assert!((90..100).contains(&direct), "{direct}");
        assert_eq!(
            count_direct(&cost, expensive),
            97,
            "probes still use the page cache"
        );
        while count_direct(&cost, cheap) > 0 {}
        cost.record(MEGABYTE, expensive);
        assert_eq!(
            count_direct(&cost, cheap),
            0,
            "one expensive sample does not switch to direct I/O"
        );
    }
}
