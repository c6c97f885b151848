//! Fuzz target bodies for file formats. They are separate from `lib.rs`, which depends only on
//! ottla-wire. A regular ottla-core test (`tests/corpus.rs`) replays the corpora.
//!
//! Most targets check a round trip: a parsed value must be unchanged after formatting and parsing.

use bytes::Bytes;
use ottla_core::config::properties;
use ottla_core::log::read::{Damaged, ReadPlan, Start, Trimmed, trim};
use ottla_core::log::{checkpoint, index, snapshot, summary};

/// A target's name and body.
pub type Target = (&'static str, fn(&[u8]));

/// All file format targets.
pub const TARGETS: [Target; 6] = [
    ("properties", properties_file),
    ("checkpoint", checkpoint_file),
    ("index", index_file),
    ("snapshot", snapshot_file),
    ("summary", summary_file),
    ("segment", segment_file),
];

/// Runs the target of this name.
pub fn run(name: &str, data: &[u8]) {
    for (target, run) in TARGETS {
        if target == name {
            run(data);
        }
    }
}

fn properties_file(data: &[u8]) {
    if let Ok(entries) = properties::parse(data) {
        let again = properties::parse(properties::format(&entries).as_bytes());
        assert_eq!(again, Ok(entries));
    }
}

fn checkpoint_file(data: &[u8]) {
    let _ = checkpoint::parse_offsets(data);
    if let Ok(epochs) = checkpoint::parse_epochs(data) {
        let again = checkpoint::parse_epochs(&checkpoint::format_epochs(&epochs));
        assert_eq!(again, Ok(epochs));
    }
    if let Ok(topic_id) = checkpoint::parse_partition_metadata(data) {
        let file = checkpoint::format_partition_metadata(&topic_id);
        assert_eq!(checkpoint::parse_partition_metadata(&file), Ok(topic_id));
    }
    let _ = checkpoint::parse_meta_properties(data);
    if let Ok(epoch) = checkpoint::parse_clean_shutdown(data) {
        let file = checkpoint::format_clean_shutdown(epoch);
        assert_eq!(checkpoint::parse_clean_shutdown(&file), Ok(epoch));
    }
}

fn index_file(data: &[u8]) {
    for base in [0, 1000, i64::MAX >> 1] {
        for target in [0, base, base + 5, i64::MAX] {
            search::<index::offset::OffsetEntry>(data, base, target);
            search::<index::time::TimeEntry>(data, base, target);
        }
        let len = data.len() as u64;
        let _ = index::offset::check_tail(len, data, base);
        let _ = index::time::check_tail(len, data, base);
        let times: Vec<_> = index::time::entries(data, base).collect();
        let whole = data.len() - data.len() % 12;
        assert_eq!(index::time::encode_all(base, &times), &data[..whole]);
        assert_eq!(index::offset::entries(data, base).len(), data.len() / 8);
    }
    if let Ok(aborted) = index::txn::decode_all(data) {
        let again: Vec<u8> = aborted.iter().flat_map(|entry| entry.encode()).collect();
        assert_eq!(again, data);
    }
}

fn search<E: index::Entry>(data: &[u8], base: i64, target: i64) {
    let mut search = index::Search::<E>::new(base, target, data.len() as u64);
    while let Some((at, len)) = search.next_read() {
        search.on_read(&data[at as usize..][..len]);
    }
}

fn snapshot_file(data: &[u8]) {
    if let Ok(producers) = snapshot::parse(data) {
        let file = snapshot::format(producers.iter().map(|(id, entry)| (*id, entry)));
        assert_eq!(snapshot::parse(&file), Ok(producers));
    }
}

fn summary_file(data: &[u8]) {
    let summaries = summary::parse(data);
    let file = summary::format(&summaries);
    assert_eq!(summary::parse(&file), summaries);
    let owner = summary::Owner::default();
    _ = summary::SegmentSummary::parse_all(data, owner);
    _ = ottla_core::log::missing::Gap::parse_all(data, owner);
    _ = ottla_core::log::confirmed::parse(data);
    _ = ottla_core::log::topic_ids::parse(data);
    _ = ottla_core::log::fingerprints::Fingerprints::parse(data);
}

/// On an undamaged segment, reading one batch at a time returns the same bytes as one large read.
fn segment_file(data: &[u8]) {
    let file = Bytes::copy_from_slice(data);
    let (single, whole) = (read(&file, 1), read(&file, data.len()));
    assert!(whole.is_err() || whole == single);
}

/// Reads the segment in fetches of `max_bytes`. Must terminate on any input.
fn read(file: &Bytes, max_bytes: usize) -> Result<Vec<u8>, Damaged> {
    let mut plan = ReadPlan {
        segment: 0,
        start: Start::At(0),
        end: file.len() as u64,
        from: 0,
        upto: i64::MAX,
        bound: i64::MAX,
        max_bytes,
        min_one: true,
        next_segment: Some(i64::MAX),
        holes: true,
    };
    let (mut position, mut len) = (0, plan.read_len(0, 0));
    let mut batches = Vec::new();
    loop {
        let from = position as usize;
        let piece = file.slice(from..file.len().min(from + len));
        match trim(&piece, position, &plan)? {
            Trimmed::Batches {
                bytes,
                next_offset,
                end,
            } => {
                assert!(next_offset > plan.from && end > position);
                batches.extend_from_slice(&bytes);
                plan.from = next_offset;
                (position, len) = (end, plan.read_len(end, 0));
            }
            Trimmed::More { at, len: more } => {
                assert!((at, more) > (position, len));
                (position, len) = (at, more);
            }
            Trimmed::End => return Ok(batches),
        }
    }
}
