//! Manifests as readers see them, and schema evolution.

use apache_avro::{Reader, types::Value};
use bytes::Bytes;
use ottla_client::load::{
    Decision, Format as _, Loaded, LocalStore, Manifest, Manifests as _, Rows as _, Store as _,
    Table, decision_name,
};
use ottla_io::real::{self, RealIo};

use super::*;
use crate::{
    STORE_TIMEOUT,
    decode::{Decoder, Kind},
    encoding::Codec,
    parquet::Parquet,
    testing::records,
};

fn file() -> Bytes {
    let decoder = || Decoder::new(Kind::Text, "value", "t", None).unwrap();
    let mut rows = Parquet::new(decoder(), decoder(), Codec::Zstd).begin();
    for record in &records() {
        rows.push(record).unwrap();
    }
    rows.finish().unwrap().concat().into()
}

/// Commits a range of partition 3 with one file, or the origin.
async fn decide(store: &LocalStore<RealIo>, start: i64, end: i64) {
    let contents = file();
    let loaded = Loaded {
        path: format!("00003-{start:020}.parquet"),
        records: records().len() as u64,
        bytes: contents.len() as u64,
    };
    let mut files = Vec::new();
    if start != Decision::ORIGIN {
        let name = format!("t/{}", loaded.path);
        assert!(store.put_new(&name, contents).await.unwrap());
        files.push(loaded);
    }
    let decision = Decision {
        start,
        end,
        attempt: 1,
        epoch: -1,
        gap: false,
        files,
    };
    let name = format!("t/{}", decision_name(3, start));
    let text = decision.format().into();
    assert!(store.put_new(&name, text).await.unwrap());
}

/// The value at a field path in each record of an Avro file.
fn values(file: &[u8], path: &[&str]) -> Vec<String> {
    let value = |mut value: Value| {
        for name in path {
            let Value::Record(fields) = value else {
                panic!("{value:?} has no {name}");
            };
            value = fields
                .into_iter()
                .find(|(known, _)| known == name)
                .unwrap()
                .1;
        }
        match value {
            Value::String(text) => text,
            other => panic!("{other:?}"),
        }
    };
    Reader::new(file)
        .unwrap()
        .map(|found| value(found.unwrap()))
        .collect()
}

#[test]
fn table_has_schema_and_lists_each_file_once() {
    let folder = tempfile::tempdir().unwrap();
    real::run(|io| async move {
        let store = LocalStore::new(io.clone(), folder.path());
        let table = Table::new(
            io,
            store.clone(),
            STORE_TIMEOUT,
            AvroManifests,
            "t",
            "file:///lake",
        );
        decide(&store, Decision::ORIGIN, 0).await;
        for start in [0, 20] {
            decide(&store, start, start + 20).await;
            assert_eq!(table.catch_up().await.unwrap(), 3);
        }
        let read = async |url: &str| {
            let name = url.strip_prefix("file:///lake/").unwrap();
            store.read(name).await.unwrap().unwrap()
        };
        let state = read("file:///lake/t/_iceberg/metadata/v2.metadata.json").await;
        let state: serde_json::Value = serde_json::from_slice(&state).unwrap();
        let snapshot = &state["snapshots"][1];
        assert_eq!(snapshot["summary"]["total-records"], "6");
        let columns = state["schemas"][0]["fields"].as_array().unwrap();
        assert!(columns.iter().any(|column| column["name"] == "offset"));
        let list = read(snapshot["manifest-list"].as_str().unwrap()).await;
        let mut files = Vec::new();
        for manifest in values(&list, &["manifest_path"]) {
            files.extend(values(&read(&manifest).await, &["data_file", "file_path"]));
        }
        let file = |start: i64| format!("file:///lake/t/00003-{start:020}.parquet");
        assert_eq!(files, [file(0), file(20)]);
    })
    .unwrap();
}

fn columns_of(text: &str) -> Vec<parquet::schema::types::TypePtr> {
    let message = parquet::schema::parser::parse_message_type(text).unwrap();
    message.get_fields().to_vec()
}

#[test]
fn field_ids_are_stable_and_types_are_promoted() {
    let mut last = 0;
    let first = columns_of(
        "message m { REQUIRED INT64 offset; OPTIONAL GROUP value { OPTIONAL INT32 a; } }",
    );
    let first = columns::widen(&[], &first, &mut last).unwrap();
    let next = columns_of(
        "message m { REQUIRED INT64 offset; OPTIONAL GROUP value { OPTIONAL BINARY b (UTF8); OPTIONAL INT64 a; } }",
    );
    let next = columns::widen(&first, &next, &mut last).unwrap();
    assert_eq!(
        (next[0].id, next[1].id, last),
        (first[0].id, first[1].id, 4)
    );
    let serialized = serde_json::to_value(&next[1]).unwrap();
    let fields = serde_json::json!([
        {"id": 3, "name": "a", "required": false, "type": "long"},
        {"id": 4, "name": "b", "required": false, "type": "string"},
    ]);
    assert_eq!(serialized["type"]["fields"], fields);
    assert_eq!(
        serde_json::from_value::<columns::Field>(serialized).unwrap(),
        next[1]
    );
    let text = columns_of("message m { OPTIONAL GROUP value { OPTIONAL BINARY a (UTF8); } }");
    assert_eq!(
        columns::widen(&next, &text, &mut last),
        Err("value.a".into())
    );
}

#[test]
fn foreign_manifest_list_keeps_schema_and_is_extended_by_field_id() {
    let manifest = |snapshot| Manifest {
        url: format!("m{snapshot}"),
        bytes: 7,
        files: 1,
        records: 2,
        snapshot,
        sequence: snapshot,
    };
    let first = AvroManifests.list(None, None, &manifest(1)).unwrap();
    // The replacement has the same length, so the file stays valid.
    let text = String::from_utf8_lossy(&first);
    assert!(text.contains("manifest_path") && text.contains("added_files_count"));
    let replace = |file: &[u8], from: &str, to: &str| {
        let at = file
            .windows(from.len())
            .position(|part| part == from.as_bytes());
        let mut file = file.to_vec();
        file[at.unwrap()..][..to.len()].copy_from_slice(to.as_bytes());
        file
    };
    let others = replace(&first, "manifest_path", "manifest_file");
    let both = AvroManifests
        .list(Some(&others), Some(1), &manifest(2))
        .unwrap();
    assert_eq!(values(&both, &["manifest_file"]), ["m1", "m2"]);
}
