//! The end of a run, when the faults are over: the cluster mends itself, the clients end, everything is read, and power fails once more.

use std::time::Duration;

use tokio::sync::watch;

use super::{MEMBERS, Stage};
use crate::{
    app::Simulation,
    event::{NodeId, What, Work},
    net::Link,
    run::{clients::Role, reading::Reading},
    server::Server,
    workload::member::{self, GroupProgress},
};

/// How long a group that has not read everything may go without any progress: a JoinGroup of before the
/// faults ended that nobody will answer, a session, and a rebalance that waits for a stalled member.
const GROUP_PATIENCE: Duration = Duration::from_secs(40);
/// How long a rebalance may go on that began in troubled times.
const GROUP_SETTLES: Duration = Duration::from_secs(20);

/// Who has been told to come to an end. They are told in this order.
#[derive(Default)]
pub(in crate::run) struct Stops {
    /// As soon as the faults are over. Whoever deletes records or moves a partition frees a replica that is stuck, and one that
    /// went on doing so would hide that the cluster does not mend itself.
    pub(in crate::run) admins: watch::Sender<bool>,
    /// All others who do not only read.
    pub(in crate::run) writers: watch::Sender<bool>,
    /// Those who read to the end.
    pub(in crate::run) readers: watch::Sender<bool>,
}

impl Stage {
    /// Processes of an application do what is left, and end.
    pub(super) async fn let_applications_end(&self) {
        if !self.wait_until_ready().await {
            return;
        }
        self.stops().writers.send_replace(true);
        self.world().clock().sleep(Simulation::settle()).await;
        self.stops().readers.send_replace(true);
        let within = self.inner.scenario.expect.within.0;
        if !self.in_time(within, self.all_done(|_| true)).await {
            self.stuck(format!(
                "a process has not ended {within:?} after it was told to"
            ));
        }
    }

    /// Everything outstanding ends; then the logs and commits are read. False if they cannot be.
    pub(super) async fn finish(&self) -> bool {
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
        self.stops().writers.send_replace(true);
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
        self.stops().readers.send_replace(true);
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
    pub(super) async fn last_act(&self) {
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
}
