//! `ottla-offsets`: a second copy of the checkpointed offsets that decide deletions.
//!
//! Kafka's checkpoint files have no checksum and name a topic only by its name. A log start offset
//! of an earlier topic would delete records, and a first dirty offset that is too high would let a
//! value outlive its tombstone. This file names topics by id, and is written before those files. It
//! has a version byte, 36 bytes for each partition, and a checksum.

use alloc::collections::BTreeMap;

use bytes::{Buf as _, BufMut as _, Bytes};

/// The file's name in a log directory.
pub const CONFIRMED_FILE: &str = "ottla-offsets";
const VERSION: u8 = 1;
const ENTRY_BYTES: usize = 36;

/// One partition's offsets. A partition without an entry has zeros.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Confirmed {
    /// The log start offset.
    pub log_start: i64,
    /// The first dirty offset. A higher one in Kafka's file is ignored, which costs one pass.
    pub first_dirty: i64,
}

/// The entries, by topic id and partition.
pub type ConfirmedOffsets = BTreeMap<(u128, i32), Confirmed>;

impl Confirmed {
    /// The highest log start offset that two of three files have reached: this one, Kafka's
    /// checkpoint, and the leader epoch checkpoint, whose first entry moves with the log start
    /// offset. Kafka maintains the last two. For a log without epochs, its checkpoint decides.
    #[must_use]
    pub fn agreed_log_start(self, checkpointed: i64, first_epoch_start: Option<i64>) -> i64 {
        let mut votes = [
            self.log_start,
            checkpointed,
            first_epoch_start.unwrap_or(checkpointed),
        ];
        votes.sort_unstable();
        votes[1]
    }
}

/// Encodes the file.
#[must_use]
pub fn format(offsets: &ConfirmedOffsets) -> Bytes {
    let mut out = alloc::vec![VERSION];
    for ((topic_id, partition), entry) in offsets {
        out.put_u128(*topic_id);
        out.put_i32(*partition);
        out.put_i64(entry.log_start);
        out.put_i64(entry.first_dirty);
    }
    out.put_u32(crc32fast::hash(&out));
    out.into()
}

/// Parses the file. `None` if its version or checksum is wrong.
#[must_use]
pub fn parse(file: &[u8]) -> Option<ConfirmedOffsets> {
    let (payload, crc) = file.split_last_chunk()?;
    let entries = payload.strip_prefix(&[VERSION])?.as_chunks::<ENTRY_BYTES>();
    let entries = entries.0.iter().map(|entry| {
        let mut rest = &entry[..];
        let key = (rest.get_u128(), rest.get_i32());
        let (log_start, first_dirty) = (rest.get_i64(), rest.get_i64());
        (
            key,
            Confirmed {
                log_start,
                first_dirty,
            },
        )
    });
    (crc32fast::hash(payload).to_be_bytes() == *crc).then(|| entries.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_matches_golden_bytes_and_rejects_any_flipped_bit() {
        let entry = Confirmed {
            log_start: 4,
            first_dirty: 5,
        };
        let offsets = ConfirmedOffsets::from([((2, 3), entry)]);
        let (file, mut golden) = (format(&offsets), [0; 37]);
        [golden[0], golden[16], golden[20], golden[28], golden[36]] = [1, 2, 3, 4, 5];
        assert_eq!((&file[..37], parse(&file)), (&golden[..], Some(offsets)));
        for at in 0..file.len() * 8 {
            let mut file = file.to_vec();
            file[at / 8] ^= 1 << (at % 8);
            assert_eq!(parse(&file), None);
        }
    }

    proptest::proptest! {
        #[test]
        fn one_wrong_file_never_moves_the_log_start(right: i64, wrong: i64, at in 0..3usize) {
            let mut votes = [right; 3];
            votes[at] = wrong;
            let own = Confirmed { log_start: votes[0], first_dirty: 0 };
            assert_eq!(own.agreed_log_start(votes[1], Some(votes[2])), right);
        }
    }
}
