//! Snappy, read as Java's `SnappyInputStream` reads it: that library's stream of blocks (the
//! "xerial" framing), or one raw block, which librdkafka and Sarama write.

use super::{CodecError, Context, Format, Input, prefix};
use crate::records::compression::{SNAPPY_MAX_RATIO, XERIAL_MAGIC};

#[derive(Default)]
pub(super) enum Blocks {
    #[default]
    Start,
    /// After the first stream header, or after the only raw block.
    Framed,
}

impl Format for Blocks {
    fn next_chunk(
        &mut self,
        input: &mut Input<'_>,
        context: &mut Context,
        max: usize,
    ) -> Result<Option<usize>, CodecError> {
        let is_start = matches!(core::mem::replace(self, Self::Framed), Self::Start);
        if input.bytes.starts_with(&XERIAL_MAGIC) {
            input.take(XERIAL_MAGIC.len())?;
            let versions = [input.array()?, input.array()?].map(i32::from_be_bytes);
            // Only Java reads concatenated streams. kafka-python recognizes only version 1.
            input.is_portable &= is_start && versions == [1, 1];
            return Ok(Some(0));
        }
        let len = if is_start {
            input.bytes.len()
        } else if let Ok(len) = input.array() {
            u32::from_be_bytes(len) as usize
        } else {
            input.ignore_rest();
            return Ok(None);
        };
        decompress_block(input.take(len)?, context, max).map(Some)
    }
}

fn decompress_block(block: &[u8], context: &mut Context, max: usize) -> Result<usize, CodecError> {
    let len = snap::raw::decompress_len(block).map_err(CodecError::corrupt)?;
    if len > block.len().saturating_mul(SNAPPY_MAX_RATIO) {
        return Err(CodecError::corrupt("a block claims more than it can hold"));
    }
    if len > max {
        return Err(CodecError::TooLarge);
    }
    snap::raw::Decoder::new()
        .decompress(block, prefix(&mut context.buffer, len))
        .map_err(CodecError::corrupt)
}
