//! Recovery from an anchor inside a segment, and which index entries it may trust.

use alloc::{string::ToString as _, vec::Vec};

use super::{
    TestBatch,
    fixture::{Fixture, header, small_config},
    recovery::{active_name, append, filled, reopen},
};
use crate::{
    batch::Origin,
    log::{Effect, FileName, LogConfig, RecoveryError, Request, index},
};

/// One large segment with a producer snapshot every 1,000 bytes.
fn large(batches: i32) -> Fixture {
    let mut fixture = Fixture::new(LogConfig {
        segment_bytes: 1 << 20,
        segment_index_bytes: 1 << 16,
        snapshot_interval_bytes: 1000,
        ..small_config()
    });
    append(&mut fixture, batches);
    fixture.sync();
    fixture
}

fn bytes_of_log_read(fixture: &Fixture) -> usize {
    let log = |request: &&Request| matches!(request.file, FileName::Log(_));
    fixture
        .reads
        .iter()
        .filter(log)
        .map(|request| request.len)
        .sum()
}

#[test]
fn crash_recovery_reads_the_log_only_above_the_anchor() {
    for unsynced in [0, 1, 20] {
        let mut fixture = large(300);
        let (durable, size) = (fixture.log.log_end(), fixture.log.size());
        append(&mut fixture, unsynced);
        let above = (fixture.log.size() - size) as usize;
        let intact = fixture
            .disk
            .bytes(&FileName::OffsetIndex(0).to_string())
            .to_vec();
        // The indexes are not synced with the log, so their contents above the snapshot are
        // arbitrary.
        fixture
            .disk
            .bytes_mut(&FileName::OffsetIndex(0).to_string())
            .truncate(intact.len() - 16);
        let opened = reopen(&mut fixture, durable, false);
        assert_eq!(opened.cut, None);
        let (read, batch) = (bytes_of_log_read(&fixture), 190);
        // The extra reads are one header, and one index interval to verify a time index entry.
        assert!(
            size > 40_000 && read <= 2 * (above + 1000) + 61 + 4 * batch,
            "{read} of {size}"
        );
        assert_eq!(
            fixture.disk.bytes(&FileName::OffsetIndex(0).to_string()),
            intact
        );
    }
}

#[test]
fn crash_without_writes_after_a_clean_shutdown_keeps_the_index_files() {
    let mut fixture = large(60);
    let mut effects = Vec::new();
    fixture.log.close(&mut effects);
    let performed = effects.iter();
    performed.for_each(|effect| fixture.disk.perform(effect));
    let end = fixture.log.log_end();
    for more in [0, 0, 30] {
        append(&mut fixture, more);
        let files = |fixture: &Fixture| {
            let names = [FileName::OffsetIndex(0), FileName::TimeIndex(0)];
            names.map(|file| fixture.disk.number(&file.to_string()))
        };
        let before = files(&fixture);
        reopen(&mut fixture, end, false);
        assert_eq!(files(&fixture) == before, more == 0);
    }
}

#[test]
fn crash_recovery_rebuilds_an_index_with_a_zeroed_tail() {
    let mut fixture = large(300);
    let durable = fixture.log.log_end();
    append(&mut fixture, 9);
    for file in [FileName::OffsetIndex(0), FileName::TimeIndex(0)].map(|file| file.to_string()) {
        let intact = fixture.disk.bytes(&file).to_vec();
        // The file's new length reached the disk, its last bytes did not.
        let from = intact.len() - 12;
        fixture.disk.bytes_mut(&file)[from..].fill(0);
        reopen(&mut fixture, durable, false);
        assert!(fixture.disk.bytes(&file) == intact, "{file}");
    }
}

/// Whether no record has a later timestamp than a time index entry at or after it.
fn time_index_is_valid(fixture: &Fixture) -> bool {
    let file = fixture.disk.bytes(&FileName::TimeIndex(0).to_string());
    index::time::entries(file, 0).all(|entry| {
        let earlier = fixture.model.iter().map(|batch| header(batch));
        let mut earlier = earlier.filter(|batch| batch.last_offset() <= entry.offset);
        earlier.all(|batch| batch.max_timestamp <= entry.timestamp)
    })
}

#[test]
fn interrupted_recovery_never_leaves_a_partial_index() {
    for effects in 0..40 {
        let mut fixture = large(60);
        // The record with the largest timestamp is below the snapshot.
        fixture.now.0 += 1_000_000;
        append(&mut fixture, 1);
        fixture.now.0 -= 1_000_000;
        append(&mut fixture, 30);
        fixture.sync();
        let durable = fixture.log.log_end();
        // These appends force recovery to rewrite the indexes.
        append(&mut fixture, 3);
        assert!(time_index_is_valid(&fixture));
        let ended = fixture.recover_until(durable, 0, false, effects).unwrap();
        reopen(&mut fixture, durable, false);
        append(&mut fixture, 30);
        assert!(time_index_is_valid(&fixture), "after {effects} effects");
        if ended.is_some() {
            assert!(effects > 5);
            return;
        }
    }
    panic!("recovery never ends");
}

#[test]
fn time_index_entry_lost_by_a_failed_sync_is_not_trusted() {
    for (before, after) in (0..8).flat_map(|before| (1..8).map(move |after| (before, after))) {
        let mut fixture = large(0);
        let mut config = fixture.log.config().clone();
        config.index_interval_bytes = 600;
        fixture.log.set_config(config);
        append(&mut fixture, before);
        // The largest timestamp is indexed only at the next interval, possibly after a snapshot.
        fixture.now.0 += 1_000_000;
        append(&mut fixture, 1);
        fixture.now.0 -= 1_000_000;
        append(&mut fixture, after);
        fixture.sync();
        fixture.disk.fail_syncs();
        let end = fixture.log.log_end();
        reopen(&mut fixture, end, false);
        // Later entries hide the lost one from a check of the index tail.
        fixture.now.0 += 1_000_000;
        append(&mut fixture, 8);
        fixture.log.close(&mut fixture.pending);
        fixture.write();
        fixture.disk.lose_power(|_| 0);
        let end = fixture.log.log_end();
        reopen(&mut fixture, end, true);
    }
}

#[test]
fn rebuilt_time_index_is_complete_below_a_snapshot() {
    for batches in 1..6 {
        let mut fixture = large(batches);
        fixture.log.close(&mut fixture.pending);
        fixture.write();
        let (name, end) = (FileName::TimeIndex(0).to_string(), fixture.log.log_end());
        let complete = core::mem::take(fixture.disk.bytes_mut(&name));
        reopen(&mut fixture, end, false);
        assert_eq!(fixture.disk.bytes(&name), complete);
    }
}

#[test]
fn damage_above_the_snapshot_and_below_the_recovery_point_is_still_an_error() {
    let mut fixture = large(300);
    let (name, end) = (active_name(&fixture), fixture.log.log_end());
    let len = fixture.disk.bytes(&name).len();
    fixture.disk.bytes_mut(&name)[len - 30] ^= 1;
    let error = fixture.recover(end, 0, false).unwrap_err();
    assert!(matches!(error, RecoveryError::Damaged { .. }), "{error}");
}

#[test]
fn invalid_index_below_the_anchor_is_rebuilt_from_the_whole_segment() {
    let corrupt: [fn(&mut Vec<u8>); 4] = [
        |file| file[80..88].fill(0),
        |file| file.resize(4096, 0),
        |file| file.truncate(41),
        // The entry at which the scan would start points to a different batch.
        |file| {
            file.as_chunks_mut::<8>()
                .0
                .iter_mut()
                .for_each(|entry| entry[3] ^= 1)
        },
    ];
    for corrupt in corrupt {
        let mut fixture = large(300);
        let end = fixture.log.log_end();
        let name = FileName::OffsetIndex(0).to_string();
        let intact = fixture.disk.bytes(&name).to_vec();
        corrupt(fixture.disk.bytes_mut(&name));
        reopen(&mut fixture, end, false);
        assert_eq!(fixture.disk.bytes(&name), intact);
        assert!(bytes_of_log_read(&fixture) as u64 >= fixture.log.size());
    }
}

#[test]
fn corrupt_anchor_snapshot_still_recovers_the_producer_state() {
    let mut fixture = large(300);
    let end = fixture.log.log_end();
    let names = fixture.disk.list().into_iter().map(|file| file.name);
    let newest = names
        .filter(|name| name.ends_with(".snapshot"))
        .max()
        .unwrap();
    fixture.disk.bytes_mut(&newest)[12] ^= 1;
    reopen(&mut fixture, end, false);
    assert_eq!(fixture.log.producers().get(5).unwrap().last_sequence(), 599);
}

#[test]
fn recovery_deletes_a_snapshot_above_the_log_end() {
    let mut fixture = large(60);
    let (durable, size) = (fixture.log.log_end(), fixture.log.size());
    append(&mut fixture, 20);
    let above = fixture.log.newest_snapshot(i64::MAX).unwrap();
    assert!(above > durable);
    // The snapshot was synced, and the records below it were not.
    let name = active_name(&fixture);
    fixture.disk.bytes_mut(&name).truncate(size as usize);
    reopen(&mut fixture, durable, false);
    assert_eq!(fixture.log.log_end(), durable);
    let name = FileName::ProducerSnapshot(above).to_string();
    assert!(fixture.disk.list().iter().all(|file| file.name != name));
}

#[test]
fn clean_start_does_not_read_sealed_log_files() {
    let mut fixture = filled(11);
    fixture.log.close(&mut fixture.pending);
    fixture.write();
    let (end, active) = (fixture.log.log_end(), fixture.log.active().base);
    reopen(&mut fixture, end, true);
    let logs = fixture
        .reads
        .iter()
        .filter(|request| matches!(request.file, FileName::Log(_)));
    assert!(
        logs.clone()
            .all(|request| request.file == FileName::Log(active))
    );
    assert!(bytes_of_log_read(&fixture) <= 61 + 4 * 190);
}

#[test]
fn truncated_index_entries_do_not_reappear_after_a_failed_sync() {
    // After an intervening clean shutdown, the next start does not suspect the indexes.
    for (kept, stops) in (1..50).flat_map(|kept| [(kept, false), (kept, true)]) {
        let mut fixture = Fixture::new(LogConfig {
            segment_bytes: 12_000,
            segment_index_bytes: 1 << 16,
            snapshot_interval_bytes: 1000,
            ..small_config()
        });
        append(&mut fixture, 50);
        let [log, offsets, times, _] = fixture.log.segments().next().unwrap().files();
        for file in [log, offsets, times] {
            fixture.disk.perform(&Effect::Sync(file));
        }
        let end = header(&fixture.model[kept]).base_offset;
        fixture.disk.fails = true;
        fixture.truncate(end);
        fixture.disk.fail_syncs();
        fixture.disk.fails = false;
        // The truncation is visible in the page cache.
        reopen(&mut fixture, end, false);
        if stops {
            fixture.log.close(&mut fixture.pending);
            fixture.write();
            reopen(&mut fixture, end, true);
        }
        // Only a few index entries follow before the segment rolls.
        for filler in [11_000, 11_000] {
            fixture.now.0 += 10;
            let large = TestBatch {
                timestamp: fixture.now.0,
                filler,
                ..TestBatch::default()
            };
            fixture.append(large, 0, Origin::Client).unwrap();
            fixture.write();
        }
        fixture.sync();
        fixture.disk.lose_power(|_| 0);
        let end = fixture.log.log_end();
        reopen(&mut fixture, end, false);
    }
}
