//! The broker as a node: started, killed, out of power, stopped, and kept running.

mod sights;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use ottla::{
    broker::{Broker, RunningBroker},
    config::BrokerConfig,
    format,
    metadata::{Beginning, FirstVoters},
    quorum::{Voter, parse_voter},
    settings::BrokerSettings,
};
use ottla_core::marks;
use ottla_io::Spawn;
use ottla_wire::Uuid;
use tokio::sync::Mutex as AsyncMutex;

use self::sights::{Sights, Watched};
use crate::{
    event::{What, Work},
    io::SimIo,
    scenario::{Cluster, Member},
    world::{Node, World},
};

/// The port that the broker listens on.
pub const PORT: u16 = 9092;
/// Sends consumers to a replica in their rack.
const BY_RACK: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";
/// The port that its controller listens on, where there are several.
const CONTROLLER_PORT: u16 = 9093;

/// What every simulated broker is set to, before a scenario says more.
fn settings(address: &str) -> BTreeMap<String, String> {
    let listener = format!("PLAINTEXT://{address}:{PORT}");
    let settings = [
        ("listeners", listener.as_str()),
        ("advertised.listeners", listener.as_str()),
        ("log.dirs", "/data"),
        ("num.partitions", "1"),
        ("offsets.topic.num.partitions", "3"),
        ("group.initial.rebalance.delay.ms", "100"),
        ("group.min.session.timeout.ms", "1000"),
    ];
    let settings = settings.map(|(key, value)| (key.to_owned(), value.to_owned()));
    settings.into_iter().collect()
}

/// A node of a cluster, and what the cluster knows it by.
struct Place {
    id: usize,
    member: Member,
    node: Node,
}

impl Place {
    /// Where its controller is found: `id@host:port`.
    fn controller(&self) -> String {
        format!("{}@{}:{CONTROLLER_PORT}", self.id, self.node.address())
    }

    /// Its place among those that a dynamic quorum begins with, and its directory.
    fn first_voter(&self) -> Option<Voter> {
        let directory = Uuid::from_parts(1 << 60, self.id as u64);
        let text = format!("{}:{directory}", self.controller());
        parse_voter(&text, "CONTROLLER").filter(|_| self.member.is_controller)
    }

    /// What it is set to beside others. Controllers are found by `voters`, each `id@host:port`.
    fn settings(&self, cluster: &Cluster, voters: &[String]) -> BTreeMap<String, String> {
        let (address, member) = (self.node.address(), &self.member);
        let only = |wanted: bool, text: String| wanted.then_some(text);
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
        // Configured voters may move into the log, and come and go from then on.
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
            ("min.insync.replicas", (replicas / 2 + 1).to_string()),
        ];
        let rack = member.rack.clone().into_iter().flat_map(|rack| {
            [
                ("broker.rack", rack),
                ("replica.selector.class", BY_RACK.to_owned()),
            ]
        });
        let settings = settings.into_iter().chain(rack);
        settings
            .map(|(key, value)| (key.to_owned(), value))
            .collect()
    }
}

fn pairs(settings: &BTreeMap<String, String>) -> Vec<String> {
    let pairs = settings.iter().map(|(key, value)| format!("{key}={value}"));
    pairs.collect()
}

/// Whether a broker takes these settings; what is wrong if not.
pub fn check_settings(config: &BTreeMap<String, String>) -> Result<(), String> {
    let mut all = settings("10.0.0.1");
    all.extend(config.clone());
    match BrokerConfig::single_node(&pairs(&all)) {
        Ok(_) => Ok(()),
        Err(error) => Err(error.to_string()),
    }
}

/// A fetch session yields to another after this: a run is too short for Kafka's two minutes.
const FETCH_SESSION_IDLE_MIN: Duration = Duration::from_secs(1);

fn in_a_hurry(config: &BrokerConfig) -> BrokerSettings {
    let mut settings = BrokerSettings::new(config);
    settings.fetch_session_idle_min = FETCH_SESSION_IDLE_MIN;
    if !config.entries.contains_key("ottla.reserve.bytes") {
        // A run that does not ask for it is spared megabytes in each disk.
        settings.storage.reserve_bytes = 0;
    }
    settings
}

/// A node that runs the broker.
#[derive(Clone)]
pub struct Server {
    world: World,
    node: Node,
    overrides: Arc<Mutex<BTreeMap<String, String>>>,
    state: Arc<Mutex<State>>,
    faults: Arc<AsyncMutex<()>>,
    is_broker: bool,
    /// What this node's directory is formatted for, once, where that is not as a node does it for itself.
    beginning: Option<Beginning>,
    /// What the nodes of its cluster go by. One that is alone can contradict nobody.
    sights: Option<Sights>,
}

#[derive(Default)]
struct State {
    running: Option<RunningBroker<SimIo>>,
    watched: Option<Watched>,
    failure: Option<String>,
    /// Cuts in logs that were noted.
    cuts: u32,
    is_formatted: bool,
}

impl Server {
    /// The brokers of a cluster, each on a new node, with its settings. Not started yet.
    #[must_use]
    pub fn all(world: &World, cluster: &Cluster) -> Vec<Self> {
        let members = cluster.members().into_iter().zip(1..);
        let places: Vec<Place> = members
            .map(|(member, id)| Place {
                id,
                node: world.add_node(&member.name, cluster.disk_bytes),
                member,
            })
            .collect();
        for place in places.iter().filter(|_| cluster.syncs_alone) {
            place.node.disk().sync_files_alone();
        }
        let controllers = places.iter().filter(|place| place.member.is_controller);
        let voters: Vec<String> = controllers.map(Place::controller).collect();
        let sights = (places.len() > 1).then(Sights::default);
        let server = |place: &Place| {
            let mut overrides = settings(&place.node.address().to_string());
            if places.len() > 1 {
                overrides.extend(place.settings(cluster, &voters));
            }
            if !place.member.is_broker {
                overrides.remove("advertised.listeners");
            }
            overrides.extend(cluster.config.clone());
            let beginning = Beginning {
                voters: match place.member.is_controller && cluster.dynamic_quorum {
                    true => {
                        FirstVoters::Named(places.iter().filter_map(Place::first_voter).collect())
                    }
                    false => FirstVoters::Configured,
                },
                levels: cluster.levels().unwrap_or_default(),
                credentials: Vec::new(),
            };
            let is_usual = !cluster.dynamic_quorum && cluster.release.is_none();
            Self {
                world: world.clone(),
                node: place.node.clone(),
                overrides: Arc::new(Mutex::new(overrides)),
                state: Arc::new(Mutex::new(State::default())),
                faults: Arc::default(),
                is_broker: place.member.is_broker,
                beginning: (!is_usual).then_some(beginning),
                sights: sights.clone(),
            }
        };
        places.iter().map(server).collect()
    }

    /// Whether clients are served here.
    #[must_use]
    pub fn is_broker(&self) -> bool {
        self.is_broker
    }

    /// Held while something happens to its process: one thing at a time does.
    #[must_use]
    pub fn faults(&self) -> &AsyncMutex<()> {
        &self.faults
    }

    /// The node.
    #[must_use]
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Where clients connect.
    #[must_use]
    pub fn bootstrap(&self) -> String {
        format!("{}:{PORT}", self.node.address())
    }

    /// Starts a process with the broker in it. What comes of it is seen in [`Self::is_ready`] and
    /// [`Self::failure`].
    pub fn start(&self) {
        self.forget();
        let io = self.node.start();
        let this = self.clone();
        let world_io = io.clone();
        io.spawn_detached(
            "broker",
            Box::pin(async move {
                let outcome = match BrokerConfig::single_node(&this.settings()) {
                    Ok(config) => this.start_broker(world_io, in_a_hurry(&config)).await,
                    Err(error) => Err(error.to_string()),
                };
                let (what, failure, running) = match outcome {
                    Ok(running) => (What::ProcessReady, None, Some(running)),
                    Err(error) => (What::ProcessFailed(error.clone()), Some(error), None),
                };
                this.world.recorder().record(this.node.id(), what);
                if let Some(reason) = &failure {
                    this.judge_end(reason);
                }
                let failed = running.as_ref().map(RunningBroker::failed);
                this.note_cuts();
                let sights = this.sights.as_ref().zip(running.as_ref());
                let watched =
                    sights.map(|(sights, running)| sights.watch(&this.node, running.broker()));
                this.with(|state| {
                    (state.running, state.failure, state.watched) = (running, failure, watched);
                });
                if let Some(failed) = failed {
                    let reason = failed.await.to_string();
                    this.fail(reason);
                }
            }),
        );
    }

    async fn start_broker(
        &self,
        io: SimIo,
        settings: BrokerSettings,
    ) -> Result<RunningBroker<SimIo>, String> {
        if let Some(beginning) = &self.beginning
            && !self.with(|state| state.is_formatted)
        {
            let formatted = format::format(&io, &settings, "simulated", beginning, true).await;
            formatted.map_err(|error| error.to_string())?;
            self.with(|state| state.is_formatted = true);
        }
        let started = Broker::start(io, settings).await;
        started.map_err(|error| error.to_string())
    }

    /// The broker cannot go on, so its process ends, as it does where the command line runs it.
    fn fail(&self, reason: String) {
        let what = What::ProcessFailed(reason.clone());
        self.world.recorder().record(self.node.id(), what);
        let Some(running) = self.with(|state| state.running.take()) else {
            // It is being stopped, and goes on with that.
            return;
        };
        self.judge_end(&reason);
        self.with(|state| state.failure = Some(reason));
        self.node.finish();
        drop(running);
    }

    /// Nothing but its disk gives a broker reason to end itself, or not to start. That somebody starts it again does not make it
    /// right.
    fn judge_end(&self, reason: &str) {
        if self.node.disk().is_suspect() {
            return;
        }
        let name = self.node.name();
        let text = format!("{name} gives up, though its disk has never failed: {reason}");
        let recorder = self.world.recorder();
        recorder.record(self.node.id(), What::Violation(text));
    }

    /// From its next start on it has these settings, too.
    pub fn reconfigure(&self, config: &BTreeMap<String, String>) {
        let mut overrides = self
            .overrides
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        overrides.extend(config.clone());
    }

    fn settings(&self) -> Vec<String> {
        pairs(
            &self
                .overrides
                .lock()
                .unwrap_or_else(PoisonError::into_inner),
        )
    }

    /// Tells of the logs that recoveries have cut since this was last called: each is in the broker's own
    /// log, too.
    pub fn note_cuts(&self) {
        let cuts = marks::TORN_TAIL_CUT.count();
        if self.with(|state| std::mem::replace(&mut state.cuts, cuts)) < cuts {
            self.world.recorder().work(self.node.id(), Work::LogCut);
        }
    }

    /// Whether it serves.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        let serves = |running: &RunningBroker<SimIo>| {
            !self.is_broker || running.broker().metadata.is_admitted()
        };
        self.with(|state| state.running.as_ref().is_some_and(serves))
            && self.node.process().is_some()
    }

    /// Whether it serves without one of its log directories, which failed as it started.
    #[must_use]
    pub fn lacks_a_directory(&self) -> bool {
        let lacks = |running: &RunningBroker<SimIo>| {
            let lost = running.broker().storage.lost_directories();
            !lost.is_empty()
        };
        self.with(|state| state.running.as_ref().is_some_and(lacks))
    }

    /// The offset of the last record of the metadata log that it goes by, if it runs.
    #[must_use]
    pub fn applied_offset(&self) -> Option<i64> {
        let applied = |running: &RunningBroker<SimIo>| running.broker().metadata.applied_offset();
        self.with(|state| state.running.as_ref().map(applied))
    }

    /// Why it could not start, if so.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        self.with(|state| state.failure.clone())
    }

    /// Looks at what its process goes by, while that is there to be seen.
    pub fn look(&self) {
        if let Some(watched) = self.with(|state| state.watched.clone()) {
            watched.look_at_metadata();
        }
    }

    /// Kills it at once.
    pub fn kill(&self) {
        self.look();
        self.node.kill();
        self.forget();
    }

    /// Takes its power away.
    pub fn lose_power(&self) {
        self.look();
        self.node.lose_power();
        let recorder = self.world.recorder();
        recorder.work(self.node.id(), Work::UnsyncedLost);
        self.forget();
    }

    /// Stops it as an operator does, and waits for that; a broker that does not come to its end is
    /// killed by whoever waits too long.
    pub async fn stop(&self) {
        self.look();
        let running = self.with(|state| state.running.take());
        let (Some(running), Some(process)) = (running, self.node.process()) else {
            self.kill();
            return;
        };
        self.world
            .recorder()
            .fault(self.node.id(), "stop", What::ProcessStopping);
        running.shutdown().await;
        if process.is_alive() {
            self.world
                .recorder()
                .record(self.node.id(), What::ProcessStopped);
            self.node.finish();
        }
    }

    fn forget(&self) {
        // Dropped outside of the lock: its destructors may run anything.
        let old = self.with(|state| {
            (state.failure, state.watched) = (None, None);
            state.running.take()
        });
        drop(old);
    }

    fn with<T>(&self, act: impl FnOnce(&mut State) -> T) -> T {
        act(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
