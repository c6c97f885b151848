//! Adapts uploads to a slow link. The requests in flight share it, so each may take longer.

/// The number of timeouts that count.
const LEVEL_MAX: u32 = 4;

/// A broker's uploads. A timeout halves their number and doubles their time, and a
/// quick success undoes that.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pace {
    level: u32,
}

impl Pace {
    /// The transfers that may be in flight, if `configured` may on a fast link.
    #[must_use]
    pub fn concurrency(self, configured: usize) -> usize {
        (configured >> self.level).max(1)
    }

    /// The request timeouts that a transfer may take, if `in_flight` have shared the link.
    #[must_use]
    pub fn timeouts(self, in_flight: usize) -> usize {
        in_flight.max(1 << self.level)
    }

    /// A transfer that started at `pace` has failed after a request timeout or more.
    pub fn on_timeout(&mut self, pace: Self) {
        self.level = self.level.max(pace.level + 1).min(LEVEL_MAX);
    }

    /// An upload has ended, and no request has been slow for a while.
    pub fn on_quick_success(&mut self) {
        self.level = self.level.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn simultaneous_timeouts_count_once_and_a_quick_success_undoes_them() {
        let mut pace = Pace::default();
        assert_eq!((pace.concurrency(10), pace.timeouts(10)), (10, 10));
        (0..10).for_each(|_| pace.on_timeout(Pace::default()));
        assert_eq!((pace.concurrency(10), pace.timeouts(1)), (5, 2));
        (0..10).for_each(|_| pace.on_timeout(pace));
        assert_eq!((pace.concurrency(10), pace.timeouts(1)), (1, 16));
        (0..4).for_each(|_| pace.on_quick_success());
        assert_eq!((pace.concurrency(10), pace.timeouts(1)), (10, 1));
    }
}
