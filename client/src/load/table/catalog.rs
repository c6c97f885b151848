//! Commits to a table in a catalog, with the requests of Iceberg's REST protocol.
//!
//! One request adds the snapshot and sets the offsets property, on condition that the main branch
//! has not moved since the offsets were read. The loader never repeats a request. After each one it
//! loads the table again and derives the next step from that, so a conflict, a lost response and a
//! crash need no separate recovery.

mod owner;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    fmt,
};

use bytes::Bytes;
use ottla_io::Io;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use self::owner::LOAD_ID;
use super::{
    FILES_PER_COMMIT, Manifests, Metadata, OFFSETS, PendingAppend, Snapshot, Table, TableError,
    offsets, properties, version_name,
};
use crate::load::{Store, StoreError};

/// The most consecutive requests that add nothing, before the caller has to back off. A new table
/// needs three.
const ATTEMPTS_MAX: u32 = 12;

/// One table in an Iceberg catalog, which displays as the table's name. The JSON values are those
/// of Iceberg's REST protocol. An implementation must limit the duration of its requests.
pub trait TableCatalog: fmt::Display + Send + Sync {
    /// Returns the table's current metadata, or `None` if the table does not exist.
    fn load(&self) -> impl Future<Output = Result<Option<Value>, StoreError>> + Send;

    /// Creates the table and its namespace, unless they exist. `request` is a `CreateTableRequest`
    /// without the name.
    fn create(&self, request: Value) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// Like [`TableCatalog::create`], from the URL of an existing metadata file.
    fn register(&self, metadata: &str) -> impl Future<Output = Result<(), StoreError>> + Send;

    /// Sends a `CommitTableRequest`, which the catalog applies atomically. Returns false if a
    /// requirement failed. After an error, the commit may have been applied or may still be.
    fn commit(&self, request: Value) -> impl Future<Output = Result<bool, StoreError>> + Send;

    /// Reads a manifest list that another writer stored outside the loader's store. Returns `None`
    /// if it does not exist.
    fn read(&self, url: &str) -> impl Future<Output = Result<Option<Bytes>, StoreError>> + Send;
}

/// The catalog type of a table without a catalog.
impl TableCatalog for Infallible {
    async fn load(&self) -> Result<Option<Value>, StoreError> {
        match *self {}
    }

    async fn create(&self, _: Value) -> Result<(), StoreError> {
        match *self {}
    }

    async fn register(&self, _: &str) -> Result<(), StoreError> {
        match *self {}
    }

    async fn commit(&self, _: Value) -> Result<bool, StoreError> {
        match *self {}
    }

    async fn read(&self, _: &str) -> Result<Option<Bytes>, StoreError> {
        match *self {}
    }
}

/// The state of one call of [`Table::add_to_catalog`].
struct Update<D> {
    /// The pending files, with the table offsets that they follow. They stay valid across other
    /// writers' commits, so a retry is fast enough to succeed on a busy table.
    pending: Option<(BTreeMap<i32, i64>, PendingAppend<D>)>,
    /// The append that was sent last, until the table has been loaded again.
    sent: Option<SentAppend>,
}

struct SentAppend {
    /// `None` if only the offsets advance.
    snapshot: Option<Snapshot>,
    manifests: Vec<String>,
    records: u64,
    /// Whether it has all pending files.
    is_last: bool,
    is_acknowledged: bool,
}

impl<I: Io, S: Store, M: Manifests, C: TableCatalog> Table<I, S, M, C> {
    /// Checks that the catalog accepts requests, and that its table, if there is one, can take this
    /// load's files. Without a catalog, checks that no earlier load used one. Writes nothing.
    ///
    /// # Errors
    /// If a request fails, the table has another format version or another load's records, or the
    /// files belong to another table.
    pub async fn check_catalog(&self) -> Result<(), TableError> {
        let Some(catalog) = &self.catalog else {
            return self.check_unclaimed().await;
        };
        // In this order, because another loader may create the table and claim the files meanwhile.
        let is_claimed = self.stored_load_id().await?.is_some();
        match self.load(catalog).await? {
            Some(table) => self.check_owner(catalog, &table).await,
            None if is_claimed => Err(self.second_table(catalog)),
            None => Ok(()),
        }
    }

    pub(super) async fn add_to_catalog(
        &self,
        catalog: &C,
        partitions: &BTreeSet<i32>,
    ) -> Result<u64, TableError> {
        let mut update = Update {
            pending: None,
            sent: None,
        };
        let (mut added, mut attempts) = (0, 0);
        let mut table = self.load(catalog).await?;
        while attempts < ATTEMPTS_MAX {
            attempts += 1;
            let step = self.step(catalog, table.as_ref(), partitions, &mut update);
            let failure = match step.await {
                Ok(false) => return Ok(added),
                Ok(true) => None,
                Err(error) => Some(error),
            };
            let before = table.as_ref().map(requirements);
            let sequence = table.as_ref().map(|table| table.last_sequence_number);
            table = match self.load(catalog).await {
                Ok(table) => table,
                // Without the current table, the step's error is not known to be permanent.
                Err(error) => return Err(failure.filter(|it| !it.is_final()).unwrap_or(error)),
            };
            if let Some(sent) = update.sent.take()
                && self.is_committed(&sent, table.as_ref()).await
            {
                (added, attempts) = (added + sent.records, 0);
                if sent.is_last {
                    return Ok(added);
                }
            } else if let Some(error) = failure
                // A concurrent commit can cause any error: expiry removes files, and some catalogs
                // reject a stale sequence number as a bad request.
                && before == table.as_ref().map(requirements)
                && sequence == table.as_ref().map(|table| table.last_sequence_number)
            {
                return Err(error);
            }
        }
        let why = format!("{ATTEMPTS_MAX} attempts in a row conflicted with other writers");
        Err(StoreError::transient(format!("commit to {catalog}"), why).into())
    }

    async fn load(&self, catalog: &C) -> Result<Option<Metadata<M::Column>>, TableError> {
        let table = catalog.load().await?.map(Metadata::from_json);
        table.transpose().map_err(|why| TableError::State {
            name: catalog.to_string(),
            why,
        })
    }

    /// Sends the next request that the table needs. Returns false if the table is up to date.
    async fn step(
        &self,
        catalog: &C,
        table: Option<&Metadata<M::Column>>,
        partitions: &BTreeSet<i32>,
        update: &mut Update<M::Details>,
    ) -> Result<bool, TableError> {
        if let Some(table) = table {
            self.check_owner(catalog, table).await?;
            if !table.properties.contains_key(LOAD_ID) && !offsets(Some(table))?.is_empty() {
                // It was registered, so it has files before its first append.
                self.claim(catalog, table).await?;
            }
        } else if self.stored_load_id().await?.is_some() {
            return Err(self.second_table(catalog));
        } else if let Some(state) = self.newest().await? {
            // A table without a catalog may have replaced data files, so it must be continued.
            let metadata = self.metadata_path(&version_name(state.version));
            catalog.register(&self.url(&metadata)).await?;
            return Ok(true);
        }
        let known = offsets(table)?;
        if update.pending.as_ref().is_none_or(|it| it.0 != known) {
            update.pending = None;
            let pending = self.pending_after(&known, partitions).await?;
            update.pending = pending.map(|pending| (known, pending));
        }
        match (table, &update.pending) {
            (Some(table), Some((_, pending))) => {
                self.update(catalog, table, pending, &mut update.sent)
                    .await?;
            }
            (None, Some((_, pending))) if !pending.files.is_empty() => {
                // The catalog assigns its own field IDs, so the first append sets the mappings.
                let fields = self.evolve(None, pending)?.fields;
                let request = json!({
                    "location": self.location(),
                    "schema": {"type": "struct", "schema-id": 0, "fields": fields},
                    "properties": {"format-version": "2"},
                });
                catalog.create(request).await?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Appends the pending files, or first adds the columns and the partition spec that they need.
    /// The catalog assigns the IDs of schemas and specs, and the manifest has to contain them.
    async fn update(
        &self,
        catalog: &C,
        table: &Metadata<M::Column>,
        pending: &PendingAppend<M::Details>,
        sent: &mut Option<SentAppend>,
    ) -> Result<(), TableError> {
        let request = |updates| json!({"requirements": requirements(table), "updates": updates});
        let mut schema = self.evolve(Some(table), pending)?;
        let spec_id = table.unpartitioned_spec();
        schema.spec_id = spec_id.unwrap_or_else(|| table.next_spec_id());
        let mut updates = Vec::new();
        if !table.is_default_spec(schema.spec_id) {
            // Also with each append, because snapshot expiry may remove a spec that is unused.
            let spec = json!({"spec-id": schema.spec_id, "fields": []});
            updates.push(json!({"action": "add-spec", "spec": spec}));
        }
        let has_new_columns = schema.fields != table.fields();
        if has_new_columns {
            updates.push(json!({
                "action": "add-schema",
                "schema": table.next_schema(schema.fields.clone()),
                "last-column-id": schema.last_column_id,
            }));
            updates.push(json!({"action": "set-current-schema", "schema-id": -1}));
        }
        let mut properties = properties(&schema, pending)?;
        if has_new_columns || spec_id.is_none() {
            properties.remove(OFFSETS);
            updates.push(json!({"action": "set-properties", "updates": properties}));
            catalog.commit(request(updates)).await?;
            return Ok(());
        }
        properties.insert(LOAD_ID.to_owned(), self.claim(catalog, table).await?);
        updates.push(json!({"action": "set-properties", "updates": properties}));
        let mut append = SentAppend {
            snapshot: None,
            manifests: Vec::new(),
            records: pending.records(),
            is_last: pending.files.len() < FILES_PER_COMMIT,
            is_acknowledged: false,
        };
        if !pending.files.is_empty() {
            let snapshot = self.append(table, &schema, pending, &mut append.manifests);
            let mut snapshot = snapshot.await?;
            snapshot.timestamp_ms = self.io.now().wall.0.max(snapshot.timestamp_ms);
            append.snapshot = Some(snapshot.clone());
            updates.push(json!({"action": "add-snapshot", "snapshot": snapshot}));
            updates.push(table.move_main(snapshot.snapshot_id));
        }
        let append = sent.insert(append);
        append.is_acknowledged = catalog.commit(request(updates)).await?;
        Ok(())
    }

    /// Whether an append is known to be committed. Removes its manifests if it never can be.
    async fn is_committed(&self, sent: &SentAppend, table: Option<&Metadata<M::Column>>) -> bool {
        let unknown = sent.snapshot.as_ref().filter(|_| !sent.is_acknowledged);
        let Some((snapshot, table)) = unknown.zip(table) else {
            return sent.is_acknowledged;
        };
        if table.has_displaced(snapshot) {
            self.remove_manifests(&sent.manifests).await;
        }
        table.snapshot_by_id(snapshot.snapshot_id).is_some()
    }
}

/// The conditions of a commit that is derived from this metadata. The protocol has no condition on
/// properties, but every commit that adds files to the offsets also moves the main branch.
fn requirements<C: DeserializeOwned + PartialEq>(table: &Metadata<C>) -> Value {
    let main = table.snapshot().map(|snapshot| snapshot.snapshot_id);
    json!([
        {"type": "assert-table-uuid", "uuid": table.table_uuid},
        {"type": "assert-ref-snapshot-id", "ref": "main", "snapshot-id": main},
        {"type": "assert-current-schema-id", "current-schema-id": table.current_schema_id},
        {"type": "assert-last-assigned-field-id", "last-assigned-field-id": table.last_column_id},
    ])
}
