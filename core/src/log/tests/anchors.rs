//! Where a recovery may begin within a segment, and what of its indexes it may rely on.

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

/// One large segment with a snapshot of the producers every thousand bytes.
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
fn after_a_crash_what_is_read_of_the_log_lies_above_the_last_snapshot_below_the_recovery_point() {
    for unsynced in [0, 1, 20] {
        let mut fixture = large(300);
        let (durable, size) = (fixture.log.log_end(), fixture.log.size());
        append(&mut fixture, unsynced);
        let above = (fixture.log.size() - size) as usize;
        let sound = fixture
            .disk
            .bytes(&FileName::OffsetIndex(0).to_string())
            .to_vec();
        // The indexes are not synced with the log: above the snapshot anything may be in them.
        fixture
            .disk
            .bytes_mut(&FileName::OffsetIndex(0).to_string())
            .truncate(sound.len() - 16);
        let opened = reopen(&mut fixture, durable, false);
        assert_eq!(opened.cut, None);
        let (read, batch) = (bytes_of_log_read(&fixture), 190);
        // A header, and the stretch between two index entries, once more to look up a time entry.
        assert!(
            size > 40_000 && read <= 2 * (above + 1000) + 61 + 4 * batch,
            "{read} of {size}"
        );
        assert_eq!(
            fixture.disk.bytes(&FileName::OffsetIndex(0).to_string()),
            sound
        );
    }
}

#[test]
fn after_a_clean_stop_and_a_crash_without_a_write_the_indexes_are_left_alone() {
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
fn an_index_of_the_right_length_whose_end_was_lost_is_built_anew_after_a_crash() {
    let mut fixture = large(300);
    let durable = fixture.log.log_end();
    append(&mut fixture, 9);
    for file in [FileName::OffsetIndex(0), FileName::TimeIndex(0)].map(|file| file.to_string()) {
        let sound = fixture.disk.bytes(&file).to_vec();
        // The file's new length reached the disk, its last bytes did not.
        let from = sound.len() - 12;
        fixture.disk.bytes_mut(&file)[from..].fill(0);
        reopen(&mut fixture, durable, false);
        assert!(fixture.disk.bytes(&file) == sound, "{file}");
    }
}

/// Each entry of the time index says that no earlier record is younger.
fn time_index_is_true(fixture: &Fixture) -> bool {
    let file = fixture.disk.bytes(&FileName::TimeIndex(0).to_string());
    index::time::entries(file, 0).all(|entry| {
        let earlier = fixture.model.iter().map(|batch| header(batch));
        let mut earlier = earlier.filter(|batch| batch.last_offset() <= entry.offset);
        earlier.all(|batch| batch.max_timestamp <= entry.timestamp)
    })
}

#[test]
fn an_index_is_never_found_empty_however_far_the_recovery_before_came() {
    for effects in 0..40 {
        let mut fixture = large(60);
        // The youngest record comes first, and the snapshot above it.
        fixture.now.0 += 1_000_000;
        append(&mut fixture, 1);
        fixture.now.0 -= 1_000_000;
        append(&mut fixture, 30);
        fixture.sync();
        let durable = fixture.log.log_end();
        // Something for the indexes to be written anew for.
        append(&mut fixture, 3);
        assert!(time_index_is_true(&fixture));
        let ended = fixture.recover_until(durable, 0, false, effects).unwrap();
        reopen(&mut fixture, durable, false);
        append(&mut fixture, 30);
        assert!(time_index_is_true(&fixture), "after {effects} effects");
        if ended.is_some() {
            assert!(effects > 5);
            return;
        }
    }
    panic!("recovery never ends");
}

#[test]
fn an_entry_for_a_time_below_the_snapshot_that_a_failed_sync_lost_is_not_relied_on() {
    for (before, behind) in (0..8).flat_map(|before| (1..8).map(move |behind| (before, behind))) {
        let mut fixture = large(0);
        let mut config = fixture.log.config().clone();
        config.index_interval_bytes = 600;
        fixture.log.set_config(config);
        append(&mut fixture, before);
        // The youngest record has its entry when the next one is due, a snapshot may be in between.
        fixture.now.0 += 1_000_000;
        append(&mut fixture, 1);
        fixture.now.0 -= 1_000_000;
        append(&mut fixture, behind);
        fixture.sync();
        fixture.disk.fail_syncs();
        let end = fixture.log.log_end();
        reopen(&mut fixture, end, false);
        // Entries behind it hide it from who looks at an index's end.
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
fn damage_above_the_snapshot_and_below_the_recovery_point_is_still_an_error() {
    let mut fixture = large(300);
    let (name, end) = (active_name(&fixture), fixture.log.log_end());
    let len = fixture.disk.bytes(&name).len();
    fixture.disk.bytes_mut(&name)[len - 30] ^= 1;
    let error = fixture.recover(end, 0, false).unwrap_err();
    assert!(matches!(error, RecoveryError::Damaged { .. }), "{error}");
}

#[test]
fn an_index_that_cannot_be_relied_on_below_the_snapshot_is_rebuilt_from_the_whole_segment() {
    let spoil: [fn(&mut Vec<u8>); 4] = [
        |file| file[80..88].fill(0),
        |file| file.resize(4096, 0),
        |file| file.truncate(41),
        // The entry at which the scan would begin names another batch.
        |file| {
            file.as_chunks_mut::<8>()
                .0
                .iter_mut()
                .for_each(|entry| entry[3] ^= 1)
        },
    ];
    for spoil in spoil {
        let mut fixture = large(300);
        let end = fixture.log.log_end();
        let name = FileName::OffsetIndex(0).to_string();
        let sound = fixture.disk.bytes(&name).to_vec();
        spoil(fixture.disk.bytes_mut(&name));
        reopen(&mut fixture, end, false);
        assert_eq!(fixture.disk.bytes(&name), sound);
        assert!(bytes_of_log_read(&fixture) as u64 >= fixture.log.size());
    }
}

#[test]
fn a_corrupt_snapshot_within_the_segment_costs_a_whole_read_and_nothing_else() {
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
fn a_snapshot_above_what_a_loss_of_power_left_of_the_log_is_gone_before_the_log_grows_past_it() {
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
fn after_a_clean_stop_nothing_of_sealed_segments_logs_is_read() {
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
fn what_was_cut_off_an_index_stays_away_though_the_sync_of_the_cut_failed() {
    // With a clean stop on the way the next start finds nothing to be doubted.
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
        // The page cache shows the cut.
        reopen(&mut fixture, end, false);
        if stops {
            fixture.log.close(&mut fixture.pending);
            fixture.write();
            reopen(&mut fixture, end, true);
        }
        // Few entries follow before the segment is sealed.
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
