//! An Apache Iceberg table over the files of a load.
//!
//! The table is in `TOPIC/_iceberg`, laid out as Hadoop's tables are: each state is a file `metadata/vN.metadata.json`, and
//! whoever puts the next one in place has committed. Which decisions of the load it has stands in the same file, by
//! the offset behind the last one of each partition. So a file is in the table once, whoever appends, however often, and
//! wherever one is killed: what was decided and is not in the table is appended by whoever looks next.
//!
//! The files stay where they are, for those who read them without Iceberg. What stands between them and a state depends on
//! their format: [`Manifests`].

mod error;
mod manifests;
mod metadata;
#[cfg(test)]
mod tests;

pub use error::TableError;
pub use manifests::{Manifest, Manifests, PlainManifests, TableFile};

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use ottla_io::Io;

use self::metadata::{Metadata, Snapshot};
use super::{Decision, LoadError, Store, StoreError, plan, store::TimeoutStore};

/// Where the table is, below the topic's folder. Hive and Spark pass over it where they look for files.
const FOLDER: &str = "_iceberg";
/// The table's property that says which decisions are in it: for each partition the offset behind the last one.
const OFFSETS: &str = "ottla.offsets";
/// Which state is about the newest.
const HINT: &str = "version-hint.text";
/// How Iceberg finds columns in files that do not number them.
const NAMES: &str = "schema.name-mapping.default";
/// How long to wait before a store is asked again.
const RETRY: Duration = Duration::from_secs(1);
/// About how many files one commit adds. What they say of themselves is in memory until then, and is asked for again if it fails.
const FILES_AT_ONCE: usize = if cfg!(test) { 3 } else { 1_000 };

/// A topic's table.
pub struct Table<I, S, M> {
    io: I,
    store: TimeoutStore<I, S>,
    manifests: M,
    topic: String,
    url: String,
    skips_gaps: bool,
}

/// How many looks of whoever looks again and again go by between two lists of what was decided.
const LOOKS_A_LIST: u32 = 60;

/// What whoever looks again and again knows from before.
#[derive(Clone, Default)]
struct Seen {
    looks: u32,
    /// The partitions that loads have begun.
    partitions: BTreeSet<i32>,
}

/// A state of the table that was committed.
struct State<C> {
    version: u64,
    metadata: Metadata<C>,
}

/// What the next state has more.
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
    /// The table of a topic that is loaded into `store`, which may take no longer than `timeout` for one step. `url` is what
    /// readers find the topics' folders by: `hdfs://namenode:8020/topics`.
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
        }
    }

    /// The same, which may go on without files that somebody has removed before it had them.
    #[must_use]
    pub fn skipping_gaps(self, skips_gaps: bool) -> Self {
        Self { skips_gaps, ..self }
    }

    /// The topic.
    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// Has everything in the table that is decided and has its name. Gives the records that this has added.
    ///
    /// # Errors
    /// If the store does not answer, or the files cannot be one table.
    pub async fn catch_up(&self) -> Result<u64, TableError> {
        let partitions = plan::begun(&self.store, &self.topic).await?;
        self.add(&partitions).await
    }

    /// As [`Table::catch_up`]. A list names every decision that was ever made, so that it is asked for now and then only.
    async fn look(&self, seen: &mut Seen) -> Result<u64, TableError> {
        if seen.looks.is_multiple_of(LOOKS_A_LIST) {
            let begun = plan::begun(&self.store, &self.topic).await?;
            seen.partitions.extend(begun);
        }
        seen.looks = seen.looks.wrapping_add(1);
        // Partitions that a topic has got have the next numbers.
        let mut next = seen.partitions.last().map_or(0, |last| last + 1);
        while self.decision(next, Decision::ORIGIN).await?.is_some() {
            seen.partitions.insert(next);
            next += 1;
        }
        self.add(&seen.partitions).await
    }

    /// The same of these partitions.
    async fn add(&self, partitions: &BTreeSet<i32>) -> Result<u64, TableError> {
        let mut added = 0;
        loop {
            let state = self.newest().await?;
            let Some(pending) = self.pending(state.as_ref(), partitions).await? else {
                if let Some(state) = state {
                    // Whoever committed it may have died before it said so.
                    self.hint(state.version).await;
                }
                return Ok(added);
            };
            // If somebody else was faster, what is left is seen from there.
            if self.commit(state, &pending).await? {
                added += pending.records();
                if pending.files.len() < FILES_AT_ONCE {
                    return Ok(added);
                }
            }
        }
    }

    /// As [`Table::catch_up`], and goes on trying for so long when the store does not answer.
    ///
    /// # Errors
    /// What it failed with last.
    pub async fn settle(&self, patience: Duration) -> Result<u64, TableError> {
        let until = self.io.now().monotonic.after(patience);
        loop {
            match self.catch_up().await {
                Err(error) if !error.is_final() && self.io.now().monotonic < until => {
                    self.io.sleep(RETRY).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Goes on for ever: has new files in these tables now and then.
    pub async fn follow(io: &I, tables: &[Self], every: Duration) {
        let mut seen = vec![Seen::default(); tables.len()];
        loop {
            io.sleep(every).await;
            for (table, seen) in tables.iter().zip(&mut seen) {
                if let Err(error) = table.look(seen).await {
                    // The next turn has it in as well, and so has the next load.
                    tracing::warn!(
                        topic = table.topic,
                        %error,
                        "new files are not in the table yet"
                    );
                }
            }
        }
    }

    fn place(&self, name: &str) -> String {
        format!("{}/{FOLDER}/metadata/{name}", self.topic)
    }

    fn url(&self, name: &str) -> String {
        format!("{}/{name}", self.url)
    }

    async fn newest(&self) -> Result<Option<State<M::Column>>, TableError> {
        let folder = format!("{}/{FOLDER}/metadata", self.topic);
        let names = self.store.list(&folder).await?;
        let listed = names.iter().filter_map(|name| version_of(name)).max();
        // A list may lack the newest, and states that are too old may be gone.
        let mut version = listed.unwrap_or(1);
        let mut newest = None;
        while let Some(text) = self.store.read(&self.place(&version_name(version))).await? {
            newest = Some((version, text));
            version += 1;
        }
        let Some((version, text)) = newest else {
            if listed.is_some() {
                // Whoever took this for no table would begin another one.
                let what = format!("list {folder}");
                return Err(StoreError::transient(what, "what it names is gone").into());
            }
            return Ok(None);
        };
        let metadata = Metadata::parse(&text).map_err(|why| TableError::State {
            name: self.place(&version_name(version)),
            why,
        })?;
        Ok(Some(State { version, metadata }))
    }

    /// What was decided about partitions and is not in the table, or the first of it.
    async fn pending(
        &self,
        state: Option<&State<M::Column>>,
        partitions: &BTreeSet<i32>,
    ) -> Result<Option<PendingAppend<M::Details>>, TableError> {
        let known = state.and_then(|state| state.metadata.properties.get(OFFSETS));
        let known: BTreeMap<i32, i64> = match known {
            Some(known) => serde_json::from_str(known)?,
            None => BTreeMap::new(),
        };
        let mut pending = PendingAppend {
            offsets: known.clone(),
            files: Vec::new(),
        };
        for partition in partitions {
            if pending.files.len() < FILES_AT_ONCE {
                self.gather(*partition, &mut pending).await?;
            }
        }
        let is_new = pending.offsets != known && (state.is_some() || !pending.files.is_empty());
        Ok(is_new.then_some(pending))
    }

    /// Takes in what was decided about a partition behind what is known, while there is room.
    async fn gather(&self, partition: i32, pending: &mut PendingAppend<M::Details>) -> Result<(), TableError> {
        let known = pending.offsets.get(&partition).copied();
        let start = known.unwrap_or(Decision::ORIGIN);
        let mut next = self.decision(partition, start).await?;
        while let Some(decision) = next
            && pending.files.len() < FILES_AT_ONCE
        {
            // Before its files are looked at: by the time that there is another one they have had their names.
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
                    // Whoever decided is about to give it its name, or the next load does.
                    None if next.is_none() => return Ok(()),
                    None if !self.skips_gaps => return Err(TableError::Removed(name)),
                    None => tracing::warn!(
                        topic = self.topic,
                        file = loaded.path,
                        "it was loaded, and removed before it was in the table"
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

    /// Puts the next state in place. Says whether nobody else was faster.
    async fn commit(
        &self,
        before: Option<State<M::Column>>,
        pending: &PendingAppend<M::Details>,
    ) -> Result<bool, TableError> {
        let mut unnamed = Vec::new();
        let (version, mut next) = match before {
            Some(State {
                version,
                mut metadata,
            }) => {
                unnamed = metadata.follows(&self.url(&self.place(&version_name(version))));
                (version, metadata)
            }
            None => {
                let location = self.url(&format!("{}/{FOLDER}", self.topic));
                let random = [self.io.random_u64(), self.io.random_u64()];
                (0, Metadata::new(location, random))
            }
        };
        self.widen(&mut next, pending)?;
        let names = self.manifests.names(next.fields()).to_string();
        next.properties.insert(NAMES.into(), names);
        let offsets = serde_json::to_string(&pending.offsets)?;
        next.properties.insert(OFFSETS.into(), offsets);
        // Times in a table's history do not go back, whatever the clock of this machine says.
        next.last_updated_ms = self.io.now().wall.0.max(next.last_updated_ms);
        let mut written = Vec::new();
        if !pending.files.is_empty() {
            let snapshot = self.append(&next, pending, &mut written).await?;
            next.add(snapshot);
        }
        let text = Bytes::from(serde_json::to_vec(&next)?);
        let name = self.place(&version_name(version + 1));
        let mut is_ours = self.store.put_new(&name, text.clone()).await?;
        if !is_ours {
            // A store that was asked twice, since its first answer was lost, finds our own there.
            let there = self.store.read(&name).await?;
            is_ours = there.is_some_and(|there| there == text);
        }
        if is_ours && self.is_overtaken(version + 1).await {
            // Its manifests stay: a newer state may name them, if this one was there before it was removed.
            let _ = self.store.remove(&name).await;
            return Ok(false);
        }
        if is_ours {
            self.hint(version + 1).await;
            self.remove_states(&unnamed).await;
            return Ok(true);
        }
        for name in written {
            // What stays of it nobody reads.
            let _ = self.store.remove(&name).await;
        }
        Ok(false)
    }

    /// Whether a state was put where one has been removed since: whoever wakes up after a hundred others have committed finds its name free.
    async fn is_overtaken(&self, version: u64) -> bool {
        let hint = self.store.read(&self.place(HINT)).await;
        let hint = hint.ok().flatten().unwrap_or_default();
        let newest = std::str::from_utf8(&hint).ok();
        let newest = newest.and_then(|newest| newest.trim().parse::<u64>().ok());
        newest.is_some_and(|newest| newest > version + metadata::LOG_MAX as u64)
    }

    /// Removes states that the newest one names no more. One that stays does no harm.
    async fn remove_states(&self, urls: &[String]) {
        let folder = self.url(&self.place(""));
        for url in urls {
            // Others may have written theirs elsewhere.
            let name = url.strip_prefix(&folder);
            if let Some(name) = name.filter(|name| version_of(name).is_some()) {
                let _ = self.store.remove(&self.place(name)).await;
            }
        }
    }

    /// Gives the table the columns that new files have.
    fn widen(
        &self,
        next: &mut Metadata<M::Column>,
        pending: &PendingAppend<M::Details>,
    ) -> Result<(), TableError> {
        let mut last = next.last_column_id;
        let mut fields = next.fields().to_vec();
        for file in &pending.files {
            let widened = self.manifests.widen(&fields, &file.details, &mut last);
            fields = widened.map_err(|column| TableError::Column {
                file: format!("{}/{}", self.topic, file.loaded.path),
                column,
            })?;
        }
        next.set_fields(fields, last);
        Ok(())
    }

    /// Writes the manifests of a snapshot with more files. Their names are `written`.
    async fn append(
        &self,
        table: &Metadata<M::Column>,
        pending: &PendingAppend<M::Details>,
        written: &mut Vec<String>,
    ) -> Result<Snapshot, TableError> {
        // Ids are positive.
        let id = (self.io.random_u64() >> 1).cast_signed();
        let sequence = table.last_sequence_number + 1;
        let parent = table.snapshot();
        let schema = (table.current_schema_id, table.fields());
        let manifest = self.manifests.manifest(id, schema, &pending.files);
        let manifest = manifest.map_err(TableError::Manifest)?;
        let name = self.place(&format!("{id:016x}-m0.avro"));
        let new = Manifest {
            url: self.url(&name),
            bytes: manifest.len(),
            files: pending.files.len(),
            records: pending.records(),
            snapshot: id,
            sequence,
        };
        self.keep(name, manifest, written).await?;

        let before = match parent {
            Some(parent) => Some(self.manifest_list(parent).await?),
            None => None,
        };
        let parent_id = parent.map(|parent| parent.snapshot_id);
        let list = self.manifests.list(before.as_deref(), parent_id, &new);
        let list = list.map_err(TableError::Manifest)?;
        let name = self.place(&format!("snap-{id}.avro"));
        let url = self.url(&name);
        self.keep(name, list, written).await?;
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

    /// The list of a snapshot's manifests.
    async fn manifest_list(&self, snapshot: &Snapshot) -> Result<Bytes, TableError> {
        let list = &snapshot.manifest_list;
        // Others write into the table's folder as well, and may name it otherwise.
        let file = list.rsplit('/').next().unwrap_or_default();
        let found = self.store.read(&self.place(file)).await?;
        found.ok_or_else(|| TableError::NoList(list.clone()))
    }

    async fn keep(
        &self,
        name: String,
        contents: Vec<u8>,
        written: &mut Vec<String>,
    ) -> Result<(), TableError> {
        self.store.put_new(&name, contents.into()).await?;
        written.push(name);
        Ok(())
    }

    /// Says where to begin to look for the newest state. Most readers can do without.
    async fn hint(&self, version: u64) {
        let name = self.place(HINT);
        let version = Bytes::from(version.to_string());
        let known = self.store.read(&name).await;
        if known.is_ok_and(|known| known.as_ref() != Some(&version))
            && self.store.remove(&name).await.is_ok()
        {
            let _ = self.store.put_new(&name, version).await;
        }
    }
}

fn version_name(version: u64) -> String {
    format!("v{version}.metadata.json")
}

fn version_of(name: &str) -> Option<u64> {
    let version = name.strip_prefix('v')?.strip_suffix(".metadata.json")?;
    version.parse().ok()
}

/// What a snapshot says of itself: what it has added, what there is now, and up to which offsets.
fn summary<D>(
    before: Option<&Snapshot>,
    pending: &PendingAppend<D>,
) -> Result<BTreeMap<String, String>, serde_json::Error> {
    let added = [
        ("data-files", pending.files.len() as u64),
        ("records", pending.records()),
        ("files-size", pending.bytes()),
    ];
    let mut told = BTreeMap::from([
        ("operation".to_owned(), "append".to_owned()),
        (OFFSETS.to_owned(), serde_json::to_string(&pending.offsets)?),
    ]);
    for (name, more) in added {
        let total = format!("total-{name}");
        let known = before.and_then(|before| before.summary.get(&total)?.parse::<u64>().ok());
        told.insert(total, (known.unwrap_or(0) + more).to_string());
        told.insert(format!("added-{name}"), more.to_string());
    }
    Ok(told)
}
