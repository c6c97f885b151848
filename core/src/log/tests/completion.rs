//! Producer snapshots that have no fingerprint.

use alloc::string::ToString as _;

use proptest::prelude::*;

use super::{
    TestBatch,
    fixture::{Fixture, small_config},
};
use crate::{
    batch::Origin,
    log::{FileName, fingerprints::Fingerprints, snapshot},
};

const END: i64 = 45;

/// A closed log whose first batches have these producers. Producer 0 leaves a transaction open.
fn closed(producers: &[i64]) -> Fixture {
    let mut fixture = Fixture::new(small_config());
    for at in 0..END as usize {
        let mut batch = TestBatch {
            timestamp: fixture.now.0,
            ..TestBatch::default()
        };
        if let Some(&id) = producers.get(at) {
            let sequence = producers[..at].iter().filter(|it| **it == id).count();
            batch.producer = (id, 0, sequence as i32);
            batch.attributes = if id == 0 { 0x10 } else { 0 };
        }
        fixture.append(batch, 0, Origin::Client).unwrap();
        fixture.write();
    }
    fixture.log.close(&mut fixture.pending);
    fixture.write();
    fixture.fingerprints = Some(Fingerprints::default());
    fixture
}

fn with_empty_snapshot(producers: &[i64]) -> Fixture {
    let (mut fixture, name) = (
        closed(producers),
        FileName::ProducerSnapshot(END).to_string(),
    );
    *fixture.disk.bytes_mut(&name) = snapshot::format(core::iter::empty()).to_vec();
    fixture
}

/// Returns whether the start has read the first segment.
fn start(fixture: &mut Fixture, clean: bool) -> bool {
    fixture.log = fixture
        .recover(END, fixture.log.log_start(), clean)
        .unwrap()
        .log;
    let first = FileName::Log(fixture.log.segments[0].base);
    fixture.reads.iter().any(|it| it.file == first)
}

proptest! {
    #[test]
    fn foreign_snapshot_is_completed_by_one_scan(
        own in prop::collection::vec(0..6_i64, 0..40),
        shared in 0..40_usize,
        clean: bool,
    ) {
        let (mut fixture, other) = (closed(&own), closed(&own[..shared.min(own.len())]));
        let name = FileName::ProducerSnapshot(END).to_string();
        *fixture.disk.bytes_mut(&name) = other.disk.bytes(&name).to_vec();
        for is_first in [true, false] {
            prop_assert_eq!(start(&mut fixture, clean), is_first);
            fixture.check();
        }
    }

    #[test]
    fn foreign_snapshot_leaves_no_producer_ahead_of_the_log(
        own in prop::collection::vec(1..4_i64, 0..8),
        other in prop::collection::vec(1..4_i64, 0..8),
        clean: bool,
    ) {
        let (mut fixture, name) = (closed(&own), FileName::ProducerSnapshot(END).to_string());
        *fixture.disk.bytes_mut(&name) = closed(&other).disk.bytes(&name).to_vec();
        start(&mut fixture, clean);
        for id in 1..4 {
            let next = fixture.log.producers().get(id).map_or(0, |it| it.last_sequence() + 1);
            prop_assert_eq!(next as usize, own.iter().filter(|it| **it == id).count());
        }
    }
}

#[test]
fn scan_keeps_the_producers_of_deleted_batches() {
    let mut fixture = closed(&[1]);
    fixture.log.config.retention_bytes = Some(1500);
    fixture.log.retain(fixture.now, END, &mut fixture.pending);
    fixture.write();
    assert!(start(&mut fixture, true) && fixture.log.log_start() > 0);
    assert!(fixture.log.producers().get(1).is_some());
}

#[test]
fn scan_skips_the_segments_of_expired_producers() {
    let mut fixture = with_empty_snapshot(&[1]);
    fixture.now.0 += 2 * 86_400_000;
    assert!(!start(&mut fixture, true));
    assert_eq!(fixture.log.producers().get(1), None);
}

#[test]
fn scan_opens_no_transaction_whose_marker_may_be_gone() {
    for is_damaged in [false, true] {
        let mut fixture = with_empty_snapshot(&[0]);
        let name = FileName::Log(fixture.log.segments[1].base).to_string();
        match is_damaged {
            true => fixture.disk.bytes_mut(&name)[70] ^= 1,
            false => fixture.disk.remove(&name),
        }
        start(&mut fixture, true);
        assert_eq!(fixture.log.producers().get(0).is_none(), is_damaged);
        assert_eq!(fixture.log.last_stable_offset(END), END);
    }
}
