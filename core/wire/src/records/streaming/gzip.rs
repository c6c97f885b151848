//! Gzip members (RFC 1952), read as Java's `GZIPInputStream` reads them.

use flate2::{Crc, Decompress, FlushDecompress, Status};

use super::{CHUNK_BYTES, CodecError, Context, Format, Input, prefix, truncated};

/// The two magic bytes and the deflate method.
const MAGIC: [u8; 3] = [0x1f, 0x8b, 8];

const FLAG_HEADER_CRC: u8 = 1 << 1;
const FLAG_EXTRA: u8 = 1 << 2;
const FLAG_NAME: u8 = 1 << 3;
const FLAG_COMMENT: u8 = 1 << 4;
const FLAGS_RESERVED: u8 = 0b1110_0000;

#[derive(Default)]
pub(super) struct Members {
    /// The checksum of the member that is being read.
    current: Option<Crc>,
    has_started: bool,
}

impl Format for Members {
    fn next_chunk(
        &mut self,
        input: &mut Input<'_>,
        context: &mut Context,
        _max: usize,
    ) -> Result<Option<usize>, CodecError> {
        let inflate = context
            .inflate
            .get_or_insert_with(|| Decompress::new(false));
        let Some(crc) = &mut self.current else {
            if !self.start_member(input)? {
                return Ok(None);
            }
            inflate.reset(false);
            return Ok(Some(0));
        };
        let chunk = prefix(&mut context.buffer, CHUNK_BYTES);
        let (read_before, written_before) = (inflate.total_in(), inflate.total_out());
        let status = inflate
            .decompress(input.bytes, chunk, FlushDecompress::None)
            .map_err(CodecError::corrupt)?;
        let read = input.take((inflate.total_in() - read_before) as usize)?;
        let len = (inflate.total_out() - written_before) as usize;
        crc.update(&chunk[..len]);
        if status == Status::StreamEnd {
            let trailer = [input.array()?, input.array()?].map(u32::from_le_bytes);
            if trailer != [crc.sum(), crc.amount()] {
                return Err(CodecError::corrupt("the checksum does not match"));
            }
            self.current = None;
        } else if len == 0 && read.is_empty() {
            return Err(truncated());
        }
        Ok(Some(len))
    }
}

impl Members {
    /// Reads the header of the next member. False at the end of the stream.
    fn start_member(&mut self, input: &mut Input<'_>) -> Result<bool, CodecError> {
        if self.has_started {
            if input.bytes.is_empty() {
                return Ok(false);
            }
            // librdkafka reads only the first member, and Java ignores what is not a member.
            input.is_portable = false;
            if skip_header(input).is_err() {
                input.ignore_rest();
                return Ok(false);
            }
        } else {
            skip_header(input)?;
        }
        self.has_started = true;
        self.current = Some(Crc::new());
        Ok(true)
    }
}

fn skip_header(input: &mut Input<'_>) -> Result<(), CodecError> {
    let start = input.bytes;
    // The modification time, a hint and the operating system follow the flags.
    let [magic @ .., flags, _, _, _, _, _, _] = input.array::<10>()?;
    if magic != MAGIC {
        return Err(CodecError::corrupt("the magic number is wrong"));
    }
    input.is_portable &= flags & FLAGS_RESERVED == 0;
    if flags & FLAG_EXTRA != 0 {
        let len = u16::from_le_bytes(input.array()?);
        input.take(len.into())?;
    }
    for flag in [FLAG_NAME, FLAG_COMMENT] {
        if flags & flag != 0 {
            let end = input.bytes.iter().position(|byte| *byte == 0);
            input.take(end.ok_or_else(truncated)? + 1)?;
        }
    }
    if flags & FLAG_HEADER_CRC != 0 {
        let mut crc = Crc::new();
        crc.update(&start[..start.len() - input.bytes.len()]);
        if u16::from_le_bytes(input.array()?) != crc.sum() as u16 {
            return Err(CodecError::corrupt("the header checksum does not match"));
        }
    }
    Ok(())
}
