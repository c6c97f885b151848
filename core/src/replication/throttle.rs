//! Replication throttling (KIP-73).

use core::time::Duration;

use crate::time::Instant;

/// A rate limiter that tracks bytes transferred in excess of the rate. The caller waits until that
/// debt is paid off, so a response may have any size and the average still matches the rate.
#[derive(Clone, Copy, Debug, Default)]
pub struct Throttle {
    debt: u64,
    at: Instant,
}

impl Throttle {
    /// Records a transfer of `bytes`.
    pub fn moved(&mut self, bytes: u64) {
        self.debt = self.debt.saturating_add(bytes);
    }

    /// The delay before the next transfer, at `rate` bytes per second. The rate may differ between
    /// calls.
    pub fn wait(&mut self, now: Instant, rate: u64) -> Duration {
        let rate = u128::from(rate.max(1));
        let paid = now.since(self.at).as_nanos().saturating_mul(rate) / NANOS;
        let paid = u64::try_from(paid).unwrap_or(u64::MAX);
        if paid >= self.debt {
            (self.debt, self.at) = (0, now);
        } else {
            // Carry the fraction of a byte over to the next call.
            self.debt -= paid;
            let nanos = u64::try_from(u128::from(paid) * NANOS / rate).unwrap_or(u64::MAX);
            self.at = self.at.after(Duration::from_nanos(nanos));
        }
        let nanos = (u128::from(self.debt) * NANOS).div_ceil(rate);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

const NANOS: u128 = 1_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_is_the_debt_divided_by_the_current_rate() {
        let mut throttle = Throttle::default();
        let at = |ms: u64| Instant(ms * 1_000_000);
        assert_eq!(throttle.wait(at(0), 1000), Duration::ZERO);
        throttle.moved(5000);
        assert_eq!(throttle.wait(at(0), 1000), Duration::from_secs(5));
        assert_eq!(throttle.wait(at(1000), 1000), Duration::from_secs(4));
        assert_eq!(throttle.wait(at(1000), 4000), Duration::from_secs(1));
        assert_eq!(throttle.wait(at(9000), 1), Duration::from_secs(3992));
        assert_eq!(throttle.wait(at(9000), 0), Duration::from_secs(3992));
    }

    #[test]
    fn average_matches_the_rate_under_frequent_polling() {
        let mut throttle = Throttle::default();
        let (mut moved, mut now) = (0, 0);
        while now < 10_000_000_000 {
            if throttle.wait(Instant(now), 3000).is_zero() {
                throttle.moved(700);
                moved += 700;
            }
            now += 130_001;
        }
        assert!((29_000..=31_000).contains(&moved), "{moved}");
    }
}
