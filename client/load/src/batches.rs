//! Record batches one after the other, as they stand in a broker's log: nothing that a record has is lost, and whatever
//! reads a log reads them. A partition's files, put together in their order, are a segment that a broker can serve.

use bytes::Bytes;
use ottla_client::{
    Header,
    consumer::ConsumerRecord,
    load::{Format, Rows, EncodeError},
};
use ottla_wire::records::{
    BatchBuilder, Compression, RecordHeader, RecordIter, TimestampType, batches,
};

use crate::encoding::Codec;

/// Bytes of a batch, unless one record has more.
const BATCH_BYTES: usize = 1 << 20;
/// What a batch may hold when it is unpacked: more than any broker takes.
const UNPACKED_MAX: usize = 1 << 30;

/// Files of batches.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Batches(pub(crate) Codec);

/// The batches of one file.
pub(crate) struct BatchRows {
    codec: Compression,
    batch: BatchBuilder,
    kind: Kind,
    ready: Vec<Bytes>,
    /// Bytes of batches that are complete.
    complete: u64,
}

/// What all records of a batch have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Kind {
    leader_epoch: i32,
    append_time: Option<i64>,
}

impl Kind {
    fn of(record: &ConsumerRecord) -> Self {
        let appended = record.timestamp_type == TimestampType::LogAppendTime;
        Self {
            leader_epoch: record.leader_epoch,
            append_time: appended.then_some(record.timestamp),
        }
    }
}

impl Format for Batches {
    type Rows = BatchRows;

    fn name(&self) -> String {
        "record batches".into()
    }

    fn extension(&self) -> &str {
        "log"
    }

    fn begin(&self) -> BatchRows {
        BatchRows {
            codec: match self.0 {
                Codec::Zstd => Compression::Zstd,
                Codec::Snappy => Compression::Snappy,
                Codec::None => Compression::None,
            },
            batch: BatchBuilder::new(),
            kind: Kind {
                leader_epoch: -1,
                append_time: None,
            },
            ready: Vec::new(),
            complete: 0,
        }
    }
}

impl BatchRows {
    /// Bytes of the batch that is not complete.
    fn open(&self) -> u64 {
        match self.batch.is_empty() {
            true => 0,
            false => self.batch.size() as u64,
        }
    }

    /// Ends the batch.
    fn seal(&mut self) -> Result<(), EncodeError> {
        let batch = std::mem::take(&mut self.batch);
        if !batch.is_empty() {
            let batch = batch.build_compressed(self.codec, None);
            let batch = batch.map_err(|error| EncodeError(error.to_string()))?;
            self.complete += batch.len() as u64;
            self.ready.push(batch);
        }
        Ok(())
    }

    /// Ends the batch, and begins one for this record.
    fn begin_with(&mut self, record: &ConsumerRecord) -> Result<(), EncodeError> {
        self.seal()?;
        self.kind = Kind::of(record);
        let batch = BatchBuilder::new().base_offset(record.offset);
        let batch = batch.leader_epoch(self.kind.leader_epoch);
        self.batch = match self.kind.append_time {
            Some(time) => batch.log_append_time(time),
            None => batch,
        };
        Ok(())
    }
}

impl Rows for BatchRows {
    fn push(&mut self, record: &ConsumerRecord) -> Result<(), EncodeError> {
        let headers: Vec<_> = record.headers.iter().map(header).collect();
        let (key, value) = (record.key.as_deref(), record.value.as_deref());
        let full = self.batch.size_with(key, value, &headers) > BATCH_BYTES;
        if self.batch.is_empty() || full || self.kind != Kind::of(record) {
            self.begin_with(record)?;
        }
        let (offset, time) = (record.offset, record.timestamp);
        if self
            .batch
            .push_at(offset, time, key, value, &headers)
            .is_err()
        {
            // Too far from the batch's first, in offsets or time.
            self.begin_with(record)?;
            let added = self.batch.push_at(offset, time, key, value, &headers);
            added.map_err(|error| EncodeError(error.to_string()))?;
        }
        Ok(())
    }

    fn len(&self) -> u64 {
        self.complete + self.open()
    }

    fn held(&self) -> u64 {
        let ready = self.ready.iter().map(|batch| batch.len() as u64);
        ready.sum::<u64>() + self.open()
    }

    fn take(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.ready)
    }

    fn settle(&mut self) -> Result<(), EncodeError> {
        self.seal()
    }

    fn finish(mut self) -> Result<Vec<Bytes>, EncodeError> {
        self.seal()?;
        Ok(self.ready)
    }
}

fn header(header: &Header) -> RecordHeader<'_> {
    RecordHeader {
        key: header.key.as_bytes(),
        value: header.value.as_deref(),
    }
}

/// Gives the offset of each record of a file.
pub(crate) fn offsets(file: Bytes, mut add: impl FnMut(i64)) -> Result<(), String> {
    for batch in batches(file) {
        let batch = batch.map_err(|error| error.to_string())?;
        batch.check_crc().map_err(|error| error.to_string())?;
        let records = batch.records(UNPACKED_MAX);
        let records = records.map_err(|error| error.to_string())?;
        for record in RecordIter::new(batch.header(), &records) {
            add(record.map_err(|error| error.to_string())?.offset);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::records;

    #[test]
    fn files_give_back_values_nulls_headers_times_and_epochs() {
        for codec in [Codec::Zstd, Codec::Snappy, Codec::None] {
            let mut rows = Batches(codec).begin();
            assert!(rows.is_empty());
            let mut records = records().to_vec();
            records[2].leader_epoch = 4;
            for record in &records {
                rows.push(record).unwrap();
                assert!(!rows.is_empty());
            }
            let file = Bytes::from(rows.finish().unwrap().concat());
            let mut found = Vec::new();
            let mut epochs = Vec::new();
            for batch in batches(file.clone()) {
                let batch = batch.unwrap();
                epochs.push(batch.header().partition_leader_epoch);
                let bytes = batch.records(1 << 20).unwrap();
                for record in RecordIter::new(batch.header(), &bytes) {
                    let record = record.unwrap();
                    let headers = record.headers.iter().map(|header| header.key.to_vec());
                    let value = record.value.map(<[u8]>::to_vec);
                    let headers = headers.collect::<Vec<_>>().concat();
                    found.push((record.offset, record.timestamp, value, headers));
                }
            }
            let row = |offset, value: Option<&[u8]>, headers: &[u8]| {
                (offset, 5, value.map(<[u8]>::to_vec), headers.to_vec())
            };
            assert_eq!(
                found,
                [
                    row(7, Some(b"a"), b""),
                    row(9, None, b"hn"),
                    row(10, Some(b""), b"h")
                ]
            );
            assert_eq!(epochs, [0, 4]);
            let mut there = Vec::new();
            offsets(file, |offset| there.push(offset)).unwrap();
            assert_eq!(there, [7, 9, 10]);
        }
    }

    #[test]
    fn records_too_far_apart_for_one_batch_are_in_two() {
        let mut rows = Batches(Codec::None).begin();
        let [first, ..] = records();
        let far = ConsumerRecord {
            offset: first.offset + (1 << 40),
            ..first.clone()
        };
        rows.push(&first).unwrap();
        rows.push(&far).unwrap();
        assert_eq!(rows.finish().unwrap().len(), 2);
    }
}
