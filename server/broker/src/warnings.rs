//! Limits warnings to one per client address per minute.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use ottla_core::{limits::WARNED_SOURCES_MAX, time::Instant};

/// The minimum interval between warnings about one address.
const INTERVAL: Duration = Duration::from_secs(60);

/// The most warnings with different causes about one address in that interval.
const CAUSES_MAX: usize = 64;

/// The addresses that recently caused a warning.
#[derive(Debug)]
pub(crate) struct Warnings<S = IpAddr> {
    sources: Mutex<BTreeMap<S, Warned>>,
}

impl<S> Default for Warnings<S> {
    fn default() -> Self {
        let sources = Mutex::default();
        Self { sources }
    }
}

#[derive(Debug)]
struct Warned {
    at: Instant,
    /// Warnings suppressed since `at`.
    suppressed: u64,
}

impl<S: Ord> Warnings<S> {
    /// Returns `None` to suppress a warning about `source`, or else the number suppressed since the
    /// last warning.
    pub(crate) fn admit(&self, source: S, now: Instant) -> Option<u64> {
        let mut sources = self.sources.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(warned) = sources.get_mut(&source) {
            if now.since(warned.at) < INTERVAL {
                warned.suppressed += 1;
                return None;
            }
            let suppressed = warned.suppressed;
            *warned = Warned {
                at: now,
                suppressed: 0,
            };
            return Some(suppressed);
        }
        if sources.len() >= WARNED_SOURCES_MAX {
            sources.retain(|_, warned| now.since(warned.at) < INTERVAL);
        }
        if sources.len() >= WARNED_SOURCES_MAX {
            // The table is full of recent addresses, so further warnings would add nothing.
            return None;
        }
        sources.insert(
            source,
            Warned {
                at: now,
                suppressed: 0,
            },
        );
        Some(0)
    }
}

impl Warnings<(IpAddr, u64)> {
    /// Like [`Warnings::admit`] for each cause, so that one failure does not hide another.
    pub(crate) fn admit_cause(&self, source: IpAddr, cause: u64, now: Instant) -> Option<u64> {
        let sources = self.sources.lock().unwrap_or_else(PoisonError::into_inner);
        let causes = sources.range((source, 0)..=(source, u64::MAX));
        let recent = causes
            .filter(|(_, warned)| now.since(warned.at) < INTERVAL)
            .count();
        drop(sources);
        (recent < CAUSES_MAX).then(|| self.admit((source, cause), now))?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_is_logged_up_to_a_limit_for_each_address() {
        let warnings = Warnings::default();
        for source in [[10, 0, 0, 1], [10, 0, 0, 2]].map(IpAddr::from) {
            let admitted = (0..2000).filter_map(|n| warnings.admit_cause(source, n / 2, at(0)));
            assert_eq!(admitted.count(), CAUSES_MAX);
        }
    }

    fn at(seconds: u64) -> Instant {
        Instant(seconds * 1_000_000_000)
    }

    #[test]
    fn address_causes_at_most_one_warning_a_minute() {
        let warnings = Warnings::default();
        let source = IpAddr::from([10, 0, 0, 1]);
        assert_eq!(warnings.admit(source, at(0)), Some(0));
        assert_eq!(warnings.admit(source, at(1)), None);
        assert_eq!(warnings.admit(source, at(59)), None);
        assert_eq!(warnings.admit(IpAddr::from([10, 0, 0, 2]), at(59)), Some(0));
        assert_eq!(warnings.admit(source, at(60)), Some(2));
    }

    #[test]
    fn full_table_suppresses_new_addresses_until_entries_expire() {
        let warnings = Warnings::default();
        for source in 0..u32::try_from(WARNED_SOURCES_MAX).unwrap() {
            assert!(
                warnings
                    .admit(IpAddr::from(source.to_be_bytes()), at(0))
                    .is_some()
            );
        }
        let another = IpAddr::from([255, 0, 0, 1]);
        assert_eq!(warnings.admit(another, at(1)), None);
        assert_eq!(warnings.admit(another, at(61)), Some(0));
    }
}
