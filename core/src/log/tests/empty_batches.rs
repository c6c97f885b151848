//! What a consumer gets of a read that has empty batches.

use alloc::vec::Vec;

use bytes::Bytes;
use proptest::prelude::*;

use super::{batch_of, fixture::header};
use crate::{
    batch::{Split, compact},
    log::read::empty_batches,
};

fn batch((offset, is_empty): (i64, &bool)) -> Vec<u8> {
    let full = batch_of(offset, 1, 1);
    match is_empty {
        true => compact::encode_empty(header(&full)).1.to_vec(),
        false => full.to_vec(),
    }
}

proptest! {
    #[test]
    fn consumer_gets_all_records_and_an_empty_batch_only_to_advance(
        empty in prop::collection::vec(any::<bool>(), 1..7),
        is_log_end: bool,
    ) {
        let (read, end): (Bytes, _) = ((0..).zip(&empty).flat_map(batch).collect(), empty.len() as i64);
        let kept = empty_batches::remove(read, end + i64::from(!is_log_end));
        let offsets: Vec<_> = Split::new(&kept).map(|it| it.unwrap().1.base_offset).collect();
        let mut expected: Vec<_> = (0..end).filter(|at| !empty[*at as usize]).collect();
        prop_assert_eq!(empty_batches::end_of(&kept), expected.is_empty().then_some(end));
        if is_log_end || expected.is_empty() {
            expected.push(end - 1);
            expected.dedup();
        }
        prop_assert_eq!(offsets, expected);
    }
}
