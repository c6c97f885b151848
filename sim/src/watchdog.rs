//! Detects a run that uses CPU time without advancing virtual time: an endless loop or a livelock.

use std::{
    sync::{
        atomic::{AtomicU64, Ordering},
        mpsc::{Receiver, RecvTimeoutError},
    },
    time::Duration,
};

use crate::cpu_time;

/// A run is stuck if it needs this much CPU time for less than [`PROGRESS_MIN`] of virtual time.
/// That is over a hundred times slower than the busiest moment of a generated scenario.
pub(crate) const STALL_CPU_MAX: Duration = Duration::from_secs(5);
const PROGRESS_MIN: Duration = Duration::from_millis(1);

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The virtual time of the last event, or [`CHECKING`]. A process runs one simulation.
static VIRTUAL_NANOS: AtomicU64 = AtomicU64::new(0);
const CHECKING: u64 = u64::MAX;

pub(crate) fn on_event(at: u64) {
    VIRTUAL_NANOS.store(at, Ordering::Relaxed);
}

/// The simulation has ended. The checkers take no virtual time.
pub(crate) fn disarm() {
    on_event(CHECKING);
}

/// Waits until the run's thread drops its sender. Returns the virtual time if the run is stuck.
pub(crate) fn watch(running: &Receiver<()>) -> Option<Duration> {
    let cpu = || cpu_time::of_process(std::process::id()).unwrap_or_default();
    let mut progress = (Duration::ZERO, cpu());
    while running.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        let nanos = VIRTUAL_NANOS.load(Ordering::Relaxed);
        let now = Duration::from_nanos(nanos);
        if nanos == CHECKING || now.saturating_sub(progress.0) >= PROGRESS_MIN {
            progress = (now, cpu());
        } else if cpu().saturating_sub(progress.1) >= STALL_CPU_MAX {
            return Some(now);
        }
    }
    None
}
