//! Byte fields whose contents the sender supplies.

use alloc::{vec, vec::Vec};

use bytes::Bytes;

use crate::{
    Encoder, Message, Pieces,
    codec::Gap,
    messages::{
        FetchResponse,
        fetch_response::{FetchableTopicResponse, PartitionData},
    },
};

fn encode(records: &[Bytes], gaps: Vec<Gap>, version: i16) -> Pieces {
    let partition = |records: &Bytes| PartitionData {
        records: Some(records.clone()),
        ..Default::default()
    };
    let topic = |records: &[Bytes]| FetchableTopicResponse {
        partitions: records.iter().map(partition).collect(),
        ..Default::default()
    };
    let response = FetchResponse {
        responses: records.chunks(2).map(topic).collect(),
        ..Default::default()
    };
    let mut encoder = Encoder::framed();
    encoder.leave_gaps(gaps);
    response.encode(&mut encoder, version).unwrap();
    encoder.finish()
}

#[test]
fn fetch_response_with_filled_gaps_equals_the_whole_one_in_every_version() {
    let records = [2000, 0, 100, 20_000, 1024].map(|len| Bytes::from(vec![len as u8; len]));
    for version in FetchResponse::MIN_VERSION..=FetchResponse::MAX_VERSION {
        let whole = encode(&records, Vec::new(), version).into_bytes();
        for subset in 0..1 << records.len() {
            let (mut kept, mut gaps, mut omitted) = (records.clone(), Vec::new(), Vec::new());
            for field in (0..records.len()).filter(|field| subset & (1 << field) != 0) {
                gaps.push(Gap {
                    field,
                    len: kept[field].len(),
                });
                omitted.push(core::mem::take(&mut kept[field]));
            }
            let pieces = encode(&kept, gaps, version);
            assert_eq!(pieces.len(), whole.len());
            let fill = |piece: Option<Bytes>| piece.unwrap_or_else(|| omitted.remove(0));
            let filled: Vec<_> = pieces.with_gaps().map(fill).collect();
            assert!(
                filled.concat() == whole,
                "version {version}, gaps {subset:b}"
            );
        }
    }
}
