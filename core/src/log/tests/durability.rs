//! The directory contents after a power loss at any point.

use alloc::{string::ToString as _, vec::Vec};

use super::{
    TestBatch,
    disk::Disk,
    fixture::{Fixture, filled, small_config},
    recovery::reopen,
};
use crate::{
    batch::{Batches, Origin},
    log::{
        Append, Effect, FileName, Log, LogConfig, Segment,
        read::{Trimmed, trim},
    },
    random::SplitMix,
    time::Timestamp,
};

/// The base offsets of the existing log files.
fn logs(disk: &Disk) -> Vec<i64> {
    let parsed = disk.list().into_iter();
    let parsed = parsed.filter_map(|listed| FileName::parse(&listed.name));
    let logs = parsed.filter_map(|(file, mark)| match (file, mark) {
        (FileName::Log(base), None) => Some(base),
        _ => None,
    });
    logs.collect()
}

/// Samples the disk states after a power loss at each point in `effects`.
fn after_power_loss(original: &Disk, effects: &[Effect]) -> impl Iterator<Item = Disk> {
    (0..=effects.len()).flat_map(move |performed| {
        (0..64).map(move |seed| {
            let mut disk = original.clone();
            effects[..performed]
                .iter()
                .for_each(|effect| disk.perform(effect));
            let mut draw = 0;
            disk.lose_power(|n| {
                draw += 1;
                (SplitMix(seed * 100 + draw).next_u64() % n as u64) as usize
            });
            disk
        })
    })
}

/// A fully durable log with this many segments.
fn durable(segments: usize) -> Fixture {
    let mut original = filled(segments);
    original.sync();
    original.disk.perform(&Effect::SyncDir);
    original
}

#[test]
fn power_loss_during_retention_leaves_no_segment_gap() {
    let mut original = durable(6);
    let starts = logs(&original.disk);
    let mut config = small_config();
    config.retention_bytes = Some(1);
    original.log.set_config(config);
    let (now, end) = (original.now, original.log.log_end());
    let mut effects = Vec::new();
    let retained = original.log.retain(now, end, &mut effects);
    assert!(retained.segments > 3);
    for left in after_power_loss(&original.disk, &effects).map(|disk| logs(&disk)) {
        assert!(starts.ends_with(&left), "{left:?} of {starts:?}");
    }
}

#[test]
fn power_loss_during_truncation_leaves_no_segment_gap() {
    let mut original = durable(6);
    let starts = logs(&original.disk);
    let before = original.disk.clone();
    let effects = original.truncate(starts[1] + 1);
    assert_eq!(logs(&original.disk), starts[..2]);
    for left in after_power_loss(&before, &effects).map(|disk| logs(&disk)) {
        assert!(starts.starts_with(&left), "{left:?} of {starts:?}");
    }
}

/// Appends a transaction that is aborted.
fn abort(fixture: &mut Fixture, sequence: i32) {
    let transactional = TestBatch {
        attributes: 0x10,
        producer: (5, 0, sequence),
        ..TestBatch::default()
    };
    let marker = TestBatch {
        producer: (5, 0, -1),
        marker: Some((false, 3)),
        ..TestBatch::default()
    };
    fixture.append(transactional, 0, Origin::Client).unwrap();
    fixture.append(marker, 0, Origin::Coordinator).unwrap();
    fixture.write();
}

/// Whether each file is non-empty and unchanged from `before`.
fn are_intact(files: &[FileName], disk: &Disk, before: &Disk) -> bool {
    files.iter().all(|file| {
        let name = file.to_string();
        assert!(!before.bytes(&name).is_empty(), "{name}");
        disk.bytes(&name) == before.bytes(&name)
    })
}

#[test]
fn all_files_of_a_sealed_segment_survive_a_power_loss() {
    let mut fixture = Fixture::new(small_config());
    let mut sequence = 0;
    while fixture.log.segments().len() < 2 {
        abort(&mut fixture, sequence);
        sequence += 1;
    }
    let sealed = fixture.log.segments().next().map(Segment::files);
    let before = fixture.disk.clone();
    fixture.disk.lose_power(|_| 0);
    assert!(are_intact(&sealed.unwrap(), &fixture.disk, &before));
}

#[test]
fn indexes_survive_a_power_loss_whenever_a_mid_segment_snapshot_does() {
    let mut config = small_config();
    (config.segment_bytes, config.segment_index_bytes) = (100_000, 10_000);
    (config.index_interval_bytes, config.snapshot_interval_bytes) = (0, u64::MAX);
    let mut fixture = Fixture::new(config);
    for sequence in 0..3 {
        abort(&mut fixture, sequence);
    }
    let mut effects = Vec::new();
    let made = fixture.log.snapshot_within_segment(&mut effects);
    let snapshot = FileName::ProducerSnapshot(made.unwrap()).to_string();
    let files = fixture.log.segments().next().map(Segment::files);
    let mut survived = 0;
    for disk in after_power_loss(&fixture.disk, &effects) {
        // A partial snapshot is detected by its checksum.
        if disk.number(&snapshot).is_some() {
            survived += 1;
            assert!(are_intact(&files.unwrap()[1..], &disk, &fixture.disk));
        }
    }
    assert!(survived > 64);
}

#[test]
fn failed_roll_reverts_the_time_index_entry_of_written_records() {
    let mut fixture = filled(2);
    let mut config = small_config();
    // The last batch has no entry until its segment is sealed.
    config.index_interval_bytes = 1000;
    fixture.log.set_config(config);
    let sealed = |fixture: &Fixture| fixture.log.segments().len() > 2;
    loop {
        // The previous append is still in flight when the next one is accepted.
        let (begun, end) = (fixture.pending.len(), fixture.log.log_end());
        fixture.append_later();
        for effect in fixture.pending.drain(..begun) {
            fixture.disk.perform(&effect);
        }
        fixture.log.written(end);
        if sealed(&fixture) {
            break;
        }
    }
    fixture.pending.clear();
    let mut out = Vec::new();
    fixture.log.undo_unwritten(&mut out);
    out.iter().for_each(|effect| fixture.disk.perform(effect));
    fixture.model.pop();
    fixture.check();
    fixture.write();
    assert!(!sealed(&fixture));
}

#[test]
fn rolled_back_segment_does_not_reappear_after_a_power_loss() {
    let mut fixture = Fixture::new(LogConfig {
        snapshot_interval_bytes: u64::MAX,
        ..small_config()
    });
    for _ in 0..2 {
        fixture.append_later();
        fixture.write();
    }
    fixture.sync();
    fixture.disk.perform(&Effect::SyncDir);
    let end = fixture.log.log_end();
    let large = TestBatch {
        timestamp: fixture.now.0,
        filler: 500,
        ..TestBatch::default()
    };
    fixture.append(large, 0, Origin::Client).unwrap();
    fixture.model.pop();
    // The next segment exists durably, and the disk is full for its first write.
    let fails = |effect: &Effect| matches!(effect, Effect::Write { file, .. } if *file == FileName::Log(end));
    let performed = fixture.pending.iter().position(fails).unwrap();
    for effect in &fixture.pending[..performed] {
        fixture.disk.perform(effect);
    }
    fixture.pending.clear();
    let mut out = Vec::new();
    fixture.log.undo_unwritten(&mut out);
    // The next write waits for all earlier changes, but only for the syncs that precede them.
    let is_change = |effect: &Effect| !matches!(effect, Effect::Sync(_) | Effect::SyncDir);
    let last = out.iter().rposition(is_change).unwrap();
    for effect in &out[..=last] {
        fixture.disk.perform(effect);
    }
    fixture.append_later();
    fixture.write();
    fixture.sync();
    assert_eq!(fixture.log.segments().len(), 1);
    fixture.disk.lose_power(|_| 0);
    assert_eq!(logs(&fixture.disk), [0]);
    reopen(&mut fixture, end, false);
    assert_eq!(fixture.log.log_end(), end + 1);
}

#[test]
fn replaced_empty_segment_never_coexists_with_its_replacement() {
    let (mut disk, mut out) = (Disk::default(), Vec::new());
    let mut log = Log::create(small_config(), 10, Timestamp(0), 7, &mut out);
    out.drain(..).for_each(|effect| disk.perform(&effect));
    let across = TestBatch {
        base: 8,
        count: 4,
        ..TestBatch::default()
    };
    let batches = Batches::from_leader(across.build()).unwrap();
    log.append(Timestamp(0), &batches, Append::Follower, &mut out)
        .unwrap();
    for left in after_power_loss(&disk, &out).map(|disk| logs(&disk)) {
        assert!(left.len() < 2, "{left:?}");
    }
}

#[test]
fn read_stops_at_offsets_that_belong_to_the_next_segment() {
    let fixture = filled(2);
    let plan = fixture
        .log
        .plan_read(0, fixture.log.log_end(), 1 << 20, true);
    let mut plan = plan.unwrap().unwrap();
    plan.bound -= 1;
    let log = FileName::Log(0).to_string();
    let bytes = fixture.disk.bytes(&log).to_vec().into();
    let Ok(Trimmed::Batches { next_offset, .. }) = trim(&bytes, 0, &plan) else {
        panic!("expected the batches below the bound");
    };
    assert_eq!(next_offset, plan.bound);
}

#[test]
fn recovery_extends_no_sealed_segment_even_briefly() {
    let mut fixture = filled(3);
    let log = fixture.recover(0, 0, false).unwrap().log;
    let extended = fixture.repairs.iter().filter_map(|it| match it {
        Effect::Recut {
            file: file @ FileName::Log(_),
            ..
        } => Some(*file),
        _ => None,
    });
    assert_eq!(Vec::from_iter(extended), [log.active_file()]);
}

#[test]
fn leader_epoch_checkpoint_survives_a_power_loss_once_it_is_written() {
    let mut fixture = filled(1);
    for epoch in 0..8 {
        fixture
            .append(TestBatch::default(), epoch, Origin::Client)
            .unwrap();
        fixture.write();
        let (mut disk, mut random) = (fixture.disk.clone(), SplitMix(epoch as u64));
        disk.lose_power(|n| random.next_u64() as usize % n);
        let expected = crate::log::checkpoint::format_epochs(fixture.log.epochs().entries());
        assert_eq!(disk.bytes("leader-epoch-checkpoint"), expected, "{epoch}");
    }
}
