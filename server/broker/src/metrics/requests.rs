//! Request counts, errors and latencies, by API.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use ottla_wire::{ErrorCode, messages::ApiKey};

use super::{Exposition, exposition::labels};
use crate::{histogram::Latencies, storage::StorageLatencies};

/// Request counts, errors and latencies, by API.
#[derive(Clone, Debug)]
pub struct RequestMetrics(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    served: Vec<ApiKey>,
    /// Indexed by API key.
    by_api: Vec<ApiLatencies>,
    long_poll: Latencies,
    fetch_read: Latencies,
    /// Bounded, because an unknown code counts as UNKNOWN_SERVER_ERROR.
    errors: Mutex<BTreeMap<(ApiKey, ErrorCode), u64>>,
}

#[derive(Debug, Default)]
struct ApiLatencies {
    total: Latencies,
    queue: Latencies,
}

impl RequestMetrics {
    pub(super) fn new(served: &[ApiKey]) -> Self {
        Self(Arc::new(Shared {
            served: served.to_vec(),
            by_api: ApiKey::ALL.iter().map(|_| Default::default()).collect(),
            long_poll: Latencies::default(),
            fetch_read: Latencies::default(),
            errors: Mutex::default(),
        }))
    }

    /// Records a completed request and its latency.
    pub fn answered(&self, api: ApiKey, took: Duration) {
        self.0.by_api[api as usize].total.observe(took);
    }

    /// Records the time from reading a request's last byte to starting its handler.
    pub(crate) fn on_started(&self, api: ApiKey, queued: Duration) {
        self.0.by_api[api as usize].queue.observe(queued);
    }

    /// Records how long a Fetch request has waited for records.
    pub(crate) fn on_long_poll(&self, waited: Duration) {
        self.0.long_poll.observe(waited);
    }

    /// Records how long a consumer's Fetch request has taken to read its records.
    pub(crate) fn on_fetch_read(&self, took: Duration) {
        self.0.fetch_read.observe(took);
    }

    /// Records one error code of a response.
    pub(crate) fn on_error(&self, api: ApiKey, code: ErrorCode) {
        *self.errors().entry((api, code)).or_default() += 1;
    }

    fn errors(&self) -> MutexGuard<'_, BTreeMap<(ApiKey, ErrorCode), u64>> {
        self.0.errors.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn served(&self) -> impl Iterator<Item = (&'static str, &ApiLatencies)> {
        let served = self.0.served.iter();
        served.map(|&api| (api.name(), &self.0.by_api[api as usize]))
    }

    pub(super) fn write(&self, out: &mut Exposition) {
        let mut family = out.counters("ottla_requests", "Requests completed");
        for (api, latencies) in self.served() {
            family.add(&labels(&[("api", api)]), latencies.total.count());
        }
        let help = "Time from starting a request to queueing its response";
        let mut family = out.histograms("ottla_request_seconds", help);
        for (api, latencies) in self.served() {
            family.add_histogram(&labels(&[("api", api)]), &latencies.total);
        }
        let help = "Error codes in responses, one for each failed partition or other entry";
        let mut family = out.counters("ottla_request_errors", help);
        let errors = self.errors().clone();
        for ((api, code), count) in errors {
            family.add(
                &labels(&[("api", api.name()), ("error", code.name())]),
                count,
            );
        }
    }

    pub(crate) fn write_phases(&self, storage: &StorageLatencies, out: &mut Exposition) {
        let used = self.served().filter(|(_, it)| it.queue.count() > 0);
        let phases = used.map(|(api, it)| (api, "queue", &it.queue)).chain([
            ("Produce", "sync", &storage.produce_sync),
            ("Produce", "replicas", &storage.produce_replicas),
            ("Fetch", "long_poll", &self.0.long_poll),
            ("Fetch", "read", &self.0.fetch_read),
        ]);
        let help = "Time that requests spend in each phase";
        let mut family = out.histograms("ottla_request_phase_seconds", help);
        for (api, phase, latencies) in phases {
            family.add_histogram(&labels(&[("api", api), ("phase", phase)]), latencies);
        }
    }
}
