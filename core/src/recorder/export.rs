//! Copies the parts of a recording that are known to have no secret.
//!
//! Release cb0bf6a7 recorded URLs with their passwords. Those stay in its runs, and behind the last
//! chunk of a block that a later run has reused.

use alloc::{vec, vec::Vec};

use super::{
    Stream,
    format::{BLOCK_HEADER_BYTES, Chunk, LAYOUT},
    read::{self, Block},
};

/// Returns `file` with zeros for everything but intact chunks, and for each stream of another build
/// that has a URL. Also returns whether there was such a stream.
#[must_use]
pub fn export(file: &[u8]) -> (Vec<u8>, bool) {
    let (mut copy, mut has_omitted) = (vec![0; file.len()], false);
    for (run, blocks) in read::runs(file, &mut Vec::new()) {
        for stream in Stream::ALL {
            let blocks = blocks.iter().filter(|it| it.header.stream == stream);
            let entries = copy_chunks(blocks.clone(), &mut copy);
            if run.layout != LAYOUT && entries.windows(3).any(|it| it == b"://") {
                blocks.for_each(|it| copy[it.at..][..it.bytes.len()].fill(0));
                has_omitted = true;
            }
        }
    }
    (copy, has_omitted)
}

/// Copies the blocks of one stream, and returns the contents of their chunks. A batch that has lost
/// its start is blanked: it cannot be replayed, and may begin within a URL.
fn copy_chunks<'a>(blocks: impl Iterator<Item = &'a Block<'a>>, to: &mut [u8]) -> Vec<u8> {
    let (mut entries, mut next) = (Vec::new(), None);
    for block in blocks {
        let mut kept = block.bytes[..BLOCK_HEADER_BYTES].to_vec();
        while let Ok(chunk) = Chunk::decode(&block.bytes[kept.len()..], block.crc) {
            let has_start = chunk.is_first || next == Some(chunk.number);
            next = has_start.then_some(chunk.number.wrapping_add(1));
            let from = entries.len();
            match has_start {
                true => entries.extend_from_slice(chunk.bytes),
                false => entries.resize(from + chunk.bytes.len(), 0),
            }
            let bytes = &entries[from..];
            Chunk { bytes, ..chunk }.encode(block.crc, &mut kept);
        }
        to[block.at..][..kept.len()].copy_from_slice(&kept);
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::{
        super::format::{BlockHeader, PAGE_BYTES, RELEASED_LAYOUT, Run},
        *,
    };
    use crate::time::Timestamp;

    /// One batch of two blocks.
    fn file(layout: u64, parts: [&[u8]; 2]) -> Vec<u8> {
        let mut file = Vec::new();
        for (number, bytes) in (0_u32..).zip(parts) {
            let run = Run {
                layout,
                ..Run::new(1, Timestamp(0), 1)
            };
            let header = BlockHeader {
                run,
                stream: Stream::ALL[0],
                block_bytes: PAGE_BYTES,
                sequence: number.into(),
            };
            let (crc, is_first, is_last) = (header.encode(&mut file), number == 0, number == 1);
            Chunk {
                number,
                is_first,
                is_last,
                bytes,
            }
            .encode(crc, &mut file);
            file.resize(file.len().next_multiple_of(PAGE_BYTES), 0);
        }
        file
    }

    #[test]
    fn password_of_an_earlier_release_is_dropped_wherever_it_is_split_or_overwritten() {
        let url = b"https://ann:XXXXXXXX@host";
        for at in 0..url.len() {
            let old = file(RELEASED_LAYOUT, url.split_at(at).into());
            assert_eq!(export(&old), (vec![0; old.len()], true));
            let (rest, _) = export(&old[PAGE_BYTES..]);
            assert!(!rest.windows(3).any(|it| it == b"XXX"), "{at}");
        }
    }

    #[test]
    fn harmless_runs_are_kept_without_the_bytes_around_them() {
        for clean in [
            file(RELEASED_LAYOUT, [b"a", b"b"]),
            file(LAYOUT, [b"https://", b"host"]),
        ] {
            let mut reused = clean.clone();
            reused[PAGE_BYTES / 2..PAGE_BYTES].fill(b'X');
            reused.extend(b"XXX");
            assert_eq!(export(&reused), ([clean, vec![0; 3]].concat(), false));
        }
    }
}
