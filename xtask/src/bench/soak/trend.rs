//! Decides whether a series of samples levels off.

use crate::bench::report::median;

/// The growth that is always tolerated, as a share of the earlier level.
const TOLERATED_SHARE: f64 = 0.05;

/// How a measure changed from the second quarter of a run to the last. The first is the warm-up.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Trend {
    /// The median of the last quarter, less that of the second.
    pub(super) growth: f64,
    /// The largest of [`TOLERATED_SHARE`] of the second quarter's median, that quarter's
    /// interquartile range, and the measure's resolution. Linear growth is four times the range
    /// that it causes, so the range cannot hide it.
    pub(super) tolerance: f64,
}

impl Trend {
    /// `samples` are in the order of time. A change of at most `resolution` is not significant.
    pub(super) fn of(samples: &[f64], resolution: f64) -> Self {
        let quarter = |at: usize| &samples[samples.len() * at / 4..samples.len() * (at + 1) / 4];
        let mut earlier = quarter(1).to_vec();
        earlier.sort_by(f64::total_cmp);
        let (lower, upper) = earlier.split_at(earlier.len() / 2);
        let range = median(upper.to_vec()) - median(lower.to_vec());
        let level = median(earlier);
        Self {
            growth: median(quarter(3).to_vec()) - level,
            tolerance: (level * TOLERATED_SHARE).max(range).max(resolution),
        }
    }

    pub(super) fn levels_off(self) -> bool {
        self.growth <= self.tolerance
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Samples a function of the second for an hour.
    fn levels_off(value: impl Fn(f64) -> f64) -> bool {
        let samples = Vec::from_iter((0..3600).map(f64::from).map(value));
        Trend::of(&samples, 1.0).levels_off()
    }

    /// Rises from 0 to 1 in each period.
    fn sawtooth(second: f64, period: f64) -> f64 {
        (second / period).fract()
    }

    /// Irregular values from 0 to 1.
    fn noise(second: f64) -> f64 {
        (second.sin() * 43_758.545).fract().abs()
    }

    #[test]
    fn linear_growth_is_rejected() {
        for (start, slope) in [(0.0, 0.001), (0.0, 1e6), (100.0, 0.004)] {
            assert!(!levels_off(|at| start + slope * at), "{start} {slope}");
        }
    }

    #[test]
    fn growth_under_a_sawtooth_and_noise_is_rejected() {
        let steady = |at| 100.0 + 20.0 * sawtooth(at, 70.0) + 10.0 * noise(at);
        assert!(levels_off(steady));
        assert!(!levels_off(|at| steady(at) + 0.01 * at));
    }

    #[test]
    fn table_that_doubles_its_capacity_is_rejected() {
        assert!(!levels_off(|at| (at + 1.0).log2().ceil().exp2()));
    }

    #[test]
    fn sawtooth_and_noise_are_accepted() {
        for period in [7.0, 60.0, 250.0, 400.0, 700.0] {
            assert!(levels_off(|at| 500.0 * sawtooth(at, period)), "{period}");
        }
        assert!(levels_off(|at| 500.0 * noise(at)));
    }

    #[test]
    fn warm_up_a_spike_and_a_decline_are_accepted() {
        assert!(levels_off(|at| at.min(900.0)));
        assert!(levels_off(|at| if at > 3500.0 { 900.0 } else { 10.0 }));
        assert!(levels_off(|at| 4000.0 - at));
    }

    #[test]
    fn tolerance_is_the_share_or_the_resolution_for_a_constant_level() {
        let step = |from: f64, to: f64| levels_off(|at| if at < 2000.0 { from } else { to });
        assert!(step(100.0, 105.0) && !step(100.0, 106.0));
        assert!(step(4.0, 5.0) && !step(4.0, 6.0));
    }
}
