//! Batches from faulty producers, in every codec. Their checksums are right.
//!
//! The leader must reject a malformed batch. It must correct and store the other kinds, and the
//! ordinary invariants then check their records' offsets, timestamps and contents.

use bytes::Bytes;
use ottla_wire::{
    codec::varint,
    records::{BatchHeader, Compression, HEADER_LEN, LOG_OVERHEAD, compression, crc32c},
};

use crate::random::SimRandom;

/// The checksum covers a batch from this byte on.
pub(super) const CRC_START: usize = 21;

/// A fault for which the leader must reject a batch.
#[derive(Clone, Copy, Debug)]
pub(super) enum Malformed {
    TruncatedPayload,
    TruncatedRecord,
    MissingRecord,
    UncountedRecord,
    WrongRecordLength,
    /// A truncated record that decompresses to more than the broker validates among ordinary
    /// batches. Always zstd.
    Oversized,
}

/// A fault that Kafka accepts.
#[derive(Clone, Copy, Debug)]
pub(super) enum Correctable {
    WrongMaxTimestamp,
    /// Always uncompressed: Kafka rejects it in a batch that stays compressed.
    WrongOffsetDelta,
    /// Bytes after the end of the compressed stream, where Java's codec ignores them.
    Padding,
}

/// A batch with one record, taken apart.
struct Parts {
    header: BatchHeader,
    record: Vec<u8>,
    codec: Compression,
}

impl Malformed {
    pub(super) fn random(random: &mut SimRandom) -> Self {
        match random.within(0..=49) {
            0 => Self::Oversized,
            _ => random.pick(&[
                Self::TruncatedPayload,
                Self::TruncatedRecord,
                Self::MissingRecord,
                Self::UncountedRecord,
                Self::WrongRecordLength,
            ]),
        }
    }

    /// `batch` must be uncompressed and hold one record of less than 63 bytes.
    pub(super) fn apply(self, batch: &[u8], codec: Compression) -> Bytes {
        let mut parts = Parts::new(batch, codec);
        match self {
            Self::TruncatedPayload => {
                let payload = parts.payload();
                return parts.build(&payload[..payload.len() / 2]);
            }
            Self::TruncatedRecord => drop(parts.record.pop()),
            Self::MissingRecord => {
                (parts.header.records_count, parts.header.last_offset_delta) = (2, 1);
            }
            Self::UncountedRecord => parts.record.extend_from_within(..),
            Self::WrongRecordLength => parts.record[0] -= 2,
            Self::Oversized => {
                // A record's length, attributes and deltas, and the length of a key of zeros.
                let (length, len) = varint::encode_u64(varint::zigzag(1 << 30));
                parts.record = [&length[..len], &[0; 3], &length[..len]].concat();
                parts.codec = Compression::Zstd;
                let zeros = compress(Compression::Zstd, &[0; 128 << 10]);
                return parts.build(&[parts.payload(), zeros.repeat(260)].concat());
            }
        }
        parts.build(&parts.payload())
    }
}

impl Correctable {
    pub(super) const ALL: [Self; 3] = [
        Self::WrongMaxTimestamp,
        Self::WrongOffsetDelta,
        Self::Padding,
    ];

    /// `batch` must be uncompressed and hold one record of less than 63 bytes.
    pub(super) fn apply(self, batch: &[u8], codec: Compression) -> Bytes {
        /// The offset delta follows one byte each of length, attributes and timestamp delta.
        const OFFSET_DELTA: usize = 3;
        let mut parts = Parts::new(batch, codec);
        match self {
            Self::WrongMaxTimestamp => parts.header.max_timestamp = 1,
            Self::WrongOffsetDelta => {
                (parts.record[OFFSET_DELTA], parts.codec) = (14, Compression::None)
            }
            Self::Padding => {}
        }
        let mut payload = parts.payload();
        let is_tolerated = !matches!(codec, Compression::None | Compression::Zstd);
        if matches!(self, Self::Padding) && is_tolerated {
            payload.push(0);
        }
        parts.build(&payload)
    }
}

impl Parts {
    fn new(batch: &[u8], codec: Compression) -> Self {
        let (header, record) = batch.split_first_chunk().expect("the batch is whole");
        Self {
            header: BatchHeader::read(header),
            record: record.to_vec(),
            codec,
        }
    }

    fn payload(&self) -> Vec<u8> {
        compress(self.codec, &self.record)
    }

    fn build(&self, payload: &[u8]) -> Bytes {
        let mut header = BatchHeader {
            batch_length: (HEADER_LEN - LOG_OVERHEAD + payload.len()) as i32,
            attributes: self.header.attributes.with_compression(self.codec),
            ..self.header
        };
        let mut head = [0; HEADER_LEN];
        header.write(&mut head);
        header.crc = crc32c(&[&head[CRC_START..], payload].concat());
        header.write(&mut head);
        [&head, payload].concat().into()
    }
}

fn compress(codec: Compression, bytes: &[u8]) -> Vec<u8> {
    compression::compress(codec, None, bytes).expect("compression into memory succeeds")
}
