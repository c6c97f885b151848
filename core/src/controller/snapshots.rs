//! Decides when the metadata is written to a snapshot: after enough bytes, or enough time.

use serde::{Deserialize, Serialize};

use super::{ControllerSettings, Output};
use crate::time::Instant;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct SnapshotSchedule {
    /// The bytes committed since a snapshot was last due.
    bytes: u64,
    /// The end offset of the latest snapshot.
    end_offset: i64,
    due: Option<Instant>,
}

impl SnapshotSchedule {
    pub(super) const fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Counts committed bytes. Returns whether they call for a snapshot now.
    pub(super) fn add(&mut self, settings: &ControllerSettings, now: Instant, bytes: u64) -> bool {
        self.bytes = self.bytes.saturating_add(bytes);
        let interval = settings.max_snapshot_interval;
        self.due = self.due.or_else(|| Some(now.after(interval?)));
        self.bytes >= settings.max_bytes_between_snapshots
    }

    /// Requests a snapshot up to the offset `committed`, unless one exists.
    pub(super) fn request(&mut self, committed: i64) -> Option<Output> {
        (self.bytes, self.due) = (0, None);
        let end_offset = committed + 1;
        (end_offset > self.end_offset).then_some(Output::Snapshot { end_offset })
    }

    pub(super) fn on_taken(&mut self, end_offset: i64) {
        self.end_offset = self.end_offset.max(end_offset);
    }
}
