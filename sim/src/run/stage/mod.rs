//! The stage of a run: its nodes, and the acts in order.

mod ending;

use std::{
    collections::BTreeMap,
    future::Future,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::future::{Either, join_all, select};
use ottla_client::admin::NewTopic;

use self::ending::Stops;
use super::{clients::Client, faults::Conditions};
use crate::{
    app::Main,
    event::{NodeId, TopicPartition, What, Work},
    net::Link,
    scenario::{FAULTS_STREAM, Fault, Scenario, Span, Workload},
    server::Server,
    workload::{admin::OwnTopics, consumer, member::GroupProgress},
    world::{Node, World},
};

/// How long the broker may take to serve after its start, and an admin to be answered.
const READY_PATIENCE: Duration = Duration::from_secs(120);
/// The group of all readers.
pub(super) const READERS: &str = "readers";
/// The group that divides the partitions among its members.
pub(super) const MEMBERS: &str = "members";

/// The nodes of a run. Clones are the same stage.
#[derive(Clone)]
pub struct Stage {
    inner: Arc<Inner>,
}

struct Inner {
    world: World,
    scenario: Scenario,
    servers: Vec<Server>,
    clients: BTreeMap<String, Client>,
    judge: Node,
    conditions: Conditions,
    stops: Stops,
    progress: GroupProgress,
    own_topics: OwnTopics,
    /// Where the last reading of each partition began.
    starts: Mutex<BTreeMap<TopicPartition, i64>>,
}

impl Stage {
    /// The nodes of a scenario in a world, none of them started; `processes` are what an application adds.
    pub fn new(world: World, scenario: Scenario, mut processes: BTreeMap<String, Main>) -> Self {
        let servers = Server::all(&world, &scenario.cluster);
        let mut clients = BTreeMap::new();
        for name in scenario.node_names().into_iter().skip(servers.len()) {
            // A workload of ours has nothing to keep.
            let disk_bytes = match processes.contains_key(&name) {
                true => scenario.cluster.disk_bytes,
                false => 0,
            };
            let node = world.add_node(&name, disk_bytes);
            let client = Client::new(&name, node, processes.remove(&name));
            clients.insert(name, client);
        }
        let judge = world.add_node("judge", 0);
        let inner = Inner {
            world,
            scenario,
            servers,
            clients,
            judge,
            conditions: Conditions::default(),
            stops: Stops::default(),
            progress: GroupProgress::default(),
            own_topics: OwnTopics::default(),
            starts: Mutex::default(),
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    /// What the nodes are in.
    pub fn world(&self) -> &World {
        &self.inner.world
    }

    /// The brokers.
    pub fn servers(&self) -> &[Server] {
        &self.inner.servers
    }

    /// Whether a broker has this name.
    pub(super) fn is_broker(&self, name: &str) -> bool {
        let mut servers = self.servers().iter();
        servers.any(|server| **server.node().name() == *name)
    }

    /// The broker of a name; the first one for a name that none has.
    pub(super) fn server(&self, name: &str) -> &Server {
        let mut servers = self.servers().iter();
        let named = servers.find(|server| &**server.node().name() == name);
        named.unwrap_or(&self.servers()[0])
    }

    /// Where clients connect.
    pub(super) fn bootstrap(&self) -> String {
        let brokers = self.servers().iter().filter(|server| server.is_broker());
        let addresses: Vec<String> = brokers.map(Server::bootstrap).collect();
        addresses.join(",")
    }

    /// Whether what one broker has is all that there is.
    pub(super) fn is_alone(&self) -> bool {
        self.servers().len() == 1
    }

    pub(super) fn conditions(&self) -> &Conditions {
        &self.inner.conditions
    }

    /// The node of a name; a broker's for one that no client has.
    pub fn node(&self, name: &str) -> &Node {
        let client = self.inner.clients.get(name).map(|client| &client.node);
        client.unwrap_or_else(|| self.server(name).node())
    }

    pub(super) fn links_to(&self, node: NodeId) -> Vec<Link> {
        let others = self.others(node).into_iter();
        others.map(|from| Link { from, to: node }).collect()
    }

    pub(super) fn links_from(&self, node: NodeId) -> Vec<Link> {
        let others = self.others(node).into_iter();
        others.map(|to| Link { from: node, to }).collect()
    }

    /// Both directions between a node and every other.
    pub(super) fn links_of(&self, name: &str) -> Vec<Link> {
        let node = self.node(name).id();
        [self.links_to(node), self.links_from(node)].concat()
    }

    pub(super) fn all_nodes(&self) -> Vec<NodeId> {
        let clients = self.inner.clients.values().map(|client| client.node.id());
        clients
            .chain(self.servers().iter().map(|server| server.node().id()))
            .chain([self.inner.judge.id()])
            .collect()
    }

    pub(super) fn others(&self, node: NodeId) -> Vec<NodeId> {
        self.all_nodes()
            .into_iter()
            .filter(|other| *other != node)
            .collect()
    }

    /// The whole run.
    pub(super) async fn play(&self) {
        self.servers().iter().for_each(Server::start);
        let watcher = madsim::task::spawn(self.clone().keep_running());
        if self.wait_until_ready().await && self.make_topics().await {
            for client in self.inner.clients.values() {
                self.start_client(client);
            }
            self.trouble().await;
            self.stops().admins.send_replace(true);
            if !self.inner.scenario.applications.is_empty() {
                self.let_applications_end().await;
            } else if self.finish().await {
                self.last_act().await;
            }
        }
        watcher.abort();
    }

    pub(super) fn workload(&self) -> &Workload {
        &self.inner.scenario.workload
    }

    pub(super) fn expects_damage(&self) -> bool {
        self.inner.scenario.expect.damaged
    }

    pub(super) fn judge(&self) -> &Node {
        &self.inner.judge
    }

    /// How many brokers hold a partition where nothing is said.
    pub(super) fn usual_replicas(&self) -> i16 {
        let brokers = self.inner.scenario.cluster.brokers;
        i16::try_from(brokers.min(3)).unwrap_or(1)
    }

    pub(super) fn balances_leaders(&self) -> bool {
        self.inner.scenario.cluster.balances_leaders()
    }

    pub(super) fn may_lose_voters(&self) -> bool {
        self.inner.scenario.may_lose_voters()
    }

    pub(super) fn has_voters_in_log(&self) -> bool {
        self.inner.scenario.cluster.dynamic_quorum
    }

    /// The rack of the client of this number.
    pub(super) fn rack(&self, number: u32) -> Option<String> {
        self.inner.scenario.cluster.rack(number)
    }

    /// How far the group has read.
    pub(super) fn progress(&self) -> &GroupProgress {
        &self.inner.progress
    }

    pub(super) fn own_topics(&self) -> &OwnTopics {
        &self.inner.own_topics
    }

    pub(super) fn starts(&self) -> MutexGuard<'_, BTreeMap<TopicPartition, i64>> {
        let starts = self.inner.starts.lock();
        starts.unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether records of a topic may be deleted by their age or the log's size.
    pub(super) fn has_retention(&self, topic: &str) -> bool {
        let mut topics = self.inner.scenario.topics.iter();
        let topic = topics.find(|one| one.name == topic);
        topic.is_some_and(|topic| self.inner.scenario.retention(topic) != (None, None))
    }

    pub(super) fn stops(&self) -> &Stops {
        &self.inner.stops
    }

    pub(super) fn topic_names(&self) -> Vec<String> {
        let topics = self.inner.scenario.topics.iter();
        topics.map(|topic| topic.name.clone()).collect()
    }

    pub(super) fn partitions(&self) -> Vec<TopicPartition> {
        let topics = self.inner.scenario.topics.iter();
        topics
            .flat_map(|topic| {
                let name: Arc<str> = topic.name.as_str().into();
                (0..topic.partitions).map(move |partition| TopicPartition {
                    topic: Arc::clone(&name),
                    partition,
                })
            })
            .collect()
    }

    /// An operator who starts the broker again when it could not start: a full disk may refuse it
    /// for a while.
    async fn keep_running(self) {
        loop {
            self.world().clock().sleep(Duration::from_secs(1)).await;
            // Who is no broker says nothing when it has applied something.
            self.servers().iter().for_each(Server::look);
            for server in self.servers() {
                let _up = server.faults().lock().await;
                if server.failure().is_some() {
                    server.start();
                }
            }
        }
    }

    pub(super) async fn wait_until_ready(&self) -> bool {
        let clock = self.world().clock();
        let deadline = clock.now() + READY_PATIENCE.as_nanos() as u64;
        while let Some(server) = self.servers().iter().find(|server| !server.is_ready()) {
            if clock.now() > deadline {
                let failure = server.failure();
                let is_failed = failure.is_some();
                let why = failure.unwrap_or_else(|| "it only hangs".to_owned());
                if self.expects_damage() && is_failed {
                    self.tell_damage(None, why.clone());
                }
                self.stuck(format!(
                    "the broker does not serve within {READY_PATIENCE:?}: {why}"
                ));
                return false;
            }
            clock.sleep(Duration::from_millis(20)).await;
        }
        true
    }

    pub(super) async fn make_topics(&self) -> bool {
        let io = self.inner.judge.start();
        let Some(admin) = consumer::admin(io, &self.bootstrap()) else {
            return false;
        };
        let usually = self.usual_replicas();
        for topic in &self.inner.scenario.topics {
            let replicas = topic.replicas.unwrap_or(usually);
            let mut wanted = NewTopic::new(topic.name.as_str(), topic.partitions, replicas);
            for (key, value) in &topic.config {
                wanted = wanted.config(key.as_str(), value.as_str());
            }
            if let Err(error) = admin.create_topic(wanted).await {
                self.stuck(format!("topic {} is not created: {error}", topic.name));
                return false;
            }
            if topic.may_lose_records() {
                self.tell_what_may_be_lost(&topic.name, topic.partitions);
            }
            let (ms, bytes) = self.inner.scenario.retention(topic);
            if ms.is_some() || bytes.is_some() {
                let topic = topic.name.as_str().into();
                let retained = Work::Retained { topic, ms, bytes };
                self.world().recorder().work(self.judge().id(), retained);
            }
        }
        true
    }

    pub(super) async fn client_down(&self, fault: &Fault, loses_power: bool) {
        let Some(client) = self.inner.clients.get(&fault.node) else {
            return;
        };
        if client.node.process().is_none() {
            return;
        }
        if loses_power {
            client.node.lose_power();
        } else {
            client.node.kill();
        }
        self.world().clock().sleep(fault.lasts.0).await;
        self.start_client(client);
    }

    /// The faults, each at its time, and the rest of the duration.
    async fn trouble(&self) {
        let scenario = &self.inner.scenario;
        let mut random = self.world().random(FAULTS_STREAM);
        let begun = self.world().clock().now();
        let at = |after: Duration| begun + after.as_nanos() as u64;
        let end = at(scenario.workload.duration.0);
        let mut under_way = Vec::new();
        if let Some(Span(lag_max)) = scenario.expect.metadata_lag_max {
            under_way.push(madsim::task::spawn(
                self.clone().watch_metadata(lag_max, end),
            ));
        }
        for fault in scenario.schedule(&mut random) {
            self.world().clock().sleep_until(at(fault.at.0)).await;
            let stage = self.clone();
            let cause = format!(
                "fault {} of {} at {:?}",
                fault.fault, fault.node, fault.at.0
            );
            let befall = async move { stage.befall(fault).await };
            under_way.push(madsim::task::spawn(
                self.world().recorder().caused(cause, befall),
            ));
        }
        if scenario.is_calm() {
            self.watch_syncs(end).await;
        }
        self.world().clock().sleep_until(end).await;
        // What overlaps must not undo the healing: each ends by itself first.
        join_all(under_way).await;
        self.heal();
        self.bring_directories_back().await;
    }

    /// An operator who starts a broker again that went on without one of its log directories, as one may that still starts now.
    async fn bring_directories_back(&self) {
        self.wait_until_ready().await;
        for server in self.servers() {
            let _up = server.faults().lock().await;
            if server.lacks_a_directory() {
                self.stop_server(server).await;
                server.start();
            }
        }
    }

    pub(super) async fn in_time(&self, limit: Duration, future: impl Future<Output = ()>) -> bool {
        let limit = self.world().clock().sleep(limit);
        matches!(select(std::pin::pin!(future), limit).await, Either::Left(_))
    }

    pub(super) fn stuck(&self, text: String) {
        let recorder = self.world().recorder();
        recorder.record(NodeId::WORLD, What::Work(Work::Stuck(text)));
    }
}
