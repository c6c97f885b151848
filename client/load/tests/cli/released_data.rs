//! Directories that released loaders wrote: see `fixtures/format-*/README.md`.

use std::{fs, path::Path};

use bytes::Bytes;
use parquet::{
    file::reader::{FileReader as _, SerializedFileReader},
    record::{Field, Row},
};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::{
    broker::{self, Record, TOPIC},
    run, snapshot,
};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures");

/// The topic's records up to a run.
fn records(last_run: u32) -> Vec<Record> {
    let text = fs::read_to_string(Path::new(FIXTURES).join("format-1/records.jsonl")).unwrap();
    let records = text.lines().map(|line| serde_json::from_str(line).unwrap());
    records.filter(|it: &Record| it.run <= last_run).collect()
}

fn copy_fixture(version: u32, format: &str) -> TempDir {
    let fixture = format!("{FIXTURES}/format-{version}/{format}");
    let copy = tempfile::tempdir().unwrap();
    for (name, contents) in snapshot(Path::new(&fixture)) {
        let path = copy.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, contents).unwrap();
    }
    copy
}

/// Converts a Parquet row. Null fields are omitted, because older files lack newer columns.
fn row_to_json(row: &Row) -> Value {
    let fields = row.get_column_iter().filter_map(|(name, field)| {
        let value = match field {
            Field::Null => return None,
            Field::Bool(value) => json!(value),
            Field::Int(value) => json!(value),
            Field::Long(value) => json!(value),
            Field::Double(value) => json!(value),
            Field::Str(value) => json!(value),
            Field::TimestampMicros(micros) => json!(micros / 1000),
            Field::Group(row) => row_to_json(row),
            Field::ListInternal(list) if list.elements().is_empty() => json!([]),
            other => panic!("unexpected {name}: {other:?}"),
        };
        Some((name.clone(), value))
    });
    Value::Object(fields.collect())
}

fn without_nulls(mut row: Value) -> Value {
    let fields = row.as_object_mut().unwrap();
    fields.retain(|_, value| !value.is_null());
    row
}

fn sorted(mut rows: Vec<Value>) -> Vec<Value> {
    rows.sort_by_key(|row| (row["partition"].as_i64(), row["offset"].as_i64()));
    rows
}

/// The rows of all files whose path matches, sorted by partition and offset.
fn read_rows(directory: &Path, matches: impl Fn(&str) -> bool) -> Vec<Value> {
    let mut rows = Vec::new();
    for (name, contents) in snapshot(directory).into_iter().filter(|it| matches(&it.0)) {
        if name.ends_with(".parquet") {
            let reader = SerializedFileReader::new(Bytes::from(contents)).unwrap();
            let file = reader.get_row_iter(None).unwrap();
            rows.extend(file.map(|row| row_to_json(&row.unwrap())));
        } else {
            let lines = serde_json::Deserializer::from_slice(&contents).into_iter();
            rows.extend(lines.map(|line| without_nulls(line.unwrap())));
        }
    }
    sorted(rows)
}

/// Compares every column of every data row and dead letter with the records.
fn assert_contents(directory: &Path, extension: &str, records: &[Record]) {
    let (mut data, mut dead) = (Vec::new(), Vec::new());
    for record in records {
        let mut row = json!({
            "topic": TOPIC, "partition": record.partition, "offset": record.offset,
            "timestamp": record.timestamp, "key": record.key, "value": record.value, "headers": [],
        });
        let Ok(value) = serde_json::from_str(record.value.as_deref().unwrap_or("null")) else {
            dead.push(row);
            continue;
        };
        row["value"] = value;
        if extension == ".parquet" {
            row["timestampType"] = json!(0);
        }
        data.push(without_nulls(row));
    }
    let is_data = |name: &str| name.ends_with(extension) && !name.contains("/_");
    assert_eq!(read_rows(directory, is_data), sorted(data));
    let mut letters = read_rows(directory, |name| name.contains("/_dead/"));
    for letter in &mut letters {
        let reason = letter.as_object_mut().unwrap().remove("error").unwrap();
        assert!(reason.as_str().unwrap().contains("JSON"), "{reason}");
    }
    assert_eq!(letters, sorted(dead));
}

/// The files that `**/*EXTENSION` matches although they are not data.
fn state_in_glob(directory: &Path, extension: &str) -> Vec<String> {
    let names = snapshot(directory).into_keys();
    let is_state = |name: &String| name.contains("/_") && name.contains(extension);
    names.filter(is_state).collect()
}

fn read_migrate_and_continue(version: u32, format: &str, extension: &str) {
    let copy = copy_fixture(version, format);
    let (to, fixture) = (copy.path(), snapshot(copy.path()));
    let load = format!("--format {format} --keys text --values json --on-invalid dead-letter");
    let load: Vec<&str> = load.split(' ').collect();
    let dry_run = [&load[..], &["--dry-run"]].concat();
    assert_contents(to, extension, &records(2));
    assert_eq!(state_in_glob(to, extension).is_empty(), version == 2);

    let broker = broker::serve(&records(3));
    let verified = "orders-0: 1 in _dead, the first at offset 2\n\
        orders: 7 records of the log compared with 5 files: \
        6 loaded once, 1 not loaded but in _dead\n";
    assert_eq!(run(&broker, to, &["verify"], 0), verified);
    let plan = run(&broker, to, &dry_run, 0);
    let words = plan.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(words.contains("orders-0 4 5 1 orders-1 3 5 2"), "{plan}");
    assert_eq!(snapshot(to), fixture, "verify and --dry-run write nothing");

    // A load migrates even if it has no new record.
    let output = run(&broker::serve(&records(2)), to, &load, 0);
    assert!(output.starts_with("orders: 0 records"), "{output}");
    assert_eq!(output.lines().count(), 1, "no warnings: {output}");
    assert_eq!(state_in_glob(to, extension), [""; 0]);
    assert_contents(to, extension, &records(2));
    let migrated = snapshot(to);
    assert!(migrated["orders/_ottla/load"].starts_with(b"ottla-load 2\n"));
    for (name, contents) in fixture.iter().filter(|it| it.0 != "orders/_ottla/load") {
        let is_kept = migrated.values().any(|file| file == contents);
        assert!(is_kept, "the contents of {name} are lost");
    }
    let is_unchanged = fixture.iter().all(|it| migrated.get(it.0) == Some(it.1));
    assert_eq!(is_unchanged, version == 2);
    assert_eq!(run(&broker, to, &["verify"], 0), verified);
    assert_eq!(run(&broker, to, &dry_run, 0), plan);
    assert_eq!(snapshot(to), migrated, "verify and --dry-run write nothing");

    run(&broker, to, &load, 0);
    assert_contents(to, extension, &records(3));
    assert_eq!(state_in_glob(to, extension), [""; 0]);
    let output = run(&broker, to, &["verify"], 0);
    let verdict = "8 loaded once, 2 not loaded but in _dead\n";
    assert!(output.ends_with(verdict), "{output}");
}

#[test]
fn a_parquet_directory_is_read_migrated_and_continued() {
    read_migrate_and_continue(1, "parquet", ".parquet");
}

#[test]
fn a_json_lines_directory_is_read_migrated_and_continued() {
    read_migrate_and_continue(1, "json-lines", ".jsonl");
}

#[test]
fn directories_of_version_2_are_read_and_continued_without_a_migration() {
    read_migrate_and_continue(2, "parquet", ".parquet");
    read_migrate_and_continue(2, "json-lines", ".jsonl");
}

#[test]
fn verify_counts_a_dead_letter_once_that_an_interrupted_migration_left_under_both_names() {
    let copy = copy_fixture(1, "json-lines");
    let old = copy
        .path()
        .join("orders/_dead/00000-00000000000000000002.jsonl");
    fs::copy(&old, old.with_extension("dead")).unwrap();
    let output = run(&broker::serve(&records(2)), copy.path(), &["verify"], 0);
    let verdict = "5 files: 6 loaded once, 1 not loaded but in _dead\n";
    assert!(output.ends_with(verdict), "{output}");
}
