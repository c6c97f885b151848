//! Builds the corrected copy of a produced batch.

use alloc::vec::Vec;

use bytes::Bytes;
use ottla_wire::{
    codec::varint,
    records::{CodecError, Compressor, HEADER_LEN, LOG_OVERHEAD, crc32c_pieces},
};

use super::{
    BatchHeader, CRC_START,
    reader::{RecordStream, Source},
};

/// Copies `count` well-formed records to `output`, with consecutive offset deltas.
pub(super) fn renumber(
    input: &mut RecordStream<'_>,
    count: i32,
    output: &mut dyn Compressor,
) -> Result<(), CodecError> {
    let encode = |value: i64| varint::encode_u64(varint::zigzag(value));
    for index in 0..count {
        let prefix = input.prefix().map_err(CodecError::corrupt)?;
        let (timestamp, timestamp_len) = encode(prefix.timestamp_delta);
        let (offset, offset_len) = encode(index.into());
        let (length, length_len) =
            encode((1 + timestamp_len + offset_len + prefix.rest_len) as i64);
        output.write(&length[..length_len])?;
        output.write(&[prefix.attributes])?;
        output.write(&timestamp[..timestamp_len])?;
        output.write(&offset[..offset_len])?;
        let mut written = Ok(());
        let copied = input.copy(prefix.rest_len, |piece| {
            if written.is_ok() {
                written = output.write(piece);
            }
        });
        written.and(copied.map_err(CodecError::corrupt))?;
    }
    Ok(())
}

/// A batch of `header` and `payload`, with the length and checksum that they need.
///
/// The result keeps `original` alive. A request's memory is charged until its last slice is
/// dropped, so the copy stays charged while it waits to be written.
pub(super) fn assemble(mut header: BatchHeader, payload: &[u8], original: &Bytes) -> Bytes {
    let mut head = [0; HEADER_LEN];
    let length = HEADER_LEN - LOG_OVERHEAD + payload.len();
    header.batch_length = i32::try_from(length).unwrap_or(i32::MAX);
    header.write(&mut head);
    header.crc = crc32c_pieces(&[&head[CRC_START..], payload]);
    header.write(&mut head);
    Bytes::from_owner(Corrected {
        batch: [&head, payload].concat(),
        _original: original.clone(),
    })
}

struct Corrected {
    batch: Vec<u8>,
    _original: Bytes,
}

impl AsRef<[u8]> for Corrected {
    fn as_ref(&self) -> &[u8] {
        &self.batch
    }
}
