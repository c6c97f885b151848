//! Compares derived files with the batches that they describe. Recovery, lookups and
//! `ottla storage verify` share these rules.

use alloc::{collections::BTreeMap, vec::Vec};

use super::{
    ProducerEntry,
    epochs::LeaderEpochs,
    index::{time::TimeEntry, txn::AbortedTxn},
    read::header_at,
};
use crate::batch::{BatchHeader, EndTxnMarker};

/// Whether a scan for `offset` may begin with `bytes`, as an offset index claims.
#[must_use]
pub fn starts_at_or_before(bytes: &[u8], offset: i64) -> bool {
    header_at(bytes).is_ok_and(|(header, _)| header.base_offset <= offset)
}

/// Whether the batch is the one that a time index entry names.
pub(super) fn is_batch_of(entry: TimeEntry, header: &BatchHeader) -> bool {
    (header.base_offset..=header.last_offset()).contains(&entry.offset)
        && header.max_timestamp == entry.timestamp
}

/// Whether the batches in `bytes`, which start at or before the entry's, disprove the entry.
#[must_use]
pub fn disproves_time_entry(mut bytes: &[u8], entry: TimeEntry, segment_bytes_left: u64) -> bool {
    let mut passed = 0;
    while let Ok((header, size)) = header_at(bytes) {
        if header.last_offset() >= entry.offset || header.max_timestamp > entry.timestamp {
            return !is_batch_of(entry, &header);
        }
        bytes = bytes.get(size..).unwrap_or_default();
        passed += size as u64;
    }
    passed >= segment_bytes_left
}

/// Whether the leader epochs agree with a batch. Legacy messages have no epoch.
#[must_use]
pub fn epochs_match(epochs: &LeaderEpochs, log_start: i64, header: &BatchHeader) -> bool {
    let (epoch, last) = (header.partition_leader_epoch, header.last_offset());
    epoch < 0 || last < log_start || epochs.epoch_for_offset(last) == Some(epoch)
}

/// Whether the producer snapshot at `offset` agrees with `last`, the last batch that starts below
/// it. A producer whose batch is older than `expired_before` may be absent.
#[must_use]
pub fn snapshot_matches(
    (offset, entries): (i64, &[(i64, ProducerEntry)]),
    last: &BatchHeader,
    expired_before: i64,
) -> bool {
    let is_data = !last.attributes.is_control();
    let matches = |(id, entry): &(i64, ProducerEntry)| {
        let newest = entry.last_batch().map_or(-1, |batch| batch.last_offset);
        let is_open = entry.current_txn_first_offset.is_some();
        match *id == last.producer_id {
            // A coordinator's batches have no sequence numbers.
            true if is_data && last.base_sequence < 0 => true,
            true if is_data => {
                (newest, entry.producer_epoch) == (last.last_offset(), last.producer_epoch)
                    && (is_open || !last.attributes.is_transactional())
            }
            true => !is_open,
            false => newest < last.base_offset,
        }
    };
    let is_known = last.producer_id < 0
        || last.max_timestamp < expired_before
        || entries.iter().any(|(id, _)| *id == last.producer_id);
    // Compaction may have removed or emptied the batch that preceded the snapshot.
    let is_compacted = last.last_offset() + 1 < offset || last.records_count == 0;
    last.last_offset() < offset && (is_compacted || is_known && entries.iter().all(matches))
}

/// Checks the transaction indexes of consecutive segments against their batches.
#[derive(Debug, Default)]
pub struct AbortedCheck {
    /// Whether earlier segments, which the check does not see, may have open transactions.
    is_partial: bool,
    /// For each producer, the offset of its last marker, and of its first batch since then.
    producers: BTreeMap<i64, (Option<i64>, Option<i64>)>,
    /// The entries whose markers are still to come, last first.
    expected: Vec<AbortedTxn>,
    has_failed: bool,
}

impl AbortedCheck {
    /// A check that does not start at the first segment. In doubt it fails.
    pub(super) fn partial() -> Self {
        Self {
            is_partial: true,
            ..Self::default()
        }
    }

    /// Starts a segment whose index has these entries.
    pub fn begin_segment(&mut self, mut entries: Vec<AbortedTxn>) {
        entries.reverse();
        (self.expected, self.has_failed) = (entries, false);
    }

    /// Takes the segment's next batch.
    pub fn on_batch(&mut self, header: &BatchHeader, marker: Option<EndTxnMarker>) {
        if !header.attributes.is_transactional() {
            return;
        }
        let offset = header.base_offset;
        let (ended, first) = self.producers.entry(header.producer_id).or_default();
        if !header.attributes.is_control() {
            first.get_or_insert(offset);
            return;
        }
        let entry = self.expected.pop_if(|it| it.last_offset == offset);
        let (ended, first) = (ended.replace(offset), first.take());
        self.has_failed |= match (entry, marker.map(|it| it.commit)) {
            (Some(entry), commit) => {
                commit == Some(true)
                    || entry.producer_id != header.producer_id
                    || entry.first_offset > first.unwrap_or(offset)
                    || Some(entry.first_offset) <= ended
            }
            (None, Some(false)) => first.is_some() || self.is_partial && ended.is_none(),
            (None, _) => false,
        };
    }

    /// Whether the index has exactly the segment's aborted transactions, after its last batch.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        !self.has_failed && self.expected.is_empty()
    }
}
