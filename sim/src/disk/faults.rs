//! Disk faults that stay active for a period of time.

use std::time::Duration;

use ottla_faults::FaultKind;

use super::DiskDevice;

/// The active faults of a disk. They apply until the next [`super::DiskDevice::set_faults`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskFaults {
    /// Failed reads per 10,000.
    pub read_errors: u32,
    /// Failed writes per 10,000. A failed write may be partly applied.
    pub write_errors: u32,
    /// Failed syncs per 10,000.
    pub sync_errors: u32,
    /// Latency multiplier for every operation. Both 0 and 1 mean normal speed.
    pub slow: u32,
    /// Operations that need the device do not complete.
    pub stalled: bool,
    /// Extra latency for reads only. A read returns the data that is present when it completes.
    pub reads_late: Duration,
    /// Limit on the total size of all files.
    pub limit_bytes: Option<u64>,
}

impl DiskFaults {
    /// Whether an operation can fail or return unexpected data. A disk that is only slow cannot.
    #[must_use]
    pub fn may_fail(self) -> bool {
        let rates = [self.read_errors, self.write_errors, self.sync_errors];
        rates.iter().any(|rate| *rate > 0)
            || self.limit_bytes.is_some()
            || !self.reads_late.is_zero()
    }

    /// Whether every read succeeds without a delay.
    pub(super) fn serves_reads_at_once(self) -> bool {
        self.read_errors == 0 && !self.stalled && self.reads_late.is_zero()
    }

    /// Combines two sets of faults. Error rates add up; otherwise the more severe value applies.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        let rate = |one: u32, two: u32| one.saturating_add(two).min(10_000);
        let limit_bytes = match (self.limit_bytes, other.limit_bytes) {
            (Some(one), Some(two)) => Some(one.min(two)),
            (one, two) => one.or(two),
        };
        Self {
            read_errors: rate(self.read_errors, other.read_errors),
            write_errors: rate(self.write_errors, other.write_errors),
            sync_errors: rate(self.sync_errors, other.sync_errors),
            slow: self.slow.max(other.slow),
            stalled: self.stalled || other.stalled,
            reads_late: self.reads_late.max(other.reads_late),
            limit_bytes,
        }
    }
}

impl DiskDevice {
    /// The number of operations that faults of this kind have affected.
    pub(crate) fn hits(&self, kind: FaultKind) -> u64 {
        self.lock().hits.get(kind.name()).copied().unwrap_or(0)
    }
}
