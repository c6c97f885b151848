//! Startup of a node in a multi-node cluster: opens the metadata log, and joins the quorum as voter
//! or observer.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use ottla_core::{
    metadata::MetadataImage,
    quorum::{ElectionState, LogEnd, ReplicaKey, VoterHistory, continuity::has_majority_without},
};
use ottla_io::Io;
use ottla_wire::{Str, Uuid};

use super::{
    BrokerStatus, ClusterSettings, Metadata, MetadataCache, MetadataSettings, StartError,
    controller_client,
    controller_driver::{Driver, Member},
    format::{BootstrapSettings, InitialVoters},
    load::{Loaded, load_bootstrap, load_snapshot, log_voters},
    partition_config::metadata_partition_config,
    publish::Publisher,
    start::{directory_id, format, random_uuid, read_quorum_state, registration},
};
use crate::{
    quorum::{
        AutoJoinSettings, LocalState, METADATA_PARTITION_DIR, QUORUM_STATE, Quorum, QuorumSettings,
        QuorumState, RaftManager, Voters, find_founded, is_running, metadata_partition,
        read_committed, stored_topics,
    },
    storage::{Leadership, PartitionHandle, Storage},
};

/// Loads the latest snapshot and starts the quorum and metadata tasks. The log is replayed later,
/// once it is known to be committed.
pub(super) async fn join<I: Io>(
    io: I,
    settings: Arc<MetadataSettings>,
    cluster: &ClusterSettings,
    storage: Storage<I>,
) -> Result<Metadata<I>, StartError> {
    let dir = settings.metadata_log_dir.join(METADATA_PARTITION_DIR);
    let directory_id = directory_id(&io, settings.metadata_log_dir.clone()).await?;
    format(&io, &settings, directory_id, &without_voters()).await?;
    let stored = read_quorum_state(&io, &dir).await?;
    let stored = stored.as_ref().map(QuorumState::election);
    let log = open_log(&storage, &settings, stored.map_or(0, |state| state.epoch)).await?;
    let controller = || settings.new_controller();
    let (controller, loaded) = load_snapshot(&io, dir.clone(), controller).await?;
    let bootstrap = load_bootstrap(&io, &settings.metadata_log_dir).await?;

    let status = BrokerStatus::new(registration(&io, &settings, &storage).await?, false);
    let history = history(&settings, cluster, &loaded, &log, &dir).await?;
    let quorum = quorum_settings(
        &settings,
        cluster,
        Str::from(storage.cluster_id()),
        directory_id,
        dir.join(QUORUM_STATE),
    );
    let voters = history.at(i64::MAX);
    let local = local_state(&io, cluster, &storage, &log, &dir, stored, voters).await;
    check_voter(&io, &quorum, &local, voters, log.log_end(), &dir).await?;
    let (quorum, voter_changes) = Quorum::start(
        io.clone(),
        quorum,
        history,
        local,
        storage.clone(),
        log,
        status.failed.clone(),
    );
    if let Some(id) = loaded.snapshot {
        quorum.on_snapshot(id);
    }
    let (epoch, offset) = (loaded.epoch, loaded.next_offset);
    let unpersisted = quorum.start_fetching(cluster.fetching);
    let member = Member::new(
        quorum.clone(),
        unpersisted,
        LogEnd { epoch, offset },
        bootstrap,
    );
    let cluster_id = Str::from(storage.cluster_id());
    // Clients are not served from this image until the node has caught up.
    let image = MetadataImage::clone(controller.image());
    let cache = MetadataCache::new(
        Arc::clone(&settings),
        cluster_id,
        image,
        loaded.next_offset - 1,
    );
    let (metadata, receiver) = Metadata::new(cache, RaftManager::of_quorum(quorum.clone()), status);
    let mut driver = Driver::new(
        io.clone(),
        metadata.clone(),
        controller,
        Publisher::new(storage, Arc::clone(&settings)),
        dir,
        (loaded.timestamp, local.election.epoch),
    );
    driver.voter_changes = Some(voter_changes);
    let running = driver.run(receiver, Some(member));
    io.spawn_detached("metadata", Box::pin(running));
    if cluster.roles.controller {
        let own = controller_client::registration::request(&settings, random_uuid(&io));
        let registering =
            controller_client::registration::run(io.clone(), Arc::clone(&metadata.controller), own);
        io.spawn_detached("own-registration", Box::pin(registering));
        let (is_named, joins) = (cluster.is_named, cluster.joins_quorum);
        let auto_join = quorum.maintain_voter_entry(AutoJoinSettings { is_named, joins });
        io.spawn_detached("auto-join", Box::pin(auto_join));
    }
    Ok(metadata)
}

/// Only `ottla storage format` founds a dynamic quorum.
fn without_voters() -> BootstrapSettings {
    BootstrapSettings {
        voters: InitialVoters::Named(Vec::new()),
        ..Default::default()
    }
}

async fn local_state<I: Io>(
    io: &I,
    cluster: &ClusterSettings,
    storage: &Storage<I>,
    log: &PartitionHandle<I>,
    dir: &Path,
    stored: Option<ElectionState>,
    voters: &Voters,
) -> LocalState {
    let (end, is_controller) = (
        log.durable_end().unwrap_or_default(),
        cluster.roles.controller,
    );
    let committed = read_committed(io.disk(), dir).await;
    let mut election = ElectionState::recover(stored, end, is_controller);
    // A log that has lost segments is as incomplete as an empty one.
    election.is_newcomer |= is_controller && log.log_end() < committed && voters.keys().len() != 1;
    let has_partitions = !stored_topics(storage).is_empty();
    LocalState {
        election,
        committed,
        has_partitions,
        is_controller,
    }
}

/// Rejects a controller or voter that would harm its cluster, or wait for ever.
async fn check_voter<I: Io>(
    io: &I,
    quorum: &QuorumSettings,
    local: &LocalState,
    voters: &Voters,
    log_end: i64,
    dir: &Path,
) -> Result<(), StartError> {
    let (me, keys) = (quorum.me, voters.keys());
    let has_lost_log = log_end == 0 && local.has_partitions;
    if has_lost_log {
        tracing::warn!(
            "this node has partitions but no metadata log; it waits for a leader whose log knows them"
        );
    } else if local.is_controller && keys.is_empty() {
        tracing::info!(
            "this controller waits to join a quorum; only `ottla storage format --standalone` founds one"
        );
    }
    let Some(voter) = voters.find(me.id).filter(|_| voters.has(me)) else {
        return Ok(());
    };
    if has_lost_log && keys.len() == 1 {
        return Err(StartError::MetadataLost(dir.to_owned()));
    }
    // A majority may have removed this voter meanwhile, which only the leader's log tells.
    if !local.is_controller && !has_majority_without(&keys, me.id) {
        return Err(StartError::VoterWithoutRole);
    }
    if keys.len() == 1
        && local.election.epoch == 0
        && let Some(server) = find_founded(io, quorum).await
    {
        return Err(StartError::AlreadyFounded(server));
    }
    if is_running(io, quorum, voter).await {
        let address = format!("{}:{}", voter.endpoint.host, voter.endpoint.port);
        return Err(StartError::DuplicateVoter(address));
    }
    Ok(())
}

async fn open_log<I: Io>(
    storage: &Storage<I>,
    settings: &MetadataSettings,
    epoch: i32,
) -> Result<PartitionHandle<I>, StartError> {
    let config = metadata_partition_config(&settings.file, true);
    let role = Leadership::Nowhere { epoch };
    let log = storage.open_replica(metadata_partition(), Uuid::METADATA_TOPIC, config, role);
    Ok(log.await?)
}

/// Builds the voter history from the snapshot and the log, or from the configuration if neither has
/// voters. Nodes of an upgraded static quorum may still have stale voters in their configuration
/// files.
async fn history<I: Io>(
    settings: &MetadataSettings,
    cluster: &ClusterSettings,
    loaded: &Loaded,
    log: &PartitionHandle<I>,
    dir: &Path,
) -> Result<VoterHistory<Arc<Voters>>, StartError> {
    let (node_id, configured) = (settings.node_id, &settings.configured_voters);
    let voter_records = log_voters(log, dir, loaded.next_offset).await?;
    let is_stored = loaded.voters.is_some() || !voter_records.is_empty();
    let listener = &settings.controller.name;
    let first = Voters::initial(loaded.voters.clone(), configured, listener);
    if settings.is_static_quorum && is_stored {
        tracing::warn!(
            "controller.quorum.voters is ignored: the voter set is stored in the metadata log"
        );
    } else if settings.is_static_quorum {
        if first.keys().is_empty() || cluster.roles.controller && first.find(node_id).is_none() {
            return Err(StartError::NoVoter {
                node_id,
                voters: first.keys().iter().map(|key| key.id).collect(),
            });
        }
        if !cluster.roles.controller && first.find(node_id).is_some() {
            return Err(StartError::VoterIsBroker(node_id));
        }
    }
    let mut history = VoterHistory::new(Arc::new(first));
    for (offset, record) in voter_records {
        history.add(offset, Arc::new(Voters::from_record(record, listener)));
    }
    let has_no_contact = history.at(i64::MAX).keys().is_empty() && cluster.bootstrap.is_empty();
    match has_no_contact {
        true => Err(StartError::NoVoter {
            node_id,
            voters: Vec::new(),
        }),
        false => Ok(history),
    }
}

fn quorum_settings(
    settings: &MetadataSettings,
    cluster: &ClusterSettings,
    cluster_id: Str,
    directory_id: Uuid,
    path: PathBuf,
) -> QuorumSettings {
    QuorumSettings {
        cluster_id,
        me: ReplicaKey {
            id: settings.node_id,
            directory_id,
        },
        endpoint: settings.controller.clone(),
        bootstrap: cluster.bootstrap.clone(),
        path,
        timing: cluster.timing,
        request_timeout: cluster.request_timeout,
        connector: settings.connectors.controller.clone(),
    }
}
