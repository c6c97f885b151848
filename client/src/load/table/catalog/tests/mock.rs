//! An in-memory catalog with seeded faults, and the other writers of its table.
//!
//! The table has [`PlainManifests`](crate::load::PlainManifests). A data file that the loader wrote
//! stands for one row, its name. A compacted file lists the rows that it replaced.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;
use futures_util::pending;
use rand::{RngExt as _, SeedableRng as _, rngs::Xoshiro256PlusPlus};
use serde_json::{Value, json};

use crate::{
    load::{StoreError, TableCatalog, testing::MemoryStore},
    sync::lock,
};

const ROOT: &str = "file:///lake/";

/// Clones share the state.
#[derive(Clone)]
pub(super) struct MockCatalog(Arc<Mutex<Server>>);

pub(super) struct Server {
    pub(super) rng: Xoshiro256PlusPlus,
    pub(super) table: Option<Value>,
    pub(super) has_faults: bool,
    /// Changes each commit request before it is applied, to plant a bug.
    pub(super) mutant: fn(&mut Value, &Value),
    /// The names of the faults and outcomes that have occurred.
    pub(super) seen: BTreeSet<&'static str>,
    store: MemoryStore,
    /// The files outside the loader's store, by URL.
    outside: BTreeMap<String, String>,
    /// Commits that timed out and are still in flight.
    delayed: Vec<Value>,
}

impl MockCatalog {
    pub(super) fn new(store: &MemoryStore, seed: u64) -> Self {
        Self(Arc::new(Mutex::new(Server {
            rng: Xoshiro256PlusPlus::seed_from_u64(seed),
            table: None,
            has_faults: false,
            mutant: |_, _| {},
            seen: BTreeSet::new(),
            store: store.clone(),
            outside: BTreeMap::new(),
            delayed: Vec::new(),
        })))
    }

    pub(super) fn server(&self) -> MutexGuard<'_, Server> {
        lock(&self.0)
    }

    /// Applies a request. Under faults, other tasks run before and after it, and the request or
    /// its response may be lost.
    async fn request<T>(&self, apply: impl FnOnce(&mut Server) -> T) -> Result<T, StoreError> {
        if !self.server().has_faults {
            return Ok(apply(&mut self.server()));
        }
        pending!();
        if self.server().fault("lost request") {
            return Err(timeout());
        }
        let response = apply(&mut self.server());
        pending!();
        match self.server().fault("lost response") {
            true => Err(timeout()),
            false => Ok(response),
        }
    }
}

fn timeout() -> StoreError {
    StoreError::transient("request", "timed out")
}

impl fmt::Display for MockCatalog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("table db.t")
    }
}

impl TableCatalog for MockCatalog {
    async fn load(&self) -> Result<Option<Value>, StoreError> {
        self.request(|server| server.table.clone()).await
    }

    async fn create(&self, request: Value) -> Result<(), StoreError> {
        self.request(|server| server.create(&request, &json!([])))
            .await
    }

    async fn register(&self, metadata: &str) -> Result<(), StoreError> {
        self.request(|server| {
            let table = serde_json::from_str(&server.read(metadata).unwrap()).unwrap();
            server.table.get_or_insert(table);
        })
        .await
    }

    async fn commit(&self, request: Value) -> Result<bool, StoreError> {
        let response = self.request(|server| {
            if server.fault("delayed commit") {
                server.delayed.push(request.clone());
                return Err(timeout());
            }
            let response = server.commit(request.clone());
            match server.fault("repeated commit") {
                true => server.commit(request.clone()),
                false => response,
            }
        });
        response.await?
    }

    async fn read(&self, url: &str) -> Result<Option<Bytes>, StoreError> {
        let file = self.request(|server| server.outside.get(url).cloned());
        Ok(file.await?.map(Bytes::from))
    }
}

impl Server {
    fn fault(&mut self, name: &'static str) -> bool {
        let occurs = self.has_faults && self.rng.random_ratio(1, 12);
        self.seen.extend(occurs.then_some(name));
        occurs
    }

    pub(super) fn create(&mut self, request: &Value, partition_fields: &Value) {
        self.table.get_or_insert(json!({
            "format-version": 2,
            "table-uuid": format!("{:x}", self.rng.random::<u64>()),
            "location": "s3://warehouse/t",
            "last-sequence-number": 0,
            "last-updated-ms": 0,
            "last-column-id": 0,
            "schemas": [{"type": "struct", "schema-id": 0, "fields": []}],
            "current-schema-id": 0,
            "partition-specs": [{"spec-id": 0, "fields": partition_fields}],
            "default-spec-id": 0,
            "properties": request["properties"],
            "current-snapshot-id": -1,
            "snapshots": [],
            "refs": null,
        }));
    }

    fn commit(&mut self, mut request: Value) -> Result<bool, StoreError> {
        let mut table = self.table.clone().unwrap();
        (self.mutant)(&mut request, &table);
        let requirements = request["requirements"].as_array().unwrap();
        if !requirements.iter().all(|it| holds(it, &table)) {
            self.seen.insert("conflict");
            return Ok(false);
        }
        for update in request["updates"].as_array().unwrap() {
            if let Err(why) = apply(update, &mut table) {
                self.seen.insert(why);
                return Err(StoreError::permanent("commit", why));
            }
        }
        self.table = Some(table);
        Ok(true)
    }

    pub(super) fn deliver_delayed_commit(&mut self) {
        if let Some(request) = self.delayed.pop()
            && self.commit(request) == Ok(true)
        {
            self.seen.insert("late success");
        }
    }

    fn read(&self, url: &str) -> Result<String, String> {
        let file = match url.strip_prefix(ROOT) {
            Some(name) => {
                let stored = self.store.inner().files.get(name).cloned();
                stored.map(|bytes| String::from_utf8(bytes).unwrap())
            }
            None => self.outside.get(url).cloned(),
        };
        file.ok_or_else(|| format!("{url} is missing"))
    }

    fn lines(&self, urls: &[String]) -> Result<Vec<String>, String> {
        let texts: Result<String, _> = urls.iter().map(|url| self.read(url)).collect();
        Ok(texts?.lines().map(str::to_owned).collect())
    }

    fn write(&mut self, lines: &[String]) -> String {
        let url = format!("s3://warehouse/t/{:x}", self.rng.random::<u64>());
        let text = lines.iter().map(|line| format!("{line}\n")).collect();
        self.outside.insert(url.clone(), text);
        url
    }

    fn main(&self) -> Option<Value> {
        let table = self.table.as_ref()?;
        let mut snapshots = table["snapshots"].as_array()?.iter();
        let main = snapshots.find(|it| it["snapshot-id"] == table["current-snapshot-id"]);
        main.cloned()
    }

    /// The manifest list, the manifests and the data files of a snapshot.
    fn files(&self, snapshot: Option<&Value>) -> Result<[Vec<String>; 3], String> {
        let list = snapshot.and_then(|snapshot| snapshot["manifest-list"].as_str());
        let list = Vec::from_iter(list.map(str::to_owned));
        let manifests = self.lines(&list)?;
        let data = self.lines(&manifests)?;
        Ok([list, manifests, data])
    }

    /// The sorted rows of the main branch, or the file that is missing.
    pub(super) fn rows(&self) -> Result<Vec<String>, String> {
        let [.., data] = self.files(self.main().as_ref())?;
        let mut rows = Vec::new();
        for url in data {
            let text = self.read(&url)?;
            match url.strip_prefix("file:///lake/t/") {
                Some(name) => rows.push(name.to_owned()),
                None => rows.extend(text.lines().map(str::to_owned)),
            }
        }
        rows.sort();
        Ok(rows)
    }

    /// Commits another writer's snapshot, which has no offsets in its summary.
    fn add_snapshot(&mut self, manifests: &[String], moves_main: bool) {
        let (list, id) = (self.write(manifests), self.rng.random::<u32>());
        let parent = self.main().map(|main| main["snapshot-id"].clone());
        let Some(table) = &mut self.table else { return };
        let snapshot = json!({
            "snapshot-id": id,
            "parent-snapshot-id": parent,
            "sequence-number": table["last-sequence-number"].as_i64().unwrap() + 1,
            "timestamp-ms": 0,
            "manifest-list": list,
        });
        let update = json!({"action": "add-snapshot", "snapshot": snapshot});
        apply(&update, table).unwrap();
        if moves_main {
            table["current-snapshot-id"] = id.into();
        }
    }

    /// Replaces all data files with one.
    pub(super) fn compact(&mut self) {
        let data = self.write(&self.rows().unwrap());
        let manifest = self.write(&[data]);
        self.add_snapshot(&[manifest], true);
    }

    /// Adds a snapshot that keeps the manifests, to the main branch or to another one.
    pub(super) fn commit_unchanged(&mut self, moves_main: bool) {
        let [_, manifests, _] = self.files(self.main().as_ref()).unwrap();
        self.add_snapshot(&manifests, moves_main);
    }

    /// Expires every snapshot but the current one, and removes the files that only they used.
    pub(super) fn expire(&mut self) {
        let Some(main) = self.main() else { return };
        let kept = self.files(Some(&main)).unwrap().concat();
        let snapshots = &mut self.table.as_mut().unwrap()["snapshots"];
        let expired = std::mem::replace(snapshots, json!([main]));
        let expired = expired.as_array().unwrap().iter();
        let files = expired.flat_map(|it| self.files(Some(it)).unwrap().concat());
        for url in Vec::from_iter(files.filter(|url| !kept.contains(url))) {
            self.outside.remove(&url);
            if let Some(name) = url.strip_prefix(ROOT) {
                self.store.inner().files.remove(name);
                self.seen.insert("expired file");
            }
        }
    }
}

fn holds(requirement: &Value, table: &Value) -> bool {
    let (expected, actual) = match requirement["type"].as_str().unwrap() {
        "assert-table-uuid" => ("uuid", "table-uuid"),
        "assert-ref-snapshot-id" if requirement["snapshot-id"].is_null() => {
            return table["current-snapshot-id"] == -1;
        }
        "assert-ref-snapshot-id" => ("snapshot-id", "current-snapshot-id"),
        "assert-current-schema-id" => ("current-schema-id", "current-schema-id"),
        "assert-last-assigned-field-id" => ("last-assigned-field-id", "last-column-id"),
        other => panic!("unknown requirement {other}"),
    };
    requirement[expected] == table[actual]
}

fn apply(update: &Value, table: &mut Value) -> Result<(), &'static str> {
    match update["action"].as_str().unwrap() {
        "set-properties" => {
            for (key, value) in update["updates"].as_object().unwrap() {
                table["properties"][key] = value.clone();
            }
        }
        "add-spec" => {
            let specs = table["partition-specs"].as_array_mut().unwrap();
            if !specs.contains(&update["spec"]) {
                specs.push(update["spec"].clone());
            }
        }
        "add-snapshot" => {
            let sequence = &update["snapshot"]["sequence-number"];
            let has_parent = !update["snapshot"]["parent-snapshot-id"].is_null();
            if has_parent && sequence.as_i64() <= table["last-sequence-number"].as_i64() {
                return Err("stale sequence number");
            }
            table["last-sequence-number"] = sequence.clone();
            let snapshots = table["snapshots"].as_array_mut().unwrap();
            snapshots.push(update["snapshot"].clone());
        }
        "set-snapshot-ref" => table["current-snapshot-id"] = update["snapshot-id"].clone(),
        other => panic!("unknown update {other}"),
    }
    Ok(())
}
