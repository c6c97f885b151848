//! Catalog commits under faults. A seed determines the faults and the order of all steps.

mod mock;

use std::task::{Context, Poll, Waker};

use futures_util::future::BoxFuture;
use ottla_io::real::{self, RealIo};
use rand::RngExt as _;

use self::mock::MockCatalog;
use super::{
    super::tests::{RECORDS, begun, file_name, load, table},
    *,
};
use crate::load::{PlainManifests, testing::MemoryStore};

const SEEDS: u64 = 100;
const STEPS: u32 = 250;
const LOADERS: usize = 3;

type CatalogTable = Table<RealIo, MemoryStore, PlainManifests, MockCatalog>;

/// A topic with two partitions, its files and its table.
struct World {
    store: MemoryStore,
    catalog: MockCatalog,
    table: CatalogTable,
}

impl World {
    fn new(io: &RealIo, seed: u64) -> Self {
        let store = begun(2);
        let catalog = MockCatalog::new(&store, seed);
        let table = table(io, &store).with_catalog(Some(catalog.clone()));
        Self {
            store,
            catalog,
            table,
        }
    }

    fn random(&self, bound: usize) -> usize {
        self.catalog.server().rng.random_range(0..bound)
    }

    fn check_rows(&self, loaded: &BTreeSet<String>) -> Result<(), String> {
        let rows = self.catalog.server().rows()?;
        if let Some(pair) = rows.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(format!("{} is in the table twice", pair[0]));
        }
        match rows.iter().find(|row| !loaded.contains(*row)) {
            Some(row) => Err(format!("{row} was never loaded")),
            None => Ok(()),
        }
    }

    /// Runs loaders and other writers under faults, and then one loader without faults.
    async fn run(&self) -> Result<(), String> {
        if self.random(3) == 0 {
            let partitioned = json!([{"source-id": 1, "transform": "day"}]);
            self.catalog.server().create(&json!({}), &partitioned);
        }
        self.catalog.server().has_faults = true;
        let start = || -> BoxFuture<'_, _> { Box::pin(self.table.catch_up()) };
        let mut loaders: [_; LOADERS] = std::array::from_fn(|_| start());
        let (mut ends, mut loaded) = ([0; 2], BTreeSet::new());
        for _ in 0..STEPS {
            let (loader, partition) = (&mut loaders[self.random(LOADERS)], self.random(2));
            match self.random(50) {
                0..5 => {
                    let start = ends[partition];
                    ends[partition] += 10;
                    load(&self.store, partition as i32, start..start + 10);
                    loaded.insert(file_name(partition as i32, start));
                }
                // A kill.
                5 => *loader = start(),
                6 => self.catalog.server().compact(),
                7 => self.catalog.server().commit_unchanged(partition == 0),
                8 | 9 => self.catalog.server().expire(),
                10 | 11 => self.catalog.server().deliver_delayed_commit(),
                12 => {
                    let unanswered = Some((1 + self.random(20), partition == 0));
                    let mut store = self.store.inner();
                    (store.requests, store.unanswered) = (0, unanswered);
                }
                _ => match loader
                    .as_mut()
                    .poll(&mut Context::from_waker(Waker::noop()))
                {
                    Poll::Ready(Err(error)) if error.is_final() => return Err(error.to_string()),
                    Poll::Ready(_) => *loader = start(),
                    Poll::Pending => {}
                },
            }
            self.check_rows(&loaded)?;
        }
        self.catalog.server().has_faults = false;
        self.store.inner().unanswered = None;
        let last = self.table.catch_up().await;
        last.map_err(|error| error.to_string())?;
        self.catalog.server().deliver_delayed_commit();
        let rows = self.catalog.server().rows()?;
        match rows.iter().eq(&loaded) {
            true => Ok(()),
            false => Err(format!("the table has {rows:?}, not {loaded:?}")),
        }
    }
}

fn with_world(test: impl AsyncFnOnce(&RealIo, World)) {
    real::run(|io| async move { test(&io, World::new(&io, 0)).await }).unwrap();
}

#[test]
fn each_file_is_added_once_despite_faults_kills_compaction_and_expiry() {
    with_world(async |io, _| {
        let mut seen = BTreeSet::new();
        for seed in 0..SEEDS {
            let world = World::new(io, seed);
            assert_eq!(world.run().await, Ok(()), "seed {seed}");
            seen.append(&mut world.catalog.server().seen);
        }
        let expected = [
            "conflict",
            "delayed commit",
            "expired file",
            "late success",
            "lost request",
            "lost response",
            "repeated commit",
            "stale sequence number",
        ];
        assert_eq!(Vec::from_iter(seen), expected);
    });
}

#[test]
fn seed_determines_the_run() {
    with_world(async |io, _| {
        let mut ends = Vec::new();
        for world in [World::new(io, 1), World::new(io, 1)] {
            world.run().await.unwrap();
            ends.push((world.random(usize::MAX), world.store.inner().requests));
        }
        assert_eq!(ends[0], ends[1]);
    });
}

/// Keeps the offsets only in the snapshot summaries, which expire.
fn omit_offsets_property(request: &mut Value, _: &Value) {
    for update in request["updates"].as_array_mut().unwrap() {
        if let Some(properties) = update.get_mut("updates").and_then(Value::as_object_mut) {
            properties.remove(OFFSETS);
        }
    }
}

/// Commits on top of whatever the table has by now.
fn omit_branch_requirement(request: &mut Value, table: &Value) {
    let requirements = request["requirements"].as_array_mut().unwrap();
    requirements.retain(|it| it["type"] != "assert-ref-snapshot-id");
    for update in request["updates"].as_array_mut().unwrap() {
        if let Some(snapshot) = update.get_mut("snapshot") {
            let last = table["last-sequence-number"].as_i64().unwrap();
            snapshot["sequence-number"] = (last + 1).into();
        }
    }
}

#[test]
fn seeded_runs_catch_mutants() {
    with_world(async |io, _| {
        for mutant in [omit_offsets_property, omit_branch_requirement] {
            let mut failures = 0;
            for seed in 0..20 {
                let world = World::new(io, seed);
                world.catalog.server().mutant = mutant;
                failures += usize::from(world.run().await.is_err());
            }
            assert!(failures > 0);
        }
    });
}

#[test]
fn table_of_another_load_is_rejected() {
    with_world(async |io, world| {
        load(&world.store, 0, 0..10);
        assert_eq!(world.table.catch_up().await.unwrap(), RECORDS);
        world.table.check_catalog().await.unwrap();
        // The directory was deleted and loaded again, with other ranges.
        let store = begun(1);
        load(&store, 0, 0..15);
        let other = table(io, &store).with_catalog(Some(world.catalog.clone()));
        let checked = other.check_catalog().await.unwrap_err();
        for error in [checked, other.catch_up().await.unwrap_err()] {
            assert!(error.is_final());
            assert!(error.to_string().contains("another load"), "{error}");
        }
        assert_eq!(world.catalog.server().rows(), Ok(vec![file_name(0, 0)]));
    });
}

#[test]
fn table_without_catalog_is_registered_and_continued() {
    with_world(async |io, world| {
        load(&world.store, 0, 0..10);
        let without_catalog = table(io, &world.store);
        without_catalog.catch_up().await.unwrap();
        without_catalog.check_catalog().await.unwrap();
        load(&world.store, 0, 10..20);
        assert_eq!(world.table.catch_up().await.unwrap(), RECORDS);
        let rows = vec![file_name(0, 0), file_name(0, 10)];
        assert_eq!(world.catalog.server().rows(), Ok(rows));
        let error = without_catalog.check_catalog().await.unwrap_err();
        assert!(error.to_string().contains("pass --catalog"), "{error}");
    });
}

#[test]
fn removed_offsets_property_is_recovered_from_the_snapshots() {
    with_world(async |_, world| {
        load(&world.store, 0, 0..10);
        world.table.catch_up().await.unwrap();
        {
            let mut server = world.catalog.server();
            server.compact();
            let properties = server.table.as_mut().unwrap()["properties"].as_object_mut();
            properties.unwrap().remove(OFFSETS).unwrap();
        }
        assert_eq!(world.table.catch_up().await.unwrap(), 0);
    });
}

#[test]
fn endless_conflicts_end_with_a_transient_error() {
    with_world(async |_, world| {
        load(&world.store, 0, 0..10);
        world.catalog.server().mutant = |request, _| request["requirements"][0]["uuid"] = 0.into();
        let error = world.table.catch_up().await.unwrap_err();
        assert!(!error.is_final(), "{error}");
    });
}

#[test]
fn other_spellings_of_the_root_are_read_from_the_store() {
    with_world(async |_, world| {
        for url in ["file:///lake/t/a", "file:/lake/t/a", "/lake/t/a"] {
            assert_eq!(world.table.name_of(url), Some("t/a"), "{url}");
        }
        for url in ["file:///lake2/t/a", "s3://lake/t/a"] {
            assert_eq!(world.table.name_of(url), None, "{url}");
        }
    });
}

#[test]
fn files_of_one_table_are_added_to_no_second_one() {
    with_world(async |io, _| {
        for (is_registered, exists) in [(false, false), (false, true), (true, false), (true, true)]
        {
            let world = World::new(io, 0);
            load(&world.store, 0, 0..10);
            if is_registered {
                table(io, &world.store).catch_up().await.unwrap();
            }
            world.table.catch_up().await.unwrap();
            let catalog = MockCatalog::new(&world.store, 1);
            if exists {
                catalog.server().create(&json!({}), &json!([]));
            }
            let before = catalog.server().table.clone();
            let second = table(io, &world.store).with_catalog(Some(catalog.clone()));
            let checked = second.check_catalog().await.unwrap_err();
            for error in [checked, second.catch_up().await.unwrap_err()] {
                assert!(error.to_string().contains("belong to another"), "{error}");
            }
            assert_eq!(catalog.server().table, before);
            load(&world.store, 0, 10..20);
            table(io, &world.store).catch_up().await.unwrap_err();
            assert_eq!(world.table.catch_up().await.unwrap(), RECORDS);
        }
    });
}

#[test]
fn existing_table_does_not_get_the_files_of_a_table_without_catalog() {
    with_world(async |io, world| {
        load(&world.store, 0, 0..10);
        table(io, &world.store).catch_up().await.unwrap();
        world.catalog.server().create(&json!({}), &json!([]));
        let error = world.table.catch_up().await.unwrap_err();
        assert!(error.to_string().contains("t/_iceberg"), "{error}");
    });
}

#[test]
fn table_with_a_released_load_id_and_version_1_snapshots_is_continued() {
    with_world(async |_, world| {
        load(&world.store, 0, 0..10);
        let id = ("t/_ottla/id".to_owned(), b"0f\n".to_vec());
        world.store.inner().files.extend([id]);
        {
            let mut server = world.catalog.server();
            server.create(&json!({"properties": {LOAD_ID: "0f"}}), &json!([]));
            let old = json!({"snapshot-id": 1, "timestamp-ms": 0, "manifests": []});
            server.table.as_mut().unwrap()["snapshots"] = json!([old]);
        }
        assert_eq!(world.table.catch_up().await.unwrap(), RECORDS);
    });
}

#[test]
fn only_a_sibling_on_the_main_branch_displaces_a_snapshot() {
    for (parent, head, expected) in [(Some(1), 2, true), (Some(1), 1, false), (None, 2, false)] {
        let snapshot = |id: i64| {
            let fields = json!({
                "snapshot-id": id,
                "parent-snapshot-id": parent,
                "sequence-number": 5,
                "timestamp-ms": 0,
            });
            serde_json::from_value::<Snapshot>(fields).unwrap()
        };
        let mut table = Metadata::<Value>::new(String::new(), [0; 2]);
        table.add(snapshot(2));
        table.current_snapshot_id = Some(head);
        assert_eq!(table.has_displaced(&snapshot(3)), expected);
        assert!(!table.has_displaced(&snapshot(2)));
    }
}
