//! JSON whose types change while the loader runs, and between its runs.

use std::{fs, path::Path};

use bytes::Bytes;
use parquet::file::reader::{FileReader as _, SerializedFileReader};

use crate::{
    broker::{self, Record},
    run, snapshot,
};

const JSON: [&str; 4] = ["--values", "json", "--table", "iceberg"];

/// Serves the prices in partition 0.
fn serve(prices: &[&str]) -> String {
    let record = |(price, offset): (&&str, i64)| Record {
        offset,
        value: Some(format!(r#"{{"price":{price}}}"#)),
        ..Record::default()
    };
    broker::serve(&Vec::from_iter(prices.iter().zip(0..).map(record)))
}

/// The values in all Parquet files. No temporary file may be left.
fn values(to: &Path) -> Vec<String> {
    let mut values = Vec::new();
    for (name, contents) in snapshot(to) {
        assert!(!name.contains("/loading/"), "{name}");
        if name.ends_with(".parquet") {
            let file = SerializedFileReader::new(Bytes::from(contents)).unwrap();
            for row in file.get_row_iter(None).unwrap() {
                values.push(row.unwrap().into_columns()[1].1.to_string());
            }
        }
    }
    values
}

#[test]
fn a_fraction_after_the_first_poll_restarts_the_range_with_doubles() {
    // A poll returns at most 10,000 records.
    let mut prices = vec!["10"; 10_001];
    prices.push("0.5");
    let (broker, to) = (serve(&prices), tempfile::tempdir().unwrap());
    let output = run(&broker, to.path(), &JSON, 0);
    assert!(output.contains("10,002 records in 1 file"), "{output}");
    let mut expected = vec!["{price: 10.0}"; 10_001];
    expected.push("{price: 0.5}");
    assert_eq!(values(to.path()), expected);
}

#[test]
fn a_fraction_in_a_later_run_gets_a_second_column_and_a_schema_cannot_change_the_first() {
    let to = tempfile::tempdir().unwrap();
    run(&serve(&["10"]), to.path(), &JSON, 0);
    let broker = serve(&["10", "0.5"]);
    let output = run(&broker, to.path(), &JSON, 0);
    assert!(output.contains("column value.price__double"), "{output}");
    assert!(output.contains("1 records added to the table"), "{output}");
    let expected = ["{price: 10}", "{price: null, price__double: 0.5}"];
    assert_eq!(values(to.path()), expected);

    let schema = to.path().join("schema.json");
    fs::write(&schema, r#"{"properties": {"price": {"type": "number"}}}"#).unwrap();
    let arguments = [
        "--values",
        "json",
        "--value-schema",
        schema.to_str().unwrap(),
    ];
    let output = run(&broker, to.path(), &arguments, 1);
    let conflict = "value.price has type double in the schema, but type long";
    assert!(output.contains(conflict), "{output}");
}
