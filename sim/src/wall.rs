//! A node's wall clock and its errors.
//!
//! A skew is a constant offset that is later corrected, as by NTP. A drift grows until it is
//! corrected. A jump is permanent, as when an operator sets the clock. None of them affects the
//! monotonic clock.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The correct wall time at the start of a run: 2026-01-01 00:00 UTC.
const START_MS: i64 = 1_767_225_600_000;

/// A node's wall clock, which outlives the node's processes. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct WallClock {
    state: Arc<Mutex<WallError>>,
}

/// The temporary errors of a wall clock. Jumps are set separately.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WallError {
    /// The constant offset in milliseconds. A negative value sets the clock back.
    pub skew_ms: i64,
    /// The active drifts. Their effects add up.
    pub drifts: Vec<Drift>,
    jumped_ms: i64,
}

/// A period in which a wall clock runs fast or slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Drift {
    /// The microseconds gained per second. Negative if the clock runs slow.
    pub ppm: i64,
    /// The start of the drift, in virtual nanoseconds.
    pub since: u64,
}

impl WallError {
    fn ms(&self, now: u64) -> i64 {
        let drifted = self.drifts.iter().map(|drift| {
            let passed_ms = i64::try_from(now.saturating_sub(drift.since) / 1_000_000);
            passed_ms.unwrap_or(0).saturating_mul(drift.ppm) / 1_000_000
        });
        self.skew_ms + self.jumped_ms + drifted.sum::<i64>()
    }
}

impl WallClock {
    /// The clock's reading at virtual time `now`, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn at(&self, now: u64) -> i64 {
        let millis = i64::try_from(now / 1_000_000).unwrap_or(i64::MAX);
        START_MS
            .saturating_add(millis)
            .saturating_add(self.lock().ms(now))
    }

    /// Replaces the skew and drifts. Earlier jumps remain.
    pub fn set_error(&self, error: WallError) {
        let mut state = self.lock();
        let jumped_ms = state.jumped_ms;
        *state = WallError { jumped_ms, ..error };
    }

    /// Permanently moves the clock forward, or back if `by_ms` is negative.
    pub fn jump(&self, by_ms: i64) {
        self.lock().jumped_ms += by_ms;
    }

    fn lock(&self) -> MutexGuard<'_, WallError> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn a_skew_and_a_drift_are_corrected_and_a_jump_stays() {
        let wall = WallClock::default();
        let off = |now: u64| wall.at(now) - START_MS - (now / 1_000_000) as i64;
        assert_eq!(off(SECOND), 0);
        wall.jump(-500);
        let drift = Drift {
            ppm: 10_000,
            since: SECOND,
        };
        wall.set_error(WallError {
            skew_ms: 2_000,
            drifts: vec![drift],
            ..WallError::default()
        });
        assert_eq!(off(SECOND), 1_500);
        assert_eq!(off(11 * SECOND), 1_600);
        wall.set_error(WallError::default());
        assert_eq!(off(11 * SECOND), -500);
    }
}
