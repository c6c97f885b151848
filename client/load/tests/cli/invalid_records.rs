//! What the loader stores and prints when records are invalid.

use std::fs;

use crate::{
    broker::{self, Record},
    run, snapshot,
};

const JSON: [&str; 2] = ["--values", "json"];
const DEAD_LETTERS: [&str; 4] = ["--values", "json", "--on-invalid", "dead-letter"];

/// Serves the values in partition 0.
fn serve(values: &[&str]) -> String {
    let record = |(value, offset): (&&str, i64)| Record {
        offset,
        value: Some((*value).to_owned()),
        ..Record::default()
    };
    broker::serve(&Vec::from_iter(values.iter().zip(0..).map(record)))
}

#[test]
fn the_records_before_an_invalid_one_are_loaded() {
    let broker = serve(&[r#"{"a":1}"#, r#"{"a":2}"#, "{", r#"{"a":3}"#]);
    let to = tempfile::tempdir().unwrap();
    for loaded in ["orders: 2 records in 1 file", "orders: 0 records"] {
        let output = run(&broker, to.path(), &JSON, 1);
        assert!(output.starts_with(loaded), "{output}");
        let error = output.lines().last().unwrap();
        assert!(error.contains("offset 2 of orders-0"), "{output}");
        assert!(error.contains("--on-invalid dead-letter"), "{output}");
    }
    assert_eq!(
        run(&broker, to.path(), &["verify"], 0),
        "orders: 2 records of the log compared with 1 files: each is stored exactly once\n"
    );
}

#[test]
fn dead_letters_do_not_count_as_loaded() {
    let broker = serve(&["x", "y", "z"]);
    let to = tempfile::tempdir().unwrap();
    let output = run(&broker, to.path(), &DEAD_LETTERS, 0);
    assert!(
        output.starts_with("orders: 0 records in 0 files"),
        "{output}"
    );
    assert!(output.contains("3 invalid records written"), "{output}");
    let files = snapshot(to.path());
    assert!(!files.keys().any(|name| name.contains(".parquet")));
    assert_eq!(
        run(&broker, to.path(), &["verify"], 0),
        "orders-0: 3 in _dead, the first at offset 0\n\
         orders: 3 records of the log compared with 1 files: \
         0 loaded once, 3 not loaded but in _dead\n"
    );
    fs::remove_dir_all(to.path().join("orders/_dead")).unwrap();
    let output = run(&broker, to.path(), &["verify"], 1);
    assert!(output.contains("offsets 0 to 2 are missing"), "{output}");
}

#[test]
fn field_names_paths_and_arguments_are_escaped_and_a_pipe_gets_no_colour() {
    let (raw, escaped) = ("a\x1b[2J\nb\u{9b}", r"a\u{1b}[2J\nb\u{9b}");
    let assert_escaped = |output: String, lines: usize| {
        let has_control = output.contains(|it: char| it.is_control() && it != '\n');
        assert!(!has_control && !output.contains("\nb"), "{output:?}");
        let quoting = output.lines().filter(|line| line.contains(escaped));
        assert_eq!(quoting.count(), lines, "{output:?}");
    };
    let broker = serve(&[&serde_json::json!({ raw: [1] }).to_string()]);
    let directory = tempfile::tempdir().unwrap();
    let to = directory.path().join(raw);
    assert_escaped(run(&broker, &to, &["--dry-run"], 0), 1);
    assert_escaped(run(&broker, &to, &["verify"], 1), 1);
    assert_escaped(run(&broker, &to, &["--format", raw], 2), 1);
    // A list cannot name a folder. Both the log and the final error quote the field.
    let by_field = [&JSON[..], &["--folder-field", raw]].concat();
    assert_escaped(run(&broker, &to, &by_field, 1), 2);
}
