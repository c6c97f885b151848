//! The unsent bytes of a connection's responses, in memory and in files.

use std::{
    collections::VecDeque,
    io::{self, ErrorKind, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use ottla_core::limits::WRITE_PIECES_PER_CALL;
use ottla_io::Stream;
use ottla_wire::Pieces;

use crate::file_records::{PendingFiles, Piece};

#[derive(Default)]
pub(super) struct Output {
    pieces: VecDeque<Piece>,
    len: usize,
}

impl Output {
    /// The number of unsent bytes.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Appends a response. `files` has the records for its gaps.
    pub(super) fn push(&mut self, response: Pieces, files: &PendingFiles) {
        self.len += response.len();
        let piece = |bytes: Option<_>| bytes.map_or_else(|| files.fill_gap(), Piece::Memory);
        self.pieces.extend(response.with_gaps().map(piece));
    }

    /// Sends some of the bytes, of which there must be at least one. Returns how many.
    pub(super) fn poll_send(
        &mut self,
        stream: &mut impl Stream,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        let sent = match self.pieces.front() {
            Some(Piece::File(file)) => {
                file.check()?;
                ready!(stream.poll_send_range(cx, &file.range))?
            }
            _ => {
                let mut slices = [IoSlice::new(&[]); WRITE_PIECES_PER_CALL];
                let mut count = 0;
                for (slice, piece) in slices.iter_mut().zip(&self.pieces) {
                    let Piece::Memory(bytes) = piece else { break };
                    *slice = IoSlice::new(bytes);
                    count += 1;
                }
                ready!(Pin::new(stream).poll_write_vectored(cx, &slices[..count]))?
            }
        };
        if sent == 0 {
            return Poll::Ready(Err(ErrorKind::WriteZero.into()));
        }
        self.advance(sent);
        Poll::Ready(Ok(sent))
    }

    fn advance(&mut self, mut count: usize) {
        self.len -= count;
        while let Some(piece) = self.pieces.front_mut() {
            if piece.len() > count {
                return piece.advance(count);
            }
            count -= piece.len();
            self.pieces.pop_front();
        }
    }
}
