use alloc::vec::Vec;

use bytes::Bytes;
use ottla_wire::records::{BatchBuilder, BatchView};

use super::*;

fn batch(times: &[i64]) -> Vec<u8> {
    let mut builder = BatchBuilder::new();
    for &time in times {
        builder.push(time, Some(b"key"), Some(b"value")).unwrap();
    }
    builder.build().to_vec()
}

/// Overwrites the bytes at `at` and recomputes the checksum.
fn with(mut batch: Vec<u8>, at: usize, bytes: &[u8]) -> Vec<u8> {
    batch[at..at + bytes.len()].copy_from_slice(bytes);
    let crc = crc32c(&batch[21..]);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
    batch
}

fn from_producer(batch: Vec<u8>) -> Result<Batches, BatchError> {
    Batches::from_client(Bytes::from(batch), usize::MAX)
}

#[test]
fn batch_whose_records_do_not_match_the_header_is_rejected() {
    let good = batch(&[1, 2, 3]);
    assert!(from_producer(good.clone()).is_ok());
    let five = with(good.clone(), 23, &4_i32.to_be_bytes());
    let five = with(five, 57, &5_i32.to_be_bytes());
    let two = with(good.clone(), 23, &1_i32.to_be_bytes());
    let two = with(two, 57, &2_i32.to_be_bytes());
    let garbage = with(good.clone(), BATCH_HEADER_BYTES, &[0xff; 12]);
    // The second record has offset delta 0.
    let record = usize::from(good[BATCH_HEADER_BYTES] / 2) + 1;
    let repeated = with(good.clone(), BATCH_HEADER_BYTES + record + 3, &[0]);
    for bad in [five, two, garbage, repeated] {
        assert!(matches!(from_producer(bad), Err(BatchError::Records(_))));
    }
}

#[test]
fn batch_with_a_base_offset_or_log_append_time_is_rejected() {
    let good = batch(&[1, 2, 3]);
    let moved = with(good.clone(), 0, &7_i64.to_be_bytes());
    assert_eq!(from_producer(moved), Err(BatchError::BaseOffset { got: 7 }));
    let stamped = with(good, 21, &8_i16.to_be_bytes());
    assert_eq!(from_producer(stamped), Err(BatchError::AppendTime));
}

#[test]
fn wrong_max_timestamp_is_corrected() {
    let good = batch(&[5, 9, 2]);
    let unchanged = from_producer(good.clone()).unwrap();
    assert_eq!(unchanged.bytes(), &good);
    assert_eq!(unchanged.times(), Some((Timestamp(2), Timestamp(9))));
    let corrected = from_producer(with(good.clone(), 35, &i64::MAX.to_be_bytes())).unwrap();
    assert_eq!(corrected.bytes(), &good);
    // Records without a timestamp are ignored.
    let none = from_producer(batch(&[-1, -1])).unwrap();
    assert_eq!(none.times(), Some((Timestamp::NONE, Timestamp::NONE)));
    let view = BatchView::new(none.bytes()).unwrap();
    assert_eq!(view.header().max_timestamp, -1);
}
