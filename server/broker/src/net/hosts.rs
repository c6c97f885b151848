//! Resolves the host names in `max.connections.per.ip.overrides`.
//!
//! As in Kafka, a name stands for its first address (IPv4 before IPv6), and is resolved again only
//! when the list of names changes. A name that cannot be resolved is skipped and retried.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::{StreamExt as _, stream};
use ottla_core::{config::connections::PerIpLimits, time::Instant};
use ottla_io::{Io, Net};
use tracing::warn;

/// How long the first connection after a change waits for the lookups. They continue afterwards.
const LOOKUP_WAIT: Duration = Duration::from_secs(2);

/// The back-off before failed lookups are retried.
const RETRY_BACKOFF: Duration = Duration::from_secs(30);

/// How many lookups run at once: each one occupies a thread.
const CONCURRENT_LOOKUPS: usize = 8;

/// The addresses of the configured host names.
pub(super) struct Hosts {
    cache: Mutex<Cache>,
    /// Whether the names may come from a config provider, and so must not be logged.
    are_secret: bool,
}

#[derive(Default)]
struct Cache {
    names: BTreeSet<String>,
    addresses: BTreeMap<String, IpAddr>,
    /// Set when lookups have ended and some failed.
    retry_at: Option<Instant>,
}

impl Hosts {
    pub(super) fn new(secret_keys: &BTreeSet<String>) -> Arc<Self> {
        Arc::new(Self {
            cache: Mutex::default(),
            are_secret: secret_keys.contains("max.connections.per.ip.overrides"),
        })
    }

    /// How many connections `ip` may have.
    pub(super) async fn limit<I: Io>(
        self: &Arc<Self>,
        io: &I,
        limits: &PerIpLimits,
        ip: IpAddr,
    ) -> usize {
        let names: BTreeSet<String> = limits.host_names().map(str::to_owned).collect();
        let (is_changed, unresolved) = self.cache().update(names, io.now().monotonic);
        if !unresolved.is_empty() {
            let lookups = io.spawn(
                "resolve-hosts",
                Arc::clone(self).resolve(io.clone(), unresolved),
            );
            if is_changed {
                io.timeout(LOOKUP_WAIT, lookups).await;
            }
        }
        let cache = self.cache();
        limits.of(ip, |name| cache.addresses.get(name).copied())
    }

    async fn resolve<I: Io>(self: Arc<Self>, io: I, names: Vec<String>) {
        let lookups = stream::iter(names).map(|name| {
            let io = io.clone();
            async move { (io.net().resolve(&name, 0).await, name) }
        });
        let mut lookups = lookups.buffer_unordered(CONCURRENT_LOOKUPS);
        let mut failed = Vec::new();
        while let Some((found, name)) = lookups.next().await {
            let found = found.unwrap_or_default();
            match found.iter().find(|one| one.is_ipv4()).or(found.first()) {
                Some(address) => drop(self.cache().addresses.insert(name, address.ip())),
                None if self.are_secret => failed.push("[hidden]".to_owned()),
                None => failed.push(name),
            }
        }
        if !failed.is_empty() {
            warn!(
                hosts = %failed.join(", "),
                "max.connections.per.ip.overrides: these hosts cannot be resolved, so their limits \
                 do not apply yet"
            );
            self.cache().retry_at = Some(io.now().monotonic.after(RETRY_BACKOFF));
        }
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Cache {
    /// Returns whether the names have changed, and those to look up now.
    fn update(&mut self, names: BTreeSet<String>, now: Instant) -> (bool, Vec<String>) {
        if names != self.names {
            // A name keeps its old address until the new lookup succeeds.
            self.addresses.retain(|name, _| names.contains(name));
            (self.names, self.retry_at) = (names, None);
            return (true, self.names.iter().cloned().collect());
        }
        if self.retry_at.take_if(|at| *at <= now).is_none() {
            return (false, Vec::new());
        }
        let is_unresolved = |name: &&String| !self.addresses.contains_key(*name);
        (
            false,
            self.names.iter().filter(is_unresolved).cloned().collect(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_looked_up_once_per_change_and_failures_again_after_the_backoff() {
        let names = || BTreeSet::from(["a".to_owned(), "b".to_owned()]);
        let (mut cache, start) = (Cache::default(), Instant::default());
        assert_eq!(
            cache.update(names(), start),
            (true, vec!["a".into(), "b".into()])
        );
        let later = start.after(RETRY_BACKOFF);
        cache.addresses.insert("a".into(), [10, 0, 0, 1].into());
        cache.retry_at = Some(later);
        assert_eq!(cache.update(names(), start), (false, vec![]));
        assert_eq!(cache.update(names(), later), (false, vec!["b".into()]));
        assert_eq!(cache.update(names(), later), (false, vec![]));
        assert_eq!(cache.update(BTreeSet::new(), later), (true, vec![]));
        assert!(cache.addresses.is_empty());
    }
}
