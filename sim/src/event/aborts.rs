//! The aborted transactions of a log, read from its batches. A transaction index must list them.

use std::{collections::BTreeMap, ops::Range};

use ottla_core::log::index::txn::AbortedTxn;
use ottla_wire::records::{BatchHeader, ControlRecordType, HEADER_LEN, RecordIter};

#[derive(Debug)]
struct Abort {
    producer_id: i64,
    /// The offset of the producer's previous marker, if the log has one.
    previous_marker: Option<i64>,
    /// The base offset of each batch that has records.
    batches: Vec<i64>,
    marker: i64,
}

#[derive(Debug, Default)]
pub(crate) struct Aborts {
    /// The batches of each producer's open transaction.
    open: BTreeMap<i64, Vec<i64>>,
    last_markers: BTreeMap<i64, i64>,
    /// In the order of their markers.
    aborted: Vec<Abort>,
}

impl Aborts {
    /// Adds the next batch of the log.
    pub(crate) fn push(&mut self, header: &BatchHeader, batch: &[u8]) {
        let (producer_id, offset) = (header.producer_id, header.base_offset);
        // The cleaner keeps an empty batch for the state of its producer.
        if !header.attributes.is_transactional() || header.records_count == 0 {
            return;
        }
        if !header.attributes.is_control() {
            return self.open.entry(producer_id).or_default().push(offset);
        }
        let abort = Abort {
            producer_id,
            previous_marker: self.last_markers.insert(producer_id, offset),
            batches: self.open.remove(&producer_id).unwrap_or_default(),
            marker: offset,
        };
        // A marker is never compressed.
        let record = RecordIter::new(header, &batch[HEADER_LEN..]).find_map(Result::ok);
        let kind = record.and_then(|it| ControlRecordType::of_key(it.key?).ok()?);
        if kind == Some(ControlRecordType::Abort) {
            self.aborted.push(abort);
        }
    }

    /// The first offset of any transaction that has no marker.
    pub(crate) fn first_open(&self) -> Option<i64> {
        self.open
            .values()
            .filter_map(|it| it.first().copied())
            .min()
    }

    /// Checks that `index` hides every aborted record in `offsets`, and no committed one.
    pub(crate) fn check_index(
        &self,
        index: &[AbortedTxn],
        offsets: Range<i64>,
    ) -> Result<(), String> {
        let is_of = |entry: &AbortedTxn, abort: &Abort| {
            (entry.producer_id, entry.last_offset) == (abort.producer_id, abort.marker)
        };
        // The iterator only advances, so a repeated entry finds no marker.
        let mut aborts = self.aborted.iter();
        for entry in index.iter().filter(|it| it.first_offset < offsets.end) {
            let Some(abort) = aborts.find(|it| is_of(entry, it)) else {
                return Err(format!(
                    "has {entry:?}, but the log has no such abort marker"
                ));
            };
            if let Some(marker) = abort.previous_marker.filter(|it| *it >= entry.first_offset) {
                return Err(format!(
                    "has {entry:?}, which includes the marker at offset {marker}"
                ));
            }
        }
        for abort in &self.aborted {
            let Some(first) = abort.batches.iter().find(|it| offsets.contains(it)) else {
                continue;
            };
            if !index
                .iter()
                .any(|it| is_of(it, abort) && it.first_offset <= *first)
            {
                return Err(format!(
                    "has no entry for offset {first}, which producer {} has aborted at offset {}",
                    abort.producer_id, abort.marker
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ottla_wire::records::BatchBuilder;

    use super::{super::batches, *};

    /// Producer 7 commits offset 0, aborts offsets 2 and 3, and leaves offset 5 open.
    fn log() -> Aborts {
        let mut aborts = Aborts::default();
        for (offset, marker) in (0..).zip([None, Some(1), None, None, Some(0), None]) {
            let mut batch = BatchBuilder::new()
                .base_offset(offset)
                .producer(7, 0, 0)
                .transactional(true)
                .control(marker.is_some());
            let key = [0, 0, 0, marker.unwrap_or(0)];
            batch.push(0, Some(&key), None).unwrap();
            let batch = batch.build();
            batches(&batch).for_each(|(header, batch)| aborts.push(&header, batch));
        }
        aborts
    }

    #[test]
    fn index_must_cover_exactly_the_aborted_records() {
        let entry = |first_offset, last_offset| AbortedTxn {
            producer_id: 7,
            first_offset,
            last_offset,
            last_stable_offset: 0,
        };
        assert_eq!(log().first_open(), Some(5));
        for (index, offsets, is_valid) in [
            (vec![entry(2, 4)], 0..6, true),
            (vec![entry(3, 4)], 3..6, true),
            (vec![], 0..2, true),
            (vec![], 4..6, true),
            (vec![], 0..3, false),
            (vec![entry(3, 4)], 0..6, false),
            (vec![entry(0, 4)], 0..6, false),
            (vec![entry(0, 1), entry(2, 4)], 0..6, false),
            (vec![entry(2, 4), entry(2, 4)], 0..6, false),
        ] {
            let result = log().check_index(&index, offsets.clone());
            assert_eq!(result.is_ok(), is_valid, "{index:?} {offsets:?}");
        }
    }
}
