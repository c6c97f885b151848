//! Fixtures shared by the tests of the formats and decoders.

use bytes::Bytes;
use ottla_client::{Header, consumer::ConsumerRecord};
use ottla_wire::records::TimestampType;

use crate::decode::{Decoder, Kind};

/// Three records of one partition, with a value, a null value and an empty value. Two have headers.
pub(crate) fn records() -> [ConsumerRecord; 3] {
    let record = |offset: i64, value: Option<&'static [u8]>, headers| ConsumerRecord {
        topic: "t".into(),
        partition: 3,
        offset,
        timestamp: 5,
        timestamp_type: TimestampType::LogAppendTime,
        leader_epoch: 0,
        key: None,
        value: value.map(Bytes::from_static),
        headers,
    };
    let empty = Header {
        key: "n".into(),
        value: None,
    };
    [
        record(7, Some(b"a"), vec![]),
        record(9, None, vec![Header::new("h", "1"), empty]),
        record(10, Some(b""), vec![Header::new("h", "2")]),
    ]
}

/// A value decoder without a schema registry.
pub(crate) fn decoder(kind: Kind) -> Decoder {
    Decoder::new(kind, "value", "t", None).unwrap()
}
