//! A sequence of Zstandard frames (RFC 8878).

use zstd::zstd_safe::{DCtx, DParameter, InBuffer, OutBuffer, ResetDirective, get_error_name};

use super::{CHUNK_BYTES, CodecError, Context, Format, Input, prefix, truncated};
use crate::records::compression::ZSTD_WINDOW_LOG_MAX;

#[derive(Default)]
pub(super) struct Frames {
    has_started: bool,
    is_inside_frame: bool,
}

impl Format for Frames {
    fn next_chunk(
        &mut self,
        input: &mut Input<'_>,
        context: &mut Context,
        _max: usize,
    ) -> Result<Option<usize>, CodecError> {
        if input.bytes.is_empty() && !self.is_inside_frame {
            return Ok(None);
        }
        let corrupt = |code| CodecError::corrupt(get_error_name(code));
        let zstd = context.zstd.get_or_insert_with(DCtx::create);
        if !core::mem::replace(&mut self.has_started, true) {
            zstd.reset(ResetDirective::SessionOnly).map_err(corrupt)?;
            zstd.set_parameter(DParameter::WindowLogMax(ZSTD_WINDOW_LOG_MAX))
                .map_err(corrupt)?;
        }
        let mut from = InBuffer::around(input.bytes);
        let mut to = OutBuffer::around(prefix(&mut context.buffer, CHUNK_BYTES));
        self.is_inside_frame = zstd
            .decompress_stream(&mut to, &mut from)
            .map_err(corrupt)?
            != 0;
        let read = input.take(from.pos())?;
        if self.is_inside_frame && read.is_empty() && to.pos() == 0 {
            return Err(truncated());
        }
        Ok(Some(to.pos()))
    }
}
