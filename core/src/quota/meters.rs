//! Measures clients with token buckets.
//!
//! Kafka averages a rate over recent samples, which lets a client with large requests exceed its
//! quota by a third. A bucket allows the same burst, and exactly the quota afterwards.

use alloc::collections::BTreeMap;
use core::time::Duration;

use ottla_wire::Str;

use super::{Limit, MeterKey};
use crate::{limits::QUOTA_METERS_MAX, time::Instant};

/// How often buckets that are full again are dropped.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

/// Kafka's measurement window. It determines the burst that a quota allows.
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

    /// Kafka measures a new client's rate over all samples but one.
    pub(super) fn burst(self) -> Duration {
        self.sample.saturating_mul(self.samples.max(2) - 1)
    }
}

/// Counts the tokens that are missing from a bucket.
#[derive(Debug, Default)]
struct TokenBucket {
    missing: f64,
    at: Instant,
    per_second: f64,
}

impl TokenBucket {
    fn missing_at(&self, now: Instant) -> f64 {
        (self.missing - now.since(self.at).as_secs_f64() * self.per_second).max(0.0)
    }
}

#[derive(Debug, Default)]
pub(super) struct Meters {
    buckets: BTreeMap<MeterKey, TokenBucket>,
    swept: Instant,
}

impl Meters {
    /// Takes `tokens`, and returns those that are missing afterwards. It first forgives what the
    /// quota cannot repay within `debt_max`.
    pub(super) fn take(
        &mut self,
        now: Instant,
        limit: &Limit,
        tokens: f64,
        debt_max: Duration,
    ) -> f64 {
        let bucket = self.bucket(now, &limit.key);
        let carried = bucket.missing_at(now).min(limit.allowance(debt_max));
        *bucket = TokenBucket {
            missing: (carried + tokens).max(0.0),
            at: now,
            per_second: limit.per_second,
        };
        bucket.missing
    }

    /// At the limit, a user's new client ids share one bucket, so that they affect no other user.
    fn bucket(&mut self, now: Instant, key: &MeterKey) -> &mut TokenBucket {
        if now.since(self.swept) >= SWEEP_INTERVAL {
            self.swept = now;
            self.buckets
                .retain(|_, bucket| bucket.missing_at(now) > 0.0);
        }
        let mut key = key.clone();
        if self.buckets.len() >= QUOTA_METERS_MAX && !self.buckets.contains_key(&key) {
            key.2 = key.2.map(|_| Str::new());
        }
        self.buckets.entry(key).or_default()
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.buckets.len()
    }
}
