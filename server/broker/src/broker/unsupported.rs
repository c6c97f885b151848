//! Decides which rejections of unsupported requests are logged: each once, in bounded memory.

use std::{
    collections::BTreeSet,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher},
    net::IpAddr,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use ottla_core::{limits::LOGGED_UNSUPPORTED_MAX, time::Instant};

use crate::warnings::Warnings;

/// A full set is cleared at most this often, so that later clients are logged too.
const CLEAR_INTERVAL: Duration = Duration::from_secs(3600);

#[derive(Debug, Default)]
pub(crate) struct UnsupportedRequests {
    /// The hashes of the logged requests, and when the set may next be cleared.
    logged: Mutex<(BTreeSet<u64>, Instant)>,
    /// Keeps one address from filling the set at once.
    by_source: Warnings<(IpAddr, u64)>,
}

impl UnsupportedRequests {
    /// Whether to log a request with this API key, version and client id.
    pub(crate) fn admit(&self, request: (i16, i16, &str), source: IpAddr, now: Instant) -> bool {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(request);
        let (logged, clear_at) = &mut *self.logged.lock().unwrap_or_else(PoisonError::into_inner);
        if logged.len() >= LOGGED_UNSUPPORTED_MAX && now >= *clear_at {
            logged.clear();
            *clear_at = now.after(CLEAR_INTERVAL);
        }
        logged.len() < LOGGED_UNSUPPORTED_MAX
            && !logged.contains(&hash)
            && self.by_source.admit_cause(source, hash, now).is_some()
            && logged.insert(hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_is_logged_once_and_the_set_stays_bounded() {
        let (requests, mut now) = (UnsupportedRequests::default(), Instant(0));
        let admit = |id: u32, now| {
            let source = IpAddr::from([10, 0, 0, id as u8]);
            requests.admit((3, 99, &id.to_string()), source, now)
        };
        assert!(admit(0, now) && !admit(0, now.after(CLEAR_INTERVAL)));
        let mut admitted = 1;
        for id in 1..3 * LOGGED_UNSUPPORTED_MAX as u32 {
            now = now.after(Duration::from_millis(500));
            admitted += usize::from(admit(id, now));
        }
        assert_eq!(admitted, 2 * LOGGED_UNSUPPORTED_MAX);
        assert!(admit(9999, now.after(CLEAR_INTERVAL)));
    }
}
