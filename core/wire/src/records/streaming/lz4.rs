//! One LZ4 frame, read as Kafka's `Lz4BlockInputStream` reads it.
//!
//! Java consumers read only the first frame, and reject linked blocks and dictionaries. A general
//! LZ4 reader would accept all three, and the batch would then block those consumers.

use core::hash::Hasher as _;

use twox_hash::XxHash32;

use super::{CodecError, Context, Format, Input, prefix};

const MAGIC: u32 = 0x184d_2204;

const FLAG_CONTENT_CHECKSUM: u8 = 1 << 2;
const FLAG_CONTENT_SIZE: u8 = 1 << 3;
const FLAG_BLOCK_CHECKSUM: u8 = 1 << 4;
/// The other flags must say: version 1, independent blocks, no dictionary.
const FLAGS_REQUIRED: u8 = 0b0110_0000;

/// Set in the size of a block that is stored uncompressed.
const BLOCK_UNCOMPRESSED: u32 = 1 << 31;

/// The block format requires a block to end with this many literal bytes.
const LAST_LITERALS: usize = 5;

#[derive(Default)]
pub(super) enum Frame {
    #[default]
    Header,
    Blocks(Descriptor),
    Ended,
}

pub(super) struct Descriptor {
    block_bytes_max: usize,
    has_block_checksums: bool,
    content_size: Option<u64>,
    content_checksum: Option<XxHash32>,
    bytes_read: u64,
}

impl Format for Frame {
    fn next_chunk(
        &mut self,
        input: &mut Input<'_>,
        context: &mut Context,
        _max: usize,
    ) -> Result<Option<usize>, CodecError> {
        match self {
            Self::Header => *self = Self::Blocks(Descriptor::read(input)?),
            Self::Blocks(descriptor) => match u32::from_le_bytes(input.array()?) {
                size if size & !BLOCK_UNCOMPRESSED == 0 => {
                    input.is_portable &= size == 0;
                    descriptor.end(input)?;
                    *self = Self::Ended;
                }
                size => return descriptor.block(size, input, context).map(Some),
            },
            Self::Ended => return Ok(None),
        }
        Ok(Some(0))
    }
}

impl Descriptor {
    fn read(input: &mut Input<'_>) -> Result<Self, CodecError> {
        if u32::from_le_bytes(input.array()?) != MAGIC {
            return Err(CodecError::corrupt("the magic number is wrong"));
        }
        let start = input.bytes;
        let [flags, block_size] = input.array()?;
        let optional = FLAG_CONTENT_CHECKSUM | FLAG_CONTENT_SIZE | FLAG_BLOCK_CHECKSUM;
        if flags & !optional != FLAGS_REQUIRED {
            return Err(CodecError::corrupt(
                "Kafka requires a version 1 frame with independent blocks and no dictionary",
            ));
        }
        if block_size & 0b1100_1111 != 0b0100_0000 {
            return Err(CodecError::corrupt("the maximum block size is invalid"));
        }
        let content_size = match flags & FLAG_CONTENT_SIZE {
            0 => None,
            _ => Some(u64::from_le_bytes(input.array()?)),
        };
        let checksum = XxHash32::oneshot(0, &start[..start.len() - input.bytes.len()]);
        if input.array()? != [(checksum >> 8) as u8] {
            return Err(CodecError::corrupt("the header checksum does not match"));
        }
        Ok(Self {
            block_bytes_max: 1 << (2 * (block_size >> 4) + 8),
            has_block_checksums: flags & FLAG_BLOCK_CHECKSUM != 0,
            content_size,
            content_checksum: (flags & FLAG_CONTENT_CHECKSUM != 0).then(XxHash32::default),
            bytes_read: 0,
        })
    }

    fn block(
        &mut self,
        size: u32,
        input: &mut Input<'_>,
        context: &mut Context,
    ) -> Result<usize, CodecError> {
        let block = input.take((size & !BLOCK_UNCOMPRESSED) as usize)?;
        if block.len() > self.block_bytes_max {
            return Err(CodecError::corrupt("a block exceeds the maximum size"));
        }
        if self.has_block_checksums && input.array()? != XxHash32::oneshot(0, block).to_le_bytes() {
            return Err(CodecError::corrupt("a block checksum does not match"));
        }
        let buffer = prefix(&mut context.buffer, self.block_bytes_max);
        let len = if size & BLOCK_UNCOMPRESSED == 0 {
            lz4_flex::block::decompress_into(block, buffer).map_err(CodecError::corrupt)?
        } else {
            buffer[..block.len()].copy_from_slice(block);
            block.len()
        };
        // The reference decoder enforces the last literals; `lz4_flex` does not.
        input.is_portable &= block.ends_with(&buffer[len.saturating_sub(LAST_LITERALS)..len]);
        if let Some(checksum) = &mut self.content_checksum {
            checksum.write(&buffer[..len]);
        }
        self.bytes_read += len as u64;
        Ok(len)
    }

    /// Kafka's broker verifies neither the content size nor the content checksum; librdkafka does.
    fn end(&self, input: &mut Input<'_>) -> Result<(), CodecError> {
        if let Some(checksum) = &self.content_checksum {
            input.is_portable &= input.array()? == checksum.finish_32().to_le_bytes();
        }
        input.is_portable &= self.content_size.is_none_or(|size| size == self.bytes_read);
        input.ignore_rest();
        Ok(())
    }
}
