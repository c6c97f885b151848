//! The migration from format version 1, interrupted at every request.

use bytes::Bytes;

use super::{invalid::Rejecting, *};
use crate::load::migration::migrate;

type Contents = BTreeMap<String, Vec<u8>>;

const VERSION_1: [(&str, &str); 7] = [
    ("_ottla/load", "ottla-load 1\ntopic x\n"),
    ("_ottla/key-columns/00000.parquet", "k"),
    ("_ottla/value-columns/00000.parquet", "a"),
    ("_ottla/value-columns/00001.parquet", "a b"),
    ("_ottla/value-columns/00002.parquet.tmp", "a b"),
    ("_dead/00000-7.jsonl", "dead"),
    ("00000-7.jsonl", "data"),
];

const VERSION_2: [(&str, &str); 6] = [
    ("_ottla/load", "ottla-load 2\ntopic x\n"),
    ("_ottla/key-columns/00000.columns", "k"),
    ("_ottla/value-columns/00000.columns", "a"),
    ("_ottla/value-columns/00001.columns", "a b"),
    ("_dead/00000-7.dead", "dead"),
    ("00000-7.jsonl", "data"),
];

fn contents(files: &[(&str, &str)]) -> Contents {
    let file = |(name, text): &(&str, &str)| (format!("t/{name}"), text.as_bytes().to_vec());
    files.iter().map(file).collect()
}

fn store_with(files: &[(&str, &str)]) -> MemoryStore {
    let store = MemoryStore::default();
    store.inner().files = contents(files);
    store
}

fn migrate_now(store: &MemoryStore) -> Result<(), StoreError> {
    migrate(store, TOPIC, "jsonl").now_or_never().unwrap()
}

fn value_columns(store: &MemoryStore) -> Vec<Bytes> {
    let history = ColumnHistory::new(store.clone(), TOPIC, "value");
    let read = |number| history.read(number).now_or_never().unwrap().unwrap();
    (0..).map_while(read).collect()
}

#[test]
fn a_migration_that_crashes_at_any_request_is_readable_and_the_next_one_finishes_it() {
    let complete = store_with(&VERSION_1);
    migrate_now(&complete).unwrap();
    assert_eq!(complete.inner().files, contents(&VERSION_2));
    let requests = complete.inner().requests;
    for (request, is_applied) in (1..=requests).flat_map(|it| [(it, false), (it, true)]) {
        let store = store_with(&VERSION_1);
        store.inner().unanswered = Some((request, is_applied));
        migrate_now(&store).unwrap_err();
        let crashed = store.inner().files.clone();
        assert_eq!(value_columns(&store), ["a", "a b"]);
        assert_eq!(store.inner().files, crashed, "a reader writes nothing");
        if crashed["t/_ottla/load"].starts_with(b"ottla-load 1") {
            // An old loader can still start, so it must find all of its files.
            for (name, file) in contents(&VERSION_1) {
                assert_eq!(crashed.get(&name), Some(&file), "request {request}");
            }
        }
        migrate_now(&store).unwrap();
        assert_eq!(
            store.inner().files,
            contents(&VERSION_2),
            "request {request}"
        );
    }
}

#[test]
fn repeated_requests_and_a_stale_list_leave_no_column_file_of_version_1() {
    let store = store_with(&VERSION_1[..4]);
    store.inner().repeats = true;
    store.inner().listed = Some(Vec::new());
    migrate_now(&store).unwrap();
    assert_eq!(store.inner().files, contents(&VERSION_2[..4]));
}

#[test]
fn columns_that_an_old_loader_adds_after_the_migration_never_become_a_version() {
    let store = store_with(&VERSION_2);
    let history = ColumnHistory::new(store.clone(), TOPIC, "value");
    // The old loader had only seen version 0, so it continues from there.
    for (name, columns) in [("00001.parquet", "a c"), ("00002.parquet", "a c d")] {
        let name = format!("t/_ottla/value-columns/{name}");
        store.inner().files.insert(name.clone(), columns.into());
        assert_eq!(value_columns(&store), ["a", "a b"]);
        migrate_now(&store).unwrap();
        assert!(!store.inner().files.contains_key(&name));
    }
    assert_eq!(value_columns(&store), ["a", "a b"]);
    let late = history.late().now_or_never().unwrap().unwrap();
    assert_eq!(late, ["a c", "a c d"]);
}

/// Rewrites a directory as version 1 would have written it, with the dead letters named `dead`.
fn downgrade(store: &MemoryStore, dead: &str) {
    let mut inner = store.inner();
    let letters = inner
        .files
        .remove("t/_dead/00000-00000000000000000000.dead");
    inner.files.insert(dead.to_owned(), letters.unwrap());
    for file in inner.files.values_mut() {
        let text = String::from_utf8_lossy(file).replace(".dead", ".jsonl");
        *file = text.replace("ottla-load 2", "ottla-load 1").into();
    }
}

#[test]
fn a_load_migrates_dead_letters_whether_or_not_the_old_loader_published_them() {
    real::run(|io| async move {
        let broker = Broker::start(&io, 1, vec![batch(0, 2)]).await;
        let format = Rejecting {
            offsets: &[1],
            in_folder: false,
        };
        let mut options = options(&broker);
        options.unfit = OnInvalid::SetAside;
        let store = MemoryStore::default();
        load_as(&io, &store, &format, options.clone())
            .await
            .unwrap();
        let current = store.inner().files.clone();
        let chains = decided(&store, TOPIC, &BTreeMap::new()).await.unwrap();
        let temporary = ottla_core::load::temporary_name(0, 0, chains[&0][1].attempt, 1);
        for dead in ["_dead/00000-00000000000000000000.jsonl", &temporary] {
            downgrade(&store, &format!("t/{dead}"));
            let old = store.inner().files.clone();
            let plans = plan_topic(&io, TOPIC, &store, &format, &options).await;
            assert_eq!(plans.unwrap()[0].loaded, Some(2));
            assert_eq!(store.inner().files, old);
            load_as(&io, &store, &format, options.clone())
                .await
                .unwrap();
            let files = store.inner().files.clone();
            assert!(files.keys().eq(current.keys()), "{:?}", files.keys());
            assert_eq!(files["t/_ottla/load"], current["t/_ottla/load"]);
        }
    })
    .unwrap();
}

#[test]
fn other_settings_or_a_newer_version_are_rejected_before_anything_is_migrated() {
    real::run(|io| async move {
        let broker = Broker::start(&io, 1, vec![batch(0, 2)]).await;
        let id = Uuid::from_parts(1, 1);
        for (version, format, named) in [(1, "avro", "avro"), (3, "json-lines", "ottla-load 3")] {
            let text = format!("ottla-load {version}\ntopic {id}\nformat {format}\nfolders flat\n");
            let store = store_with(&[("_ottla/load", &text), VERSION_1[1], VERSION_1[5]]);
            let before = store.inner().files.clone();
            let error = load(&io, &store, options(&broker)).await.unwrap_err();
            assert!(error.to_string().contains(named), "{error}");
            store.inner().files.remove("t/_ottla/first");
            assert_eq!(store.inner().files, before);
        }
    })
    .unwrap();
}
