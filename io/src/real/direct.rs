//! Direct I/O for large writes, and for large reads of data that is not in the page cache.
//!
//! The first touch of a page cache page costs far more than the copy into it, because in a virtual
//! machine the host must first allocate the page. We measured 1.8 CPU seconds per GB, against 0.1
//! for a direct write (docs/adr/0010). The whole blocks of a large write therefore go to the device
//! from an aligned buffer. Its unaligned head and tail go through the page cache, as small writes
//! do. The semantics do not change: the bytes are readable when the write returns, and durable
//! after the next sync.
//!
//! The same holds for the first read of cold data. Filling the page cache costs more than the read,
//! and evicts data that other readers need. The caller decides when repeated reads justify using
//! the page cache.

use std::{
    fs::File as StdFile,
    io::Result,
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::{Bytes, BytesMut};
use rustix::io::Errno;

use super::{
    file::{read_more, write_all},
    os::os,
};

/// Minimum size of a direct read or write. One device round trip takes as long as allocating
/// sixteen new pages.
pub(super) const DIRECT_IO_BYTES_MIN: usize = 64 * 1024;

/// Alignment of direct I/O, in memory and in the file. This is the largest alignment that common
/// devices and file systems require.
pub(super) const BLOCK: usize = 4096;

/// A file's `O_DIRECT` descriptor, opened on first use.
#[derive(Debug, Default)]
pub(super) struct DirectFile {
    file: OnceLock<Option<StdFile>>,
    /// Whether a call on the open descriptor failed, which disables direct I/O for this file.
    disabled: AtomicBool,
}

impl DirectFile {
    /// Returns the `O_DIRECT` descriptor, or `None` if the file system does not support it (tmpfs)
    /// or the process is out of descriptors.
    fn descriptor(&self, file: &StdFile) -> Option<&StdFile> {
        let opened = self.file.get_or_init(|| os().open_direct(file));
        opened
            .as_ref()
            .filter(|_| !self.disabled.load(Ordering::Relaxed))
    }

    /// Reads `len` bytes at position `at`, or fewer at the end of the file. Returns `None` if
    /// direct I/O is unavailable.
    pub(super) fn read(&self, file: &StdFile, at: u64, len: usize) -> Option<Bytes> {
        let direct = self.descriptor(file)?;
        let padding = at as usize % BLOCK;
        let aligned_len = (padding + len).next_multiple_of(BLOCK);
        let mut buffer = BytesMut::with_capacity(BLOCK + aligned_len);
        let mut blocks = buffer.split_off(buffer.as_ptr().align_offset(BLOCK));
        if read_more(direct, at - padding as u64, aligned_len, &mut blocks, true).is_err() {
            // The caller falls back to a buffered read, which succeeds or reports the error.
            self.disabled.store(true, Ordering::Relaxed);
            return None;
        }
        let end = blocks.len().min(padding + len);
        Some(blocks.freeze().slice(padding.min(end)..end))
    }

    /// Writes `pieces` consecutively at position `at`. If the write used direct I/O, returns the
    /// data as one buffer for the caller to cache.
    pub(super) fn write(&self, file: &StdFile, at: u64, pieces: &[Bytes]) -> Result<Option<Bytes>> {
        let Some(direct) = self.descriptor(file) else {
            return write_all(file, at, pieces).map(|()| None);
        };
        let padding = at as usize % BLOCK;
        let buffer = aligned(padding, pieces);
        let begin = at - padding as u64;
        let first = padding.next_multiple_of(BLOCK).min(buffer.len());
        let last = (buffer.len() / BLOCK * BLOCK).max(first);
        write_all(file, at, &[buffer.slice(padding..first)])?;
        let written =
            first + self.write_blocks(direct, begin + first as u64, &buffer[first..last])?;
        write_all(file, begin + written as u64, &[buffer.slice(written..)])?;
        Ok(Some(buffer.slice(padding..)))
    }

    /// Writes whole blocks and returns the number of bytes written. Stops early if the device
    /// rejects direct I/O or a short write breaks the alignment.
    fn write_blocks(&self, direct: &StdFile, at: u64, blocks: &[u8]) -> Result<usize> {
        let mut done = 0;
        while done < blocks.len() && done.is_multiple_of(BLOCK) {
            match rustix::io::pwrite(direct, &blocks[done..], at + done as u64) {
                Ok(0) => break,
                Ok(written) => done += written,
                Err(Errno::INTR) => {}
                Err(Errno::INVAL | Errno::OPNOTSUPP) => {
                    self.disabled.store(true, Ordering::Relaxed);
                    break;
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(done)
    }
}

/// Concatenates `pieces` in a block-aligned buffer, after `padding` zero bytes.
fn aligned(padding: usize, pieces: &[Bytes]) -> Bytes {
    let len: usize = pieces.iter().map(Bytes::len).sum();
    let mut buffer = BytesMut::with_capacity(BLOCK + padding + len);
    let skipped = buffer.as_ptr().align_offset(BLOCK);
    buffer.resize(skipped + padding, 0);
    for piece in pieces {
        buffer.extend_from_slice(piece);
    }
    buffer.freeze().slice(skipped..)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_is_complete_with_or_without_direct_io() {
        for is_supported in [true, false] {
            let (file, direct) = (tempfile::tempfile().unwrap(), DirectFile::default());
            if !is_supported {
                direct.file.set(None).unwrap();
            }
            let data: Bytes = (0..3 * BLOCK).map(|at| (at % 251) as u8).collect();
            direct.write(&file, 7, std::slice::from_ref(&data)).unwrap();
            let mut found = vec![0; data.len()];
            std::os::unix::fs::FileExt::read_exact_at(&file, &mut found, 7).unwrap();
            assert_eq!(found, data);
        }
    }

    #[test]
    fn pieces_are_concatenated_in_a_block_aligned_buffer() {
        for padding in [0, 1, 4095] {
            let pieces = [&b"ab"[..], b"", b"cde"].map(Bytes::from_static);
            let buffer = aligned(padding, &pieces);
            assert_eq!(buffer.as_ptr() as usize % BLOCK, 0);
            assert_eq!(&buffer[padding..], b"abcde");
        }
    }
}
