//! Runs a broker or controller on a simulated node: configuration, startup, shutdown, kills and
//! power losses.

mod observer;
mod secured;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use ottla::{
    Broker, RunningBroker,
    config::BrokerConfig,
    format,
    metadata::{BootstrapSettings, InitialVoters},
    quorum::{Voter, parse_voter},
    settings::BrokerSettings,
};
use ottla_core::{marks, recorder::FILE_NAME};
use ottla_io::{Spawn, lock};
use ottla_wire::Uuid;
use tokio::sync::Mutex as AsyncMutex;

use self::observer::{ClusterObserver, ObservedNode};
pub use crate::settings::{PORT, check_settings};
use crate::{
    event::{EventKind, WorkloadEvent},
    ground_truth::{self, RecordingFile},
    io::SimIo,
    scenario::{Cluster, Member},
    settings::{base_settings, pairs},
    world::{Node, World},
};

/// The replica selector that directs consumers to a replica in their rack.
const RACK_AWARE_SELECTOR: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";
/// The port of the controller listener in a multi-node cluster.
const CONTROLLER_PORT: u16 = 9093;

/// A simulated node has a flight recorder only if its scenario sets this key.
const RECORDER_KEY: &str = "ottla.recorder.bytes";

/// A cluster member with its node id and simulated machine.
struct ClusterNode {
    id: usize,
    member: Member,
    node: Node,
}

impl ClusterNode {
    /// The controller endpoint as `id@host:port`.
    fn controller(&self) -> String {
        format!("{}@{}:{CONTROLLER_PORT}", self.id, self.node.address())
    }

    /// The node's entry in the initial voter set of a dynamic quorum, with its directory id.
    fn first_voter(&self) -> Option<Voter> {
        let directory = Uuid::from_parts(1 << 60, self.id as u64);
        let text = format!("{}:{directory}", self.controller());
        parse_voter(&text, "CONTROLLER").filter(|_| self.member.is_controller)
    }

    /// The configuration for a multi-node cluster. Each of `voters` is `id@host:port`.
    fn settings(&self, cluster: &Cluster, voters: &[String]) -> BTreeMap<String, String> {
        let (address, member) = (self.node.address(), &self.member);
        let only = |enabled: bool, text: String| enabled.then_some(text);
        let listed = |parts: [Option<String>; 2]| parts.into_iter().flatten().collect::<Vec<_>>();
        let roles = listed([
            only(member.is_broker, "broker".to_owned()),
            only(member.is_controller, "controller".to_owned()),
        ]);
        let clients = format!("PLAINTEXT://{address}:{PORT}");
        let controllers = format!("CONTROLLER://{address}:{CONTROLLER_PORT}");
        let listeners = listed([
            only(member.is_broker, clients),
            only(member.is_controller, controllers),
        ]);
        let replicas = cluster.brokers.min(3);
        let hosts = voters.iter().filter_map(|voter| voter.split('@').nth(1));
        let hosts = hosts.collect::<Vec<_>>().join(",");
        // A static quorum can be upgraded to a dynamic one, after which voters are removed and
        // rejoin.
        let joins = member.is_controller.to_string();
        let quorum = match cluster.dynamic_quorum {
            true => ("controller.quorum.bootstrap.servers", hosts),
            false => ("controller.quorum.voters", voters.join(",")),
        };
        let settings = [
            quorum,
            ("controller.quorum.auto.join.enable", joins),
            ("process.roles", roles.join(",")),
            ("node.id", self.id.to_string()),
            ("ottla.cluster.id", "simulated".to_owned()),
            ("listeners", listeners.join(",")),
            ("controller.listener.names", "CONTROLLER".to_owned()),
            ("default.replication.factor", replicas.to_string()),
            ("offsets.topic.replication.factor", replicas.to_string()),
            (
                "transaction.state.log.replication.factor",
                replicas.to_string(),
            ),
            (
                "transaction.state.log.min.isr",
                (replicas / 2 + 1).to_string(),
            ),
            (
                "share.coordinator.state.topic.replication.factor",
                replicas.to_string(),
            ),
            (
                "share.coordinator.state.topic.min.isr",
                (replicas / 2 + 1).to_string(),
            ),
            ("min.insync.replicas", (replicas / 2 + 1).to_string()),
        ];
        let rack = member.rack.clone().into_iter().flat_map(|rack| {
            [
                ("broker.rack", rack),
                ("replica.selector.class", RACK_AWARE_SELECTOR.to_owned()),
            ]
        });
        let settings = settings.into_iter().chain(rack);
        settings
            .map(|(key, value)| (key.to_owned(), value))
            .collect()
    }
}

/// The idle time after which a fetch session can be evicted. Runs are too short for Kafka's two
/// minutes.
const FETCH_SESSION_IDLE_MIN: Duration = Duration::from_secs(1);

/// A request to the object store can time out within a fault.
const STORE_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

fn simulation_settings(config: &BrokerConfig) -> BrokerSettings {
    let mut settings = BrokerSettings::new(config);
    settings.fetch_session_idle_min = FETCH_SESSION_IDLE_MIN;
    if !config.entries.contains_key("ottla.reserve.bytes") {
        // Avoid megabytes of reserve on every disk unless the scenario requests it.
        settings.storage.reserve_bytes = 0;
    }
    if !config.entries.contains_key(RECORDER_KEY) {
        settings.storage.recorder_bytes = 0;
    }
    settings
}

/// A node that runs a broker, a controller or both. Clones share the same state.
#[derive(Clone)]
pub struct Server {
    world: World,
    node: Node,
    overrides: Arc<Mutex<BTreeMap<String, String>>>,
    state: Arc<Mutex<State>>,
    lifecycle_lock: Arc<AsyncMutex<()>>,
    is_broker: bool,
    /// How to format the node's directory before its first start. `None` if the node formats
    /// itself.
    format_options: Option<BootstrapSettings>,
    /// Compares the state of the cluster's nodes. `None` for a single node, which has no peer to
    /// disagree with.
    observer: Option<ClusterObserver>,
}

#[derive(Default)]
struct State {
    running: Option<RunningBroker<SimIo>>,
    observed: Option<ObservedNode>,
    failure: Option<String>,
    /// The number of recovery truncations recorded so far.
    truncations: u32,
    is_formatted: bool,
    is_marked_current: bool,
    /// Whether another machine has had this node's id. One of the two may then exit.
    has_copy: bool,
    /// The flight recording before the last power loss, which tears most of it.
    earlier_recording: Option<RecordingFile>,
}

impl Server {
    /// Creates a node and its configuration for each cluster member, without starting them.
    #[must_use]
    pub fn all(world: &World, cluster: &Cluster) -> Vec<Self> {
        let members = cluster.members().into_iter().zip(1..);
        let nodes: Vec<ClusterNode> = members
            .map(|(member, id)| ClusterNode {
                id,
                node: world.add_node(&member.name, cluster.disk_bytes),
                member,
            })
            .collect();
        for entry in nodes.iter().filter(|_| cluster.syncs_alone) {
            entry.node.disk().disable_syncfs();
        }
        let controllers = nodes.iter().filter(|entry| entry.member.is_controller);
        let voters: Vec<String> = controllers.map(ClusterNode::controller).collect();
        let observer = (nodes.len() > 1).then(ClusterObserver::default);
        let server = |entry: &ClusterNode| {
            let mut overrides = base_settings(&entry.node.address().to_string());
            if nodes.len() > 1 {
                overrides.extend(entry.settings(cluster, &voters));
            }
            if !entry.member.is_broker {
                overrides.remove("advertised.listeners");
            }
            if cluster.secured {
                secured::secure(&mut overrides, entry.node.address(), entry.member.is_broker);
            }
            overrides.insert(
                "ottla.remote.storage.url".to_owned(),
                "s3://simulated".to_owned(),
            );
            if cluster.upgraded {
                // The records of that directory are years old.
                overrides.insert("log.retention.ms".to_owned(), "-1".to_owned());
            }
            overrides.extend(cluster.config.clone());
            if cluster.separate_files {
                overrides.retain(|key, _| entry.member.reads(key));
            }
            let format_options = BootstrapSettings {
                voters: match entry.member.is_controller && cluster.dynamic_quorum {
                    true => InitialVoters::Named(
                        nodes.iter().filter_map(ClusterNode::first_voter).collect(),
                    ),
                    false => InitialVoters::Configured,
                },
                levels: cluster.levels().unwrap_or_default(),
                credentials: Vec::new(),
            };
            let formats_itself = !cluster.dynamic_quorum && cluster.release.is_none();
            Self {
                world: world.clone(),
                node: entry.node.clone(),
                overrides: Arc::new(Mutex::new(overrides)),
                state: Arc::new(Mutex::new(State::default())),
                lifecycle_lock: Arc::default(),
                is_broker: entry.member.is_broker,
                format_options: (!formats_itself).then_some(format_options),
                observer: observer.clone(),
            }
        };
        nodes.iter().map(server).collect()
    }

    /// A new machine with a snapshot of this node's disk, and its configuration at another address.
    pub(crate) fn copy(&self) -> Self {
        let name = format!(
            "{}-copy{}",
            self.node.name(),
            self.world.clock().now() / 1_000_000
        );
        let node = self.world.add_node(&name, 0);
        node.disk().restore(self.node.disk().snapshot());
        let mut overrides = lock(&self.overrides).clone();
        let [old, new] = [&self.node, &node].map(|it| format!("//{}:", it.address()));
        overrides
            .values_mut()
            .for_each(|it| *it = it.replace(&old, &new));
        self.with(|state| state.has_copy = true);
        let state = State {
            is_formatted: true,
            has_copy: true,
            ..State::default()
        };
        Self {
            node,
            overrides: Arc::new(Mutex::new(overrides)),
            state: Arc::new(Mutex::new(state)),
            lifecycle_lock: Arc::default(),
            observer: None,
            ..self.clone()
        }
    }

    /// Whether the node has the broker role and serves clients.
    #[must_use]
    pub fn is_broker(&self) -> bool {
        self.is_broker
    }

    /// The lock that serializes kills, shutdowns and restarts of this server.
    #[must_use]
    pub fn lifecycle_lock(&self) -> &AsyncMutex<()> {
        &self.lifecycle_lock
    }

    /// The simulated machine on which the server runs.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// The `host:port` of the client listener.
    #[must_use]
    pub fn bootstrap(&self) -> String {
        format!("{}:{PORT}", self.node.address())
    }

    /// The `host:port` of a secured cluster's SASL listener.
    pub(crate) fn sasl_address(&self) -> String {
        format!("{}:{}", self.node.address(), secured::SASL_PORT)
    }

    /// Starts a new server process in the background. Poll [`Self::is_ready`] and [`Self::failure`]
    /// for the result.
    pub fn start(&self) {
        self.clear_process_state();
        let io = self.node.start();
        let this = self.clone();
        let world_io = io.clone();
        io.spawn_detached(
            "broker",
            Box::pin(async move {
                let outcome = match BrokerConfig::single_node(&this.settings()) {
                    Ok(config) => {
                        this.start_broker(world_io, simulation_settings(&config))
                            .await
                    }
                    Err(error) => Err(error.to_string()),
                };
                let (what, failure, running) = match outcome {
                    Ok(running) => (EventKind::ProcessReady, None, Some(running)),
                    Err(error) => (EventKind::ProcessFailed(error.clone()), Some(error), None),
                };
                this.world.recorder().record(this.node.id(), what);
                if let Some(reason) = &failure {
                    this.check_exit_reason(reason);
                }
                if let Some(running) = &running {
                    ground_truth::with(|it| it.on_started(this.node.id(), running.broker()));
                }
                let failed = running.as_ref().map(RunningBroker::failed);
                this.record_truncations();
                let observer = this.observer.as_ref().zip(running.as_ref());
                let observed = observer
                    .map(|(observer, running)| observer.watch(&this.node, running.broker()));
                this.with(|state| {
                    (state.running, state.failure, state.observed) = (running, failure, observed);
                });
                if let Some(failed) = failed {
                    let reason = failed.await.to_string();
                    this.fail(reason);
                }
            }),
        );
    }

    pub(crate) fn mark_current_at_each_start(&self) {
        self.with(|state| state.is_marked_current = true);
    }

    /// For an initial voter of a dynamic quorum, whether its disk has a directory of the voter set.
    pub(crate) fn has_voter_directory(&self) -> Option<bool> {
        let InitialVoters::Named(voters) = &self.format_options.as_ref()?.voters else {
            return None;
        };
        Some(
            voters
                .iter()
                .any(|it| self.has_directory(it.key.directory_id)),
        )
    }

    pub(crate) fn has_directory(&self, id: ottla_wire::Uuid) -> bool {
        let (disk, id) = (self.node.disk(), id.to_string());
        let paths = disk.paths();
        let mut files = paths.iter().filter(|it| it.0.ends_with("meta.properties"));
        files.any(|(path, _)| {
            String::from_utf8_lossy(&disk.contents(std::path::Path::new(path))).contains(&id)
        })
    }

    /// The directories in this node's voter set. A static quorum has none.
    pub(crate) fn voter_directories(&self) -> Vec<ottla_wire::Uuid> {
        let voters = self.with(|state| state.running.as_ref()?.broker().metadata.raft.voters());
        let voters = voters.iter().flat_map(|it| &it.voters);
        voters
            .map(|it| it.voter_directory_id)
            .filter(|it| !it.is_zero())
            .collect()
    }

    async fn start_broker(
        &self,
        io: SimIo,
        mut settings: BrokerSettings,
    ) -> Result<RunningBroker<SimIo>, String> {
        if let Some(tiered) = &mut settings.tiered {
            let mut random = self
                .world
                .random(&format!("chunks of {}", self.node.name()));
            tiered.store = Some(self.world.bucket().client(self.node.id()));
            tiered.chunk_bytes = random.pick(&[300, 1500, tiered.chunk_bytes]);
            tiered.request_timeout = STORE_REQUEST_TIMEOUT;
            tiered.delete_delay = crate::store::DELETE_DELAY;
        }
        if let Some(format_options) = &self.format_options
            && !self.with(|state| state.is_formatted)
        {
            let formatted = format::format(&io, &settings, "simulated", format_options, true).await;
            formatted.map_err(|error| error.to_string())?;
            self.with(|state| state.is_formatted = true);
        }
        if self.with(|state| state.is_marked_current) {
            let marked = format::mark_restored(&io, &settings, false).await;
            marked.map_err(|error| error.to_string())?;
        }
        let started = Broker::start(io, settings).await;
        started.map_err(|error| error.to_string())
    }

    /// Ends the process after a fatal error, as the real binary does.
    fn fail(&self, reason: String) {
        let what = EventKind::ProcessFailed(reason.clone());
        self.world.recorder().record(self.node.id(), what);
        let Some(running) = self.with(|state| state.running.take()) else {
            // A shutdown is in progress, so let it continue.
            return;
        };
        self.check_exit_reason(&reason);
        self.with(|state| state.failure = Some(reason));
        self.node.finish();
        drop(running);
    }

    /// Records a violation unless a disk fault can explain why the server exited or failed to
    /// start. A successful restart does not excuse the failure.
    fn check_exit_reason(&self, reason: &str) {
        let is_duplicate = self.with(|state| state.has_copy) && reason.contains("node.id");
        if self.node.disk().may_have_failed() || is_duplicate {
            return;
        }
        let name = self.node.name();
        let text = format!("{name} exited although its disk never failed: {reason}");
        let recorder = self.world.recorder();
        recorder.record(self.node.id(), EventKind::Violation(text));
    }

    /// Adds configuration overrides, which apply from the next start.
    pub fn reconfigure(&self, config: &BTreeMap<String, String>) {
        let mut overrides = lock(&self.overrides);
        overrides.extend(config.clone());
    }

    fn settings(&self) -> Vec<String> {
        pairs(&lock(&self.overrides))
    }

    /// Records an event if recovery has truncated a log since the last call. The broker also logs
    /// each truncation.
    pub fn record_truncations(&self) {
        let truncations = marks::TORN_TAIL_CUT.count();
        if self.with(|state| std::mem::replace(&mut state.truncations, truncations)) < truncations {
            self.world
                .recorder()
                .work(self.node.id(), WorkloadEvent::LogCut);
        }
    }

    /// Whether the server is running and, if it is a broker, unfenced.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        let serves = |running: &RunningBroker<SimIo>| {
            !self.is_broker || running.broker().metadata.status.is_unfenced()
        };
        self.with(|state| state.running.as_ref().is_some_and(serves))
            && self.node.process().is_some()
    }

    /// Whether the broker is running with a log directory that failed during startup.
    #[must_use]
    pub fn has_offline_log_dir(&self) -> bool {
        let has_offline = |running: &RunningBroker<SimIo>| {
            let lost = running.broker().storage.offline_directories();
            !lost.is_empty()
        };
        self.with(|state| state.running.as_ref().is_some_and(has_offline))
    }

    /// Whether the server is running, and has yet to reopen its metadata log after an error.
    pub(crate) fn has_offline_metadata_log(&self) -> bool {
        let is_offline =
            |running: &RunningBroker<SimIo>| !running.broker().metadata.raft.log().is_online();
        self.with(|state| state.running.as_ref().is_some_and(is_offline))
    }

    /// The partitions whose logs the running server has yet to reopen after an error.
    pub(crate) fn offline_partitions(&self) -> Vec<String> {
        self.with(|state| {
            let hosted = state
                .running
                .iter()
                .flat_map(|it| it.broker().storage.iter());
            hosted
                .filter(|it| !it.is_online())
                .map(|it| it.name().to_string())
                .collect()
        })
    }

    /// The offset of the last applied metadata record, or `None` if the server is not running.
    #[must_use]
    pub fn applied_offset(&self) -> Option<i64> {
        let applied =
            |running: &RunningBroker<SimIo>| running.broker().metadata.cache.applied_offset();
        self.with(|state| state.running.as_ref().map(applied))
    }

    /// The error with which the server exited or failed to start, if any.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        self.with(|state| state.failure.clone())
    }

    /// Records the metadata that the running process has applied since the last call.
    pub fn observe_metadata(&self) {
        if let Some(observed) = self.with(|state| state.observed.clone()) {
            observed.observe_metadata();
        }
    }

    /// The flight recording before the last power loss, and now.
    pub(crate) fn take_recordings(&self) -> impl Iterator<Item = RecordingFile> {
        let earlier = self.with(|state| state.earlier_recording.take());
        earlier.into_iter().chain(self.recording())
    }

    /// `None` if the node has no flight recorder.
    fn recording(&self) -> Option<RecordingFile> {
        let settings = self.settings();
        settings.iter().find(|it| it.starts_with(RECORDER_KEY))?;
        let config = BrokerConfig::single_node(&settings).ok();
        let config = config.filter(|config| config.recorder_bytes > 0)?;
        let (disk, path) = (self.node.disk(), config.metadata_log_dir.join(FILE_NAME));
        Some(RecordingFile {
            node: self.node.name().to_string(),
            bytes: disk.contents(&path),
            may_be_empty: disk.may_have_failed(),
        })
    }

    /// Kills the process immediately. The page cache survives.
    pub fn kill(&self) {
        self.observe_metadata();
        self.node.kill();
        self.clear_process_state();
    }

    /// Cuts the node's power, which can lose unsynced data.
    pub fn lose_power(&self) {
        self.observe_metadata();
        let recording = self.recording();
        self.with(|state| state.earlier_recording = recording);
        self.node.lose_power();
        let recorder = self.world.recorder();
        recorder.work(self.node.id(), WorkloadEvent::UnsyncedLost);
        self.clear_process_state();
    }

    /// Shuts the server down cleanly and waits for it. The caller must kill the server if this
    /// takes too long.
    pub async fn stop(&self) {
        self.observe_metadata();
        let running = self.with(|state| state.running.take());
        let (Some(running), Some(process)) = (running, self.node.process()) else {
            self.kill();
            return;
        };
        self.world
            .recorder()
            .fault(self.node.id(), "stop", EventKind::ProcessStopping);
        running.shutdown().await;
        if process.is_alive() {
            self.world
                .recorder()
                .record(self.node.id(), EventKind::ProcessStopped);
            self.node.finish();
        }
    }

    fn clear_process_state(&self) {
        // Drop the broker outside the lock, because its destructors can run arbitrary code.
        let old = self.with(|state| {
            (state.failure, state.observed) = (None, None);
            state.running.take()
        });
        drop(old);
    }

    /// Whether this server, as broker `id`, has loaded a metadata snapshot while it was serving.
    pub(crate) fn has_skipped_records(&self, id: i32) -> bool {
        self.observer
            .as_ref()
            .is_some_and(|it| it.has_skipped_records(id))
    }

    fn with<T>(&self, update: impl FnOnce(&mut State) -> T) -> T {
        update(&mut lock(&self.state))
    }
}
