//! The two ways in which Kafka measures a client: a rate over recent samples, and a token bucket.

use alloc::collections::VecDeque;
use core::time::Duration;

use crate::time::Instant;

/// The period over which a rate is measured. It determines the burst that a quota allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// `quota.window.num`.
    pub samples: u32,
    /// `quota.window.size.seconds`; not zero.
    pub sample: Duration,
}

impl Window {
    pub(super) fn length(self) -> Duration {
        self.sample.saturating_mul(self.samples)
    }
}

#[derive(Debug)]
struct Sample {
    first: Instant,
    last: Instant,
    amount: f64,
}

#[derive(Debug, Default)]
pub(super) struct SampledRate(VecDeque<Sample>);

impl SampledRate {
    pub(super) fn is_idle(&self, now: Instant, window: Window) -> bool {
        let newest = self.0.back();
        newest.is_none_or(|sample| now.since(sample.last) >= window.length())
    }

    pub(super) fn expire(&mut self, now: Instant, window: Window) {
        let is_old = |sample: &mut Sample| now.since(sample.last) >= window.length();
        while self.0.pop_front_if(is_old).is_some() {}
    }

    pub(super) fn record(&mut self, now: Instant, window: Window, amount: f64) {
        match self.0.back_mut() {
            Some(sample) if now.since(sample.first) < window.sample => {
                sample.last = now;
                sample.amount += amount;
            }
            _ => self.0.push_back(Sample {
                first: now,
                last: now,
                amount,
            }),
        }
    }

    /// What the quota allows in the measured period, less what is recorded. The period has at least
    /// all samples but one, so that a new client's first request does not look like a high rate.
    pub(super) fn available(&self, now: Instant, window: Window, per_second: f64) -> f64 {
        let elapsed = self.0.front().map(|oldest| now.since(oldest.first));
        let elapsed = elapsed.unwrap_or_default();
        let whole = u32::try_from(elapsed.as_nanos() / window.sample.as_nanos());
        let missing = (window.samples.max(2) - 1).saturating_sub(whole.unwrap_or(u32::MAX));
        let period = elapsed.saturating_add(window.sample.saturating_mul(missing));
        let used: f64 = self.0.iter().map(|sample| sample.amount).sum();
        period.as_secs_f64() * per_second - used
    }
}

/// Counts the tokens that are missing from a bucket.
#[derive(Debug, Default)]
pub(super) struct TokenBucket {
    missing: f64,
    at: Instant,
    per_second: f64,
}

impl TokenBucket {
    fn missing_at(&self, now: Instant) -> f64 {
        (self.missing - now.since(self.at).as_secs_f64() * self.per_second).max(0.0)
    }

    pub(super) fn is_full(&self, now: Instant) -> bool {
        self.missing_at(now) <= 0.0
    }

    /// Returns the tokens that are missing afterwards.
    pub(super) fn take(&mut self, now: Instant, per_second: f64, tokens: f64) -> f64 {
        *self = Self {
            missing: (self.missing_at(now) + tokens).max(0.0),
            at: now,
            per_second,
        };
        self.missing
    }
}
