//! `ottla-topics`: the topic id of each partition that a log directory's checkpoints list.
//!
//! Kafka's checkpoints name a topic only by its name, so the directory of an earlier topic could
//! pass for the listed replica. This file is written before them. It has a version byte; the id,
//! the partition, the name's length (one byte) and the name of each replica; and a checksum.
//! [`super::placement`] has the rules that use it.

use alloc::{collections::BTreeMap, string::String};

use bytes::{BufMut as _, Bytes};
use ottla_wire::Uuid;

/// The file's name in a log directory.
pub const TOPIC_IDS_FILE: &str = "ottla-topics";
const VERSION: u8 = 1;

/// The entries, by topic name and partition.
pub type TopicIds = BTreeMap<(String, i32), Uuid>;

/// Encodes the file. A name is part of a directory's name, so its length fits into a byte.
#[must_use]
pub fn format(ids: &TopicIds) -> Bytes {
    let mut out = alloc::vec![VERSION];
    for ((name, partition), id) in ids {
        out.put_slice(&id.0);
        out.put_i32(*partition);
        out.put_u8(name.len() as u8);
        out.put_slice(name.as_bytes());
    }
    out.put_u32(crc32fast::hash(&out));
    out.into()
}

/// Parses the file. `None` if its version or checksum is wrong.
#[must_use]
pub fn parse(file: &[u8]) -> Option<TopicIds> {
    let (payload, crc) = file.split_last_chunk()?;
    let (mut entries, mut ids) = (payload.strip_prefix(&[VERSION])?, TopicIds::new());
    while !entries.is_empty() {
        let (id, rest) = entries.split_first_chunk()?;
        let (partition, rest) = rest.split_first_chunk()?;
        let (len, rest) = rest.split_first()?;
        let (name, rest) = rest.split_at_checked(usize::from(*len))?;
        let name = str::from_utf8(name).ok()?.into();
        ids.insert((name, i32::from_be_bytes(*partition)), Uuid(*id));
        entries = rest;
    }
    (crc32fast::hash(payload).to_be_bytes() == *crc).then_some(ids)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_matches_golden_bytes_and_rejects_any_flipped_bit() {
        let file = format(&TopicIds::from([(("t".into(), 3), Uuid([2; 16]))]));
        let golden = [&[1][..], &[2; 16], &[0, 0, 0, 3, 1, b't']].concat();
        assert_eq!(file[..23], golden[..]);
        for at in 0..file.len() * 8 {
            let mut file = file.to_vec();
            file[at / 8] ^= 1 << (at % 8);
            assert_eq!(parse(&file), None);
        }
    }

    proptest::proptest! {
        #[test]
        fn entries_survive_a_round_trip(entries: alloc::vec::Vec<(u8, i32, [u8; 16])>) {
            let entry = |(len, partition, id)| (("t".repeat(usize::from(len)), partition), Uuid(id));
            let ids: TopicIds = entries.into_iter().map(entry).collect();
            assert_eq!(parse(&format(&ids)), Some(ids));
        }
    }
}
