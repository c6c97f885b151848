//! What becomes of a table whose store, or whoever adds to it, is in trouble: a test for each line that
//! `docs/adr/0017-loading.md` has about it.

use std::ops::Range;

use ottla_io::{
    Clock as _,
    real::{self, RealIo},
};

use super::*;
use crate::load::{Loaded, decision_name, testing::MemoryStore};

/// Whoever waits in vain for so long has failed.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The records of each file.
const RECORDS: u64 = 3;
const FIRST_STATE: &str = "t/_iceberg/metadata/v1.metadata.json";
const HINT_FILE: &str = "t/_iceberg/metadata/version-hint.text";

type MemoryTable = Table<RealIo, MemoryStore, PlainManifests>;

fn table(io: &RealIo, store: &MemoryStore) -> MemoryTable {
    let (io, store) = (io.clone(), store.clone());
    Table::new(io, store, TEST_TIMEOUT, PlainManifests, "t", "file:///lake")
}

fn file_name(partition: i32, start: i64) -> String {
    format!("{partition:05}-{start:020}.jsonl")
}

/// A store with a load of so many partitions, each of which begins at 0.
fn begun(partitions: i32) -> MemoryStore {
    let store = MemoryStore::default();
    for partition in 0..partitions {
        decide(&store, partition, Decision::ORIGIN..0);
    }
    store
}

/// Has a range decided on. Its file has no name yet.
fn decide(store: &MemoryStore, partition: i32, range: Range<i64>) {
    let file = Loaded {
        path: file_name(partition, range.start),
        records: RECORDS,
        bytes: 1,
    };
    let is_origin = range.start == Decision::ORIGIN;
    let decision = Decision {
        start: range.start,
        end: range.end,
        attempt: 1,
        epoch: -1,
        gap: false,
        files: if is_origin { Vec::new() } else { vec![file] },
    };
    let name = format!("t/{}", decision_name(partition, range.start));
    store
        .inner()
        .files
        .insert(name, decision.format().into_bytes());
}

/// Has a range in a file that has its name.
fn load(store: &MemoryStore, partition: i32, range: Range<i64>) {
    let name = format!("t/{}", file_name(partition, range.start));
    store.inner().files.insert(name, b"x".to_vec());
    decide(store, partition, range);
}

/// The files of the newest snapshot, in order. Fails if one is there twice.
async fn files_of(table: &MemoryTable) -> Vec<String> {
    let state = table.newest().await.unwrap().unwrap();
    let snapshot = state.metadata.snapshot().unwrap();
    let list = table.manifest_list(snapshot).await.unwrap();
    let mut files = BTreeSet::new();
    for manifest in lines(&list) {
        let name = manifest.strip_prefix("file:///lake/").unwrap();
        let manifest = table.store.read(name).await.unwrap();
        for file in lines(&manifest.unwrap()) {
            let name = file.strip_prefix("file:///lake/t/").unwrap();
            assert!(files.insert(name.to_owned()), "{name} is there twice");
        }
    }
    files.into_iter().collect()
}

fn lines(text: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(text);
    text.lines().map(str::to_owned).collect()
}

/// Has a loader give up the first state of its table, which is still on its way. Gives what will arrive.
async fn given_up(table: &MemoryTable, store: &MemoryStore) -> Vec<u8> {
    for number in 1.. {
        {
            let mut inner = store.inner();
            (inner.requests, inner.unanswered) = (0, Some((number, true)));
        }
        table.catch_up().await.unwrap_err();
        store.inner().unanswered = None;
        if let Some(state) = store.inner().files.remove(FIRST_STATE) {
            return state;
        }
    }
    unreachable!("a state is put in place");
}

#[test]
fn each_file_is_there_once_wherever_a_loader_is_killed_or_gets_no_answer() {
    real::run(|io| async move {
        for is_done in [false, true] {
            for number in 1.. {
                let store = begun(1);
                load(&store, 0, 0..20);
                let table = table(&io, &store);
                table.catch_up().await.unwrap();
                load(&store, 0, 20..40);
                {
                    let mut inner = store.inner();
                    (inner.requests, inner.unanswered) = (0, Some((number, is_done)));
                }
                // Whoever was killed there is followed by another one.
                let _ = table.catch_up().await;
                let was_reached = store.inner().requests >= number;
                store.inner().unanswered = None;
                table.catch_up().await.unwrap();
                let files = [file_name(0, 0), file_name(0, 20)];
                assert_eq!(files_of(&table).await, files, "request {number}");
                let newest = table.newest().await.unwrap().unwrap().version;
                let hint = store.inner().files[HINT_FILE].clone();
                assert_eq!(hint, newest.to_string().as_bytes(), "request {number}");
                if !was_reached {
                    assert!(number > 8, "{number} requests");
                    break;
                }
            }
        }
    })
    .unwrap();
}

#[test]
fn a_state_that_arrives_after_it_was_given_up_counts_unless_another_is_there() {
    real::run(|io| async move {
        for is_first in [true, false] {
            let store = begun(1);
            load(&store, 0, 0..20);
            let table = table(&io, &store);
            let late = given_up(&table, &store).await;
            if !is_first {
                assert_eq!(table.catch_up().await.unwrap(), RECORDS);
            }
            let counts = store.put_new(FIRST_STATE, late.into()).await.unwrap();
            assert_eq!(counts, is_first);
            assert_eq!(table.catch_up().await.unwrap(), 0);
            assert_eq!(files_of(&table).await, [file_name(0, 0)]);
        }
    })
    .unwrap();
}

#[test]
fn a_state_is_its_loaders_own_though_the_store_was_asked_for_it_twice() {
    real::run(|io| async move {
        let store = begun(1);
        load(&store, 0, 0..20);
        store.inner().repeats = true;
        let table = table(&io, &store);
        assert_eq!(table.catch_up().await.unwrap(), RECORDS);
        assert_eq!(files_of(&table).await, [file_name(0, 0)]);
    })
    .unwrap();
}

#[test]
fn two_at_once_add_what_is_new_once_and_the_slower_one_leaves_nothing() {
    real::run(|io| async move {
        let store = begun(1);
        load(&store, 0, 0..20);
        let (one, other) = (table(&io, &store), table(&io, &store));
        let pending = one.pending(None, &[0].into()).await.unwrap().unwrap();
        assert_eq!(other.catch_up().await.unwrap(), RECORDS);
        let there = store.list("t/_iceberg").await.unwrap();
        assert!(!one.commit(None, &pending).await.unwrap());
        assert_eq!(store.list("t/_iceberg").await.unwrap(), there);
        assert_eq!(one.catch_up().await.unwrap(), 0);
        assert_eq!(files_of(&one).await, [file_name(0, 0)]);
    })
    .unwrap();
}

#[test]
fn lists_that_lack_the_newest_state_and_a_partition_keep_no_file_out_for_good() {
    real::run(|io| async move {
        let store = begun(1);
        load(&store, 0, 0..20);
        let table = table(&io, &store);
        table.catch_up().await.unwrap();
        let names = store.list("t").await.unwrap();
        let names = names.iter().map(|name| format!("t/{name}"));
        store.inner().listed = Some(names.collect());
        load(&store, 0, 20..40);
        decide(&store, 1, Decision::ORIGIN..0);
        load(&store, 1, 0..10);
        assert_eq!(table.catch_up().await.unwrap(), RECORDS);
        assert_eq!(table.catch_up().await.unwrap(), 0);
        store.inner().listed = None;
        assert_eq!(table.catch_up().await.unwrap(), RECORDS);
        let files = [file_name(0, 0), file_name(0, 20), file_name(1, 0)];
        assert_eq!(files_of(&table).await, files);
    })
    .unwrap();
}

#[test]
fn a_list_of_states_that_are_gone_begins_no_second_table() {
    real::run(|io| async move {
        let store = begun(1);
        load(&store, 0, 0..20);
        let table = table(&io, &store);
        table.catch_up().await.unwrap();
        load(&store, 0, 20..40);
        table.catch_up().await.unwrap();
        {
            // Somebody keeps the newest state only, as tables can be told to.
            let mut inner = store.inner();
            inner.files.remove(FIRST_STATE);
            inner.listed = Some(vec![FIRST_STATE.to_owned()]);
        }
        let failed = table.catch_up().await.unwrap_err();
        assert!(!failed.is_final(), "{failed}");
        assert!(!store.inner().files.contains_key(FIRST_STATE));
        store.inner().listed = None;
        assert_eq!(table.catch_up().await.unwrap(), 0);
    })
    .unwrap();
}

#[test]
fn a_file_without_its_name_is_waited_for_and_one_that_gets_it_twice_is_there_once() {
    real::run(|io| async move {
        let store = begun(1);
        load(&store, 0, 0..20);
        decide(&store, 0, 20..40);
        let table = table(&io, &store);
        assert_eq!(table.catch_up().await.unwrap(), RECORDS);
        assert_eq!(table.catch_up().await.unwrap(), 0);
        store.inner().files.insert("t/x".into(), b"x".to_vec());
        let name = format!("t/{}", file_name(0, 20));
        for added in [RECORDS, 0] {
            assert!(store.rename("t/x", &name).await.unwrap());
            assert_eq!(table.catch_up().await.unwrap(), added);
        }
        let state = table.newest().await.unwrap().unwrap();
        assert_eq!(state.version, 2);
        assert_eq!(state.metadata.properties[OFFSETS], "{\"0\":40}");
        assert_eq!(files_of(&table).await.len(), 2);
    })
    .unwrap();
}

#[test]
fn a_file_that_somebody_has_removed_is_told_and_keeps_no_other_out_where_gaps_are_skipped() {
    real::run(|io| async move {
        let store = begun(1);
        decide(&store, 0, 0..20);
        load(&store, 0, 20..40);
        let table = table(&io, &store);
        let told = table.catch_up().await.unwrap_err();
        assert!(told.is_final(), "{told}");
        let wanted = format!("t/{} was loaded", file_name(0, 0));
        assert!(told.to_string().starts_with(&wanted), "{told}");
        let table = table.skipping_gaps(true);
        assert_eq!(table.catch_up().await.unwrap(), RECORDS);
        assert_eq!(files_of(&table).await, [file_name(0, 20)]);
    })
    .unwrap();
}

#[test]
fn many_files_are_added_in_several_commits_and_each_is_there_once() {
    real::run(|io| async move {
        let store = begun(2);
        for start in [0, 20, 40, 60] {
            for partition in 0..2 {
                load(&store, partition, start..start + 20);
            }
        }
        let table = table(&io, &store);
        assert_eq!(table.catch_up().await.unwrap(), 8 * RECORDS);
        assert_eq!(files_of(&table).await.len(), 8);
        let state = table.newest().await.unwrap().unwrap();
        assert_eq!(state.version, 3);
    })
    .unwrap();
}

#[test]
fn states_go_that_are_named_no_more_and_who_wakes_up_then_commits_nothing_in_their_place() {
    real::run(|io| async move {
        let store = begun(1);
        load(&store, 0, 0..20);
        let table = table(&io, &store);
        let old = table.pending(None, &[0].into()).await.unwrap().unwrap();
        for start in 1..=102 {
            load(&store, 0, start * 20..start * 20 + 20);
            table.catch_up().await.unwrap();
        }
        let is_there = |version| {
            let name = format!("t/_iceberg/metadata/{}", version_name(version));
            store.inner().files.contains_key(&name)
        };
        assert!(!is_there(1) && is_there(2) && is_there(102));
        assert!(!table.commit(None, &old).await.unwrap());
        assert!(!is_there(1));
        assert_eq!(store.inner().files[HINT_FILE], b"102");
        assert_eq!(table.catch_up().await.unwrap(), 0);
        assert_eq!(files_of(&table).await.len(), 103);
    })
    .unwrap();
}

#[test]
fn a_store_that_hangs_is_given_up_after_the_time_for_a_step() {
    real::run(|io| async move {
        let store = begun(1);
        store.inner().hangs = true;
        let timeout = Duration::from_millis(10);
        let own = store.clone();
        let table = Table::new(io.clone(), own, timeout, PlainManifests, "t", "lake");
        let failed = io.timeout(TEST_TIMEOUT, table.catch_up()).await;
        let failed = failed.expect("it is given up").unwrap_err();
        assert!(!failed.is_final(), "{failed}");
    })
    .unwrap();
}
