//! The file `ottla-committed`: an offset below which the local metadata log is committed. After a
//! crash it is more recent than the checkpointed high watermark. Any earlier value is safe.
//!
//! It holds a version (2 bytes), the offset (8) and the CRC-32 of both (4), all big-endian.

use std::{path::Path, time::Duration};

use ottla_io::{Disk, Io};

use super::Quorum;
use crate::storage::Isolation;

const FILE_NAME: &str = "ottla-committed";
const VERSION: u16 = 1;

/// The pause after a write, so that a burst of commits costs few syncs.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);

fn encode(offset: i64) -> Vec<u8> {
    let mut bytes = [&VERSION.to_be_bytes()[..], &offset.to_be_bytes()].concat();
    bytes.extend(crc32fast::hash(&bytes).to_be_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<i64> {
    let offset = i64::from_be_bytes(*bytes.get(2..)?.first_chunk()?);
    (encode(offset) == bytes).then_some(offset)
}

/// The offset that is stored in the partition directory `dir`; 0 if there is no valid file.
pub(crate) async fn read_committed<D: Disk>(disk: &D, dir: &Path) -> i64 {
    let bytes = disk.read(&dir.join(FILE_NAME)).await;
    bytes.ok().and_then(|bytes| decode(&bytes)).unwrap_or(0)
}

/// Keeps the file current until the quorum stops.
pub(super) async fn run<I: Io>(quorum: Quorum<I>) {
    let (io, log) = (&quorum.shared.io, &quorum.shared.log);
    let path = quorum.settings().path.with_file_name(FILE_NAME);
    let mut known = quorum.shared.local.committed;
    loop {
        let _ = log.wait_beyond(known, Isolation::Settled).await;
        if quorum.is_stopped() {
            return;
        }
        let committed = log.offsets_if_open().map_or(0, |it| it.high_watermark);
        // A sole voter follows no leader.
        if committed > known
            && !quorum.others().is_empty()
            && let Err(error) = io.disk().replace(&path, encode(committed).into()).await
        {
            tracing::debug!(%error, "cannot record the committed metadata offset");
        }
        known = known.max(committed);
        io.sleep(WRITE_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn committed_file_has_its_golden_bytes_and_rejects_damage() {
        let golden = [0, 1, 0, 0, 0, 0, 0, 0, 1, 2, 3, 228, 44, 88];
        assert_eq!(encode(258), golden);
        assert_eq!(decode(&golden), Some(258));
        for at in 0..golden.len() {
            let mut flipped = golden;
            flipped[at] ^= 1;
            assert_eq!((decode(&flipped), decode(&golden[..at])), (None, None));
        }
    }
}
