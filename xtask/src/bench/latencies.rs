//! The latencies of a run's records, as quantiles and over time.

use std::time::Duration;

use super::run::Measurement;

/// Milliseconds, by the second in which each record was due.
#[derive(Debug, Default)]
pub(super) struct Latencies(Vec<Vec<f64>>);

/// From the time at which each record was due, and its latency.
impl FromIterator<(Duration, Duration)> for Latencies {
    fn from_iter<T: IntoIterator<Item = (Duration, Duration)>>(records: T) -> Self {
        let mut seconds = Vec::new();
        for (due, latency) in records {
            let second = due.as_secs() as usize;
            seconds.resize_with(seconds.len().max(second + 1), Vec::new);
            seconds[second].push(latency.as_secs_f64() * 1e3);
        }
        Self(seconds)
    }
}

impl Latencies {
    pub(super) fn records(&self) -> u64 {
        self.0.iter().map(|it| it.len() as u64).sum()
    }

    /// The p99, with other quantiles.
    pub(super) fn measurement(&self) -> Measurement {
        let mut all = self.0.concat();
        all.sort_by(f64::total_cmp);
        Measurement::quantiles(&all, 0.99, &[("p50", 0.5), ("p99.9", 0.999), ("max", 1.0)])
    }

    /// The highest latency of each second.
    pub(super) fn timeline(&self) -> Vec<f64> {
        let highest = |second: &Vec<f64>| second.iter().copied().fold(0.0, f64::max);
        self.0.iter().map(highest).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_record_shows_in_its_second_and_in_the_maximum() {
        let millis = Duration::from_millis;
        let latency = |due| millis(if due == 2_500 { 500 } else { 2 });
        let all = Latencies::from_iter((0..4_000).rev().map(|due| (millis(due), latency(due))));
        assert_eq!(all.timeline(), [2.0, 2.0, 500.0, 2.0]);
        let measurement = all.measurement();
        assert_eq!((all.records(), measurement.figure), (4_000, 2.0));
        assert_eq!(measurement.also.last(), Some(&("max", 500.0)));
    }
}
