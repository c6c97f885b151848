//! A producer batch: its records, sequence number and retry state.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use ottla_core::time::Instant;
use ottla_wire::records::{
    BatchBuilder, BatchHeader, BatchView, Compression, HEADER_LEN, RecordHeader, RecordIter,
    crc32c, increment_sequence,
};

use super::{
    delivery::Completion,
    record::{SendError, SendFailure},
};

/// An idempotent producer's id and epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProducerIdentity {
    pub(crate) id: i64,
    pub(crate) epoch: i16,
}

/// The producer ID, epoch and base sequence of a batch (KIP-98).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sequence {
    pub(crate) identity: ProducerIdentity,
    pub(crate) base: i32,
}

/// Records that are sent together.
#[derive(Debug)]
pub(crate) struct Batch {
    /// Orders the batches of a partition. Numbers are spaced out to allow for splits.
    pub(crate) number: u64,
    records: Records,
    pub(crate) count: i32,
    /// The uncompressed size in bytes.
    pub(crate) size: usize,
    /// Bytes of `buffer.memory` that it holds.
    pub(crate) memory: usize,
    pub(crate) created: Instant,
    pub(crate) completion: Arc<Completion>,
    /// The number of send attempts so far.
    pub(crate) attempts: u32,
    pub(crate) sequence: Option<Sequence>,
    /// How many batches of the partition were assigned a sequence before this one.
    pub(crate) numbered: u64,
    pub(crate) in_flight: bool,
    /// An earlier attempt may have been written.
    pub(crate) ambiguous: bool,
    /// A later batch has been acknowledged, or has failed and may be written.
    pub(crate) is_overtaken: bool,
    /// The failure was already reported to the application. The batch remains only to determine
    /// whether its sequence was written.
    pub(crate) expired: bool,
    pub(crate) last_failure: Option<SendFailure>,
}

#[derive(Debug)]
enum Records {
    Open(BatchBuilder),
    Built(Bytes),
    /// The builder failed. Seen only while the batch is being failed.
    Broken,
}

impl Batch {
    pub(crate) fn new(number: u64, created: Instant, capacity: usize) -> Self {
        // The builder's buffer includes space for the header from the start.
        let builder = BatchBuilder::with_buffer(BytesMut::with_capacity(capacity));
        Self {
            number,
            size: builder.size(),
            records: Records::Open(builder),
            count: 0,
            memory: 0,
            created,
            completion: Completion::new(),
            attempts: 0,
            numbered: 0,
            sequence: None,
            in_flight: false,
            ambiguous: false,
            is_overtaken: false,
            expired: false,
            last_failure: None,
        }
    }

    /// Appends a record if the batch is open and stays within `limit` bytes. An empty batch accepts
    /// any size. Returns the record's index.
    pub(crate) fn push(
        &mut self,
        limit: usize,
        timestamp: i64,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        headers: &[RecordHeader<'_>],
    ) -> Option<i64> {
        let Records::Open(builder) = &mut self.records else {
            return None;
        };
        if !builder.is_empty() && builder.size_with(key, value, headers) > limit {
            return None;
        }
        builder
            .push_at(builder.next_offset(), timestamp, key, value, headers)
            .ok()?;
        self.size = builder.size();
        self.count += 1;
        Some(i64::from(self.count) - 1)
    }

    /// Splits the batch into two halves that cover the same sequence range. Pending deliveries are
    /// redirected to the halves. Returns `None` if the batch cannot be split.
    pub(crate) fn split(&self) -> Option<[Self; 2]> {
        let Records::Built(bytes) = &self.records else {
            return None;
        };
        let at = self.count / 2;
        if at == 0 {
            return None;
        }
        let view = BatchView::new(bytes).ok()?;
        let records = view.records(self.size).ok()?;
        let (mut first, mut second) = (self.part(0), self.part(at));
        for record in RecordIter::new(view.header(), &records) {
            let record = record.ok()?;
            let half = if first.count < at {
                &mut first
            } else {
                &mut second
            };
            let headers: Vec<RecordHeader<'_>> = record.headers.iter().collect();
            let limit = usize::MAX;
            half.push(limit, record.timestamp, record.key, record.value, &headers)?;
        }
        first.memory = self.memory / 2;
        second.memory = self.memory - first.memory;
        let halves = [&first, &second].map(|half| Arc::clone(&half.completion));
        self.completion.split(i64::from(at), halves);
        Some([first, second])
    }

    /// An empty batch for the records from `at` on.
    fn part(&self, at: i32) -> Self {
        Self {
            attempts: self.attempts,
            is_overtaken: self.is_overtaken,
            sequence: self.sequence.map(|sequence| Sequence {
                base: increment_sequence(sequence.base, at),
                ..sequence
            }),
            last_failure: self.last_failure.clone(),
            ..Self::new(self.number + u64::from(at.unsigned_abs()), self.created, 0)
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        matches!(self.records, Records::Open(_))
    }

    /// Closes the batch to new records and returns its bytes, with the current sequence.
    pub(crate) fn bytes(
        &mut self,
        compression: Compression,
        is_transactional: bool,
    ) -> Result<Bytes, SendError> {
        let bytes = match std::mem::replace(&mut self.records, Records::Broken) {
            Records::Open(builder) => {
                let builder = match self.sequence {
                    Some(s) => builder.producer(s.identity.id, s.identity.epoch, s.base),
                    None => builder,
                };
                builder
                    .transactional(is_transactional)
                    .build_compressed(compression, None)
                    .map_err(|error| {
                        let detail = error.to_string();
                        SendError::not_written(SendFailure::Batch { detail })
                    })?
            }
            Records::Built(bytes) => with_sequence(bytes, self.sequence),
            Records::Broken => {
                let detail = "an earlier attempt to build it failed".to_owned();
                return Err(SendError::not_written(SendFailure::Batch { detail }));
            }
        };
        self.records = Records::Built(bytes.clone());
        Ok(bytes)
    }
}

/// Rewrites the header of a built batch if its sequence has changed.
fn with_sequence(bytes: Bytes, sequence: Option<Sequence>) -> Bytes {
    let (Some(sequence), Some(head)) = (sequence, bytes.first_chunk::<HEADER_LEN>()) else {
        return bytes;
    };
    let mut header = BatchHeader::read(head);
    let identity = ProducerIdentity {
        id: header.producer_id,
        epoch: header.producer_epoch,
    };
    if (Sequence {
        identity,
        base: header.base_sequence,
    }) == sequence
    {
        return bytes;
    }
    header.producer_id = sequence.identity.id;
    header.producer_epoch = sequence.identity.epoch;
    header.base_sequence = sequence.base;
    let mut new = BytesMut::from(&bytes[..]);
    let mut head = [0; HEADER_LEN];
    header.write(&mut head);
    // The CRC covers everything from the attributes field, at byte 21.
    new[..HEADER_LEN].copy_from_slice(&head);
    header.crc = crc32c(&new[21..]);
    header.write(&mut head);
    new[..HEADER_LEN].copy_from_slice(&head);
    new.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn split_gives_halves_with_consecutive_sequences() {
        let mut batch = Batch::new(64, Instant(0), 100);
        for i in 0..5u8 {
            let headers = [RecordHeader {
                key: b"h",
                value: None,
            }];
            let pushed = batch.push(1000, 7, Some(&[i]), None, &headers);
            assert_eq!(pushed, Some(i64::from(i)));
        }
        batch.memory = 101;
        let identity = ProducerIdentity { id: 7, epoch: 3 };
        let base = i32::MAX;
        batch.sequence = Some(Sequence { identity, base });
        assert!(batch.split().is_none(), "it was not sent yet");
        batch.bytes(Compression::Gzip, false).unwrap();
        let mut halves = batch.split().unwrap();
        assert_eq!(halves[0].memory + halves[1].memory, 101);
        let mut keys = Vec::new();
        for (half, base) in halves.iter_mut().zip([i32::MAX, 1]) {
            let bytes = half.bytes(Compression::Gzip, false).unwrap();
            let view = BatchView::new(&bytes).unwrap();
            view.validate_produced().unwrap();
            assert_eq!(view.header().base_sequence, base);
            let records = view.records(1000).unwrap();
            for record in RecordIter::new(view.header(), &records) {
                let record = record.unwrap();
                assert_eq!((record.timestamp, record.headers.iter().count()), (7, 1));
                keys.extend_from_slice(record.key.unwrap());
            }
        }
        assert_eq!(keys, [0, 1, 2, 3, 4]);
        assert_eq!((halves[0].number, halves[1].number), (64, 66));
        assert_eq!((halves[0].count, halves[1].count), (2, 3));
    }

    #[test]
    fn resequenced_batch_is_valid_and_keeps_its_payload() {
        let mut batch = Batch::new(0, Instant(0), 100);
        for i in 0..3 {
            assert_eq!(batch.push(1000, 5, Some(b"k"), None, &[]), Some(i));
        }
        let identity = ProducerIdentity { id: 7, epoch: 0 };
        batch.sequence = Some(Sequence { identity, base: 40 });
        let first = batch.bytes(Compression::None, false).unwrap();
        assert_eq!(batch.bytes(Compression::None, false).unwrap(), first);
        let identity = ProducerIdentity { id: 7, epoch: 1 };
        batch.sequence = Some(Sequence { identity, base: 0 });
        let second = BatchView::new(&batch.bytes(Compression::None, false).unwrap()).unwrap();
        second.validate_produced().unwrap();
        assert_eq!(
            (
                second.header().producer_epoch,
                second.header().base_sequence
            ),
            (1, 0)
        );
        assert_eq!(second.payload(), BatchView::new(&first).unwrap().payload());
    }
}
