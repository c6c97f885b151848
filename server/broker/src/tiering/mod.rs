//! Connects tiered storage to the cluster's metadata: the dynamic settings, the partitions' tasks,
//! the [`ledger`], and the [`upkeep`] of the store.

mod ledger;
mod upkeep;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use ottla_core::{
    config::Layers,
    log::remote::{KAFKA_METADATA_TOPIC, RemoteSettings, ledger::Ledger, topics},
    metadata::{ConfigResource, MetadataDelta, MetadataImage},
};
use ottla_io::Io;
use tokio::sync::Notify;

use self::ledger::LedgerClient;
use crate::{
    metadata::{Metadata, MetadataSettings},
    storage::{PartitionTasks, Storage, TieredSettings},
};

/// The bounds on the time between two checks of all partitions.
const RECONCILE_INTERVAL_MIN: Duration = Duration::from_millis(10);
const RECONCILE_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Starts tiered storage, if it is configured. A broker that would serve only the local part of a
/// topic fails: here, or once it has caught up with the cluster's metadata.
pub(crate) async fn start<I: Io>(
    io: &I,
    storage: &Storage<I>,
    metadata: &Metadata<I>,
    tiered: Option<&TieredSettings>,
) -> Result<(), String> {
    let settings = metadata.cache.settings().clone();
    ledger::report_disk(io, storage, metadata).await?;
    if settings.cluster.as_ref().is_some_and(|it| !it.roles.broker) {
        return Ok(());
    }
    let dynamic = metadata
        .cache
        .with_broker_layers(|_, layers| RemoteSettings::from_layers(layers));
    let remote = tiered
        .map(|it| storage.open_remote(it, dynamic))
        .transpose();
    let remote = remote.map_err(|error| format!("ottla.remote.storage.url: {error}"))?;
    let (upkeep_due, is_first) = (Arc::<Notify>::default(), AtomicBool::new(true));
    let listener = (
        remote.clone(),
        Arc::clone(&upkeep_due),
        metadata.status.failure_sender(),
    );
    metadata.cache.add_listener(move |image, delta| {
        let (remote, upkeep_due, failure) = &listener;
        match (
            is_first.swap(false, Ordering::Relaxed),
            check_topics(image, delta, &settings, remote.is_some()),
        ) {
            (_, Ok(())) => {}
            (true, Err(why)) => drop(failure.send_replace(Some(why.into()))),
            // A client's request must not stop a broker.
            (false, Err(why)) => tracing::error!(
                "{why}. This broker keeps the topic's local records, and rejects reads of others"
            ),
        }
        if let Some(remote) = remote.as_ref().filter(|_| !delta.is_empty()) {
            remote.wakeup.notify_one();
        }
        if remote.is_some()
            && (delta.deleted_topics().next().is_some()
                || Ledger::of(image).claim().is_take_over_requested())
        {
            upkeep_due.notify_one();
        }
    });
    if let Some(why) = metadata.status.failed().borrow().as_deref() {
        return Err(why.to_owned());
    }
    if let Some(remote) = remote {
        let client = LedgerClient::start(io, storage, metadata, Arc::clone(&remote));
        let tasks = PartitionTasks::new(storage, remote, Arc::clone(&client) as _);
        storage.spawn_background(
            "remote-log-manager",
            run_partitions(Arc::clone(&client), tasks),
        );
        storage.spawn_background("remote-topic-sweep", upkeep::run(client, upkeep_due));
    }
    Ok(())
}

fn check_topics(
    image: &MetadataImage,
    delta: &MetadataDelta,
    settings: &MetadataSettings,
    has_store: bool,
) -> Result<(), String> {
    let layers = Layers {
        broker: image.configs(&ConfigResource::broker(settings.node_id)),
        cluster: image.configs(&ConfigResource::broker_default()),
        file: &settings.file,
    };
    let check = |topic| topics::check_servable(image, &layers, topic, has_store);
    match delta
        .topics
        .values()
        .any(|it| it.created && *it.name == *KAFKA_METADATA_TOPIC)
    {
        true => image.topics().try_for_each(check),
        false => delta
            .configs
            .iter()
            .filter_map(|it| image.topic(&it.name))
            .try_for_each(check),
    }
}

async fn run_partitions<I: Io>(client: Arc<LedgerClient<I>>, mut tasks: PartitionTasks<I>) {
    let mut last_generation = 0;
    loop {
        let (settings, is_kafkas, generation) =
            client.metadata.cache.with_broker_layers(|image, layers| {
                (
                    RemoteSettings::from_layers(layers),
                    image.topic(KAFKA_METADATA_TOPIC).is_some(),
                    Ledger::of(image).claim().generation(),
                )
            });
        client.remote.refresh(settings);
        // A take-over applies to what the leaders find now, not at their next election.
        if std::mem::replace(&mut last_generation, generation) != generation || is_kafkas {
            tasks.stop_all();
        }
        if !is_kafkas {
            tasks.reconcile();
        }
        client.io.sleep(RECONCILE_INTERVAL_MIN).await;
        let interval = settings.task_interval.min(RECONCILE_INTERVAL_MAX);
        client
            .io
            .timeout(interval, client.remote.wakeup.notified())
            .await;
    }
}
