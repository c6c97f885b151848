//! Converts a manifest list of format version 1, which a table keeps until its first commit after
//! an upgrade. Without a sequence number, older delete files would apply to a new manifest's rows.

use apache_avro::types::Value;
use serde_json::json;

/// The fields that version 2 adds, with their values for a version 1 manifest.
const ADDED: [(i64, &str, &str, Value); 3] = [
    (517, "content", "int", Value::Int(0)),
    (515, "sequence_number", "long", Value::Long(0)),
    (516, "min_sequence_number", "long", Value::Long(0)),
];
/// The fields that version 2 makes required: the snapshot ID, and the counts of files and rows.
const REQUIRED: [i64; 7] = [503, 504, 505, 506, 512, 513, 514];

/// Converts `manifests`, and returns their new schema. `None` if `schema` is not a record's.
pub(super) fn to_version_2(schema: &str, manifests: &mut [Value]) -> Option<String> {
    let mut schema: serde_json::Value = serde_json::from_str(schema).ok()?;
    let fields = schema.get_mut("fields")?.as_array_mut()?;
    let mut rows = Vec::new();
    for manifest in manifests {
        if let Value::Record(row) = manifest {
            rows.push(row);
        }
    }
    for (at, field) in fields.iter_mut().enumerate() {
        let mut types = field["type"].as_array().into_iter().flatten();
        let kind = types.find(|it| **it != "null").cloned();
        let values: Option<Vec<_>> = rows.iter().map(|row| present(&row.get(at)?.1)).collect();
        // An unknown count stays null, because readers skip a manifest whose counts are 0.
        if let Some((kind, values)) = kind.zip(values)
            && REQUIRED.iter().any(|id| field["field-id"] == *id)
        {
            *field = json!({"name": field["name"], "type": kind, "field-id": field["field-id"]});
            for (row, value) in rows.iter_mut().zip(values) {
                row[at].1 = value;
            }
        }
    }
    for (id, name, kind, zero) in ADDED {
        if fields.iter().all(|field| field["field-id"] != id) {
            fields.push(json!({"name": name, "type": kind, "field-id": id}));
            for row in &mut rows {
                row.push((name.to_owned(), zero.clone()));
            }
        }
    }
    Some(schema.to_string())
}

/// The value of a nullable field, unless it is null.
fn present(value: &Value) -> Option<Value> {
    match value {
        Value::Union(_, value) if **value != Value::Null => Some((**value).clone()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use apache_avro::Schema;

    use super::*;

    #[test]
    fn version_1_entry_gets_sequence_number_0_and_keeps_an_unknown_count() {
        let schema = r#"{"type": "record", "name": "manifest_file", "fields": [
            {"name": "added", "type": ["null", "int"], "default": null, "field-id": 504},
            {"name": "existing", "type": ["null", "int"], "default": null, "field-id": 505}]}"#;
        let unknown = ("existing".to_owned(), Value::Union(0, Value::Null.into()));
        let added = ("added".to_owned(), Value::Union(1, Value::Int(3).into()));
        let mut manifests = [Value::Record(vec![added, unknown.clone()])];
        let schema = to_version_2(schema, &mut manifests).unwrap();
        assert_eq!(to_version_2(&schema, &mut manifests), Some(schema.clone()));
        manifests[0]
            .validate(&Schema::parse_str(&schema).unwrap())
            .unwrap();
        let expected = vec![
            ("added".to_owned(), Value::Int(3)),
            unknown,
            ("content".to_owned(), Value::Int(0)),
            ("sequence_number".to_owned(), Value::Long(0)),
            ("min_sequence_number".to_owned(), Value::Long(0)),
        ];
        assert_eq!(manifests, [Value::Record(expected)]);
    }
}
