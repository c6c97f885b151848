//! Legacy messages (magic 0 and 1, before Kafka 0.11). Clients cannot write them, but old topics
//! may still contain them (KIP-724).
//!
//! Offset, length and magic have the same positions as in a batch. A CRC-32 covers everything from
//! the magic byte on. Each message is treated as a batch with one offset, no producer and no leader
//! epoch. A compressed message wraps several messages and has the offset of the last.

use bytes::Buf as _;
use ottla_wire::records::{
    Attributes, BatchHeader, NO_EPOCH, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, NO_SEQUENCE, NO_TIMESTAMP,
};

use crate::limits::BATCH_BYTES_MAX;

/// Offset, length, checksum, magic and attributes.
const HEAD_BYTES: usize = 18;

/// The first byte that the checksum covers.
const CRC_FROM: usize = 16;

/// The attribute bits shared with a batch: compression and timestamp type.
const ATTRIBUTES: u8 = 0b1111;

/// The message at the start of `bytes` as a batch header, or `None` if it is implausible. Only the
/// checksum confirms that it is a message.
pub(crate) fn header(bytes: &[u8]) -> Option<BatchHeader> {
    let (mut head, mut rest) = bytes.split_at_checked(HEAD_BYTES)?;
    let (base_offset, batch_length, crc) = (head.get_i64(), head.get_i32(), head.get_u32());
    // The minimum length includes the key and value lengths, and for magic 1 the timestamp.
    let (min_length, timestamp) = match head.get_i8() {
        0 => (14, NO_TIMESTAMP),
        1 => (22, rest.try_get_i64().ok()?),
        _ => return None,
    };
    let is_plausible = (0..i64::MAX).contains(&base_offset)
        && (min_length..BATCH_BYTES_MAX as i32).contains(&batch_length);
    is_plausible.then(|| BatchHeader {
        base_offset,
        batch_length,
        partition_leader_epoch: NO_EPOCH,
        crc,
        attributes: Attributes((head.get_u8() & ATTRIBUTES).into()),
        last_offset_delta: 0,
        base_timestamp: timestamp,
        max_timestamp: timestamp,
        producer_id: NO_PRODUCER_ID,
        producer_epoch: NO_PRODUCER_EPOCH,
        base_sequence: NO_SEQUENCE,
        records_count: 1,
    })
}

/// The checksum of a whole message.
pub(super) fn crc(message: &[u8]) -> u32 {
    let covered = message.get(CRC_FROM..).unwrap_or_default();
    let add = |crc: u32, byte: &u8| TABLE[usize::from(crc as u8 ^ byte)] ^ (crc >> 8);
    !covered.iter().fold(!0, add)
}

/// A bytewise CRC-32 table. Legacy messages are too rare to need anything faster.
const TABLE: [u32; 256] = {
    let mut table = [0; 256];
    let mut at = 0;
    while at < 256 {
        let (mut crc, mut bit) = (at as u32, 0);
        while bit < 8 {
            crc = (crc >> 1) ^ (0xedb8_8320 * (crc & 1));
            bit += 1;
        }
        table[at] = crc;
        at += 1;
    }
    table
};
