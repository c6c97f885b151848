//! A loader: loads what is there, again and again, as a scheduler would have it, or goes on with the topic.

use std::{
    collections::BTreeSet,
    future::pending,
    slice,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use ottla_client::{
    IsolationLevel, OffsetSpec,
    consumer::ConsumerConfig,
    load::{
        LocalStore, Lines, LoadConfig, LoadError, LoadOptions, OnInvalid, PlainManifests, Progress, Stop,
        Store, Table, load_topic,
    },
};
use ottla_io::Clock;
use ottla_sim::app::{Place, SimIo};

use crate::{
    marks, migration,
    setting::Setting,
    store::RemoteStore,
    table::LAKE,
    world::{History, LOADERS, PARTITIONS, TOPIC, World, client},
};

/// How long the store may take for a step.
pub(crate) const STORE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a load that ends goes on trying what fails.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// How often new files get into the table while a load goes on.
const TABLE_INTERVAL: Duration = Duration::from_secs(1);

type TopicTable<S> = Table<SimIo, S, PlainManifests>;

/// Files that a range may have.
pub(crate) const FILES: usize = 4;

pub(crate) async fn load(at: Place, name: &'static str, world: World) {
    let ended = match (world.setting.local_store, name == LOADERS[0]) {
        (false, _) => {
            let store = RemoteStore::new(at.io.clone(), world.backend.clone());
            load_into(&at, &world, &store).await
        }
        (true, true) => {
            let folder = LocalStore::new(at.io.clone(), "/lake");
            let ended = load_into(&at, &world, &folder).await;
            // For the judge.
            ended && world.backend.copy(&folder).await.is_ok()
        }
        (true, false) => true,
    };
    if ended {
        world.history().ended.insert(name);
    }
}

/// Loads until all is there that will ever be written. False if that takes too long.
async fn load_into(at: &Place, world: &World, store: &impl Store) -> bool {
    let table = Table::new(
        at.io.clone(),
        store.clone(),
        STORE_TIMEOUT,
        PlainManifests,
        TOPIC,
        LAKE,
    );
    migration::prepare(at, world, store).await;
    while !at.is_over() {
        migration::before_load(at, world, store).await;
        let begun = at.io.now().monotonic;
        let follow = world.setting.follow && !at.is_settling();
        match load_once(at, world, store, &table, follow).await {
            Ok(()) => {
                if settle(at, world, &table).await && world.was_fault_free(begun) {
                    return true;
                }
            }
            // Nothing in this world is wrong for good.
            Err(error) if error.is_final() => world.report_violation(at, &error.to_string()),
            Err(LoadError::Store(_)) => marks::STORE_AWAY.reach(),
            // A broker was away for too long.
            Err(_) => {}
        }
        let rest = if at.is_settling() { 1_000 } else { 200 };
        at.io.sleep(Duration::from_millis(rest)).await;
    }
    false
}

/// Has what is loaded in the table, if one is kept. False if the store is away for too long.
async fn settle(at: &Place, world: &World, table: &TopicTable<impl Store>) -> bool {
    if !world.setting.table {
        return true;
    }
    let settled = table.settle(RETRY_TIMEOUT).await;
    if let Err(error) = &settled
        && error.is_final()
    {
        world.report_violation(at, &error.to_string());
    }
    settled.is_ok()
}

async fn load_once<S: Store>(
    at: &Place,
    world: &World,
    store: &S,
    table: &TopicTable<S>,
    follow: bool,
) -> Result<(), LoadError> {
    let options = Arc::new(options(at, &world.setting, follow));
    let (progress, stop) = (Progress::default(), Stop::default());
    let load = load_topic(&at.io, TOPIC, store, &Lines, &options, &progress, &stop);
    if !follow {
        return load.await;
    }
    let stopping = async {
        while !at.is_settling() {
            at.io.sleep(Duration::from_millis(100)).await;
        }
        world.look_for_new_partitions(at);
        let all = progress.partitions().into_values();
        let loaded = all.filter(|one| one.files.load(Ordering::Relaxed) > 0);
        if loaded.count() > world.setting.parallel {
            marks::TURNS.reach();
        }
        stop.stop();
        pending().await
    };
    let following = Table::follow(&at.io, slice::from_ref(table), TABLE_INTERVAL);
    tokio::select! {
        biased;
        ended = load => ended,
        () = stopping => Ok(()),
        () = following, if world.setting.table => Ok(()),
    }
}

fn options(at: &Place, setting: &Setting, follow: bool) -> LoadOptions {
    LoadOptions {
        bootstrap: vec![at.bootstrap.clone()],
        consumer: ConsumerConfig {
            client: client("loader"),
            group_id: setting.shared.then(|| "loaders".into()),
            session_timeout: Duration::from_secs(3),
            heartbeat_interval: Duration::from_secs(1),
            max_poll_interval: Duration::from_secs(5),
            max_poll_records: setting.poll_records,
            isolation_level: IsolationLevel::ReadCommitted,
            ..ConsumerConfig::default()
        },
        target: "the shelf".to_owned(),
        follow,
        partitions: BTreeSet::new(),
        origin: OffsetSpec::Earliest,
        ranges: LoadConfig {
            file_bytes: setting.file_bytes,
            file_age: Duration::from_secs(1),
            files: FILES,
            skip_gaps: setting.skip_gaps,
        },
        layout: setting.layout,
        parallel: if follow { setting.parallel } else { 2 },
        store_timeout: STORE_TIMEOUT,
        patience: (!follow).then_some(RETRY_TIMEOUT),
        unfit: OnInvalid::Stop,
    }
}

impl World {
    fn report_violation(&self, at: &Place, violation: &str) {
        let mut stored = self.backend.at(at.io.now().monotonic);
        stored.report_violation(format!("a load has ended: {violation}"));
    }

    /// Whoever follows a topic notices within a minute what partitions it has got. The operator adds one at once.
    fn look_for_new_partitions(&self, at: &Place) {
        let new = PARTITIONS[0];
        let is_written = |history: &History| history.acknowledged.keys().any(|(of, _)| *of == new);
        if self.setting.is_followed_for_long() && is_written(&self.history()) {
            let mut stored = self.backend.at(at.io.now().monotonic);
            if stored.loaded(new) == 0 {
                stored.report_violation(format!(
                    "nobody has noticed that there is a partition {new}"
                ));
            }
        }
    }
}
