//! Detects clock skew from the timestamps that controllers write to the metadata log. Apache Kafka
//! controllers write at least every `metadata.max.idle.interval.ms` (500 ms). Ottla controllers
//! write only on changes, which include a node's start.

use std::time::Duration;

use ottla_core::time::{Instant, Now};

/// The largest clock difference that is tolerated.
const SKEW_MAX_MS: i64 = 60_000;

/// How long records must keep arriving with old timestamps before the local clock is reported as
/// ahead. A node that catches up also gets old records, but reaches recent ones much sooner.
const LATE_MIN: Duration = Duration::from_secs(60);

/// The direction and size of the local clock's skew.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClockSkew {
    /// Record timestamps are in the local future.
    Behind { seconds: i64 },
    /// Record timestamps are consistently old on arrival.
    Ahead { seconds: i64 },
}

/// Compares the local clock with the controllers' clocks.
#[derive(Debug, Default)]
pub(super) struct ClockSkewDetector {
    is_reported: bool,
    /// The start of the current run of old records.
    late_since: Option<Instant>,
}

impl ClockSkewDetector {
    /// Checks a record's timestamp (`written`, in Unix milliseconds). Returns a skew once, and
    /// again only after the clock was correct in between.
    pub(super) fn observe(&mut self, written: i64, now: Now) -> Option<ClockSkew> {
        let late = now.wall.0.saturating_sub(written);
        if late.saturating_abs() <= SKEW_MAX_MS {
            *self = Self::default();
            return None;
        }
        let seconds = late.saturating_abs() / 1000;
        let skew = if late < 0 {
            self.late_since = None;
            ClockSkew::Behind { seconds }
        } else {
            let since = *self.late_since.get_or_insert(now.monotonic);
            if now.monotonic.since(since) < LATE_MIN {
                return None;
            }
            ClockSkew::Ahead { seconds }
        };
        (!std::mem::replace(&mut self.is_reported, true)).then_some(skew)
    }
}

pub(super) fn log_skew(skew: ClockSkew) {
    match skew {
        ClockSkew::Behind { seconds } => tracing::error!(
            seconds,
            "this node's clock is behind a controller's clock, or the one that last wrote the metadata; timestamps depend on it"
        ),
        ClockSkew::Ahead { seconds } => tracing::error!(
            seconds,
            "this node's clock is ahead of the controllers' clocks; timestamps depend on it"
        ),
    }
}

#[cfg(test)]
mod tests {
    use ottla_core::time::Timestamp;

    use super::*;

    const HOUR_MS: i64 = 3_600_000;

    /// Feeds one record per second from a clock that is `ahead_ms` ahead of the local one, and
    /// returns the reports.
    fn reports(
        watch: &mut ClockSkewDetector,
        from: u64,
        seconds: u64,
        ahead_ms: i64,
    ) -> Vec<ClockSkew> {
        let each = (from..from + seconds).filter_map(|second| {
            let wall = i64::try_from(second * 1000).unwrap();
            let now = Now {
                monotonic: Instant(0).after(Duration::from_secs(second)),
                wall: Timestamp(wall),
            };
            watch.observe(wall + ahead_ms, now)
        });
        each.collect()
    }

    #[test]
    fn slow_clock_is_reported_immediately_and_only_once() {
        let reported = reports(&mut ClockSkewDetector::default(), 0, 600, HOUR_MS);
        assert_eq!(reported, [ClockSkew::Behind { seconds: 3600 }]);
    }

    #[test]
    fn fast_clock_is_reported_after_a_minute_of_old_records() {
        let mut watch = ClockSkewDetector::default();
        assert_eq!(reports(&mut watch, 0, 60, -HOUR_MS), []);
        assert_eq!(
            reports(&mut watch, 60, 600, -HOUR_MS),
            [ClockSkew::Ahead { seconds: 3600 }]
        );
        assert_eq!(reports(&mut watch, 660, 1, 0), []);
        assert_eq!(
            reports(&mut watch, 661, 600, -HOUR_MS),
            [ClockSkew::Ahead { seconds: 3600 }]
        );
    }

    #[test]
    fn catching_up_is_not_reported_as_clock_skew() {
        let mut watch = ClockSkewDetector::default();
        // Days of records within half a minute, then current ones; repeated after an hour's pause.
        for from in [0, 3600] {
            assert_eq!(reports(&mut watch, from, 30, -100 * HOUR_MS), []);
            assert_eq!(reports(&mut watch, from + 30, 600, -100), []);
        }
    }
}
