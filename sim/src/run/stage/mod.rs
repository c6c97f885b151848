//! The stage of a run: its nodes, and the acts in order.

use std::{
    collections::BTreeMap,
    future::Future,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use futures_util::future::{Either, join_all, select};
use ottla_client::admin::NewTopic;
use tokio::sync::watch;

use super::{
    clients::{Client, Role},
    faults::Conditions,
    reading::Reading,
};
use crate::{
    app::{Main, Simulation},
    event::{NodeId, TopicPartition, What, Work},
    net::Link,
    scenario::{FAULTS_STREAM, Fault, Scenario, Workload},
    server::Server,
    workload::{
        admin::OwnTopics,
        consumer,
        member::{self, GroupProgress},
    },
    world::{Node, World},
};

/// How long the broker may take to serve after its start, and an admin to be answered.
const READY_PATIENCE: Duration = Duration::from_secs(120);
/// How long a group that has not read everything may go without any progress: a JoinGroup of before the
/// faults ended that nobody will answer, a session, and a rebalance that waits for a stalled member.
const GROUP_PATIENCE: Duration = Duration::from_secs(40);
/// How long a rebalance may go on that began in troubled times.
const GROUP_SETTLES: Duration = Duration::from_secs(20);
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
    stop: watch::Sender<bool>,
    stop_consumers: watch::Sender<bool>,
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
        let (stop, stop_consumers) = (watch::channel(false).0, watch::channel(false).0);
        let inner = Inner {
            world,
            scenario,
            servers,
            clients,
            judge,
            conditions: Conditions::default(),
            stop,
            stop_consumers,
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

    /// True once everybody is to come to an end.
    pub(super) fn stop(&self) -> watch::Receiver<bool> {
        self.inner.stop.subscribe()
    }

    /// True once readers are to come to an end, too.
    pub(super) fn stop_consumers(&self) -> watch::Receiver<bool> {
        self.inner.stop_consumers.subscribe()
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
        let mut under_way = Vec::new();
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
        let end = at(scenario.workload.duration.0);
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

    /// Processes of an application do what is left, and end.
    async fn let_applications_end(&self) {
        if !self.wait_until_ready().await {
            return;
        }
        self.inner.stop.send_replace(true);
        self.world().clock().sleep(Simulation::settle()).await;
        self.inner.stop_consumers.send_replace(true);
        let within = self.inner.scenario.expect.within.0;
        if !self.in_time(within, self.all_done(|_| true)).await {
            self.stuck(format!(
                "a process has not ended {within:?} after it was told to"
            ));
        }
    }

    /// Everything outstanding ends; then the logs and commits are read. False if they cannot be.
    async fn finish(&self) -> bool {
        let within = self.inner.scenario.expect.within.0;
        if !self.wait_until_ready().await {
            return false;
        }
        self.replicas_come_together().await;
        if self.inner.scenario.workload.members > 1 {
            self.lose_a_member_for_good();
            self.restart_without_it().await;
            if !self.wait_until_ready().await {
                return false;
            }
            // Some of what is written now falls to its partitions.
            self.world().clock().sleep(Duration::from_secs(1)).await;
        }
        self.inner.stop.send_replace(true);
        let produced = self.all_done(|role| !role.reads_to_the_end());
        if !self.in_time(within, produced).await {
            self.stuck(format!(
                "a client that does not only read is not done {within:?} after the faults ended"
            ));
        }
        // Readers get a while to see what was written last, a group until it has read everything.
        self.world().clock().sleep(Duration::from_secs(3)).await;
        if self.inner.scenario.workload.members > 0 && !self.the_group_reads_everything().await {
            self.stuck(format!(
                "the members of {MEMBERS} have not read everything, and nothing more in {GROUP_PATIENCE:?}"
            ));
        }
        if self.inner.scenario.workload.members > 0 && !self.expects_damage() {
            self.leave_the_group_alone().await;
            self.look_at_what_is_old().await;
            self.wake_a_reader().await;
            self.alter_a_topic().await;
            self.write_to_every_partition().await;
            if !self.the_group_reads_everything().await {
                self.stuck(format!(
                    "the members of {MEMBERS} have not read what was written after they had settled"
                ));
            }
        }
        self.sessions_end(within).await;
        self.inner.stop_consumers.send_replace(true);
        let consumed = self.all_done(Role::reads_to_the_end);
        if !self.in_time(within, consumed).await {
            self.stuck(format!(
                "a consumer is not done {within:?} after the faults ended"
            ));
        }
        self.partitions_settle().await;
        self.until_nothing_is_on_its_way().await;
        self.judge_ways();
        if !self.is_alone() {
            // What a leader alone has goes with it, as if it had not been synced.
            let recorder = self.world().recorder();
            recorder.work(NodeId::WORLD, Work::UnsyncedLost);
        }
        self.read_in_time(Reading::Final).await
    }

    /// Whether members were sent to replicas in their rack (KIP-392), if that is expected.
    fn judge_ways(&self) {
        let scenario = &self.inner.scenario;
        let Some(wanted) = scenario.expect.nearby_min else {
            return;
        };
        let members = self.inner.clients.values();
        let members = members.filter(|client| client.role == Role::TakesPart);
        let (mut near, mut all) = (0, 0);
        for (member, rack) in members.map(|client| (client.node.id(), self.rack(client.index))) {
            for (server, broker) in self.servers().iter().zip(scenario.cluster.members()) {
                let (from, to) = (server.node().id(), member);
                let bytes = self.world().network().carried(Link { from, to });
                all += bytes;
                near += if broker.rack == rack { bytes } else { 0 };
            }
        }
        let share = near * 100 / all.max(1);
        if share < wanted {
            let text = format!(
                "of {all} bytes that members got, {share} % came from their rack, expected are {wanted} %"
            );
            let recorder = self.world().recorder();
            recorder.record(NodeId::WORLD, What::Violation(text));
        }
    }

    /// What nobody waits for may take its time on a narrow link: with acks=0, or of a client that is gone.
    async fn until_nothing_is_on_its_way(&self) {
        let arrived = async {
            while self.world().network().is_busy() {
                self.world().clock().sleep(Duration::from_millis(100)).await;
            }
        };
        let within = self.inner.scenario.expect.within.0;
        if !self.in_time(within, arrived).await {
            self.stuck(format!("bytes are still on their way after {within:?}"));
        }
        // And is then carried out.
        self.world().clock().sleep(Duration::from_secs(1)).await;
    }

    /// Readers in sessions are told of whatever there is.
    async fn sessions_end(&self, within: Duration) {
        for client in self.inner.clients.values() {
            if client.role == Role::ReadsInSession
                && !self.reads_everything(&client.progress, within).await
            {
                self.stuck(format!(
                    "{} has not read everything in its sessions, and nothing more in {within:?}",
                    client.node.name()
                ));
            }
        }
    }

    /// Every broker goes down once more with nothing under way: what was read must be there again.
    async fn last_act(&self) {
        let mut random = self.world().random("last act");
        let mut up = Vec::new();
        for server in self.servers() {
            up.push(server.faults().lock().await);
        }
        let way = random.index(3);
        for server in self.servers() {
            match way {
                0 => server.kill(),
                1 => self.stop_server(server).await,
                _ => {}
            }
        }
        self.servers().iter().for_each(Server::lose_power);
        self.world().clock().sleep(Duration::from_millis(500)).await;
        self.servers().iter().for_each(Server::start);
        if self.wait_until_ready().await {
            self.read_in_time(Reading::Again).await;
            self.nothing_is_left_behind().await;
        }
        drop(up);
    }

    async fn read_in_time(&self, reading: Reading) -> bool {
        let within = self.inner.scenario.expect.within.0;
        let read = self.in_time(within, self.read_everything(reading)).await;
        if !read {
            self.stuck(format!("the logs cannot be read within {within:?}"));
        }
        read
    }

    async fn all_done(&self, wanted: fn(Role) -> bool) {
        let clients = self.inner.clients.values();
        for client in clients.filter(|client| wanted(client.role)) {
            // The sender lives as long as the stage.
            let _ = client.done.subscribe().wait_for(|done| *done).await;
        }
    }

    /// One that dies without a word and never comes back: the others must take over its part.
    fn lose_a_member_for_good(&self) {
        if let Some(client) = self.inner.clients.get("member1") {
            client.node.kill();
            client.done.send_replace(true);
        }
    }

    /// Half the time, the coordinator has to find out from its log that a member is missing.
    async fn restart_without_it(&self) {
        let mut random = self.world().random("a member is lost");
        let server = &self.servers()[0];
        let _up = server.faults().lock().await;
        match random.index(4) {
            0 => server.kill(),
            1 => self.stop_server(server).await,
            _ => return,
        }
        self.world().clock().sleep(Duration::from_millis(200)).await;
        server.start();
    }

    /// Nothing fails and nobody comes or goes for longer than two sessions. That a broker stood still for as long, and heard
    /// nobody, is no reason to give anybody up.
    async fn leave_the_group_alone(&self) {
        let clock = self.world().clock();
        clock.sleep(GROUP_SETTLES).await;
        self.tell_quiet(true);
        if self.is_alone() && self.world().random("a broker stands still").chance(1, 2) {
            let broker = self.servers()[0].node();
            broker.pause();
            clock.sleep(member::SESSION_TIMEOUT * 2).await;
            broker.resume();
        }
        clock.sleep(member::SESSION_TIMEOUT * 5 / 2).await;
        self.tell_quiet(false);
    }

    fn tell_quiet(&self, quiet: bool) {
        let recorder = self.world().recorder();
        recorder.work(NodeId::WORLD, Work::Quiet(quiet));
    }

    /// False if the members make no more progress though there is something left to read.
    async fn the_group_reads_everything(&self) -> bool {
        self.reads_everything(self.progress(), GROUP_PATIENCE).await
    }

    /// False once somebody has gone without any progress for as long as that: how long it takes in all
    /// depends on how much was written.
    async fn reads_everything(&self, progress: &GroupProgress, patience: Duration) -> bool {
        let mut everything = std::pin::pin!(self.has_read_everything(progress));
        loop {
            let before = progress.read();
            if self.in_time(patience, everything.as_mut()).await {
                return true;
            }
            if progress.read() == before {
                return false;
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
