//! Transaction markers.

use bytes::Bytes;
use ottla_wire::records::{BatchHeader, ControlRecord, RecordIter};

use crate::limits::BATCH_HEADER_BYTES;

/// The control record that commits or aborts a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndTxnMarker {
    /// True for commit, false for abort.
    pub commit: bool,
    /// The epoch of the coordinator that wrote it.
    pub coordinator_epoch: i32,
}

impl EndTxnMarker {
    /// Parses the batch's first record. `None` unless it is a commit or abort control record.
    #[must_use]
    pub fn parse(header: &BatchHeader, batch: &Bytes) -> Option<Self> {
        if !header.attributes.is_control() || batch.len() < BATCH_HEADER_BYTES {
            return None;
        }
        let payload = batch.slice(BATCH_HEADER_BYTES..);
        let record = RecordIter::new(header, &payload).next()?.ok()?;
        let (key, value) = record.shared(&payload);
        let (commit, marker) = match ControlRecord::decode(&key?, value?).ok()?? {
            ControlRecord::Commit(marker) => (true, marker),
            ControlRecord::Abort(marker) => (false, marker),
            _ => return None,
        };
        Some(Self {
            commit,
            coordinator_epoch: marker.coordinator_epoch,
        })
    }
}
