//! The balancer's state machine. It lives for one epoch of the active controller.
//!
//! A round first reviews the noted moves:
//!
//! | the move | result |
//! | --- | --- |
//! | is in progress | kept; cancelled if its new replica cannot stay, or its old one is live and outside the ISR |
//! | is complete, or never started | forgotten |
//! | was started, and a client has cancelled or changed it | forgotten; the balancer pauses |
//!
//! Unless it is paused, it then starts moves:
//!
//! | moves | start |
//! | --- | --- |
//! | off dead brokers, full disks and cordoned brokers | always |
//! | for racks and load | when every broker is dead or has been up for a while, and no other kind of reassignment is in progress |
//! | of leaders | when, in addition, no replica moves |

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};
use core::time::Duration;

use ottla_core::{metadata::MetadataImage, random::SplitMix, time::Instant};
use ottla_wire::{Uuid, messages::BrokerHeartbeatRequest};

use crate::{
    Move, Notes, Obstacle, Reason, Report, Settings,
    cluster::{Cluster, Partition, Role},
    loads::Loads,
    notes::stored_keys,
    planner::{Cargo, Planner, Progress, RELIEF_MARGIN, State, Transfer},
};

/// Evening out begins when two brokers differ by this fraction of a fair share, and goes on until
/// they differ by the second. The distance keeps a varying load from starting it again.
const START_TOLERANCE: f64 = 0.2;
const END_TOLERANCE: f64 = 0.05;

/// The reports that each broker must have sent since it started, before the load is evened out.
const WARM_UP_REPORTS: u32 = 3;

/// The intervals after a move until the disks' reports show it. Deleted segments stay for a minute.
const TRANSFER_INTERVALS: u32 = 4;

/// How often the moves in progress are looked at, so that a round follows their end.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The outcome of a round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Decision {
    /// The notes before the round.
    pub before: Notes,
    /// The notes after it.
    pub notes: Notes,
    /// The moves to start. The notes have them.
    pub starts: Vec<Move>,
    /// The moves to cancel. The notes have them until that has happened.
    pub cancellations: Vec<Move>,
    /// The replication throttle in bytes per second, while a replica moves.
    pub(crate) rate: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Status {
    InProgress,
    Complete,
    Absent,
}

/// The state machine. The module documentation describes its rounds.
#[derive(Debug, Default)]
pub struct Balancer {
    pub(crate) loads: Loads,
    last_round: Option<(Instant, Settings)>,
    polled_at: Instant,
    /// Each broker's epoch, or `None` if it is down, and since when this controller has seen that.
    brokers: BTreeMap<i32, (Option<i64>, Instant)>,
    /// The moves that this controller has seen start, and the id of each one's topic.
    started: BTreeMap<Move, Uuid>,
    /// When a partition's replica or leadership last moved to even out the load.
    moved: BTreeMap<((Uuid, i32), Cargo), Instant>,
    /// When the controller last rejected a partition's move.
    rejected: BTreeMap<(Uuid, i32), Instant>,
    /// See [`Progress::relieving`].
    relieving: BTreeSet<(i32, Uuid)>,
    /// With the last time that each was in progress.
    transfers: BTreeMap<Move, (Transfer, Instant)>,
    paused_at: Option<Instant>,
    is_evening: bool,
    rounds: u64,
}

impl Move {
    pub(crate) fn status(&self, partition: &Partition) -> Status {
        let leads = partition.replicas.first().map(|it| it.broker) == Some(self.to);
        match (partition.role(self.from), partition.role(self.to)) {
            _ if !self.copies() && leads => Status::Complete,
            _ if !self.copies() => Status::Absent,
            (Some(Role::Removing), Some(Role::Adding)) => Status::InProgress,
            (None, Some(_)) => Status::Complete,
            _ => Status::Absent,
        }
    }

    /// Whether completing it would delete a live replica that may have records which its leader
    /// lacks. That is so if the broker has come back, or has left the ISR since.
    fn endangers(&self, partition: &Partition, is_source_active: bool) -> bool {
        let lags = |id| partition.replica(id).is_some_and(|it| !it.is_in_sync);
        is_source_active && lags(self.from) && lags(self.to)
    }

    /// The id of its topic and its status, unless the partition does not exist.
    fn find(&self, image: &MetadataImage) -> Option<(Uuid, Status)> {
        let topic = image.topic(&self.topic)?;
        let partition = Partition::of(topic.partition(self.partition)?);
        Some((topic.id, self.status(&partition)))
    }

    /// The replicas that it leads to from these.
    pub(crate) fn target(&self, replicas: &[i32]) -> Vec<i32> {
        let swap = |&id: &i32| match id {
            _ if id == self.from => self.to,
            _ if id == self.to => self.from,
            _ => id,
        };
        replicas.iter().map(swap).collect()
    }
}

impl Balancer {
    /// Removes the report from a heartbeat, and keeps it unless the broker epoch is stale.
    pub fn on_heartbeat(
        &mut self,
        now: Instant,
        image: &MetadataImage,
        request: &mut BrokerHeartbeatRequest,
    ) {
        let (id, epoch) = (request.broker_id, request.broker_epoch);
        let report = Report::take(&mut request.unknown_tagged_fields);
        let Some(broker) = image.broker(id).filter(|it| it.epoch == epoch) else {
            return;
        };
        if let Some(report) = report {
            self.loads.on_report(now, (id, epoch), report);
        }
        // It may be down again at the next round.
        if broker.is_active() && self.brokers.get(&id).is_some_and(|it| it.0.is_none()) {
            self.brokers.insert(id, (Some(epoch), now));
        }
    }

    /// Runs a round if one is due. Call this after each heartbeat, with the image that includes
    /// uncommitted records. Then submit the decision's requests before any other, and call
    /// [`Balancer::on_submitted`].
    pub fn poll(
        &mut self,
        now: Instant,
        settings: Settings,
        image: &MetadataImage,
    ) -> Option<Decision> {
        if !settings.is_enabled && stored_keys(image).next().is_none() {
            *self = Self::default();
            return None;
        }
        let is_over = |one: &Move| one.find(image).is_none_or(|it| it.1 != Status::InProgress);
        let is_urgent = |one: &Move| {
            let is_active = image.broker(one.from).is_some_and(|it| it.is_active());
            let partition = image.partition(&one.topic, one.partition);
            partition.is_some_and(|it| one.endangers(&Partition::of(it), is_active))
        };
        self.is_due(now, settings, (is_over, is_urgent))
            .then(|| self.decide(now, settings, (&Cluster::of(image), Notes::of(image))))
    }

    /// Learns which of the decision's moves the controller has accepted, and returns them.
    pub fn on_submitted<'a>(
        &mut self,
        decision: &'a Decision,
        image: &MetadataImage,
    ) -> Vec<&'a Move> {
        let starts = decision.starts.iter();
        let started = starts.filter(|one| self.on_started(one, one.find(image)));
        started.collect()
    }

    pub(crate) fn on_started(&mut self, one: &Move, found: Option<(Uuid, Status)>) -> bool {
        match found {
            Some((id, Status::Absent)) => {
                _ = self.rejected.insert((id, one.partition), self.polled_at)
            }
            Some((id, _)) => _ = self.started.insert(one.clone(), id),
            None => {}
        }
        self.started.contains_key(one)
    }

    /// The log has refused an append. The moves that this reverts were overruled by no client.
    pub fn on_append_refused(&mut self) {
        self.started.clear();
    }

    pub(crate) fn is_due(
        &mut self,
        now: Instant,
        settings: Settings,
        (is_over, is_urgent): (impl Fn(&Move) -> bool, impl Fn(&Move) -> bool),
    ) -> bool {
        let is_recent =
            |(at, used): (Instant, Settings)| used == settings && now.since(at) < settings.interval;
        if !self.last_round.is_some_and(is_recent) {
            return true;
        }
        if self.started.is_empty() || now.since(self.polled_at) < POLL_INTERVAL {
            return false;
        }
        self.polled_at = now;
        self.started.keys().all(is_over) || self.started.keys().any(is_urgent)
    }

    pub(crate) fn decide(
        &mut self,
        now: Instant,
        settings: Settings,
        (cluster, before): (&Cluster, Notes),
    ) -> Decision {
        (self.last_round, self.polled_at) = (Some((now, settings)), now);
        self.rounds += 1;
        self.loads.follow(cluster);
        self.follow_brokers(now, cluster);
        self.forget(now, &settings);
        self.is_evening |= !before.moves.is_empty();
        let (moves, is_overruled) = self.review(cluster, &before.moves);
        moves.iter().for_each(|one| self.track(now, cluster, one));
        self.paused_at = match (is_overruled, before.is_paused) {
            (true, _) => Some(now),
            (false, is_paused) => is_paused.then(|| self.paused_at.unwrap_or(now)),
        }
        .filter(|at| settings.is_enabled && now.since(*at) < settings.cooldown());
        let notes = Notes {
            interval: settings.is_enabled.then_some(settings.interval),
            is_paused: self.paused_at.is_some(),
            moves,
            obstacles: BTreeMap::new(),
        };
        let mut decision = Decision {
            before,
            notes,
            ..Decision::default()
        };
        self.is_evening = self.plan(now, &settings, cluster, &mut decision);
        for one in &decision.cancellations {
            self.started.remove(one);
        }
        for one in &decision.starts {
            self.track(now, cluster, one);
            decision.notes.moves.insert(one.clone());
        }
        decision.rate = self.rate(&settings, cluster, &decision.notes.moves);
        decision
    }

    /// Drops the holds that have expired, and the directories that are relieved.
    fn forget(&mut self, now: Instant, settings: &Settings) {
        let is_recent = |at: &Instant| now.since(*at) < settings.cooldown();
        self.moved.retain(|_, at| is_recent(at));
        self.rejected.retain(|_, at| is_recent(at));
        self.transfers
            .retain(|_, (_, at)| now.since(*at) < TRANSFER_INTERVALS * settings.interval);
        let mut relieving = core::mem::take(&mut self.relieving);
        relieving.retain(|(broker, directory)| {
            let state = self
                .brokers
                .get(broker)
                .map(|_| self.state(now, settings, *broker));
            let Some(State::Up(directories)) = state else {
                return state.is_some();
            };
            let goal = settings.disk_max_percent - RELIEF_MARGIN;
            let mut all = directories.iter();
            all.any(|it| it.id == *directory && it.room_below(goal) < 0.0)
        });
        self.relieving = relieving;
    }

    fn follow_brokers(&mut self, now: Instant, cluster: &Cluster) {
        let before = core::mem::take(&mut self.brokers);
        for (&id, broker) in &cluster.brokers {
            let epoch = broker.is_active.then_some(broker.epoch);
            let same = before.get(&id).filter(|it| it.0 == epoch);
            self.brokers.insert(id, *same.unwrap_or(&(epoch, now)));
        }
    }

    /// Returns the moves in progress, and whether a client has overruled one.
    fn review(&mut self, cluster: &Cluster, noted: &BTreeSet<Move>) -> (BTreeSet<Move>, bool) {
        let (started, mut is_overruled) = (core::mem::take(&mut self.started), false);
        // A client's AlterConfigs may have deleted the notes.
        for one in noted.iter().chain(started.keys()) {
            let Some((id, partition)) = cluster.partition(&one.topic, one.partition) else {
                continue;
            };
            match one.status(partition) {
                Status::InProgress => _ = self.started.insert(one.clone(), id),
                Status::Complete => {}
                Status::Absent => is_overruled |= started.get(one) == Some(&id),
            }
        }
        (self.started.keys().cloned().collect(), is_overruled)
    }

    /// Remembers that a move is in progress now.
    fn track(&mut self, now: Instant, cluster: &Cluster, one: &Move) {
        let Some((id, partition)) = cluster.partition(&one.topic, one.partition) else {
            return;
        };
        let key = (id, one.partition);
        if !one.copies() {
            self.moved.insert((key, Cargo::Leadership), now);
            return;
        }
        if one.reason == Reason::Load {
            self.moved.insert((key, Cargo::Replica), now);
        }
        let directory = partition.replica(one.from).map(|it| it.directory);
        let transfer = Transfer {
            from: (one.from, directory.unwrap_or_default()),
            to: one.to,
            bytes: self.loads.partition(key).bytes,
        };
        if one.reason == Reason::Disk {
            self.relieving.insert(transfer.from);
        }
        if partition.is_online {
            self.transfers.insert(one.clone(), (transfer, now));
        }
    }

    fn state(&self, now: Instant, settings: &Settings, id: i32) -> State<'_> {
        match self.brokers[&id] {
            (None, since) if now.since(since) >= settings.dead_after => State::Dead,
            (None, _) => State::Down,
            (Some(epoch), _) => {
                let report = self.loads.broker(id, epoch);
                let recent = report.filter(|it| now.since(it.at) < settings.report_age_max());
                recent.map_or(State::Unreported, |it| State::Up(&it.directories))
            }
        }
    }

    /// Whether every active broker has reported for long enough to know its load.
    fn is_warm(&self, states: &BTreeMap<i32, State<'_>>) -> bool {
        self.brokers.iter().all(|(id, (epoch, _))| {
            let reports = |epoch| self.loads.broker(*id, epoch).map_or(0, |it| it.reports);
            epoch.is_none_or(|it| reports(it) >= WARM_UP_REPORTS) && states[id] != State::Unreported
        })
    }

    /// Adds the new moves, the cancellations and the obstacles. Returns whether evening out goes
    /// on.
    fn plan(
        &self,
        now: Instant,
        settings: &Settings,
        cluster: &Cluster,
        decision: &mut Decision,
    ) -> bool {
        let state = |id: &i32| (*id, self.state(now, settings, *id));
        let states = BTreeMap::from_iter(cluster.brokers.keys().map(state));
        let transfers = Vec::from_iter(self.transfers.values().map(|it| it.0));
        let ongoing = &decision.notes.moves;
        let progress = Progress {
            ongoing: ongoing.len(),
            transfers: &transfers,
            relieving: &self.relieving,
        };
        let mut planner = Planner::new(settings, (cluster, &self.loads), &states, progress);
        // The moves of partitions without a leader stand still, and hold up nothing else.
        let mut advancing = Vec::new();
        for one in ongoing {
            let Some((_, partition)) = cluster.partition(&one.topic, one.partition) else {
                continue;
            };
            let new = partition.replica(one.to).filter(|it| !it.is_in_sync);
            let is_lost = new.is_some_and(|it| it.directory == Uuid::LOST_DIR);
            if is_lost
                || new.is_some() && planner.rejects_replicas(one.to)
                || one.endangers(partition, cluster.brokers[&one.from].is_active)
            {
                decision.cancellations.push(one.clone());
            }
            match partition.is_online {
                true => advancing.push(one),
                false => _ = planner.obstacles.insert(one.from, Obstacle::Unavailable),
            }
        }
        if !settings.is_enabled || decision.notes.is_paused {
            let kept = decision
                .before
                .obstacles
                .iter()
                .filter(|_| settings.is_enabled);
            decision.notes.obstacles.extend(kept);
            return self.is_evening;
        }
        self.rejected.keys().for_each(|it| planner.skip(*it));
        planner.evacuate();
        let mut all = advancing.iter().copied().chain(&planner.moves);
        let is_calm = all.all(|it| it.reason >= Reason::Rack)
            && planner.reassignments() == ongoing.len()
            && !planner.awaits_restart()
            && self.is_warm(&states);
        if is_calm {
            self.improve(&mut planner, advancing.is_empty());
        }
        let is_idle = advancing.is_empty() && planner.moves.is_empty();
        let is_steady = is_idle && transfers.is_empty() && !planner.awaits_restart();
        let (found, noted) = (planner.obstacles, &decision.before.obstacles);
        decision.notes.obstacles = self.obstacles(now, settings, is_steady, (found, noted));
        decision.starts = planner.moves;
        self.is_evening && !(is_calm && is_idle)
    }

    fn improve(&self, planner: &mut Planner<'_>, has_no_moves: bool) {
        for (partition, cargo) in self.moved.keys() {
            planner.hold(*partition, *cargo);
        }
        let tolerance = match self.is_evening {
            true => END_TOLERANCE,
            false => START_TOLERANCE,
        };
        let random = &mut SplitMix(self.rounds);
        planner.spread_racks();
        if !planner.report_unknown_racks() {
            planner.even_out(Cargo::Replica, tolerance, random);
        }
        if has_no_moves && planner.moves.is_empty() {
            planner.even_out(Cargo::Leadership, tolerance, random);
        }
        planner.report_starved_brokers();
    }

    /// A new obstacle is noted only in a steady cluster, so that a restart or a move in progress
    /// raises no alarm. A noted one stays while its broker has any.
    fn obstacles(
        &self,
        now: Instant,
        settings: &Settings,
        mut is_steady: bool,
        (mut found, noted): (BTreeMap<i32, Obstacle>, &BTreeMap<i32, Obstacle>),
    ) -> BTreeMap<i32, Obstacle> {
        let mut is_known = true;
        for (&id, &(_, since)) in &self.brokers {
            match self.state(now, settings, id) {
                State::Unreported if now.since(since) >= settings.report_age_max() => {
                    found.insert(id, Obstacle::NoReport);
                }
                State::Unreported => is_known = false,
                // A new controller needs as long as the first to find the broker dead.
                State::Down => found.extend(noted.get(&id).map(|it| (id, *it))),
                State::Up(_) | State::Dead => {}
            }
        }
        is_steady &= is_known;
        let mut noted = noted.clone();
        noted.retain(|id, _| found.contains_key(id) || !is_known);
        if is_steady { found } else { noted }
    }

    /// The configured rate, or a multiple of it if producers would take half of it. The throttle
    /// also counts what the moving partitions send to their ISR, and a move must outrun that.
    fn rate(&self, settings: &Settings, cluster: &Cluster, moves: &BTreeSet<Move>) -> Option<u64> {
        let mut needs: BTreeMap<i32, u64> = BTreeMap::new();
        for one in moves.iter().filter(|it| it.copies()) {
            let Some((id, partition)) = cluster.partition(&one.topic, one.partition) else {
                continue;
            };
            let rate = self.loads.partition((id, one.partition)).write_rate;
            let sources = partition.replicas.iter().filter(|it| it.broker != one.to);
            let copies = sources.clone().count() as u64;
            let sent = sources.map(|it| (it.broker, rate.saturating_mul(copies)));
            for (broker, rate) in sent.chain([(one.to, rate)]) {
                let need = needs.entry(broker).or_default();
                *need = need.saturating_add(rate);
            }
        }
        let need = needs.into_values().max()?.min(1 << 40);
        Some(settings.rate * (1 + 2 * need / settings.rate))
    }
}
