//! Limits the threads, the rejections and the warnings of large requests.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Mutex, PoisonError},
};

use ottla_core::{limits::LARGE_REQUEST_THREADS_MAX, time::Instant};
use ottla_wire::messages::ApiKey;
use tokio::sync::Semaphore;

use crate::warnings::Warnings;

/// The state that all large requests of a broker share.
#[derive(Debug)]
pub(crate) struct LargeRequests {
    pub(crate) threads: Arc<Semaphore>,
    /// Held while a rejection is built. Rejections are the largest responses, so they are built
    /// one at a time, which also leaves the other threads to requests within the limits.
    pub(crate) rejecting: tokio::sync::Mutex<()>,
    warnings: Mutex<BTreeMap<ApiKey, Warnings>>,
}

impl Default for LargeRequests {
    fn default() -> Self {
        Self {
            threads: Arc::new(Semaphore::new(LARGE_REQUEST_THREADS_MAX)),
            rejecting: tokio::sync::Mutex::default(),
            warnings: Mutex::default(),
        }
    }
}

impl LargeRequests {
    /// Like [`Warnings::admit`], with a separate limit for each API.
    pub(crate) fn admit_warning(&self, api: ApiKey, source: IpAddr, now: Instant) -> Option<u64> {
        let mut warnings = self.warnings.lock().unwrap_or_else(PoisonError::into_inner);
        warnings.entry(api).or_default().admit(source, now)
    }
}
