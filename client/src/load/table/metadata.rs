//! Iceberg table metadata of format version 2. Unknown fields are preserved.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Map, Value, json};

type More = Map<String, Value>;

/// `C` is the type of a schema field.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Metadata<C> {
    pub(super) format_version: u8,
    pub(super) table_uuid: String,
    pub(super) location: String,
    pub(super) last_sequence_number: i64,
    pub(super) last_updated_ms: i64,
    pub(super) last_column_id: i32,
    pub(super) schemas: Vec<Schema<C>>,
    pub(super) current_schema_id: i32,
    #[serde(default)]
    pub(super) properties: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) current_snapshot_id: Option<i64>,
    #[serde(default)]
    pub(super) snapshots: Vec<Snapshot>,
    #[serde(default)]
    pub(super) snapshot_log: Vec<Value>,
    #[serde(default)]
    pub(super) metadata_log: Vec<Value>,
    #[serde(default)]
    pub(super) refs: BTreeMap<String, Reference>,
    #[serde(flatten)]
    more: More,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Schema<C> {
    pub(super) schema_id: i32,
    #[serde(rename = "type")]
    kind: String,
    pub(super) fields: Vec<C>,
    #[serde(flatten)]
    more: More,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Snapshot {
    pub(super) snapshot_id: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) parent_snapshot_id: Option<i64>,
    /// 0 for a snapshot from before an upgrade from format version 1.
    #[serde(default)]
    pub(super) sequence_number: i64,
    pub(super) timestamp_ms: i64,
    /// Empty for a version 1 snapshot that lists its manifests itself.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) manifest_list: String,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) summary: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) schema_id: Option<i32>,
    #[serde(flatten)]
    pub(super) more: More,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Reference {
    snapshot_id: i64,
    #[serde(rename = "type")]
    kind: String,
    #[serde(flatten)]
    more: More,
}

/// The length of the metadata log: the default of `write.metadata.previous-versions-max`.
pub(super) const LOG_MAX: usize = 100;

impl<C: DeserializeOwned + PartialEq> Metadata<C> {
    /// A table without columns.
    pub(super) fn new(location: String, random: [u64; 2]) -> Self {
        // A version 4 UUID.
        let [high, low] = random.map(|half| format!("{half:016x}"));
        let (a, b, c) = (&high[..8], &high[8..12], &high[13..]);
        let uuid = format!("{a}-{b}-4{c}-8{}-{}", &low[1..4], &low[4..]);
        let more = json!({
            "partition-specs": [{"spec-id": 0, "fields": []}],
            "default-spec-id": 0,
            "last-partition-id": 999,
            "sort-orders": [{"order-id": 0, "fields": []}],
            "default-sort-order-id": 0,
        });
        Self {
            format_version: 2,
            table_uuid: uuid,
            location,
            last_sequence_number: 0,
            last_updated_ms: 0,
            last_column_id: 0,
            schemas: Vec::new(),
            current_schema_id: -1,
            properties: BTreeMap::new(),
            current_snapshot_id: None,
            snapshots: Vec::new(),
            snapshot_log: Vec::new(),
            metadata_log: Vec::new(),
            refs: BTreeMap::new(),
            more: more.as_object().cloned().unwrap_or_default(),
        }
    }

    /// Parses a metadata file.
    ///
    /// # Errors
    /// If it is malformed or has another format version.
    pub(super) fn parse(text: &[u8]) -> Result<Self, String> {
        Self::from_json(serde_json::from_slice(text).map_err(|error| error.to_string())?)
    }

    /// Like [`Self::parse`].
    pub(super) fn from_json(mut found: Value) -> Result<Self, String> {
        // Some catalogs return null for an empty collection.
        let remove_nulls = |object: &mut Value| {
            if let Some(fields) = object.as_object_mut() {
                fields.retain(|_, value| !value.is_null());
            }
        };
        remove_nulls(&mut found);
        let snapshots = found.get_mut("snapshots").and_then(Value::as_array_mut);
        snapshots.into_iter().flatten().for_each(remove_nulls);
        match found.get("format-version").and_then(Value::as_u64) {
            Some(2) => serde_json::from_value(found).map_err(|error| error.to_string()),
            Some(version) => Err(format!("the table has format version {version}, not 2")),
            None => Err("the metadata has no format version".into()),
        }
    }

    pub(super) fn schema(&self) -> Option<&Schema<C>> {
        let mut schemas = self.schemas.iter();
        schemas.find(|schema| schema.schema_id == self.current_schema_id)
    }

    pub(super) fn fields(&self) -> &[C] {
        self.schema().map_or(&[], |schema| &schema.fields)
    }

    /// The schema that follows the current one, with these fields.
    pub(super) fn next_schema(&self, fields: Vec<C>) -> Schema<C> {
        let ids = self.schemas.iter().map(|schema| schema.schema_id);
        Schema {
            schema_id: ids.max().map_or(0, |id| id + 1),
            kind: "struct".into(),
            fields,
            // This keeps the identifier fields.
            more: self.schema().map(|it| it.more.clone()).unwrap_or_default(),
        }
    }

    /// The ID of each partition spec, and whether the spec is unpartitioned.
    fn specs(&self) -> impl Iterator<Item = (i32, bool)> {
        let specs = self.more.get("partition-specs").and_then(Value::as_array);
        specs.into_iter().flatten().filter_map(|spec| {
            let id = i32::try_from(spec["spec-id"].as_i64()?).ok()?;
            Some((id, spec["fields"].as_array()?.is_empty()))
        })
    }

    /// The ID of the partition spec without fields, which the loader's files have.
    pub(super) fn unpartitioned_spec(&self) -> Option<i32> {
        self.specs().find(|spec| spec.1).map(|spec| spec.0)
    }

    pub(super) fn next_spec_id(&self) -> i32 {
        self.specs().map(|spec| spec.0 + 1).max().unwrap_or(0)
    }

    pub(super) fn is_default_spec(&self, id: i32) -> bool {
        self.more.get("default-spec-id") == Some(&id.into())
    }

    /// Adds a schema and makes it current, if the fields have changed.
    pub(super) fn set_fields(&mut self, fields: Vec<C>, last: i32) {
        if self.fields() == fields {
            return;
        }
        let schema = self.next_schema(fields);
        self.current_schema_id = schema.schema_id;
        self.schemas.push(schema);
        self.last_column_id = self.last_column_id.max(last);
    }

    pub(super) fn snapshot(&self) -> Option<&Snapshot> {
        self.snapshot_by_id(self.current_snapshot_id?)
    }

    pub(super) fn snapshot_by_id(&self, id: i64) -> Option<&Snapshot> {
        self.snapshots.iter().find(|one| one.snapshot_id == id)
    }

    /// Whether the head of the main branch has the parent and the sequence number of `sent`, which
    /// proves that `sent` was not committed and never will be. Its absence proves nothing: it may
    /// have expired, or still be in flight. Snapshots without a parent may share a number.
    pub(super) fn has_displaced(&self, sent: &Snapshot) -> bool {
        let place = |it: &Snapshot| (it.parent_snapshot_id, it.sequence_number);
        sent.parent_snapshot_id.is_some()
            && self.snapshot_by_id(sent.snapshot_id).is_none()
            && self.snapshot().map(place) == Some(place(sent))
    }

    /// Appends the previous metadata file to the log. Returns the URLs that drop out of the log.
    pub(super) fn log_previous(&mut self, url: &str) -> Vec<String> {
        self.metadata_log
            .push(json!({"metadata-file": url, "timestamp-ms": self.last_updated_ms}));
        let surplus = self.metadata_log.len().saturating_sub(LOG_MAX);
        let expired = self.metadata_log.drain(..surplus);
        let url_of = |state: Value| state["metadata-file"].as_str().map(str::to_owned);
        expired.filter_map(url_of).collect()
    }

    /// The catalog update that moves the main branch and keeps its retention settings.
    pub(super) fn move_main(&self, snapshot: i64) -> Value {
        let main = self.refs.get("main");
        let mut update = Value::Object(main.map(|main| main.more.clone()).unwrap_or_default());
        update["action"] = "set-snapshot-ref".into();
        update["ref-name"] = "main".into();
        update["type"] = "branch".into();
        update["snapshot-id"] = snapshot.into();
        update
    }

    /// Adds a snapshot as the head of the main branch.
    pub(super) fn add(&mut self, snapshot: Snapshot) {
        let (id, time) = (snapshot.snapshot_id, snapshot.timestamp_ms);
        self.last_sequence_number = snapshot.sequence_number;
        self.current_snapshot_id = Some(id);
        self.snapshot_log
            .push(json!({"snapshot-id": id, "timestamp-ms": time}));
        let main = self.refs.entry("main".into()).or_insert(Reference {
            snapshot_id: id,
            kind: "branch".into(),
            more: More::new(),
        });
        main.snapshot_id = id;
        self.snapshots.push(snapshot);
    }
}
