//! Recovery with derived files that are missing, short, stale or of an earlier topic, and with
//! segments that are gone.

use alloc::{format, string::ToString as _, vec::Vec};

use super::{
    TestBatch,
    fixture::{Fixture, filled, small_config},
    recovery::reopen,
};
use crate::{
    batch::{Batches, Origin},
    log::{Append, Effect, FileName, FileSuffix, Segment, summary::Owner},
};

/// A closed log with transactions, several epochs, and timestamps out of order. The files of all
/// topics have the same names and lengths.
fn topic(number: i32, batches: i32) -> Fixture {
    let mut fixture = Fixture::new(small_config());
    if number > 0 {
        fixture.log.owner = Owner::new("earlier", 0);
    }
    for at in 0..batches {
        let (is_marker, late) = (at % 2 == 1, i32::from(at % 8 == 3) * 50);
        let batch = TestBatch {
            timestamp: (900_000 - number * 1000 + at + late).into(),
            attributes: 0x10,
            producer: (number.into(), 0, if is_marker { -1 } else { at / 2 }),
            marker: is_marker.then_some((at % 6 == 3, 0)),
            ..TestBatch::default()
        };
        let origin = if is_marker {
            Origin::Coordinator
        } else {
            Origin::Client
        };
        fixture.append(batch, at / 5 + number, origin).unwrap();
        fixture.write();
    }
    fixture.log.close(&mut fixture.pending);
    fixture.write();
    fixture
}

#[test]
fn any_one_wrong_derived_file_is_rebuilt_with_or_without_summaries() {
    let (intact, earlier, other) = (topic(0, 31), topic(0, 19), topic(1, 31));
    let modes = [(true, true), (true, false), (false, true), (false, false)];
    for (listed, (clean, has_summaries)) in intact
        .disk
        .list()
        .iter()
        .flat_map(|it| modes.map(|mode| (it, mode)))
    {
        let (name, bytes) = (&listed.name, intact.disk.bytes(&listed.name));
        let (file, _) = FileName::parse(name).unwrap();
        let entry = match file {
            FileName::Log(_) => continue,
            FileName::OffsetIndex(_) => 8,
            FileName::TxnIndex(_) => 34,
            _ => 12,
        };
        let short = &bytes[..bytes.len().saturating_sub(entry)];
        let mut wrong = alloc::vec![
            None,
            Some(&[][..]),
            Some(short),
            Some(earlier.disk.bytes(name))
        ];
        // Recovery does not read a summarised time index. Lookups check its entries.
        if !(has_summaries && matches!(file, FileName::TimeIndex(..24))) {
            wrong.push(Some(other.disk.bytes(name)));
        }
        for (kind, contents) in wrong.into_iter().enumerate() {
            let case = format!("{name}, kind {kind}, clean {clean}, summaries {has_summaries}");
            let mut fixture = topic(0, 31);
            match contents {
                Some(contents) => *fixture.disk.bytes_mut(name) = contents.to_vec(),
                None => fixture.disk.remove(name),
            }
            if !has_summaries {
                fixture.disk.remove(&FileName::Summaries.to_string());
            }
            assert_eq!(missing(&mut fixture, 0, clean), None, "{case}");
            assert_eq!(fixture.log.epochs(), intact.log.epochs(), "{case}");
            for (got, expected) in fixture.log.segments().zip(intact.log.segments()) {
                assert_eq!(got.largest, expected.largest, "{case}");
                let name = FileName::TxnIndex(got.base).to_string();
                assert_eq!(
                    fixture.disk.bytes(&name),
                    intact.disk.bytes(&name),
                    "{case}"
                );
            }
            fixture.check();
        }
    }
}

#[test]
fn intact_log_with_transactions_opens_without_scanning_a_segment() {
    for clean in [true, false] {
        let mut fixture = topic(0, 31);
        let recovered = fixture.recover(31, 0, clean).unwrap();
        assert!(recovered.bytes_checked < recovered.log.active().size);
    }
}

/// Reopens the log, and returns what it lacks.
fn missing(fixture: &mut Fixture, log_start: i64, clean: bool) -> Option<(i64, i64)> {
    let end = fixture.log.log_end();
    fixture.log = fixture.recover(end, log_start, clean).unwrap().log;
    fixture.log.missing_records().map(|it| (it.from, it.to))
}

#[test]
fn removed_segment_is_reported_until_the_log_is_truncated_or_starts_after_it() {
    for (at, case) in (0..3).flat_map(|at| (0..8).map(move |case| (at, case))) {
        let [clean, has_indexes, truncates] = [1, 2, 4].map(|bit| case & bit > 0);
        let mut fixture = topic(0, 31);
        let (from, to) = (
            fixture.log.segments[at].base,
            fixture.log.segments[at + 1].base,
        );
        fixture.disk.perform(&Effect::Delete(match has_indexes {
            true => alloc::vec![FileName::Log(from), FileName::Summaries],
            false => fixture.log.segments[at].files().to_vec(),
        }));
        for _ in 0..3 {
            let start = fixture.log.log_start();
            assert_eq!(missing(&mut fixture, start, clean), Some((from, to)));
            assert_eq!(fixture.log.log_end(), 31);
            fixture.log.close(&mut fixture.pending);
            fixture.write();
        }
        if truncates {
            fixture.truncate(from);
        } else {
            fixture
                .log
                .advance_log_start(to + 1, 31, &mut fixture.pending)
                .unwrap();
        }
        assert_eq!(fixture.log.missing_records(), None);
        let start = fixture.log.log_start();
        assert_eq!(missing(&mut fixture, start, false), None);
    }
}

#[test]
fn restored_segment_is_no_longer_missing() {
    for base in [0, 8] {
        let (mut fixture, name) = (topic(0, 31), FileName::Log(base).to_string());
        let contents = fixture.disk.bytes(&name).to_vec();
        fixture.disk.remove(&name);
        assert_eq!(missing(&mut fixture, 0, true), Some((base, base + 8)));
        *fixture.disk.bytes_mut(&name) = contents;
        let start = fixture.log.log_start();
        assert_eq!(missing(&mut fixture, start, false), None);
        assert_eq!(fixture.log.log_start(), 0);
        fixture.check();
    }
}

#[test]
fn short_segment_is_reported_and_later_segments_stay() {
    for (base, end, log_end) in [(8, 16, 31), (24, 31, 25)] {
        for (torn, clean) in [(0, true), (0, false), (20, true), (70, false)] {
            let mut fixture = topic(0, 31);
            let len = fixture.model[0].len() + torn;
            fixture
                .disk
                .bytes_mut(&FileName::Log(base).to_string())
                .truncate(len);
            fixture.accepts_lost_tail = true;
            // A hole is found without a checkpoint.
            let recovery_point = if end == 31 { 31 } else { 0 };
            for _ in 0..2 {
                let log = fixture.recover(recovery_point, 0, clean).unwrap().log;
                let lost = log.missing_records().unwrap();
                assert_eq!(
                    (lost.from, lost.to, log.log_end()),
                    (base + 1, end, log_end)
                );
            }
        }
    }
}

#[test]
fn damage_in_a_rolled_segment_truncates_nothing_without_a_recovery_point() {
    // The length field, and the records.
    for at in [9, 70] {
        let mut fixture = topic(0, 31);
        fixture.disk.bytes_mut(&FileName::Log(0).to_string())[at] ^= 1;
        let before = fixture.disk.list();
        assert!(fixture.recover(0, 0, false).is_err());
        assert_eq!(fixture.disk.list(), before);
    }
}

#[test]
fn interrupted_retention_is_no_loss() {
    for performed in 0..10 {
        let mut fixture = filled(4);
        let mut effects = Vec::new();
        fixture.log.config.retention_bytes = Some(1);
        let retained = fixture
            .log
            .retain(fixture.now, fixture.log.log_end(), &mut effects);
        assert_eq!(retained.segments, 3);
        effects
            .iter()
            .take(performed)
            .for_each(|it| fixture.disk.perform(it));
        assert_eq!(missing(&mut fixture, 0, false), None, "{performed}");
    }
}

#[test]
fn gaps_that_a_follower_copied_from_a_compacted_log_are_no_loss() {
    let mut fixture = Fixture::new(small_config());
    for base in (5..200).step_by(7) {
        let batch = super::batch_of(base, 2, base);
        let batches = Batches::from_node(batch, Origin::Replication, usize::MAX).unwrap();
        fixture
            .log
            .append(
                fixture.now,
                &batches,
                Append::Follower,
                &mut fixture.pending,
            )
            .unwrap();
        fixture.write();
    }
    assert!(fixture.log.segments().map(Segment::size).sum::<u64>() > 2100);
    assert_eq!(missing(&mut fixture, 0, false), None);
    fixture.disk.remove(&FileName::Summaries.to_string());
    assert_eq!(missing(&mut fixture, 0, false), None);
}

#[test]
fn index_that_a_lookup_disproved_is_rebuilt_at_the_next_start() {
    let mut fixture = topic(0, 31);
    fixture.disk.bytes_mut(&FileName::TimeIndex(8).to_string())[5] ^= 1;
    fixture
        .disk
        .bytes_mut(&FileName::OffsetIndex(8).with_suffix(FileSuffix::Unfinished));
    assert_eq!(reopen(&mut fixture, 31, true).indexes_rebuilt, 1);
}

#[test]
fn epochs_that_were_trimmed_before_a_crash_cover_the_whole_log_again() {
    for start in [3, 12, 26, 31] {
        let mut fixture = topic(0, 31);
        let epochs = fixture.log.epochs().clone();
        fixture
            .log
            .advance_log_start(start, 31, &mut fixture.pending)
            .unwrap();
        fixture.write();
        let log = fixture.recover(31, 0, false).unwrap().log;
        assert_eq!((log.log_start(), log.epochs()), (0, &epochs), "{start}");
    }
}

#[test]
fn log_whose_records_are_all_deleted_keeps_its_epoch_across_restarts() {
    let mut fixture = topic(0, 31);
    let last = fixture.log.epochs().epoch_for_offset(30).unwrap();
    fixture
        .log
        .advance_log_start(31, 31, &mut fixture.pending)
        .unwrap();
    fixture.write();
    for clean in [false, true, false] {
        let log = fixture.recover(31, 31, clean).unwrap().log;
        let entries = log.epochs().entries().iter();
        assert!(
            entries
                .map(|it| (it.epoch, it.start_offset))
                .eq([(last, 31)]),
            "{:?}",
            log.epochs()
        );
    }
}

#[test]
fn emptied_log_keeps_the_epoch_of_its_last_record_through_its_own_leaderships() {
    for leads_first in [false, true] {
        let mut fixture = topic(0, 31);
        let last = fixture.log.epochs().epoch_for_offset(30).unwrap();
        if leads_first {
            fixture.log.assign_epoch(last + 1);
            assert_eq!(fixture.log.deleted_epoch(), None);
        }
        fixture
            .log
            .advance_log_start(31, 31, &mut fixture.pending)
            .unwrap();
        fixture.log.assign_epoch(last + 2);
        fixture.pending.push(fixture.log.epochs_effect());
        fixture.write();
        let text = alloc::format!("0\n2\n{last} 31\n{} 31\n", last + 2);
        assert_eq!(
            fixture.disk.bytes("leader-epoch-checkpoint"),
            text.as_bytes()
        );
        for clean in [false, true] {
            let mut log = fixture.recover(31, 31, clean).unwrap().log;
            assert_eq!(log.epochs(), fixture.log.epochs());
            log.assign_epoch(last + 3);
            let deleted = log.deleted_epoch().map(|it| (it.epoch, it.start_offset));
            assert_eq!(deleted, Some((last, 31)));
        }
    }
}

#[test]
fn roll_rewrites_the_snapshot_of_a_shutdown() {
    let mut fixture = topic(0, 31);
    let (mut log, mut out) = (fixture.recover(31, 0, true).unwrap().log, Vec::new());
    let snapshot = FileName::ProducerSnapshot(31);
    assert!(log.snapshots.contains(&31));
    log.roll(Default::default(), 31, &mut out);
    assert!(
        out.iter()
            .any(|it| matches!(it, Effect::Replace { file, .. } if *file == snapshot))
    );
}

#[test]
fn search_by_time_rejects_a_corrupt_batch_unless_its_records_are_deleted() {
    use crate::log::{TimeAnswer, TimePlan, TimeTarget, find};
    let (first, second) = (super::batch_of(0, 2, 10), super::batch_of(2, 2, 1000));
    // The checksum starts at byte 17, and the last offset delta ends at byte 27.
    for at in (17..23).chain(27..first.len()) {
        let mut bytes = [&first[..], &second].concat();
        bytes[at] ^= 1;
        let search = |time, from| {
            let plan =
                TimePlan::without_index(TimeTarget::AtOrAfter(time), from..4, bytes.len() as u64);
            find::search(&bytes.clone().into(), 0, &plan)
        };
        assert!(search(0, 0).is_err() && search(500, 0).is_err());
        assert!(matches!(search(0, 2), Ok(TimeAnswer::Batch { bytes, .. }) if bytes == second));
    }
}
