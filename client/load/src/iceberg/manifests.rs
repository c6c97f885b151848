//! Iceberg's Avro manifests, which list data files, and manifest lists.
//!
//! Readers resolve fields by ID. So a list from another writer is copied with its own schema, and
//! the new entry is mapped to that schema by field ID.

use apache_avro::{
    Error, Reader, Schema, schema::RecordSchema, types::Value, writer::datum::GenericDatumWriter,
};
use ottla_client::load::{Loaded, Manifest, Manifests, Store, StoreError, TableFile, TableSchema};
use serde_json::json;

use super::{
    columns::{self, Field},
    evolution,
    files::Footer,
    mapping, upgrade,
};

const MANIFEST: &str = include_str!("manifest.avsc");
const LIST: &str = include_str!("manifest-list.avsc");
/// The magic bytes of an Avro container, and the sync marker after each block. The marker may be
/// any value that is unlikely to occur in a block.
const MAGIC: &[u8] = b"Obj\x01";
const MARKER: &[u8; 16] = b"ottla-load table";
/// The status of a manifest entry for a new file.
const ADDED: i32 = 1;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Iceberg's standard manifests, over Parquet files.
pub(crate) struct AvroManifests;

impl Manifests for AvroManifests {
    type Column = Field;
    type Details = Footer;

    async fn look<S: Store>(
        &self,
        store: &S,
        name: &str,
        file: &Loaded,
    ) -> Result<Option<Footer>, StoreError> {
        Footer::read(store, name, file).await
    }

    fn widen(&self, known: &[Field], file: &Footer, last: &mut i32) -> Result<Vec<Field>, String> {
        let mut schema = schema_of_names(0, known);
        schema.last_column_id = *last;
        evolution::evolve(&mut schema, file.columns())?;
        *last = schema.last_column_id;
        Ok(schema.fields)
    }

    fn names(&self, columns: &[Field]) -> serde_json::Value {
        columns::names(columns)
    }

    fn manifest(
        &self,
        snapshot: i64,
        (id, fields): (i32, &[Field]),
        files: &[TableFile<Footer>],
    ) -> Result<Vec<u8>, Failure> {
        self.manifest_with(snapshot, &schema_of_names(id, fields), files)
    }

    fn list(
        &self,
        before: Option<&[u8]>,
        parent: Option<i64>,
        new: &Manifest,
    ) -> Result<Vec<u8>, Failure> {
        self.list_with(&TableSchema::default(), before, parent, new)
    }

    fn evolve<'a>(
        &self,
        schema: &mut TableSchema<Field>,
        files: &'a [TableFile<Footer>],
    ) -> Result<(), (&'a TableFile<Footer>, String)> {
        let same_columns = files.chunk_by(|a, b| a.details.columns() == b.details.columns());
        for file in same_columns.filter_map(<[_]>::first) {
            evolution::evolve(schema, file.details.columns()).map_err(|column| (file, column))?;
        }
        Ok(())
    }

    fn manifest_with(
        &self,
        snapshot: i64,
        schema: &TableSchema<Field>,
        files: &[TableFile<Footer>],
    ) -> Result<Vec<u8>, Failure> {
        Ok(manifest(snapshot, schema, files)?)
    }

    fn list_with(
        &self,
        schema: &TableSchema<Field>,
        before: Option<&[u8]>,
        parent: Option<i64>,
        new: &Manifest,
    ) -> Result<Vec<u8>, Failure> {
        Ok(list(before, parent, new, schema.spec_id)?)
    }
}

/// The schema of a table whose fields have the names of the files' columns.
fn schema_of_names(id: i32, fields: &[Field]) -> TableSchema<Field> {
    let mut schema = TableSchema::default();
    (schema.id, schema.fields) = (id, fields.to_vec());
    schema.file_columns = columns::names(fields);
    schema
}

fn record(fields: Vec<(&str, Value)>) -> Value {
    let field = |(name, value): (&str, _)| (name.to_owned(), value);
    Value::Record(fields.into_iter().map(field).collect())
}

/// Encodes a manifest of added files.
fn manifest(
    snapshot: i64,
    schema: &TableSchema<Field>,
    files: &[TableFile<Footer>],
) -> Result<Vec<u8>, Error> {
    let mut columns = mapping::parse(&schema.file_columns);
    columns.retain(|column| schema.fields.iter().any(|it| Some(it.id) == column.id));
    let some = |value| Value::Union(1, Box::new(value));
    let none = || Value::Union(0, Box::new(Value::Null));
    let bounds = |bounds: Vec<(i32, Vec<u8>)>| {
        let one = |(id, value)| {
            record(vec![
                ("key", Value::Int(id)),
                ("value", Value::Bytes(value)),
            ])
        };
        some(Value::Array(bounds.into_iter().map(one).collect()))
    };
    let entry = |file: &TableFile<Footer>| {
        let TableFile {
            url,
            loaded,
            details,
        } = file;
        let [lower, upper] = details.bounds(&columns);
        let splits = details.split_offsets().map(Value::Long).collect();
        record(vec![
            ("status", Value::Int(ADDED)),
            ("snapshot_id", some(Value::Long(snapshot))),
            // Inherited from the manifest list.
            ("sequence_number", none()),
            ("file_sequence_number", none()),
            (
                "data_file",
                record(vec![
                    ("content", Value::Int(0)),
                    ("file_path", Value::String(url.clone())),
                    ("file_format", Value::String("PARQUET".into())),
                    ("partition", record(Vec::new())),
                    ("record_count", Value::Long(loaded.records.cast_signed())),
                    (
                        "file_size_in_bytes",
                        Value::Long(loaded.bytes.cast_signed()),
                    ),
                    ("lower_bounds", bounds(lower)),
                    ("upper_bounds", bounds(upper)),
                    ("split_offsets", some(Value::Array(splits))),
                ]),
            ),
        ])
    };
    let fields = json!({"type": "struct", "schema-id": schema.id, "fields": schema.fields});
    let metadata = [
        ("schema", fields.to_string()),
        ("schema-id", schema.id.to_string()),
        ("partition-spec", "[]".to_owned()),
        ("partition-spec-id", schema.spec_id.to_string()),
        ("format-version", "2".to_owned()),
        ("content", "data".to_owned()),
    ];
    container(MANIFEST, &metadata, files.iter().map(entry))
}

/// Encodes the manifest list `before`, if any, plus a new manifest.
fn list(
    before: Option<&[u8]>,
    parent: Option<i64>,
    new: &Manifest,
    spec_id: i32,
) -> Result<Vec<u8>, Error> {
    let (schema, mut manifests) = match before {
        Some(before) => {
            let mut manifests = Reader::new(before)?.collect::<Result<Vec<_>, _>>()?;
            let schema = schema_of(before).unwrap_or_else(|| LIST.into());
            let upgraded = upgrade::to_version_2(&schema, &mut manifests);
            (upgraded.unwrap_or(schema), manifests)
        }
        None => (LIST.into(), Vec::new()),
    };
    if let Schema::Record(fields) = Schema::parse_str(&schema)? {
        manifests.push(listed(new, spec_id, &fields));
    }
    let metadata = [
        ("snapshot-id", new.snapshot.to_string()),
        (
            "parent-snapshot-id",
            parent.map_or("null".into(), |id| id.to_string()),
        ),
        ("sequence-number", new.sequence.to_string()),
        ("format-version", "2".to_owned()),
    ];
    container(&schema, &metadata, manifests)
}

/// A manifest's entry in a list with this schema.
fn listed(new: &Manifest, spec_id: i32, schema: &RecordSchema) -> Value {
    let count = |count: usize| Value::Int(i32::try_from(count).unwrap_or(i32::MAX));
    let value = |number: Option<i64>| {
        Some(match number? {
            500 => Value::String(new.url.clone()),
            501 => Value::Long(new.bytes as i64),
            502 => Value::Int(spec_id),
            503 => Value::Long(new.snapshot),
            504 => count(new.files),
            505 | 506 | 517 => count(0),
            512 => Value::Long(new.records.cast_signed()),
            513 | 514 => Value::Long(0),
            515 | 516 => Value::Long(new.sequence),
            _ => return None,
        })
    };
    let field = |field: &apache_avro::schema::RecordField| {
        let number = field.custom_attributes.get("field-id");
        let value = value(number.and_then(serde_json::Value::as_i64));
        (field.name.clone(), fit(&field.schema, value))
    };
    Value::Record(schema.fields.iter().map(field).collect())
}

/// Wraps a value in the matching union branch if the field is nullable.
fn fit(schema: &Schema, value: Option<Value>) -> Value {
    let Schema::Union(union) = schema else {
        return value.unwrap_or(Value::Null);
    };
    let is_wanted = |one: &Schema| matches!(one, Schema::Null) == value.is_none();
    let index = union.variants().iter().position(is_wanted).unwrap_or(0);
    Value::Union(index as u32, Box::new(value.unwrap_or(Value::Null)))
}

/// Encodes an Avro container. The schema is embedded verbatim to keep Iceberg's attributes.
fn container(
    schema: &str,
    metadata: &[(&str, String)],
    rows: impl IntoIterator<Item = Value>,
) -> Result<Vec<u8>, Error> {
    let parsed = Schema::parse_str(schema)?;
    let writer = GenericDatumWriter::builder(&parsed).build()?;
    let (mut block, mut count) = (Vec::new(), 0);
    for row in rows {
        writer.write_value(&mut block, row)?;
        count += 1;
    }
    let mut file = MAGIC.to_vec();
    put_long(&mut file, metadata.len() as i64 + 2);
    let own = [("avro.schema", schema), ("avro.codec", "null")];
    let others = metadata.iter().map(|(name, value)| (*name, value.as_str()));
    for (name, value) in own.into_iter().chain(others) {
        for text in [name, value] {
            put_long(&mut file, text.len() as i64);
            file.extend_from_slice(text.as_bytes());
        }
    }
    put_long(&mut file, 0);
    file.extend_from_slice(MARKER);
    put_long(&mut file, count);
    put_long(&mut file, block.len() as i64);
    file.append(&mut block);
    file.extend_from_slice(MARKER);
    Ok(file)
}

fn put_long(file: &mut Vec<u8>, value: i64) {
    let mut left = ((value << 1) ^ (value >> 63)).cast_unsigned();
    while left >= 0x80 {
        file.push(left as u8 | 0x80);
        left >>= 7;
    }
    file.push(left as u8);
}

/// The verbatim schema of a container file.
fn schema_of(file: &[u8]) -> Option<String> {
    let mut rest = file.strip_prefix(MAGIC)?;
    let mut left = take_long(&mut rest)?;
    while left != 0 {
        if left < 0 {
            // A negative count is followed by the block's size.
            take_long(&mut rest)?;
        }
        for _ in 0..left.unsigned_abs() {
            let name = take_bytes(&mut rest)?;
            let value = take_bytes(&mut rest)?;
            if name == b"avro.schema" {
                return String::from_utf8(value.to_vec()).ok();
            }
        }
        left = take_long(&mut rest)?;
    }
    None
}

fn take_bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(take_long(rest)?).ok()?;
    let (taken, after) = rest.split_at_checked(len)?;
    *rest = after;
    Some(taken)
}

fn take_long(rest: &mut &[u8]) -> Option<i64> {
    let mut value = 0_u64;
    for shift in (0..64).step_by(7) {
        let (byte, after) = rest.split_first()?;
        *rest = after;
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some((value >> 1).cast_signed() ^ -(value & 1).cast_signed());
        }
    }
    None
}
