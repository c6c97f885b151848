//! Self-verifying record values. Each holds its producer, sequence number, partition and a
//! checksum.

use bytes::{BufMut, Bytes, BytesMut};

use crate::{
    event::{Contents, RecordId, TopicPartition},
    hash::digest,
};

/// The size of the producer, the sequence number, the partition digest and the checksum.
const FIXED: usize = 4 + 8 + 8 + 8;

/// Encodes a record's value, with `filler` bytes in addition to the fixed fields.
#[must_use]
pub fn encode(record: RecordId, partition: &TopicPartition, filler: usize) -> Bytes {
    let mut value = BytesMut::with_capacity(FIXED + filler);
    value.put_u32(record.producer);
    value.put_u64(record.sequence);
    value.put_u64(partition_digest(partition));
    fill(&mut value, record.sequence, filler);
    let sum = digest(&[&value]);
    value.put_u64(sum);
    value.freeze()
}

/// Appends a pattern with a period of 256 bytes. Its phase depends on the sequence number, so
/// records differ.
fn fill(value: &mut BytesMut, sequence: u64, filler: usize) {
    const PERIOD: [u8; 256] = {
        let mut bytes = [0; 256];
        let mut at = 0;
        while at < bytes.len() {
            bytes[at] = (at * 31) as u8;
            at += 1;
        }
        bytes
    };
    // 223 is the inverse of 31 modulo 256, so the first byte equals the sequence number's low byte.
    let start = usize::from((sequence as u8).wrapping_mul(223));
    let mut remaining = filler;
    let mut piece = &PERIOD[start..];
    while remaining > 0 {
        let len = remaining.min(piece.len());
        value.put_slice(&piece[..len]);
        remaining -= len;
        piece = &PERIOD;
    }
}

/// Identifies a value that was read from `partition`, or reports it as corrupt.
#[must_use]
pub fn decode(value: &[u8], partition: &TopicPartition) -> Contents {
    verify(value, partition).map_or_else(
        || Contents::Changed {
            digest: digest(&[value]),
        },
        Contents::Whole,
    )
}

fn verify(value: &[u8], partition: &TopicPartition) -> Option<RecordId> {
    let (body, sum) = value.split_last_chunk::<8>()?;
    let (producer, rest) = body.split_first_chunk::<4>()?;
    let (sequence, rest) = rest.split_first_chunk::<8>()?;
    let found = rest.first_chunk::<8>()?;
    let is_valid = u64::from_be_bytes(*sum) == digest(&[body])
        && u64::from_be_bytes(*found) == partition_digest(partition);
    is_valid.then_some(RecordId {
        producer: u32::from_be_bytes(*producer),
        sequence: u64::from_be_bytes(*sequence),
    })
}

fn partition_digest(partition: &TopicPartition) -> u64 {
    digest(&[
        partition.topic.as_bytes(),
        &partition.partition.to_be_bytes(),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decode_accepts_intact_values_and_detects_corrupt_or_misplaced_ones() {
        let at = |partition| TopicPartition {
            topic: "t".into(),
            partition,
        };
        let record = RecordId {
            producer: 7,
            sequence: 9,
        };
        let value = encode(record, &at(1), 20);
        assert_eq!(decode(&value, &at(1)), Contents::Whole(record));
        assert!(matches!(decode(&value, &at(2)), Contents::Changed { .. }));
        for byte in 0..value.len() {
            let mut changed = value.to_vec();
            changed[byte] ^= 1;
            assert!(
                matches!(decode(&changed, &at(1)), Contents::Changed { .. }),
                "byte {byte}"
            );
        }
    }
}
