//! Record batches in the format of a broker's log. Every record field is preserved, and log tools
//! can read the files. A partition's files, concatenated in order, form a segment that a broker can
//! serve.

use bytes::Bytes;
use ottla_client::{
    Header,
    consumer::ConsumerRecord,
    load::{EncodeError, Format, Rows},
};
use ottla_wire::records::{
    BatchBuilder, Compression, RecordHeader, RecordIter, TimestampType, batches,
};

use crate::encoding::Codec;

/// The maximum batch size, unless a single record is larger.
const BATCH_BYTES: usize = 1 << 20;
/// The decompression limit when reading a batch. It exceeds what any broker accepts.
const DECOMPRESSED_MAX: usize = 1 << 30;

/// The `log` output format.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Batches(pub(crate) Codec);

/// The encoder of one file.
pub(crate) struct BatchRows {
    codec: Compression,
    batch: BatchBuilder,
    attributes: BatchAttributes,
    ready: Vec<Bytes>,
    /// The total size of the sealed batches.
    complete: u64,
}

/// The attributes that all records of a batch share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct BatchAttributes {
    leader_epoch: i32,
    append_time: Option<i64>,
}

impl BatchAttributes {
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
            attributes: BatchAttributes {
                leader_epoch: -1,
                append_time: None,
            },
            ready: Vec::new(),
            complete: 0,
        }
    }
}

impl BatchRows {
    /// The size of the open batch.
    fn open(&self) -> u64 {
        match self.batch.is_empty() {
            true => 0,
            false => self.batch.size() as u64,
        }
    }

    /// Compresses the open batch and queues it for output.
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

    /// Seals the open batch and starts one for this record.
    fn begin_with(&mut self, record: &ConsumerRecord) -> Result<(), EncodeError> {
        self.seal()?;
        self.attributes = BatchAttributes::of(record);
        let batch = BatchBuilder::new().base_offset(record.offset);
        let batch = batch.leader_epoch(self.attributes.leader_epoch);
        self.batch = match self.attributes.append_time {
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
        if self.batch.is_empty() || full || self.attributes != BatchAttributes::of(record) {
            self.begin_with(record)?;
        }
        let (offset, time) = (record.offset, record.timestamp);
        if self
            .batch
            .push_at(offset, time, key, value, &headers)
            .is_err()
        {
            // The offset or timestamp delta is too large for this batch.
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

/// Calls `add` with the offset of each record in a file.
pub(crate) fn offsets(file: Bytes, mut add: impl FnMut(i64)) -> Result<(), String> {
    for batch in batches(file) {
        let batch = batch.map_err(|error| error.to_string())?;
        batch.check_crc().map_err(|error| error.to_string())?;
        let records = batch.records(DECOMPRESSED_MAX);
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
    fn file_round_trips_values_nulls_headers_timestamps_and_epochs() {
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
            let mut read_offsets = Vec::new();
            offsets(file, |offset| read_offsets.push(offset)).unwrap();
            assert_eq!(read_offsets, [7, 9, 10]);
        }
    }

    #[test]
    fn offset_delta_overflow_starts_new_batch() {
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
