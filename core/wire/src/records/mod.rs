//! Record batches, format version 2 (KIP-98): the unit in which records are sent, stored and
//! fetched.
//!
//! A batch is a 61-byte header followed by its records, which may be compressed together. The
//! leader reads the records once, to validate them ([`Codecs`]). After that a broker touches only
//! headers: [`batches`] splits a log or a fetch response, and [`stamp`] writes the offset and
//! leader epoch, which the checksum does not cover. Clients and state machines read records with
//! [`RecordIter`].
//!
//! All input is untrusted. Each error carries its position in the input, and a truncated tail
//! ([`BatchError::TooShort`]) is distinguished from corruption. Formats v0 and v1, which Kafka 4
//! does not support, are reported as [`BatchError::OldMagic`].

mod batch;
mod builder;
mod codecs;
#[cfg(feature = "compression")]
pub mod compression;
mod control;
#[cfg(feature = "compression")]
mod gzip;
mod header;
mod record;
#[cfg(feature = "compression")]
pub mod streaming;

pub use batch::{
    Batch, BatchError, BatchView, Batches, batches, batches_in, stamp, stamp_timestamp,
};
pub use builder::{BatchBuilder, BuildError};
pub use codecs::{CodecError, Codecs, Compressor, Decompressor};
pub use control::{ControlBuildError, ControlError, ControlRecord, ControlRecordType};
pub use header::{
    Attributes, BatchHeader, Compression, HEADER_LEN, LOG_OVERHEAD, MAGIC, NO_EPOCH,
    NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_SEQUENCE, NO_TIMESTAMP, TimestampType,
    UnknownCompression, decrement_sequence, increment_sequence,
};
pub use record::{Headers, Record, RecordError, RecordHeader, RecordIter, timestamps};

/// CRC-32C (Castagnoli), as used in Kafka's batches and producer snapshots.
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// The [`crc32c`] of the concatenation of `pieces`.
pub fn crc32c_pieces(pieces: &[&[u8]]) -> u32 {
    let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
    for piece in pieces {
        digest.update(piece);
    }
    digest.finalize() as u32
}
