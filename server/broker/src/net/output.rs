//! The unsent bytes of a connection's responses, in memory and in files.

use std::{
    collections::VecDeque,
    io::{self, ErrorKind, IoSlice},
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, Bytes};
use ottla_core::limits::WRITE_PIECES_PER_CALL;
use ottla_io::Stream;
use ottla_wire::Pieces;

use crate::file_records::{FileRecords, PendingFiles};

#[derive(Default)]
pub(super) struct Output {
    pieces: VecDeque<Piece>,
    len: usize,
}

struct Piece {
    /// The unsent bytes, or a placeholder of their length.
    bytes: Bytes,
    file: Option<Box<FileRecords>>,
}

impl Output {
    /// The number of unsent bytes.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Appends a response. `files` has the records of its placeholders.
    pub(super) fn push(&mut self, response: Pieces, files: &PendingFiles) {
        self.len += response.len();
        self.pieces.extend(response.into_iter().map(|bytes| Piece {
            file: files.take(&bytes).map(Box::new),
            bytes,
        }));
    }

    /// Sends some of the bytes, of which there must be at least one. Returns how many.
    pub(super) fn poll_send(
        &mut self,
        stream: &mut impl Stream,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<usize>> {
        let sent = match self.pieces.front().and_then(|piece| piece.file.as_ref()) {
            Some(file) => {
                file.check()?;
                ready!(stream.poll_send_range(cx, &file.range))?
            }
            None => {
                let mut slices = [IoSlice::new(&[]); WRITE_PIECES_PER_CALL];
                let in_memory = self.pieces.iter().take_while(|piece| piece.file.is_none());
                let mut count = 0;
                for (slice, piece) in slices.iter_mut().zip(in_memory) {
                    *slice = IoSlice::new(&piece.bytes);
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
            if piece.bytes.len() > count {
                piece.bytes.advance(count);
                if let Some(file) = &mut piece.file {
                    file.range.advance(count);
                }
                return;
            }
            count -= piece.bytes.len();
            self.pieces.pop_front();
        }
    }
}
