//! An Apache Iceberg table over the files of a load.
//!
//! Each commit also records, per partition, the end offset of the last decision in the table. So
//! each data file is added exactly once despite concurrent appends and crashes: the next loader
//! appends every decision that the table lacks.
//!
//! Commits go to a [`TableCatalog`] if there is one. Otherwise the table has the layout of a Hadoop
//! table in `TOPIC/_iceberg`: each version is a file `metadata/vN.metadata.json`, and a commit is a
//! put-if-absent of the next version.
//!
//! Data files stay in place for readers without Iceberg. [`Manifests`] provides the format-specific
//! parts.

mod catalog;
mod error;
mod manifests;
mod metadata;
#[cfg(test)]
mod tests;

pub use catalog::TableCatalog;
pub use error::TableError;
pub use manifests::{Manifest, Manifests, PlainManifests, TableFile, TableSchema};

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    time::Duration,
};

use bytes::Bytes;
use ottla_io::Io;
use serde_json::Value;

use self::metadata::{Metadata, Snapshot};
use super::{
    Decision, LoadError, Store, StoreError, plan,
    store::{TimeoutStore, with_timeout},
};

/// The table's directory within the topic's. Hive and Spark skip it when they list data files.
const DIRECTORY: &str = "_iceberg";
/// The table property with the end offset of each partition's last decision in the table.
const OFFSETS: &str = "ottla.offsets";
/// The file with the approximate latest version number.
const HINT: &str = "version-hint.text";
/// The property that maps columns by name, for files without field IDs.
const NAMES: &str = "schema.name-mapping.default";
/// The property with the field ID of each column name in the loader's files. Other writers change
/// [`NAMES`] when they rename or add columns, but not this.
const COLUMNS: &str = "ottla.columns";
/// The back-off after a store failure.
const RETRY: Duration = Duration::from_secs(1);
/// The approximate maximum number of files per commit. Their metadata stays in memory until the
/// commit, and is read again if the commit fails.
const FILES_PER_COMMIT: usize = if cfg!(test) { 3 } else { 1_000 };

/// The Iceberg table of one topic. Several loaders may update it concurrently.
pub struct Table<I, S, M, C = Infallible> {
    io: I,
    store: TimeoutStore<I, S>,
    manifests: M,
    topic: String,
    url: String,
    skips_gaps: bool,
    catalog: Option<C>,
}

/// In follow mode, the number of refreshes between two listings of all decisions.
const REFRESHES_PER_LISTING: u32 = 60;

/// The state that follow mode keeps between refreshes.
#[derive(Clone, Default)]
struct FollowState {
    refreshes: u32,
    /// The partitions that have an origin.
    partitions: BTreeSet<i32>,
}

/// A committed version of the table metadata.
struct State<C> {
    version: u64,
    metadata: Metadata<C>,
}

/// The files and offsets for the next commit.
struct PendingAppend<D> {
    offsets: BTreeMap<i32, i64>,
    files: Vec<TableFile<D>>,
}

impl<D> PendingAppend<D> {
    fn records(&self) -> u64 {
        self.files.iter().map(|file| file.loaded.records).sum()
    }

    fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.loaded.bytes).sum()
    }
}

impl<I: Io, S: Store, M: Manifests> Table<I, S, M> {
    /// Creates a handle for a topic's table. `timeout` limits each store operation. `url` is the
    /// store's root as readers address it, such as `hdfs://namenode:8020/topics`.
    pub fn new(io: I, store: S, timeout: Duration, manifests: M, topic: &str, url: &str) -> Self {
        Self {
            store: TimeoutStore {
                io: io.clone(),
                store,
                timeout,
            },
            io,
            manifests,
            topic: topic.to_owned(),
            url: url.to_owned(),
            skips_gaps: false,
            catalog: None,
        }
    }

    /// Commits to `catalog` instead of metadata files in the store, unless it is `None`.
    pub fn with_catalog<C: TableCatalog>(self, catalog: Option<C>) -> Table<I, S, M, C> {
        Table {
            io: self.io,
            store: self.store,
            manifests: self.manifests,
            topic: self.topic,
            url: self.url,
            skips_gaps: self.skips_gaps,
            catalog,
        }
    }
}

impl<I: Io, S: Store, M: Manifests, C: TableCatalog> Table<I, S, M, C> {
    /// Sets whether to skip data files that were removed before they were added to the table.
    #[must_use]
    pub fn skipping_gaps(self, skips_gaps: bool) -> Self {
        Self { skips_gaps, ..self }
    }

    /// The name of the topic whose files the table tracks.
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// Adds all committed and published files to the table. Returns the number of records added.
    ///
    /// # Errors
    /// If the store fails, or the files have incompatible schemas.
    pub async fn catch_up(&self) -> Result<u64, TableError> {
        let partitions = plan::started_partitions(&self.store, &self.topic).await?;
        self.add(&partitions).await
    }

    /// Like [`Table::catch_up`], but only occasionally lists all decisions, which is expensive.
    async fn refresh(&self, follow_state: &mut FollowState) -> Result<u64, TableError> {
        if follow_state.refreshes.is_multiple_of(REFRESHES_PER_LISTING) {
            let started_partitions = plan::started_partitions(&self.store, &self.topic).await?;
            follow_state.partitions.extend(started_partitions);
        }
        follow_state.refreshes = follow_state.refreshes.wrapping_add(1);
        // New partitions have consecutive indexes.
        let mut next = follow_state.partitions.last().map_or(0, |last| last + 1);
        while self.decision(next, Decision::ORIGIN).await?.is_some() {
            follow_state.partitions.insert(next);
            next += 1;
        }
        self.add(&follow_state.partitions).await
    }

    /// Adds the pending files of these partitions.
    async fn add(&self, partitions: &BTreeSet<i32>) -> Result<u64, TableError> {
        if let Some(catalog) = &self.catalog {
            return self.add_to_catalog(catalog, partitions).await;
        }
        let mut added = 0;
        loop {
            let state = self.newest().await?;
            let version = state.as_ref().map(|state| state.version);
            let attempt = async {
                let Some(pending) = self.pending(state.as_ref(), partitions).await? else {
                    return Ok(None);
                };
                self.check_unclaimed().await?;
                Ok(Some((self.commit(state, &pending).await?, pending)))
            };
            match attempt.await {
                Ok(None) => {
                    if let Some(version) = version {
                        // The committer may have crashed before it updated the hint.
                        self.hint(version).await;
                    }
                    return Ok(added);
                }
                Ok(Some((true, pending))) => {
                    added += pending.records();
                    if pending.files.len() < FILES_PER_COMMIT {
                        return Ok(added);
                    }
                }
                // After a lost race, retry on top of the winner's version.
                Ok(Some((false, _))) => {}
                // Another writer may have committed and then expired the files of our version.
                Err(TableError::Removed(_) | TableError::NoList(_))
                    if self.newest().await?.map(|state| state.version) != version => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Like [`Table::catch_up`], but retries transient errors until `timeout` expires.
    ///
    /// # Errors
    /// A permanent error, or the last transient one.
    pub async fn catch_up_with_retries(&self, timeout: Duration) -> Result<u64, TableError> {
        let until = self.io.now().monotonic.after(timeout);
        loop {
            match self.catch_up().await {
                Err(error) if !error.is_final() && self.io.now().monotonic < until => {
                    self.io.sleep(RETRY).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Adds new files to the tables at the interval `every`. Never returns.
    pub async fn follow(io: &I, tables: &[Self], every: Duration) {
        let mut follow_state = vec![FollowState::default(); tables.len()];
        loop {
            io.sleep(every).await;
            for (table, follow_state) in tables.iter().zip(&mut follow_state) {
                if let Err(error) = table.refresh(follow_state).await {
                    // The next refresh or the next load adds them.
                    tracing::warn!(
                        topic = table.topic,
                        %error,
                        "adding new files to the table failed; will retry"
                    );
                }
            }
        }
    }

    fn metadata_path(&self, name: &str) -> String {
        format!("{}/{DIRECTORY}/metadata/{name}", self.topic)
    }

    fn url(&self, name: &str) -> String {
        format!("{}/{name}", self.url)
    }

    /// The location of a table that the loader creates.
    fn location(&self) -> String {
        self.url(&format!("{}/{DIRECTORY}", self.topic))
    }

    /// The store's name for a file that another writer refers to, if it is below the store's root.
    fn name_of<'a>(&self, url: &'a str) -> Option<&'a str> {
        let (scheme, root) = split_url(&self.url);
        let (other_scheme, path) = split_url(url);
        let name = path.strip_prefix(root).filter(|_| scheme == other_scheme)?;
        name.strip_prefix('/').or(root.is_empty().then_some(name))
    }

    async fn newest(&self) -> Result<Option<State<M::Column>>, TableError> {
        let directory = format!("{}/{DIRECTORY}/metadata", self.topic);
        let names = self.store.list(&directory).await?;
        let listed = names.iter().filter_map(|name| version_of(name)).max();
        // The listing may omit the latest version, and old versions may have been removed.
        let mut version = listed.unwrap_or(1);
        let mut newest = None;
        while let Some(text) = self
            .store
            .read(&self.metadata_path(&version_name(version)))
            .await?
        {
            newest = Some((version, text));
            version += 1;
        }
        let Some((version, text)) = newest else {
            if listed.is_some() {
                // Treating this as a missing table would create a second one.
                let what = format!("list {directory}");
                return Err(
                    StoreError::transient(what, "the listed versions no longer exist").into(),
                );
            }
            return Ok(None);
        };
        let metadata = Metadata::parse(&text).map_err(|why| TableError::State {
            name: self.metadata_path(&version_name(version)),
            why,
        })?;
        Ok(Some(State { version, metadata }))
    }

    /// Collects the next batch of decisions that the table lacks, if any.
    async fn pending(
        &self,
        state: Option<&State<M::Column>>,
        partitions: &BTreeSet<i32>,
    ) -> Result<Option<PendingAppend<M::Details>>, TableError> {
        let known = offsets(state.map(|state| &state.metadata))?;
        let pending = self.pending_after(&known, partitions).await?;
        Ok(pending.filter(|pending| state.is_some() || !pending.files.is_empty()))
    }

    /// Collects the next batch of decisions after the `known` offsets, if any.
    async fn pending_after(
        &self,
        known: &BTreeMap<i32, i64>,
        partitions: &BTreeSet<i32>,
    ) -> Result<Option<PendingAppend<M::Details>>, TableError> {
        let mut pending = PendingAppend {
            offsets: known.clone(),
            files: Vec::new(),
        };
        for partition in partitions {
            if pending.files.len() < FILES_PER_COMMIT {
                self.gather(*partition, &mut pending).await?;
            }
        }
        Ok((pending.offsets != *known).then_some(pending))
    }

    /// Adds a partition's next decisions to `pending`, up to the file limit.
    async fn gather(
        &self,
        partition: i32,
        pending: &mut PendingAppend<M::Details>,
    ) -> Result<(), TableError> {
        let known = pending.offsets.get(&partition).copied();
        let start = known.unwrap_or(Decision::ORIGIN);
        let mut next = self.decision(partition, start).await?;
        while let Some(decision) = next
            && pending.files.len() < FILES_PER_COMMIT
        {
            // Read the next decision first: if it exists, this one's files were published.
            next = self.decision(partition, decision.end).await?;
            let mut files = Vec::new();
            for loaded in decision.files {
                if loaded.is_dead_letter() {
                    continue;
                }
                let name = format!("{}/{}", self.topic, loaded.path);
                match self.manifests.look(&self.store, &name, &loaded).await? {
                    Some(details) => files.push(TableFile {
                        url: self.url(&name),
                        loaded,
                        details,
                    }),
                    // The committer or the next load will publish the file.
                    None if next.is_none() => return Ok(()),
                    None if !self.skips_gaps => return Err(TableError::Removed(name)),
                    None => tracing::warn!(
                        topic = self.topic,
                        file = loaded.path,
                        "skipping a file that was removed before it was added to the table"
                    ),
                }
            }
            pending.files.extend(files);
            pending.offsets.insert(partition, decision.end);
        }
        Ok(())
    }

    async fn decision(&self, partition: i32, start: i64) -> Result<Option<Decision>, LoadError> {
        plan::read(&self.store, &self.topic, partition, start).await
    }

    /// Commits the next metadata version. Returns false if another loader was first.
    async fn commit(
        &self,
        before: Option<State<M::Column>>,
        pending: &PendingAppend<M::Details>,
    ) -> Result<bool, TableError> {
        let mut expired = Vec::new();
        let (version, mut next) = match before {
            Some(State {
                version,
                mut metadata,
            }) => {
                expired =
                    metadata.log_previous(&self.url(&self.metadata_path(&version_name(version))));
                (version, metadata)
            }
            None => {
                let random = [self.io.random_u64(), self.io.random_u64()];
                (0, Metadata::new(self.location(), random))
            }
        };
        let mut schema = self.evolve(Some(&next), pending)?;
        next.set_fields(schema.fields.clone(), schema.last_column_id);
        schema.id = next.current_schema_id;
        schema.spec_id = next.unpartitioned_spec().ok_or_else(|| TableError::State {
            name: self.metadata_path(&version_name(version)),
            why: "the table has no unpartitioned spec".into(),
        })?;
        next.properties.extend(properties(&schema, pending)?);
        // Table timestamps must not decrease, even if the local clock does.
        next.last_updated_ms = self.io.now().wall.0.max(next.last_updated_ms);
        let mut written = Vec::new();
        if !pending.files.is_empty() {
            let snapshot = self.append(&next, &schema, pending, &mut written).await?;
            next.add(snapshot);
        }
        let text = Bytes::from(serde_json::to_vec(&next)?);
        let name = self.metadata_path(&version_name(version + 1));
        let mut is_ours = self.store.put_new(&name, text.clone()).await?;
        if !is_ours {
            // A store client that retries after a lost response finds our own file.
            let Some(existing) = self.store.read(&name).await? else {
                // It has expired, and may have been ours. Later versions then use the manifests.
                return Ok(false);
            };
            is_ours = existing == text;
        }
        if is_ours && self.is_overtaken(version + 1).await {
            // Keep the manifests: if this version existed before it expired, a later one may use
            // them.
            let _ = self.store.remove(&name).await;
            return Ok(false);
        }
        if is_ours {
            self.hint(version + 1).await;
            self.remove_states(&expired).await;
            return Ok(true);
        }
        self.remove_manifests(&written).await;
        Ok(false)
    }

    /// Removes the manifests of a snapshot that can never be committed.
    async fn remove_manifests(&self, names: &[String]) {
        for name in names {
            // A file that cannot be removed is unreferenced and harmless.
            let _ = self.store.remove(name).await;
        }
    }

    /// Whether this version number had already expired. A loader that was paused during 100 other
    /// commits finds the name free again.
    async fn is_overtaken(&self, version: u64) -> bool {
        let hint = self.store.read(&self.metadata_path(HINT)).await;
        let hint = hint.ok().flatten().unwrap_or_default();
        let newest = std::str::from_utf8(&hint).ok();
        let newest = newest.and_then(|newest| newest.trim().parse::<u64>().ok());
        newest.is_some_and(|newest| newest > version + metadata::LOG_MAX as u64)
    }

    /// Removes metadata files that dropped out of the metadata log. A failure is harmless.
    async fn remove_states(&self, urls: &[String]) {
        let directory = self.url(&self.metadata_path(""));
        for url in urls {
            // Other writers may keep their metadata elsewhere.
            let name = url.strip_prefix(&directory);
            if let Some(name) = name.filter(|name| version_of(name).is_some()) {
                let _ = self.store.remove(&self.metadata_path(name)).await;
            }
        }
    }

    /// The schema of a table, or of a new one, with the columns of the pending files added.
    fn evolve(
        &self,
        table: Option<&Metadata<M::Column>>,
        pending: &PendingAppend<M::Details>,
    ) -> Result<TableSchema<M::Column>, TableError> {
        let mut schema = TableSchema::default();
        if let Some(table) = table {
            let mapping = |name: &str| match table.properties.get(name) {
                Some(text) => serde_json::from_str(text).map_err(invalid_property(name)),
                None => Ok(Value::Null),
            };
            schema.id = table.current_schema_id;
            schema.fields = table.fields().to_vec();
            schema.last_column_id = table.last_column_id;
            schema.name_mapping = mapping(NAMES)?;
            schema.file_columns = mapping(COLUMNS)?;
        }
        let evolved = self.manifests.evolve(&mut schema, &pending.files);
        evolved.map_err(|(file, column)| TableError::Column {
            file: format!("{}/{}", self.topic, file.loaded.path),
            column,
        })?;
        Ok(schema)
    }

    /// Writes the manifest and manifest list of an append snapshot, and adds their names to
    /// `written`.
    async fn append(
        &self,
        table: &Metadata<M::Column>,
        schema: &TableSchema<M::Column>,
        pending: &PendingAppend<M::Details>,
        written: &mut Vec<String>,
    ) -> Result<Snapshot, TableError> {
        // Snapshot IDs are positive.
        let id = (self.io.random_u64() >> 1).cast_signed();
        let sequence = table.last_sequence_number + 1;
        let parent = table.snapshot();
        let manifest = self.manifests.manifest_with(id, schema, &pending.files);
        let manifest = manifest.map_err(TableError::Manifest)?;
        let name = self.metadata_path(&format!("{id:016x}-m0.avro"));
        let new = Manifest {
            url: self.url(&name),
            bytes: manifest.len(),
            files: pending.files.len(),
            records: pending.records(),
            snapshot: id,
            sequence,
        };
        self.write_file(name, manifest, written).await?;

        let before = match parent {
            Some(parent) => Some(self.manifest_list(parent).await?),
            None => None,
        };
        let parent_id = parent.map(|parent| parent.snapshot_id);
        let list = self
            .manifests
            .list_with(schema, before.as_deref(), parent_id, &new);
        let list = list.map_err(TableError::Manifest)?;
        let name = self.metadata_path(&format!("snap-{id}.avro"));
        let url = self.url(&name);
        self.write_file(name, list, written).await?;
        Ok(Snapshot {
            snapshot_id: id,
            parent_snapshot_id: parent_id,
            sequence_number: sequence,
            timestamp_ms: table.last_updated_ms,
            manifest_list: url,
            summary: summary(parent, pending)?,
            schema_id: Some(table.current_schema_id),
            more: serde_json::Map::new(),
        })
    }

    /// Reads a snapshot's manifest list.
    async fn manifest_list(&self, snapshot: &Snapshot) -> Result<Bytes, TableError> {
        let list = &snapshot.manifest_list;
        if list.is_empty() {
            return Err(TableError::State {
                name: format!("snapshot {}", snapshot.snapshot_id),
                why: "it has no manifest list; run rewrite_manifests on the table".into(),
            });
        }
        let found = match (&self.catalog, self.name_of(list)) {
            (Some(_), Some(name)) => self.store.read(name).await?,
            (Some(catalog), None) => {
                with_timeout(&self.io, self.store.timeout, catalog.read(list)).await?
            }
            // Other writers use the same directory, but may spell its URL differently.
            (None, _) => {
                let file = list.rsplit('/').next().unwrap_or_default();
                self.store.read(&self.metadata_path(file)).await?
            }
        };
        found.ok_or_else(|| TableError::NoList(list.clone()))
    }

    async fn write_file(
        &self,
        name: String,
        contents: Vec<u8>,
        written: &mut Vec<String>,
    ) -> Result<(), TableError> {
        self.store.put_new(&name, contents.into()).await?;
        written.push(name);
        Ok(())
    }

    /// Updates the version hint. Most readers do not need it.
    async fn hint(&self, version: u64) {
        let name = self.metadata_path(HINT);
        let version = Bytes::from(version.to_string());
        let known = self.store.read(&name).await;
        if known.is_ok_and(|known| known.as_ref() != Some(&version))
            && self.store.remove(&name).await.is_ok()
        {
            let _ = self.store.put_new(&name, version).await;
        }
    }
}

/// A URL's scheme and the rest, in a form that is the same for the spellings that writers use.
fn split_url(url: &str) -> (&str, &str) {
    let (scheme, rest) = url.split_once(":/").unwrap_or(("file", url));
    let scheme = match scheme {
        "s3a" | "s3n" => "s3",
        scheme => scheme,
    };
    (scheme, rest.trim_matches('/'))
}

fn invalid_property(name: &str) -> impl Fn(serde_json::Error) -> TableError {
    move |error| TableError::State {
        name: format!("table property {name}"),
        why: error.to_string(),
    }
}

/// The end offset of each partition's last decision in a table.
fn offsets<C>(table: Option<&Metadata<C>>) -> Result<BTreeMap<i32, i64>, TableError> {
    let recorded = table.and_then(|table| {
        // If a user removed the property, starting from the origin would duplicate every record.
        let snapshots = table.snapshots.iter();
        let ours = snapshots.filter(|snapshot| snapshot.summary.contains_key(OFFSETS));
        table.properties.get(OFFSETS).or_else(|| {
            let newest = ours.max_by_key(|snapshot| snapshot.sequence_number)?;
            newest.summary.get(OFFSETS)
        })
    });
    match recorded {
        Some(text) => serde_json::from_str(text).map_err(invalid_property(OFFSETS)),
        None => Ok(BTreeMap::new()),
    }
}

/// The table properties that each commit sets.
fn properties<C, D>(
    schema: &TableSchema<C>,
    pending: &PendingAppend<D>,
) -> Result<BTreeMap<String, String>, serde_json::Error> {
    let offsets = serde_json::to_string(&pending.offsets)?;
    let mut properties = BTreeMap::from([(OFFSETS.to_owned(), offsets)]);
    for (name, mapping) in [
        (NAMES, &schema.name_mapping),
        (COLUMNS, &schema.file_columns),
    ] {
        if !mapping.is_null() {
            properties.insert(name.to_owned(), mapping.to_string());
        }
    }
    Ok(properties)
}

fn version_name(version: u64) -> String {
    format!("v{version}.metadata.json")
}

fn version_of(name: &str) -> Option<u64> {
    let version = name.strip_prefix('v')?.strip_suffix(".metadata.json")?;
    version.parse().ok()
}

/// The snapshot summary: added and total counts, and the offsets.
fn summary<D>(
    before: Option<&Snapshot>,
    pending: &PendingAppend<D>,
) -> Result<BTreeMap<String, String>, serde_json::Error> {
    let added = [
        ("data-files", pending.files.len() as u64),
        ("records", pending.records()),
        ("files-size", pending.bytes()),
    ];
    let mut summary = BTreeMap::from([
        ("operation".to_owned(), "append".to_owned()),
        (OFFSETS.to_owned(), serde_json::to_string(&pending.offsets)?),
    ]);
    for (name, more) in added {
        let total = format!("total-{name}");
        // Version 1 snapshots need no summary. Engines count rows from a total, so never guess one.
        let known = before.map_or(Some(0), |it| it.summary.get(&total)?.parse::<u64>().ok());
        summary.extend(known.map(|known| (total, (known + more).to_string())));
        summary.insert(format!("added-{name}"), more.to_string());
    }
    for name in ["delete-files", "position-deletes", "equality-deletes"] {
        let total = format!("total-{name}");
        let known = before.and_then(|before| before.summary.get(&total));
        summary.extend(known.map(|known| (total, known.clone())));
    }
    Ok(summary)
}
