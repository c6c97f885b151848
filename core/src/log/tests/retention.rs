//! Which segments retention deletes.

use alloc::{string::ToString as _, vec::Vec};

use super::fixture::{filled, small_config};
use crate::{log::Segment, time::Duration};

#[test]
fn size_retention_ignores_bytes_above_the_high_watermark() {
    let mut fixture = filled(6);
    let starts: Vec<i64> = fixture.log.segments().map(Segment::base_offset).collect();
    let sizes: Vec<u64> = fixture.log.segments().map(Segment::size).collect();
    let mut config = small_config();
    config.retention_bytes = Some(sizes[..3].iter().sum());
    fixture.log.set_config(config);
    let mut retain = |upto| {
        let retained = fixture.log.retain(fixture.now, upto, &mut fixture.pending);
        (retained.segments, fixture.log.log_start())
    };
    // A crash may lose everything above the high watermark.
    assert_eq!(retain(starts[3]), (0, 0));
    assert_eq!(retain(starts[4] - 1), (0, 0));
    assert_eq!(retain(starts[4]), (1, starts[1]));
    assert_eq!(retain(starts[5] + 1), (1, starts[2]));
}

#[test]
fn segment_deleted_by_age_reduces_the_excess_size() {
    let mut fixture = filled(4);
    let sizes: Vec<u64> = fixture.log.segments().map(Segment::size).collect();
    let oldest = fixture.log.segments().next().unwrap().largest_timestamp();
    let mut config = small_config();
    let age = (fixture.now.0 - oldest - 1).cast_unsigned();
    config.retention_ms = Some(Duration::from_millis(age));
    // Without the oldest segment, the log is exactly at the size limit.
    config.retention_bytes = Some(sizes[1..].iter().sum());
    fixture.log.set_config(config);
    let end = fixture.log.log_end();
    let retained = fixture.log.retain(fixture.now, end, &mut fixture.pending);
    assert_eq!((retained.segments, retained.bytes), (1, sizes[0]));
    assert!(!retained.rolled);
}

#[test]
fn empty_first_segment_does_not_block_retention() {
    let mut fixture = filled(5);
    fixture.log.close(&mut fixture.pending);
    fixture.write();
    // Kafka's cleaner leaves empty segments like this one.
    let files = fixture.log.segments().next().map(Segment::files).unwrap();
    for file in &files[..3] {
        fixture.disk.bytes_mut(&file.to_string()).clear();
    }
    let end = fixture.log.log_end();
    fixture.log = fixture.recover(end, 0, true).unwrap().log;
    fixture
        .log
        .advance_log_start(end, end, &mut fixture.pending)
        .unwrap();
    let retained = fixture.log.retain(fixture.now, end, &mut fixture.pending);
    assert_eq!(retained.segments, 4);
}
