use alloc::{vec, vec::Vec};

use ottla_wire::{
    codec::varint,
    records::{
        BatchBuilder, BatchView, RecordIter, compression::compress, streaming::StreamingCodecs,
    },
};
use proptest::prelude::*;

use super::*;
use crate::{limits::RECORD_ERRORS_MAX, log::LogConfig};

const NOW: i64 = 1_700_000_000_000;

fn rules() -> Rules {
    Rules::new(&LogConfig::default(), Timestamp(NOW))
}

fn record(offset_delta: i64, timestamp_delta: i64, key: Option<&[u8]>, value: &[u8]) -> Vec<u8> {
    let number = |value: i64| {
        let (bytes, len) = varint::encode_u64(varint::zigzag(value));
        bytes[..len].to_vec()
    };
    let field = |bytes: &[u8]| [&number(bytes.len() as i64), bytes].concat();
    let body = [
        vec![0],
        number(timestamp_delta),
        number(offset_delta),
        key.map_or(number(-1), field),
        field(value),
        number(1),
        field(b"header"),
        number(-1),
    ];
    field(&body.concat())
}

/// Keyed records with these timestamp deltas.
fn records(timestamp_deltas: &[i64]) -> Vec<u8> {
    let deltas = (0..).zip(timestamp_deltas);
    let records = deltas.flat_map(|(offset, time)| record(offset, *time, Some(b"k"), b"v"));
    records.collect()
}

fn header(codec: Compression, count: i32) -> BatchHeader {
    let mut builder = BatchBuilder::new();
    builder.push(NOW, None, None).unwrap();
    let header = *BatchView::new(&builder.build()).unwrap().header();
    BatchHeader {
        attributes: header.attributes.with_compression(codec),
        records_count: count,
        last_offset_delta: count - 1,
        ..header
    }
}

fn batch_with(header: BatchHeader, records: &[u8]) -> Bytes {
    let payload = compress(header.attributes.compression().unwrap(), None, records).unwrap();
    rewrite::assemble(header, &payload, &Bytes::new())
}

fn batch(codec: Compression, count: i32, records: &[u8]) -> Bytes {
    batch_with(header(codec, count), records)
}

fn run(bytes: &Bytes, rules: &Rules) -> Result<Validated, ValidationError> {
    let mut budget = WorkBudget::UNLIMITED;
    validate(bytes, rules, &StreamingCodecs::default(), &mut budget)
}

fn stored(bytes: &Bytes, rules: &Rules) -> Bytes {
    run(bytes, rules).unwrap().batch.bytes
}

#[test]
fn a_valid_batch_is_not_copied() {
    for codec in Compression::ALL {
        let sent = batch(codec, 3, &records(&[-7, 0, -2]));
        let validated = run(&sent, &rules()).unwrap();
        assert_eq!(validated.batch.bytes.as_ptr(), sent.as_ptr(), "{codec}");
        let times = (Timestamp(NOW - 7), Timestamp(NOW));
        assert_eq!(validated.batch.times(), Some(times));
    }
}

#[test]
fn a_wrong_max_timestamp_or_timestamp_type_changes_only_the_header() {
    for codec in Compression::ALL {
        let (right, records) = (header(codec, 3), records(&[-900, 0, -800]));
        let flagged = BatchHeader {
            attributes: (right.attributes)
                .with_timestamp_type(records::TimestampType::LogAppendTime),
            ..right
        };
        let claims = [NOW - 800, -1, i64::MAX].map(|max_timestamp| BatchHeader {
            max_timestamp,
            ..right
        });
        for wrong in claims.into_iter().chain([flagged]) {
            let sent = batch_with(wrong, &records);
            assert_eq!(stored(&sent, &rules()), batch_with(right, &records));
        }
        let mut append_time = rules();
        append_time.timestamp_type = TimestampType::LogAppendTime;
        let rejected = run(&batch_with(flagged, &records), &append_time).unwrap_err();
        assert_eq!(rejected.code(), ErrorCode::InvalidTimestamp);
    }
}

#[test]
fn wrong_offset_deltas_are_renumbered_or_rejected_as_in_kafka() {
    for codec in Compression::ALL {
        for deltas in [[0, 0, 0], [2, 1, 0], [0, 1, 70_000], [-1, 0, 1]] {
            let wrong = deltas.map(|delta| record(delta, 0, Some(b"k"), b"v"));
            let sent = batch(codec, 3, &wrong.concat());
            let mut rules = rules();
            if codec != Compression::None {
                assert_eq!(run(&sent, &rules), Err(ValidationError::OffsetDeltas));
                rules.compression = Some((Compression::None, None));
            }
            let renumbered = batch(Compression::None, 3, &records(&[0; 3]));
            assert_eq!(stored(&sent, &rules), renumbered);
        }
    }
}

#[test]
fn framing_that_only_java_reads_is_rewritten() {
    for codec in [Compression::Gzip, Compression::Snappy, Compression::Lz4] {
        let right = batch(codec, 2, &records(&[0, 0]));
        let padded = [&right[HEADER_LEN..], &[0]].concat();
        let sent = rewrite::assemble(header(codec, 2), &padded, &Bytes::new());
        assert_eq!(stored(&sent, &rules()), right);
    }
}

#[test]
fn malformed_records_are_rejected_with_their_index() {
    let three = records(&[0; 3]);
    let one = three.len() / 3;
    let with = |at: usize, byte: u8| {
        let mut changed = three.clone();
        changed[at] = byte;
        changed
    };
    let cases = [
        (4, three.clone(), 3, RecordFault::Truncated),
        (2, three.clone(), 2, RecordFault::Uncounted),
        (3, three[..3 * one - 1].to_vec(), 2, RecordFault::Truncated),
        (3, with(one, three[0] + 2), 1, RecordFault::LengthMismatch),
        (3, with(one, 2), 1, RecordFault::LengthMismatch),
        (3, with(one, 1), 1, RecordFault::NegativeLength),
        (1, vec![0xff; 12], 0, RecordFault::Varint),
        (1, records(&[i64::MAX]), 0, RecordFault::TimestampOverflow),
        (i32::MAX, three.clone(), 3, RecordFault::Truncated),
    ];
    for codec in Compression::ALL {
        for (count, records, index, fault) in cases.clone() {
            let error = run(&batch(codec, count, &records), &rules()).unwrap_err();
            assert_eq!(
                error,
                ValidationError::Malformed { index, fault },
                "{codec}"
            );
            assert_eq!(error.code(), ErrorCode::InvalidRecord);
        }
    }
}

#[test]
fn every_truncation_of_the_payload_is_rejected() {
    for codec in Compression::ALL {
        let whole = batch(codec, 3, &records(&[0; 3]));
        for end in HEADER_LEN..whole.len() {
            let sent = rewrite::assemble(header(codec, 3), &whole[HEADER_LEN..end], &whole);
            let code = run(&sent, &rules()).unwrap_err().code();
            assert_eq!(code, ErrorCode::InvalidRecord, "{codec} up to {end}");
        }
    }
}

#[test]
fn records_that_break_topic_rules_are_named() {
    let mut rules = rules();
    rules.allowed_timestamps = NOW - 5..=NOW + 5;
    let late = |index, timestamp| RecordViolation {
        index,
        violation: Violation::Timestamp {
            timestamp,
            earliest: NOW - 5,
            latest: NOW + 5,
        },
    };
    for codec in Compression::ALL {
        // The last two records have no timestamp (-1) and a negative one.
        let sent = batch(codec, 6, &records(&[-5, -6, 5, 6, -NOW - 1, -NOW - 2]));
        let violations = run(&sent, &rules).unwrap().timestamp_violations;
        assert_eq!(
            violations,
            [late(1, NOW - 6), late(3, NOW + 6), late(5, -2)]
        );

        let mut compacted = rules.clone();
        compacted.requires_keys = true;
        let keyless = |index| record(index, 0, (index == 0).then_some(b""), b"v");
        let sent = batch(
            codec,
            1500,
            &(0..1500).flat_map(keyless).collect::<Vec<_>>(),
        );
        assert!(run(&sent, &rules).is_ok());
        let error = run(&sent, &compacted).unwrap_err();
        assert_eq!(error.code(), ErrorCode::InvalidRecord);
        let ValidationError::Violations(named) = error else {
            panic!("{error}");
        };
        assert_eq!((named.len(), named[0].index), (RECORD_ERRORS_MAX, 1));
    }
}

#[test]
fn size_limits_apply_to_the_decompressed_and_the_rewritten_batch() {
    let large = record(0, 0, None, &vec![7; 200_000]);
    for codec in &Compression::ALL[1..] {
        let (sent, mut rules) = (batch(*codec, 1, &large), rules());
        rules.decompressed_bytes_max = large.len();
        assert!(run(&sent, &rules).is_ok());
        rules.compression = Some((Compression::None, None));
        rules.max_message_bytes = HEADER_LEN + large.len();
        assert_eq!(stored(&sent, &rules), batch(Compression::None, 1, &large));
        rules.max_message_bytes -= 1;
        let error = run(&sent, &rules).unwrap_err();
        assert!(matches!(error, ValidationError::RewrittenTooLarge { .. }));
        rules.decompressed_bytes_max -= 1;
        let (error, max) = (run(&sent, &rules).unwrap_err(), large.len() - 1);
        assert_eq!(error, ValidationError::DecompressedTooLarge { max });
        assert_eq!(error.code(), ErrorCode::MessageTooLarge);
    }
}

#[test]
fn a_budget_is_shared_by_batches_and_can_forbid_compression() {
    let codecs = StreamingCodecs::default();
    let sent = batch(Compression::Zstd, 1, &record(0, 0, None, &vec![7; 100_000]));
    let mut budget = WorkBudget::new(250_000);
    let results = [(); 3].map(|()| validate(&sent, &rules(), &codecs, &mut budget).err());
    assert_eq!(results, [None, None, Some(ValidationError::OverBudget)]);

    let mut gzip = rules();
    gzip.compression = Some((Compression::Gzip, None));
    let padded = compress(Compression::Lz4, None, &records(&[0])).unwrap();
    let padded = rewrite::assemble(
        header(Compression::Lz4, 1),
        &[padded, vec![0]].concat(),
        &sent,
    );
    for (sent, rules) in [(sent, gzip), (padded, rules())] {
        let mut budget = WorkBudget::UNLIMITED.without_compression();
        let result = validate(&sent, &rules, &codecs, &mut budget);
        assert_eq!(result, Err(ValidationError::OverBudget));
    }
}

#[test]
fn zstd_needs_version_7_and_transactions_are_rejected() {
    let (zstd, mut rules) = (batch(Compression::Zstd, 1, &records(&[0])), rules());
    rules.produce_version = 7;
    assert!(run(&zstd, &rules).is_ok());
    rules.produce_version = 6;
    assert_eq!(run(&zstd, &rules), Err(ValidationError::ZstdNotSupported));
    let mut header = header(Compression::Gzip, 1);
    header.attributes = header.attributes.with_transactional(true);
    let result = run(&batch_with(header, &records(&[0])), &rules);
    assert_eq!(result, Err(ValidationError::Transactional));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// The first value ends near a chunk boundary, so each field of the next records meets one.
    #[test]
    fn consumers_read_the_produced_records_after_any_rewrite(
        source in prop::sample::select(&Compression::ALL[..]),
        target in prop::option::of(prop::sample::select(&Compression::ALL[..])),
        first_len in 65_480..65_536_usize,
        deltas in prop::collection::vec((-3..300_i64, -100_000..100_000_i64), 1..6),
    ) {
        let value = |index: i64| vec![index as u8; if index == 0 { first_len } else { 3 }];
        let produced = (0..).zip(&deltas);
        let plain = produced.clone().flat_map(|(index, (offset, time))| {
            let is_renumbered = target.is_some_and(|target| target != source);
            let offset = if is_renumbered { *offset } else { index };
            record(offset, *time, Some(b"key"), &value(index))
        });
        let sent = batch(source, deltas.len() as i32, &plain.collect::<Vec<_>>());
        let mut rules = rules();
        rules.compression = target.map(|codec| (codec, None));

        let view = BatchView::new(&stored(&sent, &rules)).unwrap();
        view.validate_produced().unwrap();
        prop_assert_eq!(view.compression(), Ok(target.unwrap_or(source)));
        let payload = view.records(usize::MAX - 1).unwrap();
        let read = RecordIter::new(view.header(), &payload).map(Result::unwrap);
        let read = read.map(|read| (read.offset, read.timestamp, read.value.unwrap().to_vec()));
        let expected = produced.map(|(index, (_, time))| (index, NOW + time, value(index)));
        prop_assert!(read.eq(expected));
        let max = deltas.iter().map(|(_, time)| NOW + time).max();
        prop_assert_eq!(Some(view.header().max_timestamp), max);
    }
}
