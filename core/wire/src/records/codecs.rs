//! Streaming compression as traits, so that code without std can read compressed batches.
//!
//! The implementation, `streaming::StreamingCodecs`, is behind the `compression` feature.

use alloc::{
    boxed::Box,
    string::{String, ToString},
    vec::Vec,
};
use core::fmt::Display;

use super::Compression;

/// Why a stream could not be compressed or decompressed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CodecError {
    /// The output would exceed the caller's limit.
    #[error("the output exceeds its limit")]
    TooLarge,
    /// The codec rejects the data.
    #[error("{0}")]
    Corrupt(String),
}

impl CodecError {
    /// A [`CodecError::Corrupt`] with this reason.
    pub fn corrupt(reason: impl Display) -> Self {
        Self::Corrupt(reason.to_string())
    }
}

/// Creates compressors and decompressors. [`Compression::None`] copies its input.
pub trait Codecs {
    /// Reads `input` as Kafka's broker does. At most `max` bytes come out.
    fn decompressor<'a>(
        &'a self,
        codec: Compression,
        input: &'a [u8],
        max: usize,
    ) -> Box<dyn Decompressor + 'a>;

    /// Compresses at `level`, or at Kafka's default level. At most `max` bytes come out.
    fn compressor(
        &self,
        codec: Compression,
        level: Option<i32>,
        max: usize,
    ) -> Box<dyn Compressor + '_>;
}

/// Decompresses one chunk at a time.
pub trait Decompressor {
    /// Replaces [`Decompressor::chunk`] with the next chunk. Only the end of the stream is empty.
    fn advance(&mut self) -> Result<(), CodecError>;

    /// The current chunk; empty before the first [`Decompressor::advance`].
    fn chunk(&self) -> &[u8];

    /// Whether the stream is one that every client can read. Kafka's Java codecs tolerate faults
    /// that other libraries reject, such as bytes after the last frame. Valid at the stream's end.
    fn is_portable(&self) -> bool;
}

/// Compresses one stream.
pub trait Compressor {
    /// Adds bytes to the stream.
    fn write(&mut self, bytes: &[u8]) -> Result<(), CodecError>;

    /// Ends the stream and returns all of it.
    fn finish(self: Box<Self>) -> Result<Vec<u8>, CodecError>;
}
