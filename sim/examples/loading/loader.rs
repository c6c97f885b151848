//! A loader process: runs bounded loads repeatedly, like a scheduled job, or follows the topic.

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
        Lines, LoadConfig, LoadError, LoadOptions, LocalStore, OnInvalid, PlainManifests, Progress,
        Stop, Store, Table, load_topic,
    },
};
use ottla_io::Clock;
use ottla_sim::app::{ProcessContext, SimIo};

use crate::{
    marks, migration,
    setting::{LOADERS, PARTITIONS, STORE_TIMEOUT, Setting, TOPIC},
    store::RemoteStore,
    table::LAKE,
    world::{History, World, client},
};

/// The retry timeout of a bounded load.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between table commits in follow mode.
const TABLE_INTERVAL: Duration = Duration::from_secs(1);

type TopicTable<S> = Table<SimIo, S, PlainManifests>;

/// The maximum number of files in a range.
pub(crate) const FILES: usize = 4;

pub(crate) async fn load(at: ProcessContext, name: &'static str, world: World) {
    let ended = match (world.setting.local_store, name == LOADERS[0]) {
        (false, _) => {
            let store = RemoteStore::new(at.io.clone(), world.backend.clone());
            load_into(&at, &world, &store).await
        }
        (true, true) => {
            let folder = LocalStore::new(at.io.clone(), "/lake");
            let ended = load_into(&at, &world, &folder).await;
            // The checker reads only the backend.
            ended && world.backend.copy(&folder).await.is_ok()
        }
        (true, false) => true,
    };
    if ended {
        world.history().ended.insert(name);
    }
}

/// Loads until every record of the run is loaded. Returns false if the run ends first.
async fn load_into(at: &ProcessContext, world: &World, store: &impl Store) -> bool {
    let table = Table::new(
        at.io.clone(),
        store.clone(),
        STORE_TIMEOUT,
        PlainManifests,
        TOPIC,
        LAKE,
    );
    migration::prepare(at, world, store).await;
    while !at.should_stop() {
        migration::before_load(at, world, store).await;
        let started = at.io.now().monotonic;
        let follow = world.setting.follow && !at.is_draining();
        match load_once(at, world, store, &table, follow).await {
            Ok(()) => {
                if update_table(at, world, &table).await && world.was_fault_free(started) {
                    return true;
                }
            }
            // The simulation injects no permanent faults.
            Err(error) if error.is_final() => world.report_violation(at, &error.to_string()),
            Err(LoadError::Store(_)) => marks::STORE_OUTAGE.reach(),
            // A broker was unavailable for longer than the retry timeout.
            Err(_) => {}
        }
        let rest = if at.is_draining() { 1_000 } else { 200 };
        at.io.sleep(Duration::from_millis(rest)).await;
    }
    false
}

/// Adds the loaded files to the table, if enabled. Returns false if that fails.
async fn update_table(at: &ProcessContext, world: &World, table: &TopicTable<impl Store>) -> bool {
    if !world.setting.table {
        return true;
    }
    let updated = table.catch_up_with_retries(RETRY_TIMEOUT).await;
    if let Err(error) = &updated
        && error.is_final()
    {
        world.report_violation(at, &error.to_string());
    }
    updated.is_ok()
}

async fn load_once<S: Store>(
    at: &ProcessContext,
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
        while !at.is_draining() {
            at.io.sleep(Duration::from_millis(100)).await;
        }
        world.check_new_partition_detected(at);
        let all = progress.partitions().into_values();
        let loaded = all.filter(|one| one.files.load(Ordering::Relaxed) > 0);
        if loaded.count() > world.setting.parallel {
            marks::TIME_SLICED.reach();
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

fn options(at: &ProcessContext, setting: &Setting, follow: bool) -> LoadOptions {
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
    fn report_violation(&self, at: &ProcessContext, violation: &str) {
        let mut stored = self.backend.at(at.io.now().monotonic);
        stored.report_violation(format!("a load failed permanently: {violation}"));
    }

    /// Follow mode must detect a new partition within a minute. The operator adds one early in the
    /// run.
    fn check_new_partition_detected(&self, at: &ProcessContext) {
        let new = PARTITIONS[0];
        let is_written = |history: &History| history.acknowledged.keys().any(|(of, _)| *of == new);
        if self.setting.is_followed_for_long() && is_written(&self.history()) {
            let mut stored = self.backend.at(at.io.now().monotonic);
            if stored.loaded(new) == 0 {
                stored.report_violation(format!("no loader has detected the new partition {new}"));
            }
        }
    }
}
