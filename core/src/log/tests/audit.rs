//! Leader epochs and producer snapshots that agree with the last batches, and are wrong.

use alloc::{string::ToString as _, vec::Vec};

use proptest::prelude::*;

use super::{
    TestBatch,
    fixture::{Fixture, small_config},
};
use crate::{
    batch::Origin,
    log::{Audit, FileName},
};

const END: i64 = 45;

/// A closed log with these epochs, in which `producer` has written offset 10.
fn closed(epochs: &[i32], producer: i64) -> Fixture {
    let mut fixture = Fixture::new(small_config());
    for at in 0..END as usize {
        let producer = if at == 10 {
            (producer, 0, 0)
        } else {
            (-1, -1, -1)
        };
        let batch = TestBatch {
            producer,
            timestamp: fixture.now.0,
            ..TestBatch::default()
        };
        fixture
            .append(batch, *epochs.get(at).unwrap_or(&9), Origin::Client)
            .unwrap();
        fixture.write();
    }
    fixture.log.close(&mut fixture.pending);
    fixture.write();
    fixture
}

fn copy(file: FileName, from: &Fixture, to: &mut Fixture) {
    *to.disk.bytes_mut(&file.to_string()) = from.disk.bytes(&file.to_string()).to_vec();
}

/// Returns whether the log is usable, and the number of effects that repair it.
fn start(fixture: &mut Fixture) -> (bool, usize) {
    fixture.log = fixture.recover(END, 0, true).unwrap().log;
    let (mut audit, mut read) = (Audit::new(&fixture.log, true), None);
    while let Some(request) = audit.step(&fixture.log, read.take()) {
        read = Some(fixture.disk.read(&request));
    }
    let result = (
        audit.finish(&mut fixture.log, &mut fixture.pending),
        fixture.pending.len(),
    );
    fixture.write();
    result
}

fn epochs() -> impl Strategy<Value = Vec<i32>> {
    prop::collection::vec(0..9, 0..30).prop_map(|mut epochs| {
        epochs.sort_unstable();
        epochs
    })
}

proptest! {
    #[test]
    fn epochs_that_are_wrong_only_in_old_segments_are_rebuilt(own in epochs(), other in epochs()) {
        let mut fixture = closed(&own, 1);
        prop_assert_eq!(start(&mut fixture), (true, 0));
        copy(FileName::LeaderEpochCheckpoint, &closed(&other, 1), &mut fixture);
        prop_assert_eq!(start(&mut fixture), (true, usize::from(own != other)));
        fixture.check();
    }
}

#[test]
fn snapshot_with_the_producer_of_another_log_is_replaced() {
    let mut fixture = closed(&[], 1);
    copy(
        FileName::ProducerSnapshot(END),
        &closed(&[], 2),
        &mut fixture,
    );
    assert!(!start(&mut fixture).0);
    assert_eq!(start(&mut fixture), (true, 0));
    fixture.check();
}

#[test]
fn truncation_uses_no_snapshot_that_recovery_has_skipped() {
    let mut fixture = closed(&[], 1);
    copy(
        FileName::ProducerSnapshot(END),
        &closed(&[], 2),
        &mut fixture,
    );
    fixture.log.config.snapshot_interval_bytes = u64::MAX;
    fixture
        .append(TestBatch::default(), 9, Origin::Client)
        .unwrap();
    fixture.write();
    fixture.truncation = Some(END);
    fixture.log = fixture.recover(0, 0, false).unwrap().log;
    fixture.truncate(END);
    fixture.check();
}
