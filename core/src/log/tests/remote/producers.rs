//! The producer state that a replica derives from the store.

use super::*;
use crate::log::{
    ProducerEntry,
    remote::{Entry, Replay, ReplayStep},
    snapshot,
};

const BATCHES: i64 = 24;

/// Producer 1 writes only the first batch, and producer 2 one transaction of all others.
fn written() -> Fixture {
    let mut fixture = Fixture::new(small_config());
    for offset in 0..=BATCHES {
        let batch = TestBatch {
            timestamp: fixture.now.0,
            filler: 150,
            attributes: if offset == 0 { 0 } else { 0x10 },
            producer: (offset.min(1) + 1, 0, (offset - 1).max(0) as i32),
            marker: (offset == BATCHES).then_some((true, 0)),
            ..TestBatch::default()
        };
        let origin = match batch.marker {
            Some(_) => Origin::Coordinator,
            None => Origin::Client,
        };
        fixture.append(batch, 0, origin).unwrap();
        fixture.write();
    }
    fixture
}

/// The last offset of each producer, and the start of its open transaction.
fn replayed(store: &Store, offset: i64) -> Result<Vec<(i64, Option<i64>)>, String> {
    replayed_on(store, &Entry::default(), offset)
}

pub(super) fn replayed_on(
    store: &Store,
    entry: &Entry,
    offset: i64,
) -> Result<Vec<(i64, Option<i64>)>, String> {
    let manifest = store.manifest();
    run(
        store,
        &mut Replay::new(&manifest, entry, offset, Timestamp(0)),
    )
}

pub(super) fn run(
    store: &Store,
    replay: &mut Replay<'_>,
) -> Result<Vec<(i64, Option<i64>)>, String> {
    let mut read = None;
    loop {
        match replay.step(read.take()) {
            ReplayStep::Read(segment, range) => {
                let object = store.objects.get(&segment.name());
                let clamp = |at: u64| object.map_or(0, |it| it.len().min(at as usize));
                let range = clamp(range.start)..clamp(range.end);
                read = Some(object.map_or(Bytes::new(), |it| it.slice(range)));
            }
            ReplayStep::Done(found) => {
                let entries = found.map_or(Vec::new(), |it| snapshot::parse(&it).unwrap());
                let brief = |(_, it): (i64, ProducerEntry)| {
                    let last = it.last_batch().unwrap().last_offset;
                    (last, it.current_txn_first_offset)
                };
                return Ok(entries.into_iter().map(brief).collect());
            }
            ReplayStep::Stop(segment, _) => return Err(segment.name()),
        }
    }
}

fn flip(store: &mut Store, segment: &RemoteSegment, at: u64) {
    let object = store.objects.get_mut(&segment.name()).unwrap();
    let mut bytes = object.to_vec();
    bytes[at as usize] ^= 1;
    *object = bytes.into();
}

/// The store after a leader without records has continued after it.
fn skipped() -> Store {
    let (mut store, mut leader) = (uploaded(&written()), Leader::new(1));
    let empty = Fixture::new(small_config());
    while store.manifest().leader_epoch() < 1 {
        assert!(leader.step(&empty, &mut store, false));
    }
    store
}

#[test]
fn state_at_each_offset_is_that_of_the_log_with_or_without_snapshots() {
    let mut store = uploaded(&written());
    let manifest = store.manifest();
    assert!(manifest.segments().len() > 2 && manifest.end() <= BATCHES);
    for segment in manifest.segments().iter().rev() {
        flip(&mut store, segment, segment.snapshot_range().end - 1);
        for offset in 2..=manifest.end() {
            let expected = [(0, None), (offset - 1, Some(1))];
            assert_eq!(replayed(&store, offset).unwrap(), expected);
        }
    }
    for offset in [0, manifest.end() + 1] {
        assert_eq!(replayed(&store, offset).unwrap(), []);
    }
}

#[test]
fn log_that_continues_after_remote_records_keeps_only_the_idempotent_producers() {
    let mut store = skipped();
    let manifest = store.manifest();
    // The last object's snapshot suffices.
    for segment in manifest.segments() {
        flip(&mut store, segment, segment.size() - 1);
    }
    assert_eq!(replayed(&store, manifest.end()).unwrap(), [(0, None)]);
}

#[test]
fn truncated_object_gives_neither_its_snapshot_nor_its_later_batches() {
    let (mut old, mut new) = (Fixture::new(small_config()), Fixture::new(small_config()));
    for (fixture, count) in [(&mut old, 20), (&mut new, 7)] {
        for sequence in 0..count {
            let batch = TestBatch {
                timestamp: fixture.now.0,
                filler: 150,
                producer: (1, 0, sequence),
                ..TestBatch::default()
            };
            fixture.append(batch, 0, Origin::Client).unwrap();
            fixture.write();
        }
    }
    append(&mut new, 1, 20);
    let (mut store, mut leader) = (uploaded(&old), Leader::new(1));
    while store.manifest().leader_epoch() < 1 {
        assert!(leader.step(&new, &mut store, false));
    }
    assert!(
        store
            .manifest()
            .segments()
            .last()
            .unwrap()
            .snapshot_range()
            .is_empty()
    );
    assert_eq!(replayed(&store, 7).unwrap(), [(6, None)]);
}

#[test]
fn damaged_truncated_or_missing_object_stops_the_replay() {
    let mut store = skipped();
    let last = *store.manifest().segments().last().unwrap();
    let (name, offsets) = (last.name(), last.offsets());
    let mut short = store.clone();
    short.objects.get_mut(&name).unwrap().truncate(300);
    for at in [last.size() - 1, store.objects[&name].len() as u64 - 1] {
        flip(&mut store, &last, at);
    }
    let mut missing = store.clone();
    missing.objects.remove(&name);
    for store in [&store, &short, &missing] {
        assert_eq!(replayed(store, offsets.end), Err(name.clone()));
        let manifest = store.manifest();
        let mut survey = Replay::survey(&manifest, offsets.end, Timestamp(0));
        assert_eq!(run(store, &mut survey).unwrap(), [(0, None)]);
        assert!(survey.skipped().is_some_and(|it| it.start() == it.end()));
    }
}
