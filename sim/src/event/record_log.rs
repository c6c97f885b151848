//! The records of a log, with the outcome of their transactions. This is an independent reading of
//! the batch format, which shares no code with the cleaner.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_wire::records::{Batch, BatchHeader, ControlRecordType, RecordIter};

use crate::hash::digest;

/// What must survive compaction unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredRecord {
    pub(crate) key: Option<Bytes>,
    pub(crate) value: Option<Bytes>,
    pub(crate) timestamp: i64,
    /// See [`headers_digest`].
    pub(crate) headers: u64,
}

pub(crate) fn headers_digest<'a>(
    headers: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
) -> u64 {
    let parts: Vec<&[u8]> = headers
        .flat_map(|(key, value)| [key, value.unwrap_or(b"null")])
        .collect();
    digest(&parts)
}

/// Whether a `read_committed` consumer gets a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Visibility {
    /// It is not transactional, or its transaction is committed.
    Visible,
    /// Its transaction has no marker yet.
    Pending,
    Aborted,
    Marker,
}

#[derive(Clone, Debug)]
pub(crate) struct LoggedRecord {
    pub(crate) record: StoredRecord,
    pub(crate) visibility: Visibility,
    /// The offset of its transaction's marker, or its own.
    pub(crate) decided_at: i64,
}

#[derive(Debug, Default)]
pub(crate) struct RecordLog {
    pub(crate) records: BTreeMap<i64, LoggedRecord>,
    /// The offset of each key's last visible record.
    pub(crate) last_of_key: BTreeMap<Bytes, i64>,
    /// The pending records of each producer id.
    pending: BTreeMap<i64, Vec<i64>>,
}

impl RecordLog {
    /// Adds the records of the next batch. One that cannot be decoded has none.
    pub(crate) fn push(&mut self, header: &BatchHeader, batch: &[u8]) {
        let batch = Batch::new(&Bytes::copy_from_slice(batch)).ok();
        let payload = batch
            .and_then(|it| it.records(1 << 24).ok())
            .unwrap_or_default();
        for read in RecordIter::new(header, &payload).map_while(Result::ok) {
            let (offset, (key, value)) = (read.offset, read.shared(&payload));
            let headers = headers_digest(read.headers.iter().map(|it| (it.key, it.value)));
            let record = StoredRecord {
                key,
                value,
                timestamp: read.timestamp,
                headers,
            };
            let visibility = match header.attributes.is_control() {
                true => Visibility::Marker,
                false => Visibility::Pending,
            };
            self.records.insert(
                offset,
                LoggedRecord {
                    record,
                    visibility,
                    decided_at: offset,
                },
            );
            if header.attributes.is_control() {
                let kind = ControlRecordType::of_key(read.key.unwrap_or_default());
                for pending in self.pending.remove(&header.producer_id).unwrap_or_default() {
                    self.decide(pending, kind == Ok(Some(ControlRecordType::Commit)), offset);
                }
            } else if header.attributes.is_transactional() {
                self.pending
                    .entry(header.producer_id)
                    .or_default()
                    .push(offset);
            } else {
                self.decide(offset, true, offset);
            }
        }
    }

    fn decide(&mut self, offset: i64, is_visible: bool, decided_at: i64) {
        let Some(logged) = self.records.get_mut(&offset) else {
            return;
        };
        logged.decided_at = decided_at;
        logged.visibility = if is_visible {
            Visibility::Visible
        } else {
            Visibility::Aborted
        };
        if let Some(key) = logged.record.key.clone().filter(|_| is_visible) {
            let last = self.last_of_key.entry(key).or_insert(offset);
            *last = offset.max(*last);
        }
    }

    /// The offset of the first record whose transaction has no marker.
    pub(crate) fn first_pending(&self) -> Option<i64> {
        self.pending.values().flatten().min().copied()
    }

    /// The log folded by key: the last visible record of each key that is not deleted.
    pub(crate) fn fold(&self) -> impl Iterator<Item = (i64, &StoredRecord)> {
        let last = self
            .last_of_key
            .values()
            .map(|at| (*at, &self.records[at].record));
        last.filter(|(_, record)| record.value.is_some())
    }

    /// Whether a later visible record has the key of the record at `offset`.
    pub(crate) fn is_superseded(&self, offset: i64) -> bool {
        let key = self
            .records
            .get(&offset)
            .and_then(|it| it.record.key.as_ref());
        key.and_then(|key| self.last_of_key.get(key))
            .is_some_and(|last| *last > offset)
    }
}
