//! Fuzz targets for Ottla's own formats. Each also tries its input with correct checksums, which a
//! fuzzer would never find, and returns whether the parser accepted it.

use bytes::Bytes;
use ottla_core::{
    journal,
    log::remote::{Manifest, claim::Owner},
    recorder::{self, BLOCK_HEADER_BYTES, GroupHistory, PartitionHistory},
};
use ottla_wire::records::crc32c;

/// Separates the frames of a journal.
const SEPARATOR: u8 = 0xf5;

/// The size of the parity that ends a frame.
const SECTOR: usize = 512;

/// Each part of the input is a format version and a frame's body. The journal is also read with one
/// damaged byte, which the input chooses.
pub fn journal(data: &[u8]) -> bool {
    let mut is_accepted = false;
    let mut file = Vec::new();
    let parts = data.splitn(8, |byte| *byte == SEPARATOR);
    for (&version, body) in parts.filter_map(<[u8]>::split_first) {
        let len = (body.len() as u32).to_be_bytes();
        let header = [*b"OJNL", [0, 0, 0, version], len].concat();
        let crc = match version {
            1 => crc32c(body),
            _ => crc32fast::hash(&[&header, body].concat()),
        };
        let frame = [&header, &crc.to_be_bytes()[..], body].concat();
        file.extend_from_slice(&frame);
        let end = (file.len() + SECTOR).next_multiple_of(journal::BLOCK);
        file.extend_from_slice(&vec![0; end - file.len()]);
        for (at, byte) in frame.iter().enumerate() {
            file[end - SECTOR + at % SECTOR] ^= byte;
        }
    }
    let mut damaged = file.clone();
    if let Some(byte) = damaged.get_mut(crc32c(data) as usize % file.len().max(1)) {
        *byte ^= 1;
    }
    for file in [file, damaged, data.to_vec()] {
        let entries = journal::scan(&file.into()).unwrap_or_default();
        is_accepted |= !entries.is_empty();
        for own in entries.chunk_by(|a, b| a.token == b.token) {
            let writes = journal::replay(&entries, own[0].token);
            let pieces = writes.iter().flat_map(|it| &it.pieces);
            assert!(pieces.eq(own.iter().map(|it| &it.bytes)));
        }
    }
    is_accepted
}

/// The input is a manifest or a store's `owner` object, without its checksum.
pub fn manifest(data: &[u8]) -> bool {
    let owner = [data, format!(" {}\n", crc32fast::hash(data)).as_bytes()].concat();
    let mut is_accepted = Owner::decode(&owner).encode() == owner;
    let sealed = [data, &crc32c(data).to_be_bytes()].concat();
    for bytes in [sealed.into(), Bytes::copy_from_slice(data)] {
        let Ok(manifest) = Manifest::decode(&bytes) else {
            continue;
        };
        is_accepted = true;
        assert_eq!(Manifest::decode(&manifest.encode()).as_ref(), Ok(&manifest));
        for segment in manifest.segments() {
            assert!(segment.size() <= manifest.size());
            assert!(segment.offsets().end <= manifest.end());
            let _ = (
                segment.snapshot_range(),
                manifest.restart_point(segment.offsets().end),
            );
        }
    }
    is_accepted
}

/// The input is a block's header without its checksum, and then the entries of one chunk.
pub fn recording(data: &[u8]) -> bool {
    // `ottla replay` reports a machine that panics on a state that it could never have had. A panic
    // outside the guard is a finding.
    fn guard(step: &mut dyn FnMut()) -> bool {
        let hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(|_| {}));
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(step));
        std::panic::set_hook(hook);
        result.is_ok()
    }
    recorder::replay(data, guard, None);
    let Some((header, entries)) = data.split_at_checked(BLOCK_HEADER_BYTES - 4) else {
        return false;
    };
    let (crc, len) = (crc32c(header).to_be_bytes(), entries.len() as u32);
    let chunk = [&[0, 0, 0, 1], &len.to_be_bytes()[..], &[3], entries].concat();
    let chunk_crc = crc32c(&[&crc[..], &chunk].concat()).to_be_bytes();
    let file = [header, &crc, &chunk_crc, &chunk].concat();
    let (mut group, mut partition) = (GroupHistory::new("g"), PartitionHistory::new("t", 0));
    let report = match data.len() % 3 {
        0 => recorder::replay(&file, guard, Some(&mut drop)),
        1 => group.read(&file, guard),
        _ => partition.read(&file, guard),
    };
    let _ = (group.explain(), partition.explain());
    report.replayed() > 0
}
