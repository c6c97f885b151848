//! Legacy messages (before Kafka 0.11), which old topics may still contain (KIP-724).

use alloc::{string::ToString as _, vec::Vec};

use bytes::{BufMut as _, Bytes, BytesMut};

use super::{
    TestBatch,
    fixture::{Fixture, small_config},
};
use crate::{
    batch::Batches,
    log::{Append, FileName, read::trim},
};

/// CRC-32, bit by bit.
fn crc32(bytes: &[u8]) -> u32 {
    let bit = |crc: u32| (crc >> 1) ^ (0xedb8_8320 * (crc & 1));
    let byte = |crc: u32, byte: &u8| (0..8).fold(crc ^ u32::from(*byte), |crc, _| bit(crc));
    !bytes.iter().fold(!0, byte)
}

/// A message without a key, as stored by an old broker.
fn message(offset: i64, magic: i8, value: &[u8]) -> Bytes {
    let mut body = BytesMut::new();
    body.put_i8(magic);
    body.put_i8(0);
    if magic == 1 {
        body.put_i64(1_000);
    }
    body.put_i32(-1);
    body.put_i32(value.len() as i32);
    body.put_slice(value);
    let mut message = BytesMut::new();
    message.put_i64(offset);
    message.put_i32(4 + body.len() as i32);
    message.put_u32(crc32(&body));
    message.put_slice(&body);
    message.freeze()
}

/// Messages of both legacy formats around a batch. The last is shorter than a batch header.
fn messages() -> Vec<Bytes> {
    assert_eq!(crc32(b"123456789"), 0xcbf4_3926);
    let batch = TestBatch {
        base: 2,
        count: 2,
        ..TestBatch::default()
    };
    let (first, second) = (message(0, 0, b"first"), message(1, 1, &[7; 300]));
    [first, second, batch.build(), message(4, 1, b"last")].into()
}

/// Asserts that each message is readable at its offsets.
fn check_reads(fixture: &Fixture, messages: &[Bytes]) {
    for (offset, at) in [(0, 0), (1, 1), (2, 2), (3, 2), (4, 3)] {
        assert_eq!(fixture.read(offset, 5, 1), messages[at], "{offset}");
    }
    assert_eq!(fixture.read(0, 5, 1 << 20), messages.concat());
}

#[test]
fn legacy_messages_survive_clean_and_crash_recovery() {
    let messages = messages();
    for clean in [false, true] {
        let mut fixture = Fixture::new(small_config());
        let log = FileName::Log(0).to_string();
        *fixture.disk.bytes_mut(&log) = messages.concat();
        let recovered = fixture.recover(0, 0, clean).unwrap();
        assert_eq!((recovered.cut, recovered.log.log_end()), (None, 5));
        assert_eq!(fixture.disk.bytes(&log), messages.concat());
        fixture.log = recovered.log;
        check_reads(&fixture, &messages);
        let epochs = fixture.log.epochs().entries().iter();
        assert!(epochs.clone().all(|entry| entry.epoch == 0));
    }
}

#[test]
fn follower_replicates_legacy_messages() {
    let messages = messages();
    let mut fixture = Fixture::new(small_config());
    // A Fetch response may end with a partial message.
    let part = &message(5, 1, &[7; 300])[..100];
    let batches = Batches::from_leader([&messages.concat(), part].concat().into()).unwrap();
    let (now, pending) = (fixture.now, &mut fixture.pending);
    let appended = fixture.log.append(now, &batches, Append::Follower, pending);
    assert_eq!(appended.unwrap().last_offset, 4);
    fixture.write();
    check_reads(&fixture, &messages);
    assert_eq!(fixture.log.epochs().entries().len(), 1);
}

#[test]
fn batch_with_magic_corrupted_to_a_legacy_value_is_detected() {
    let mut fixture = Fixture::new(small_config());
    fixture.append_later();
    fixture.append_later();
    fixture.write();
    let log = FileName::Log(0).to_string();
    for magic in [0, 1] {
        fixture.disk.bytes_mut(&log)[16] = magic;
        let bytes = Bytes::copy_from_slice(fixture.disk.bytes(&log));
        for from in 0..2 {
            let mut plan = fixture.log.plan_read(from, 2, 1, true).unwrap().unwrap();
            plan.start = crate::log::Start::At(0);
            assert!(trim(&bytes, 0, &plan).is_err());
        }
    }
}
