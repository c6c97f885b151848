//! The state that outlives the processes of a run.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use ottla_client::ClientConfig;
use ottla_core::time::Instant;

use crate::{
    setting::Setting,
    store::{Backend, LATE_MAX},
};

/// How long store faults continue after the last record.
const FAULT_TAIL: Duration = Duration::from_secs(3);

/// The state that all processes share. Clones refer to the same state.
#[derive(Clone)]
pub(crate) struct World {
    pub(crate) setting: Arc<Setting>,
    pub(crate) backend: Backend,
    history: Arc<Mutex<History>>,
}

/// Events recorded for the checker. They survive process crashes.
#[derive(Default)]
pub(crate) struct History {
    /// The timestamp of each produced value.
    pub(crate) sent: BTreeMap<u64, i64>,
    /// The acknowledged value at each partition and offset.
    pub(crate) acknowledged: BTreeMap<(i32, i64), u64>,
    /// The partition and offset of each DeleteRecords request.
    pub(crate) deleted: BTreeSet<(i32, i64)>,
    /// When the last record was written.
    pub(crate) written: Option<Instant>,
    /// Whether the directory of format version 1 has been created.
    pub(crate) has_format_1: bool,
    /// Whether a loader of that version has added columns since.
    pub(crate) has_late_columns: bool,
    /// The loaders that have finished.
    pub(crate) ended: BTreeSet<&'static str>,
}

impl World {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            setting: Arc::new(Setting::generate(seed)),
            backend: Backend::default(),
            history: Arc::default(),
        }
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Marks the end of production, and schedules the end of store faults.
    pub(crate) fn end_writing(&self, now: Instant) {
        self.history().written = Some(now);
        self.backend
            .at(now)
            .faults_end
            .get_or_insert(now.after(FAULT_TAIL));
    }

    /// Whether a load that started at `started` ran after all faults, delayed requests and records.
    pub(crate) fn was_fault_free(&self, started: Instant) -> bool {
        let written = self.history().written;
        written.is_some_and(|written| started > written.after(FAULT_TAIL + LATE_MAX))
    }
}

/// The common client configuration, with timeouts short enough to retry within the run.
pub(crate) fn client(id: &str) -> ClientConfig {
    ClientConfig {
        client_id: id.to_owned(),
        request_timeout: Duration::from_secs(4),
        connect_timeout: Duration::from_secs(3),
        api_timeout: Duration::from_secs(10),
        allow_auto_create_topics: false,
        ..ClientConfig::default()
    }
}
