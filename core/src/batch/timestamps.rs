//! Reads the offset and timestamp of each record of a stored batch, in bounded memory.

use ottla_wire::records::{CodecError, Codecs, TimestampType};

use super::{BatchHeader, reader::RecordStream};

/// Passes the `(offset, timestamp)` pairs of a batch to `consume`. Returns its result and the
/// number of bytes that were decompressed for it. The pairs end before a malformed record.
///
/// # Errors
/// When the codec fails, or yields more than `max` bytes, before `consume` is done.
pub fn read_timestamps<T>(
    header: &BatchHeader,
    payload: &[u8],
    codecs: &dyn Codecs,
    max: usize,
    consume: impl FnOnce(&mut dyn Iterator<Item = (i64, i64)>) -> T,
) -> Result<(T, usize), CodecError> {
    let codec = header.attributes.compression();
    let codec = codec.map_err(CodecError::corrupt)?;
    let mut stream = RecordStream::new(codecs.decompressor(codec, payload, max));
    let mut pairs = (0..header.records_count).map_while(|_| {
        let (prefix, _) = stream.next_record().ok()?;
        let timestamp = match header.attributes.timestamp_type() {
            TimestampType::LogAppendTime => header.max_timestamp,
            TimestampType::CreateTime => {
                header.base_timestamp.checked_add(prefix.timestamp_delta)?
            }
        };
        let is_within_batch = (0..=header.last_offset_delta).contains(&prefix.offset_delta);
        let offset = header
            .base_offset
            .saturating_add(prefix.offset_delta.into());
        is_within_batch.then_some((offset, timestamp))
    });
    let result = consume(&mut pairs);
    let decompressed = stream.decompressed_len();
    stream.finish().map(|_| (result, decompressed))
}
