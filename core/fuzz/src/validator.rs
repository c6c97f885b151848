//! The fuzz target of the batch validator. `tests/corpus.rs` of ottla-core replays its corpus.
//!
//! The oracle is the consumer's reader, which shares no framing or record code with the validator.

use bytes::Bytes;
use ottla_core::batch::{Rules, WorkBudget, validate};
use ottla_core::log::LogConfig;
use ottla_core::time::Timestamp;
use ottla_wire::records::streaming::StreamingCodecs;
use ottla_wire::records::{
    BatchBuilder, BatchHeader, BatchView, Compression, HEADER_LEN, LOG_OVERHEAD, RecordIter,
    compression, crc32c_pieces,
};

const DECOMPRESSED_MAX: usize = 1 << 20;

/// `data`: the producer's codec, the topic's codec, a record count, flags, and the payload. Flag 1
/// compresses the payload first, so that the fuzzer reaches the records. Flag 2 requires keys.
pub fn run(data: &[u8]) {
    let [source, target, count, flags, payload @ ..] = data else {
        return;
    };
    let source = Compression::ALL[usize::from(source % 5)];
    let payload = match flags & 1 {
        0 => payload.to_vec(),
        _ => compression::compress(source, None, payload).expect("compression succeeds"),
    };
    let mut rules = Rules::new(&LogConfig::default(), Timestamp(0));
    rules.decompressed_bytes_max = DECOMPRESSED_MAX;
    rules.requires_keys = flags & 2 != 0;
    let target = Compression::ALL.get(usize::from(target % 6));
    rules.compression = target.map(|codec| (*codec, None));
    let codecs = StreamingCodecs::default();
    let check = |batch: &Bytes| {
        let mut budget = WorkBudget::UNLIMITED;
        let validated = validate(batch, &rules, &codecs, &mut budget);
        validated.map(|validated| validated.batch.bytes().clone())
    };
    let Ok(stored) = check(&batch(source, i32::from(*count), &payload)) else {
        return;
    };

    let view = BatchView::new(&stored).expect("the stored batch is whole");
    view.validate_produced().expect("its header is valid");
    let records = view.records(2 * DECOMPRESSED_MAX);
    let records = records.expect("a consumer can decompress it");
    let mut max_timestamp = -1;
    for record in RecordIter::new(view.header(), &records).consecutive() {
        let record = record.expect("a consumer can read each record");
        assert!(record.key.is_some() || !rules.requires_keys);
        max_timestamp = max_timestamp.max(record.timestamp);
    }
    assert_eq!(view.header().max_timestamp, max_timestamp);
    if records.len() <= DECOMPRESSED_MAX {
        assert_eq!(check(&stored), Ok(stored), "it needs no second correction");
    }
}

/// A batch with a right length and checksum, which a fuzzer would seldom find.
fn batch(codec: Compression, count: i32, payload: &[u8]) -> Bytes {
    let mut builder = BatchBuilder::new();
    builder.push(1000, None, None).expect("one record fits");
    let template = *BatchView::new(&builder.build()).expect("a batch").header();
    let mut header = BatchHeader {
        batch_length: (HEADER_LEN - LOG_OVERHEAD + payload.len()) as i32,
        attributes: template.attributes.with_compression(codec),
        records_count: count,
        last_offset_delta: count - 1,
        ..template
    };
    let mut head = [0; HEADER_LEN];
    header.write(&mut head);
    header.crc = crc32c_pieces(&[&head[21..], payload]);
    header.write(&mut head);
    [&head, payload].concat().into()
}
