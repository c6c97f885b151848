//! Decodes the records of one partition in a Fetch response.
//!
//! Batches are decompressed lazily, one at a time. With `read_committed`, records of aborted
//! transactions are skipped: the broker lists the transactions, and an abort marker ends each
//! (KIP-98). Control batches are never returned, but advance the position.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use ottla_wire::{
    Str,
    records::{
        BatchView, Batches, ControlRecordType, RecordIter, batches, compression::CompressionError,
    },
};

use super::record::{BatchFault, ConsumerRecord};
use crate::{
    sync::slice_of,
    types::{Header, TopicPartition},
};

/// An aborted transaction, as the broker lists it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Aborted {
    pub(crate) producer_id: i64,
    pub(crate) first_offset: i64,
}

/// Fetched data of one partition that polls have not yet returned.
#[derive(Debug)]
pub(crate) struct Fetched {
    pub(crate) partition: TopicPartition,
    batches: Batches<Bytes>,
    records: VecDeque<ConsumerRecord>,
    /// The position once `records` is empty.
    next_offset: i64,
    next_epoch: i32,
    /// Aborted transactions that start after the decoded batches, in offset order.
    aborted: VecDeque<Aborted>,
    aborting: BTreeSet<i64>,
    read_committed: bool,
    check_crcs: bool,
    max_batch_bytes: usize,
    /// Whether the last batch exceeded `max_batch_bytes`, rather than being corrupt.
    is_too_large: bool,
    failed: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct DecodeOptions {
    pub(crate) read_committed: bool,
    pub(crate) check_crcs: bool,
    pub(crate) max_batch_bytes: usize,
}

/// A batch's fault, and the base offset of the next batch if known.
type Corruption = (BatchFault, Option<i64>);

impl Fetched {
    pub(crate) fn new(
        partition: TopicPartition,
        offset: i64,
        records: Bytes,
        mut aborted: Vec<Aborted>,
        options: DecodeOptions,
    ) -> Self {
        aborted.sort_by_key(|a| a.first_offset);
        Self {
            partition,
            batches: batches(records),
            records: VecDeque::new(),
            next_offset: offset,
            next_epoch: -1,
            aborted: aborted.into(),
            aborting: BTreeSet::new(),
            read_committed: options.read_committed,
            check_crcs: options.check_crcs,
            max_batch_bytes: options.max_batch_bytes,
            is_too_large: false,
            failed: false,
        }
    }

    /// The offset after the last complete batch and that batch's leader epoch, read from the
    /// headers only. Returns `from` if there is no complete batch.
    pub(crate) fn end_of(from: (i64, i32), records: &Bytes) -> (i64, i32) {
        batches(records.clone())
            .map_while(Result::ok)
            .map(|b| (b.next_offset(), b.header().partition_leader_epoch))
            .fold(from, |end, next| if next.0 > end.0 { next } else { end })
    }

    /// Moves up to `max` records to `out`. Returns the new position (offset and leader epoch), and
    /// an error if the batch at that position is corrupt.
    pub(crate) fn take(
        &mut self,
        max: usize,
        out: &mut Vec<ConsumerRecord>,
    ) -> (i64, i32, Result<(), Corruption>) {
        let mut left = max;
        let mut position = (self.next_offset, self.next_epoch);
        if let Some(first) = self.records.front() {
            position = (first.offset, first.leader_epoch);
        }
        while left > 0 {
            if let Some(record) = self.records.pop_front() {
                position = (record.offset + 1, record.leader_epoch);
                out.push(record);
                left -= 1;
                if self.records.is_empty() {
                    position = (self.next_offset, self.next_epoch);
                }
                continue;
            }
            match self.decode_next_batch() {
                Ok(true) => {
                    position = self
                        .records
                        .front()
                        .map_or((self.next_offset, self.next_epoch), |first| {
                            (first.offset, position.1)
                        })
                }
                Ok(false) => break,
                Err(corruption) => {
                    self.failed = true;
                    return (position.0, position.1, Err(corruption));
                }
            }
        }
        (position.0, position.1, Ok(()))
    }

    /// Whether no records remain.
    pub(crate) fn is_done(&mut self) -> bool {
        self.failed
            || (self.records.is_empty() && self.batches.clone().next().is_none_or(|b| b.is_err()))
    }

    /// Decodes the next batch; `false` if there is none. A batch truncated by the fetch size limit
    /// counts as the end.
    fn decode_next_batch(&mut self) -> Result<bool, Corruption> {
        let batch = match self.batches.next() {
            None => return Ok(false),
            Some(Err(error)) => {
                let is_partial = matches!(error, ottla_wire::records::BatchError::TooShort { .. });
                return if is_partial {
                    Ok(false)
                } else {
                    Err((error.into(), None))
                };
            }
            Some(Ok(batch)) => batch,
        };
        match self.open(&batch) {
            Ok(()) => Ok(true),
            Err(fault) => Err((fault, self.resume_offset(&batch))),
        }
    }

    /// The offset at which to resume after a corrupt batch. A header with a bad CRC is trusted if
    /// its record count matches its offset delta. An oversized batch gives `None`, so that the
    /// application does not skip intact records.
    fn resume_offset(&self, batch: &BatchView) -> Option<i64> {
        if self.is_too_large {
            return None;
        }
        let header = batch.header();
        let (count, last) = (header.records_count, header.last_offset_delta);
        let is_trusted = || batch.check_crc().is_ok() || i64::from(count) == i64::from(last) + 1;
        let following = self.batches.clone().next().and_then(Result::ok);
        let next = match following {
            Some(following) => Some(following.base_offset()),
            None => is_trusted().then(|| batch.next_offset()),
        };
        next.filter(|next| *next > self.next_offset)
    }

    fn open(&mut self, batch: &BatchView) -> Result<(), BatchFault> {
        if self.check_crcs {
            batch.check_crc()?;
        }
        let header = batch.header();
        while self
            .aborted
            .front()
            .is_some_and(|a| a.first_offset <= header.last_offset())
        {
            self.aborting
                .extend(self.aborted.pop_front().map(|a| a.producer_id));
        }
        let has_new_records = batch.next_offset() > self.next_offset;
        if header.attributes.is_control() {
            self.end_transaction(batch)?;
        } else if has_new_records && !self.is_aborted(batch) {
            self.read(batch)?;
        }
        self.next_offset = self.next_offset.max(batch.next_offset());
        self.next_epoch = header.partition_leader_epoch;
        Ok(())
    }

    fn is_aborted(&self, batch: &BatchView) -> bool {
        let header = batch.header();
        self.read_committed
            && header.attributes.is_transactional()
            && self.aborting.contains(&header.producer_id)
    }

    fn end_transaction(&mut self, batch: &BatchView) -> Result<(), BatchFault> {
        let records = self.payload(batch)?;
        if let Some(first) = RecordIter::new(batch.header(), &records).next() {
            let key = first?.key.unwrap_or_default();
            if matches!(
                ControlRecordType::of_key(key),
                Ok(Some(ControlRecordType::Abort))
            ) {
                self.aborting.remove(&batch.header().producer_id);
            }
        }
        Ok(())
    }

    fn payload(&mut self, batch: &BatchView) -> Result<Bytes, BatchFault> {
        let decompressed = batch.records(self.max_batch_bytes);
        decompressed.map_err(|error| {
            self.is_too_large = matches!(error, CompressionError::TooLarge { .. });
            BatchFault::Compression {
                detail: error.to_string(),
            }
        })
    }

    fn read(&mut self, batch: &BatchView) -> Result<(), BatchFault> {
        let payload = self.payload(batch)?;
        let header = batch.header();
        let timestamp_type = header.attributes.timestamp_type();
        // The header's count is untrusted, so cap the allocation by the payload size.
        let count = usize::try_from(header.records_count).unwrap_or(0);
        let mut read = VecDeque::with_capacity(count.min(payload.len() / 7 + 1));
        for record in RecordIter::new(header, &payload) {
            let record = record?;
            if record.offset < self.next_offset {
                continue;
            }
            let mut headers = Vec::with_capacity(record.headers.len());
            for h in record.headers.iter() {
                let key = Str::from_utf8(slice_of(&payload, h.key));
                headers.push(Header {
                    // Replace invalid UTF-8, as the Java consumer does.
                    key: key.unwrap_or_else(|_| String::from_utf8_lossy(h.key).into_owned().into()),
                    value: h.value.map(|v| slice_of(&payload, v)),
                });
            }
            read.push_back(ConsumerRecord {
                topic: self.partition.topic.clone(),
                partition: self.partition.partition,
                offset: record.offset,
                timestamp: record.timestamp,
                timestamp_type,
                leader_epoch: header.partition_leader_epoch,
                key: record.key.map(|k| slice_of(&payload, k)),
                value: record.value.map(|v| slice_of(&payload, v)),
                headers,
            });
        }
        self.records = read;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ottla_wire::records::{BatchBuilder, Compression, RecordHeader};

    use super::*;

    fn batch(base_offset: i64, header: &[u8]) -> Vec<u8> {
        let mut batch = BatchBuilder::new().base_offset(base_offset);
        for value in [b"a", b"b"] {
            let header = RecordHeader {
                key: header,
                value: None,
            };
            let offset = batch.next_offset();
            let added = batch.push_at(offset, 5, None, Some(value), &[header]);
            added.unwrap();
        }
        batch.build().to_vec()
    }

    /// Returns the decoded offsets, the first record's header key, and any error's resume offset.
    fn read(bytes: Vec<u8>) -> (Vec<i64>, Option<Str>, Result<(), Option<i64>>) {
        let options = DecodeOptions {
            read_committed: true,
            check_crcs: true,
            max_batch_bytes: 1 << 20,
        };
        let partition = TopicPartition::new("t", 0);
        let mut fetched = Fetched::new(partition, 3, bytes.into(), Vec::new(), options);
        let mut records = Vec::new();
        let (_, _, result) = fetched.take(100, &mut records);
        let header = records.first().map(|record| record.headers[0].key.clone());
        let offsets = records.iter().map(|record| record.offset).collect();
        (offsets, header, result.map_err(|(_, next)| next))
    }

    #[test]
    fn corrupt_batch_error_has_the_resume_offset_if_known() {
        let (good, mut torn) = (batch(3, b"h"), batch(5, b"h"));
        *torn.last_mut().unwrap() ^= 1;
        // Compaction has left an offset gap after the corrupt batch.
        let between = [good.clone(), torn.clone(), batch(9, b"h")].concat();
        assert_eq!(read(between).2, Err(Some(9)));
        let (offsets, _, result) = read([good.clone(), torn.clone()].concat());
        assert_eq!((offsets, result), (vec![3, 4], Err(Some(7))));
        // The last offset delta is corrupt too, and no later batch gives the resume offset.
        torn[26] ^= 8;
        assert_eq!(read([good, torn].concat()).2, Err(None));
    }

    #[test]
    fn oversized_batch_error_has_no_resume_offset() {
        let mut large = BatchBuilder::new().base_offset(5);
        let zeros = vec![0; 2 << 20];
        large.push(5, None, Some(&zeros)).unwrap();
        for codec in [
            Compression::Gzip,
            Compression::Snappy,
            Compression::Lz4,
            Compression::Zstd,
        ] {
            let large = large.clone().build_compressed(codec, None).unwrap();
            let all = [batch(3, b"h"), large.to_vec(), batch(6, b"h")].concat();
            let (offsets, _, result) = read(all);
            assert_eq!((offsets, result), (vec![3, 4], Err(None)), "{codec}");
        }
    }

    #[test]
    fn header_key_with_invalid_utf8_is_decoded_lossily() {
        let (offsets, header, result) = read(batch(3, b"a\xff"));
        assert_eq!((offsets, result), (vec![3, 4], Ok(())));
        assert_eq!(header.as_deref(), Some("a\u{fffd}"));
    }
}
