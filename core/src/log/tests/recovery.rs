//! Recovery from each kind of corruption.

use alloc::{format, string::ToString as _, vec, vec::Vec};

use bytes::Bytes;

use super::{
    TestBatch,
    fixture::{Fixture, header, small_config},
};
use crate::{
    batch::Origin,
    log::{
        Cut, Effect, FileName, FileSuffix, LogConfig, Recovered, RecoveryError,
        read::{Damage, trim},
    },
};

/// A synced log of idempotent batches in several segments.
pub(super) fn filled(batches: i32) -> Fixture {
    let mut fixture = Fixture::new(LogConfig {
        snapshot_interval_bytes: u64::MAX,
        ..small_config()
    });
    append(&mut fixture, batches);
    fixture.sync();
    fixture
}

pub(super) fn append(fixture: &mut Fixture, batches: i32) {
    for _ in 0..batches {
        fixture.now.0 += 10;
        let sequence = fixture.log.producers().get(5);
        let sequence = sequence.map_or(0, |entry| entry.last_sequence() + 1);
        let batch = TestBatch {
            count: 2,
            filler: 45,
            timestamp: fixture.now.0,
            producer: (5, 0, sequence),
            ..TestBatch::default()
        };
        fixture.append(batch, 0, Origin::Client).unwrap();
        fixture.write();
    }
}

/// Recovers the log, trims the model to the recovered end offset, and checks both.
pub(super) fn reopen(fixture: &mut Fixture, recovery_point: i64, clean: bool) -> Opened {
    let start = fixture.log.log_start();
    let recovered = fixture.recover(recovery_point, start, clean).unwrap();
    let end = recovered.log.log_end();
    fixture
        .model
        .retain(|batch| header(batch).last_offset() < end);
    let Recovered {
        log,
        cut,
        indexes_rebuilt,
        ..
    } = recovered;
    fixture.log = log;
    fixture.check();
    Opened {
        cut,
        indexes_rebuilt,
    }
}

/// The statistics of a recovery.
pub(super) struct Opened {
    pub(super) cut: Option<Cut>,
    pub(super) indexes_rebuilt: usize,
}

pub(super) fn active_name(fixture: &Fixture) -> alloc::string::String {
    fixture.log.active_file().to_string()
}

#[test]
fn corruption_anywhere_below_the_recovery_point_fails_recovery() {
    let whole = filled(11);
    let (name, end) = (active_name(&whole), whole.log.log_end());
    let (segment, len) = (whole.log.active().base, whole.disk.bytes(&name).len());
    assert!(len > 300, "several batches are in the segment");
    for at in [0, 3, 4, 6, 8, 16, 17, 30, 100, len / 2, len - 1] {
        let mut fixture = filled(11);
        fixture.disk.bytes_mut(&name)[at] ^= 0x40;
        let before = fixture.disk.bytes(&name).to_vec();
        let Err(RecoveryError::Damaged {
            damaged,
            recovery_point,
        }) = fixture.recover(end, 0, false)
        else {
            panic!("byte {at} was flipped, but recovery did not report it");
        };
        assert_eq!((damaged.segment, recovery_point), (segment, end));
        // No checksum covers a base offset, so its corruption is detected at the next batch.
        assert!(damaged.position <= at as u64 + 190);
        assert_eq!(fixture.disk.bytes(&name), before, "nothing is truncated");
    }
    let mut fixture = filled(11);
    fixture.disk.bytes_mut(&name).truncate(len - 20);
    let error = fixture.recover(end, 0, false).unwrap_err();
    assert!(matches!(
        error,
        RecoveryError::Damaged { damaged, .. } if matches!(damaged.reason, Damage::Torn { .. })
    ));
}

#[test]
fn read_reports_a_last_offset_corrupted_beyond_its_segment() {
    for active in [true, false] {
        let mut fixture = filled(11);
        let base = match active {
            true => fixture.log.active().base,
            false => 0,
        };
        let end = fixture.log.log_end();
        let plan = fixture
            .log
            .plan_read(base, end, 4096, true)
            .unwrap()
            .unwrap();
        let name = FileName::Log(base).to_string();
        // The first byte of `lastOffsetDelta`.
        fixture.disk.bytes_mut(&name)[23] ^= 0x40;
        let bytes = Bytes::copy_from_slice(fixture.disk.bytes(&name));
        let damaged = trim(&bytes, 0, &plan).unwrap_err();
        assert!(matches!(damaged.reason, Damage::Last { .. }), "{damaged}");
    }
}

#[test]
fn log_that_ends_below_the_recovery_point_fails_recovery() {
    for clean in [true, false] {
        for segment_lost in [true, false] {
            let mut fixture = filled(11);
            fixture.log.close(&mut fixture.pending);
            fixture.write();
            let (name, end) = (active_name(&fixture), fixture.log.log_end());
            let base = fixture.log.active().base;
            let last = fixture.model.last().unwrap().len();
            let len = fixture.disk.bytes(&name).len();
            let ends = if segment_lost {
                fixture.disk.remove(&name);
                base
            } else {
                fixture.disk.bytes_mut(&name).truncate(len - last);
                end - 2
            };
            let Err(RecoveryError::EndsBelow {
                log_end,
                recovery_point,
            }) = fixture.recover(end, 0, clean)
            else {
                panic!("clean {clean}, segment lost {segment_lost}: not detected");
            };
            assert_eq!((log_end, recovery_point), (ends, end));
            // The remaining files are untouched, and open with a lower recovery point.
            let recovered = fixture.recover(ends, 0, false).unwrap();
            assert_eq!(recovered.log.log_end(), ends);
        }
    }
}

#[test]
fn log_that_ends_below_its_start_offset_restarts_and_reports_the_loss() {
    for (batches, loses) in [(11, true), (0, false)] {
        let mut fixture = filled(batches);
        let end = fixture.log.log_end();
        let recovered = fixture.recover(end, end + 100, false).unwrap();
        assert_eq!(recovered.discarded, loses.then_some(end));
        let (start, now) = (recovered.log.log_start(), recovered.log.log_end());
        assert_eq!((start, now), (end + 100, end + 100));
    }
}

#[test]
fn torn_tail_is_truncated_and_reported_once() {
    for torn in [1, 12, 30, 60, 61, 100] {
        let mut fixture = filled(9);
        let durable = fixture.log.log_end();
        append(&mut fixture, 1);
        let name = active_name(&fixture);
        let (file, len) = (fixture.log.active_file(), fixture.disk.bytes(&name).len());
        let position = len - fixture.model.last().unwrap().len();
        fixture.disk.bytes_mut(&name).truncate(position + torn);
        let cut = reopen(&mut fixture, durable, false).cut.unwrap();
        assert_eq!(
            (cut.file, cut.position, cut.offset, cut.bytes),
            (file, position as u64, durable, torn as u64)
        );
        assert!(matches!(cut.reason, Damage::Torn { left, .. } if left == torn as u64));
        assert_eq!(fixture.disk.bytes(&name).len(), position);
        assert_eq!(reopen(&mut fixture, durable, false).cut, None);
        append(&mut fixture, 3);
        fixture.check();
    }
}

#[test]
fn recovery_persists_pages_that_a_failed_sync_skipped() {
    for batches in [1, 3, 9] {
        let mut fixture = filled(5);
        let durable = fixture.log.log_end();
        append(&mut fixture, batches);
        let end = fixture.log.log_end();
        fixture.disk.fail_syncs();
        assert!(reopen(&mut fixture, durable, false).cut.is_none());
        assert_eq!(fixture.log.log_end(), end);
        fixture.disk.lose_power(|_| 0);
        assert!(reopen(&mut fixture, end, false).cut.is_none());
        assert_eq!(fixture.log.log_end(), end);
    }
}

#[test]
fn rebuilt_indexes_survive_an_immediate_power_loss() {
    let mut fixture = filled(2);
    let durable = fixture.log.log_end();
    // The sealed segments' indexes exist only in the page cache.
    fixture.disk.fails = true;
    append(&mut fixture, 12);
    fixture.disk.fails = false;
    assert!(reopen(&mut fixture, durable, false).cut.is_none());
    let end = fixture.log.log_end();
    let bases = fixture.log.segments().map(|segment| segment.base_offset());
    let indexes = bases.flat_map(|base| [FileName::OffsetIndex(base), FileName::TimeIndex(base)]);
    let indexes: Vec<_> = indexes.map(|file| file.to_string()).collect();
    let contents = |fixture: &Fixture| -> Vec<Vec<u8>> {
        let files = indexes.iter();
        files
            .map(|file| fixture.disk.bytes(file).to_vec())
            .collect()
    };
    let built = contents(&fixture);
    assert!(built.iter().filter(|index| !index.is_empty()).count() > 2);
    fixture.disk.lose_power(|_| 0);
    // The recovery point is now after the sealed segments, so recovery does not scan them again.
    assert!(reopen(&mut fixture, end, false).cut.is_none());
    assert!(contents(&fixture) == built);
}

#[test]
fn batch_with_a_torn_base_offset_above_the_recovery_point_is_truncated() {
    let mut fixture = filled(9);
    let durable = fixture.log.log_end();
    append(&mut fixture, 1);
    let name = active_name(&fixture);
    let position = fixture.disk.bytes(&name).len() - fixture.model.last().unwrap().len();
    assert!(durable > 0 && position > 0);
    fixture.disk.bytes_mut(&name)[position..position + 8].fill(0);
    let cut = reopen(&mut fixture, durable, false).cut.unwrap();
    assert_eq!((cut.position, cut.offset), (position as u64, durable));
    let (expected, got) = (durable, 0);
    assert_eq!(cut.reason, Damage::Offset { expected, got });
}

#[test]
fn flipped_bit_above_the_recovery_point_truncates_and_drops_later_segments() {
    let mut fixture = filled(2);
    let durable = fixture.log.log_end();
    append(&mut fixture, 12);
    let (first, size) = (
        FileName::Log(0),
        fixture.disk.bytes(&FileName::Log(0).to_string()).len(),
    );
    let position = fixture.model[0].len() * 2;
    fixture.disk.bytes_mut(&first.to_string())[position + 70] ^= 1;
    // As in a directory of Kafka, which does not sync a segment before it starts the next.
    fixture.disk.remove(&FileName::Summaries.to_string());
    let all = fixture.log.size();
    let cut = reopen(&mut fixture, durable, false).cut.unwrap();
    assert_eq!(
        (cut.file, cut.position, cut.offset),
        (first, position as u64, durable)
    );
    assert_eq!(
        (cut.reason, cut.bytes),
        (Damage::Crc, all - position as u64)
    );
    assert!(size > position && fixture.log.segments().len() == 1);
    let logs = fixture.disk.list();
    assert_eq!(
        logs.iter()
            .filter(|file| file.name.ends_with(".log"))
            .count(),
        1
    );
}

/// A description and a function that corrupts an index file.
type Corruption = (&'static str, fn(&mut Vec<u8>));

const CORRUPTIONS: [Corruption; 3] = [
    ("odd length", |file| file.push(7)),
    ("a preallocated tail of zeros", |file| file.resize(1200, 0)),
    ("only zeros", |file| {
        file.clear();
        file.resize(1200, 0);
    }),
];

#[test]
fn invalid_index_is_rebuilt_after_a_crash_or_a_clean_shutdown() {
    for clean in [true, false] {
        for (what, corrupt) in CORRUPTIONS {
            for at in 0..3 {
                for kind in [FileName::OffsetIndex, FileName::TimeIndex] {
                    let mut fixture = filled(11);
                    assert_eq!(fixture.log.segments().len(), 3);
                    fixture.log.close(&mut fixture.pending);
                    fixture.write();
                    let base = fixture.log.segments().nth(at).unwrap().base;
                    let name = kind(base).to_string();
                    let intact = fixture.disk.bytes(&name).to_vec();
                    assert!(!intact.is_empty(), "{name}");
                    corrupt(fixture.disk.bytes_mut(&name));
                    let end = fixture.log.log_end();
                    let recovered = reopen(&mut fixture, end, clean);
                    assert_eq!(fixture.log.log_end(), end);
                    assert_eq!(
                        fixture.disk.bytes(&name),
                        intact,
                        "{what} in {name}, {clean}"
                    );
                    assert!(recovered.indexes_rebuilt >= 1 && recovered.cut.is_none());
                }
            }
        }
    }
}

#[test]
fn a_missing_index_of_any_segment_is_rebuilt() {
    for clean in [true, false] {
        for at in 0..3 {
            for kind in [FileName::OffsetIndex, FileName::TimeIndex] {
                let mut fixture = filled(11);
                fixture.log.close(&mut fixture.pending);
                fixture.write();
                let base = fixture.log.segments().nth(at).unwrap().base;
                let name = kind(base).to_string();
                let intact = fixture.disk.bytes(&name).to_vec();
                fixture.disk.remove(&name);
                let end = fixture.log.log_end();
                reopen(&mut fixture, end, clean);
                assert_eq!(fixture.disk.bytes(&name), intact, "{name} {clean}");
            }
        }
    }
}

#[test]
fn crash_recovery_restores_a_truncated_active_offset_index() {
    let mut fixture = filled(11);
    let end = fixture.log.log_end();
    let name = FileName::OffsetIndex(fixture.log.active().base).to_string();
    let intact = fixture.disk.bytes(&name).to_vec();
    assert!(intact.len() >= 8);
    fixture.disk.bytes_mut(&name).truncate(intact.len() - 8);
    reopen(&mut fixture, end, false);
    assert_eq!(fixture.disk.bytes(&name), intact);
}

#[test]
fn indexes_are_emptied_when_a_power_loss_empties_their_segment() {
    let mut fixture = filled(11);
    let base = fixture.log.active().base;
    let indexes = [FileName::OffsetIndex(base), FileName::TimeIndex(base)].map(|it| it.to_string());
    assert!(!fixture.disk.bytes(&indexes[0]).is_empty());
    fixture
        .disk
        .bytes_mut(&FileName::Log(base).to_string())
        .clear();
    reopen(&mut fixture, base, false);
    assert_eq!(fixture.log.log_end(), base);
    assert_eq!(indexes.map(|name| fixture.disk.bytes(&name).len()), [0; 2]);
}

#[test]
fn a_bad_index_over_a_damaged_segment_below_the_recovery_point_is_an_error() {
    let mut fixture = filled(11);
    fixture.disk.remove(&FileName::OffsetIndex(0).to_string());
    fixture.disk.bytes_mut(&FileName::Log(0).to_string())[100] ^= 1;
    let end = fixture.log.log_end();
    for clean in [true, false] {
        let error = fixture.recover(end, 0, clean).unwrap_err();
        assert!(matches!(error, RecoveryError::Damaged { .. }), "{error}");
    }
}

#[test]
fn corrupt_and_missing_producer_snapshots_fall_back_to_older_ones_and_to_the_log() {
    for clean in [true, false] {
        for corrupted in 0..4 {
            for remove in [true, false] {
                let mut fixture = filled(11);
                fixture.log.close(&mut fixture.pending);
                fixture.write();
                let names = fixture.disk.list().into_iter().map(|file| file.name);
                let snapshots: Vec<_> = names.filter(|name| name.ends_with(".snapshot")).collect();
                assert_eq!(snapshots.len(), 3, "{snapshots:?}");
                for name in snapshots.iter().rev().take(corrupted) {
                    if remove {
                        fixture.disk.remove(name);
                    } else {
                        fixture.disk.bytes_mut(name)[20] ^= 1;
                    }
                }
                let end = fixture.log.log_end();
                reopen(&mut fixture, end, clean);
                assert_eq!(fixture.log.producers().get(5).unwrap().last_sequence(), 21);
                append(&mut fixture, 1);
            }
        }
    }
}

#[test]
fn deleted_cleaned_and_unfinished_files_and_indexes_without_a_log_are_removed() {
    let mut fixture = filled(11);
    let junk = [
        FileName::Log(0).with_suffix(FileSuffix::Deleted),
        FileName::OffsetIndex(4).with_suffix(FileSuffix::Deleted),
        FileName::ProducerSnapshot(4).with_suffix(FileSuffix::Deleted),
        FileName::Log(0).with_suffix(FileSuffix::Cleaned),
        FileName::TimeIndex(0).with_suffix(FileSuffix::Cleaned),
        FileName::OffsetIndex(0).with_suffix(FileSuffix::Unfinished),
        FileName::OffsetIndex(777).to_string(),
        FileName::TxnIndex(777).to_string(),
    ];
    for name in &junk {
        *fixture.disk.bytes_mut(name) = vec![1, 2, 3];
    }
    *fixture.disk.bytes_mut("foreign.file") = vec![9];
    let end = fixture.log.log_end();
    reopen(&mut fixture, end, false);
    let left: Vec<_> = fixture
        .disk
        .list()
        .into_iter()
        .map(|file| file.name)
        .collect();
    assert!(junk.iter().all(|name| !left.contains(name)), "{left:?}");
    assert!(left.iter().any(|name| name == "foreign.file"));
}

/// Copies a segment's files to names with the suffix `mark`.
fn copy_with_suffix(
    fixture: &mut Fixture,
    base: i64,
    mark: FileSuffix,
) -> Vec<alloc::string::String> {
    let files = [
        FileName::Log(base),
        FileName::OffsetIndex(base),
        FileName::TimeIndex(base),
    ];
    files
        .into_iter()
        .map(|file| {
            let contents = fixture.disk.bytes(&file.to_string()).to_vec();
            *fixture.disk.bytes_mut(&file.with_suffix(mark)) = contents;
            file.with_suffix(mark)
        })
        .collect()
}

#[test]
fn swap_files_replace_the_segments_they_span() {
    let mut fixture = filled(11);
    let bases: Vec<_> = fixture.log.segments().map(|segment| segment.base).collect();
    // The cleaner merged the first two segments, and crashed before the final renames.
    let second = fixture
        .disk
        .bytes(&FileName::Log(bases[1]).to_string())
        .to_vec();
    let swaps = copy_with_suffix(&mut fixture, 0, FileSuffix::Swap);
    fixture.disk.bytes_mut(&swaps[0]).extend(second);
    // The swap file's indexes were lost, so recovery rebuilds them.
    fixture.disk.remove(&swaps[1]);
    fixture.disk.remove(&swaps[2]);
    let end = fixture.log.log_end();
    reopen(&mut fixture, end, true);
    let now: Vec<_> = fixture.log.segments().map(|segment| segment.base).collect();
    assert_eq!(now, [bases[0], bases[2]]);
    let left: Vec<_> = fixture
        .disk
        .list()
        .into_iter()
        .map(|file| file.name)
        .collect();
    assert!(!left.iter().any(|name| name.ends_with(".swap")), "{left:?}");
    assert!(!left.contains(&FileName::OffsetIndex(bases[1]).to_string()));
}

#[test]
fn swap_files_are_made_durable_before_the_segments_they_replace_are_removed() {
    let mut fixture = filled(11);
    // After a kill, a power loss can still undo the renames to `.swap`.
    copy_with_suffix(&mut fixture, 0, FileSuffix::Swap);
    let end = fixture.log.log_end();
    fixture.recover(end, 0, false).unwrap();
    let (repairs, old) = (&fixture.repairs, FileName::Log(0).to_string());
    let removal = repairs
        .iter()
        .position(|effect| matches!(effect, Effect::Remove(names) if names.contains(&old)))
        .unwrap();
    assert!(repairs[..removal].contains(&Effect::SyncDir), "{repairs:?}");
}

#[test]
fn swap_files_above_a_cleaned_file_are_not_complete_and_are_removed() {
    let mut fixture = filled(11);
    copy_with_suffix(&mut fixture, 0, FileSuffix::Cleaned);
    let swaps = copy_with_suffix(&mut fixture, 0, FileSuffix::Swap);
    fixture.disk.bytes_mut(&swaps[0]).truncate(10);
    let end = fixture.log.log_end();
    reopen(&mut fixture, end, true);
    assert_eq!(fixture.log.segments().len(), 3);
    let left: Vec<_> = fixture
        .disk
        .list()
        .into_iter()
        .map(|file| file.name)
        .collect();
    let has_suffix =
        |name: &&alloc::string::String| name.ends_with(".swap") || name.ends_with(".cleaned");
    assert_eq!(left.iter().filter(has_suffix).count(), 0, "{left:?}");
}

#[test]
fn corrupt_swap_file_fails_recovery_and_changes_nothing() {
    let mut fixture = filled(11);
    let swaps = copy_with_suffix(&mut fixture, 0, FileSuffix::Swap);
    fixture.disk.bytes_mut(&swaps[0])[90] ^= 1;
    let before = fixture.disk.clone();
    let end = fixture.log.log_end();
    assert!(fixture.recover(end, 0, true).is_err());
    assert!(fixture.disk == before);
}

#[test]
fn a_log_start_within_a_batch_survives_reads_and_restarts() {
    let mut fixture = filled(11);
    for clean in [true, false] {
        let start = fixture.log.log_start() + 5;
        assert_eq!(start % 2, 1, "batches have two records");
        let end = fixture.log.log_end();
        fixture
            .log
            .advance_log_start(start, end, &mut fixture.pending)
            .unwrap();
        fixture.write();
        assert_eq!(fixture.log.log_start(), start);
        let got = fixture.read(start, end, 1);
        assert_eq!(header(&got).base_offset, start - 1);
        reopen(&mut fixture, end, clean);
        assert_eq!(fixture.log.log_start(), start);
        fixture.check_reads(start, 1000);
        assert!(fixture.log.plan_read(start - 1, end, 100, true).is_err());
        // The next round begins at an even offset.
        fixture
            .log
            .advance_log_start(start + 1, end, &mut fixture.pending)
            .unwrap();
        fixture.write();
    }
    assert_eq!(
        format!("{}", fixture.log.active_file()),
        active_name(&fixture)
    );
}

#[test]
fn restarted_log_has_no_producer_state() {
    let mut fixture = filled(11);
    let start = fixture.log.log_end() + 100;
    for _ in 0..2 {
        let recovered = fixture.recover(0, start, false).unwrap();
        assert_eq!(recovered.log.log_start(), start);
        assert!(recovered.log.producers().get(5).is_none());
    }
}

#[test]
fn torn_snapshot_at_a_segment_base_is_written_again() {
    for is_below_recovery_point in [false, true] {
        let mut fixture = super::fixture::filled(2);
        let base = fixture.log.segments().last().unwrap().base_offset();
        let name = alloc::format!("{base:020}.snapshot");
        let intact = core::mem::take(fixture.disk.bytes_mut(&name));
        fixture
            .recover(if is_below_recovery_point { base } else { 0 }, 0, false)
            .unwrap();
        assert_eq!(fixture.disk.bytes(&name), intact);
    }
}
