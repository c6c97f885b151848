//! The summary file avoids index reads, and stale entries are never used.

use alloc::{string::ToString as _, vec::Vec};

use super::{
    TestBatch,
    fixture::{Fixture, small_config},
};
use crate::{
    batch::Origin,
    log::{Effect, FileName, Segment, summary},
};

/// A log of small segments with equal-sized batches, one millisecond apart.
fn filled(batches: i64) -> Fixture {
    let mut fixture = Fixture::new(small_config());
    append(&mut fixture, batches, 1);
    fixture
}

fn append(fixture: &mut Fixture, batches: i64, apart: i64) {
    for _ in 0..batches {
        fixture.now.0 += apart;
        let batch = TestBatch {
            timestamp: fixture.now.0,
            filler: 40,
            ..TestBatch::default()
        };
        fixture.append(batch, 0, Origin::Client).unwrap();
        fixture.write();
    }
}

fn stop(fixture: &mut Fixture) {
    fixture.log.close(&mut fixture.pending);
    fixture.write();
}

/// Reopens the log after a clean shutdown and returns the number of reads.
fn start(fixture: &mut Fixture) -> usize {
    let end = fixture.log.log_end();
    let recovered = fixture.recover(end, 0, true).unwrap();
    fixture.log = recovered.log;
    fixture.check();
    fixture.reads.len()
}

fn largest(fixture: &Fixture) -> Vec<i64> {
    let segments = fixture.log.segments();
    segments.map(Segment::largest_timestamp).collect()
}

fn entries(fixture: &Fixture) -> usize {
    let file = fixture.disk.bytes(&FileName::Summaries.to_string());
    summary::SegmentSummary::parse_all(file, summary::Owner::default()).len()
}

#[test]
fn number_of_startup_reads_is_independent_of_the_segment_count() {
    for batches in [20, 400] {
        let mut fixture = filled(batches);
        let before = largest(&fixture);
        stop(&mut fixture);
        let reads = start(&mut fixture);
        assert_eq!(largest(&fixture), before);
        assert!(fixture.log.segments().len() > batches as usize / 20);
        assert!(reads < 8, "{reads} reads of {batches} batches");
    }
}

#[test]
fn missing_summary_file_falls_back_to_indexes_and_is_rewritten_on_close() {
    let mut fixture = filled(60);
    let (before, sealed) = (largest(&fixture), fixture.log.segments().len() - 1);
    stop(&mut fixture);
    fixture.disk.remove(&FileName::Summaries.to_string());
    let reads = start(&mut fixture);
    assert!(reads > 2 * sealed, "{reads} reads of {sealed} segments");
    assert_eq!(largest(&fixture), before);
    assert_eq!(entries(&fixture), 0);
    stop(&mut fixture);
    assert_eq!(entries(&fixture), sealed);
    assert!(start(&mut fixture) < 8);
    assert_eq!(largest(&fixture), before);
}

#[test]
fn truncated_segment_that_regrows_to_the_same_length_drops_its_old_summary() {
    for power_fails in [false, true] {
        let mut fixture = filled(60);
        let lengths =
            |fixture: &Fixture| -> Vec<_> { fixture.log.segments().map(Segment::size).collect() };
        let before = lengths(&fixture);
        // Make the current entries durable, so that only a synced truncation removes them.
        fixture.disk.perform(&Effect::Sync(FileName::Summaries));
        fixture.truncate(20);
        append(&mut fixture, 40, 1000);
        assert_eq!(lengths(&fixture), before);
        let late = largest(&fixture);
        if power_fails {
            fixture.sync();
            // The power loss drops the new entries, which were not synced.
            fixture.disk.lose_power(|_| 0);
            let recovered = fixture.recover(fixture.log.log_end(), 0, false).unwrap();
            fixture.log = recovered.log;
        }
        stop(&mut fixture);
        start(&mut fixture);
        assert_eq!(largest(&fixture), late, "power fails: {power_fails}");
    }
}
