//! Paces a log directory's compaction, uploads and moves while producers wait for its journal.
//!
//! That work competes with the journal's writes for the device and the processors. It starts at a
//! rate that keeps up with the appends, and speeds up for as long as those writes stay fast.
//!
//! | state | event | result |
//! |---|---|---|
//! | no journal write for `QUIET_AFTER` | background work | no delay |
//! | otherwise | background work | a delay, for the base rate times the boost |
//! | any | slow journal writes have taken 1 % of a `PERIOD` | the boost halves, to at least 1 |
//! | any | a period with paced work ends without that | the boost grows by a quarter |
//! | any | a period without paced work ends | the boost is 1 |

use core::time::Duration;

use crate::time::Instant;

/// The time without a journal write after which no producer is expected to wait for one.
const QUIET_AFTER: Duration = Duration::from_secs(1);

/// The least base rate, in bytes per second.
const RATE_MIN: u64 = 32 << 20;

const PERIOD: Duration = Duration::from_secs(5);

/// A journal write is slow if it takes this many times the usual time, and a millisecond more.
const SLOW_FACTOR: u32 = 4;

/// The boost, in percent. At the largest, the rate is beyond any device's.
const BOOST: core::ops::RangeInclusive<u64> = 100..=100_000;

/// Timers cannot measure a shorter delay. It is added to the next one.
const DELAY_MIN: Duration = Duration::from_millis(1);

/// The most time that work has itself taken, and that counts towards its delay.
const CREDIT_MAX: Duration = Duration::from_millis(10);

/// A kind of background work. Each has a rate of its own, so that no backlog starves another kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// The cleaner's reads and writes: up to five bytes for each appended one.
    Compaction,
    /// Uploads to tiered storage.
    Upload,
    /// The copy to another log directory.
    Move,
}

impl Work {
    /// The base rate as a multiple of the appends' rate, so that a backlog shrinks.
    fn factor(self) -> u64 {
        match self {
            Self::Compaction => 8,
            Self::Upload | Self::Move => 3,
        }
    }
}

/// See the [module](self).
#[derive(Clone, Debug, Default)]
pub struct BackgroundPace {
    last_write: Option<Instant>,
    /// A moving average of the time of a journal write.
    usual: Duration,
    /// The start of the current second, its appended bytes, and those of the second before.
    appends: (Instant, u64, u64),
    period: Period,
    boost: u64,
    /// For each kind of [`Work`], when that so far has been paid for.
    free_at: [Instant; 3],
}

#[derive(Clone, Copy, Debug, Default)]
struct Period {
    start: Instant,
    /// The time that slow journal writes have taken.
    stalled: Duration,
    has_work: bool,
}

impl BackgroundPace {
    /// Reports an append to any segment of the directory.
    pub fn on_append(&mut self, bytes: u64) {
        self.appends.1 = self.appends.1.saturating_add(bytes);
    }

    /// Reports a write of the journal that began at `started`.
    pub fn on_journal_write(&mut self, now: Instant, started: Instant) {
        let took = now.since(started);
        if self.last_write.replace(now).is_none() {
            self.usual = took;
        }
        let limit = self.usual * SLOW_FACTOR + DELAY_MIN;
        if took > limit {
            self.period.stalled += took;
        }
        // A stall must not make the next one look usual.
        self.usual = self.usual - self.usual / 256 + took.min(limit) / 256;
        self.advance(now);
    }

    /// Reports `bytes` of background work. Returns how long its task waits before it continues.
    pub fn delay(&mut self, now: Instant, work: Work, bytes: u64) -> Duration {
        if self.last_write.is_none_or(|it| now.since(it) > QUIET_AFTER) {
            return Duration::ZERO;
        }
        self.advance(now);
        self.period.has_work = true;
        let appended = self.appends.1.max(self.appends.2);
        let base = appended.saturating_mul(work.factor()).max(RATE_MIN);
        let rate = u128::from(base) * u128::from(self.boost) / 100;
        let nanos = u64::try_from(u128::from(bytes) * 1_000_000_000 / rate);
        let earliest = Instant(now.0.saturating_sub(CREDIT_MAX.as_nanos() as u64));
        let cost = Duration::from_nanos(nanos.unwrap_or(u64::MAX));
        let free_at = &mut self.free_at[work as usize];
        *free_at = (*free_at).max(earliest).after(cost);
        let delay = Some(free_at.since(now)).filter(|it| *it >= DELAY_MIN);
        delay.unwrap_or_default()
    }

    fn advance(&mut self, now: Instant) {
        let (start, bytes, _) = self.appends;
        if let millis @ 1_000.. = now.since(start).as_millis() {
            let rate = u128::from(bytes) * 1_000 / millis;
            self.appends = (now, 0, rate as u64);
        }
        let boost = match self.period {
            Period { stalled, .. } if stalled >= PERIOD / 100 => self.boost / 2,
            Period { start, .. } if now.since(start) < PERIOD && self.boost > 0 => return,
            Period { has_work: true, .. } => self.boost + self.boost / 4,
            Period { .. } => 0,
        };
        self.boost = boost.clamp(*BOOST.start(), *BOOST.end());
        self.period = Period {
            start: now,
            ..Period::default()
        };
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MIB: u64 = 1 << 20;
    const FAST: Duration = Duration::from_micros(300);
    const STEP: Duration = Duration::from_millis(1);

    /// A directory with one journal write each millisecond, and a backlog of background work.
    #[derive(Default)]
    struct Directory {
        pace: BackgroundPace,
        now: Instant,
        resumes_at: Instant,
    }

    impl Directory {
        /// Runs for a second. Returns the MiB of background work.
        fn second(&mut self, appended: u64, took: impl Fn(u64) -> Duration) -> u64 {
            let mut work = 0;
            for step in 0..1_000 {
                let started = self.now;
                self.now = started.after(took(step).max(STEP));
                self.pace.on_append(appended / 1_000);
                (self.pace).on_journal_write(started.after(took(step)), started);
                while self.resumes_at <= self.now {
                    let delay = self.pace.delay(self.now, Work::Compaction, MIB);
                    self.resumes_at = self.now.after(delay);
                    work += 1;
                }
            }
            work
        }

        /// The MiB of background work in the last of so many seconds without stalls.
        fn after(&mut self, seconds: usize, appended: u64) -> u64 {
            let work = (0..seconds).map(|_| self.second(appended, |_| FAST));
            work.fold(0, |_, last| last)
        }
    }

    #[test]
    fn work_is_not_delayed_without_recent_journal_writes() {
        let (mut pace, at) = (BackgroundPace::default(), |ms: u64| Instant(ms * 1_000_000));
        assert_eq!(pace.delay(at(100), Work::Upload, 64 * MIB), Duration::ZERO);
        pace.on_journal_write(at(201), at(200));
        let expected = Duration::from_secs(2) - CREDIT_MAX;
        assert_eq!(pace.delay(at(300), Work::Upload, 64 * MIB), expected);
        assert_eq!(
            pace.delay(at(1_300), Work::Upload, 64 * MIB),
            Duration::ZERO
        );
    }

    #[test]
    fn backlog_of_one_kind_does_not_delay_another() {
        let mut directory = Directory::default();
        directory.after(2, 32 * MIB);
        let (pace, now) = (&mut directory.pace, directory.now);
        for work in [Work::Upload, Work::Move] {
            let delay = pace.delay(now, work, 960 * MIB);
            assert_eq!(delay.as_secs_f64().round(), 10.0, "{work:?}");
        }
        assert!(pace.delay(now, Work::Compaction, MIB) < CREDIT_MAX);
    }

    #[test]
    fn work_starts_at_the_base_rate() {
        for (appended, expected) in [(0, 32), (MIB, 32), (10 * MIB, 80), (50 * MIB, 400)] {
            let work = Directory::default().after(3, appended);
            assert!(work.abs_diff(expected) <= 3, "{appended}: {work}");
        }
    }

    #[test]
    fn backlog_speeds_up_until_journal_writes_stall() {
        let mut directory = Directory::default();
        let fastest = directory.after(62, 0);
        assert!((400..520).contains(&fastest), "{fastest}");
        let stalls = |step| [FAST, Duration::from_millis(20)][usize::from(step % 400 == 0)];
        directory.second(0, stalls);
        let halved = directory.after(1, 0);
        assert!(halved.abs_diff(fastest / 2) <= 5, "{halved} of {fastest}");
        (0..5).for_each(|_| _ = directory.second(0, stalls));
        assert!(directory.after(1, 0).abs_diff(32) <= 2);
    }

    #[test]
    fn next_backlog_starts_slowly_again() {
        let mut directory = Directory::default();
        assert!(directory.after(30, 0) > 80);
        directory.resumes_at = directory.now.after(2 * PERIOD + QUIET_AFTER);
        assert!(directory.after(13, 0).abs_diff(32) <= 2);
    }

    #[test]
    fn evenly_slow_device_does_not_count_as_stalled() {
        let mut directory = Directory::default();
        directory.second(0, |_| Duration::from_millis(20));
        assert!(directory.pace.boost > 150, "{:?}", directory.pace);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn work_keeps_up_with_the_appends_however_slow_the_journal_is(
            appended in 0..40 * MIB,
            micros in prop::collection::vec(0..30_000_u64, 1..20),
        ) {
            let mut directory = Directory::default();
            let took = |step| Duration::from_micros(micros[step as usize % micros.len()]);
            let work: u64 = (0..8).map(|_| directory.second(appended, took)).sum();
            prop_assert!(work * MIB >= 5 * 8 * appended, "{work} MiB");
        }
    }
}
