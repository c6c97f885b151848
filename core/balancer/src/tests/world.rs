//! A model of a cluster around a balancer. It checks each move against what is true of the cluster.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    format,
    vec::Vec,
};
use core::time::Duration;

use ottla_core::{random::SplitMix, time::Instant};
use ottla_wire::{Str, Uuid};

use crate::{
    Balancer, Directory, Move, Notes, Obstacle, Reason, Report, Settings,
    cluster::{Broker, Cluster, Partition, Replica, Role, Topic},
    machine::Status,
    planner::MOVES_MAX,
    report::Load,
};

pub(super) const GIB: u64 = 1 << 30;
const DIRECTORY: Uuid = Uuid([7; 16]);

pub(super) struct World {
    pub(super) cluster: Cluster,
    pub(super) settings: Settings,
    pub(super) notes: Notes,
    pub(super) random: SplitMix,
    /// By topic and partition index.
    pub(super) loads: BTreeMap<Str, Vec<Load>>,
    /// The size of each broker's disk, and the bytes of other files on it.
    pub(super) disks: BTreeMap<i32, (u64, u64)>,
    /// The brokers that send no reports.
    pub(super) silent: BTreeSet<i32>,
    /// Reported traffic differs from the true one by up to this percentage.
    pub(super) noise_percent: u64,
    /// Every move that has started, and every obstacle that was noted.
    pub(super) history: Vec<Move>,
    pub(super) alarms: Vec<(i32, Obstacle)>,
    pub(super) rate: Option<u64>,
    /// The moves in progress, and the bytes that each has yet to copy.
    pub(super) copying: BTreeMap<Move, u64>,
    balancer: Balancer,
    now: Instant,
    report_at: Instant,
    down_since: BTreeMap<i32, Instant>,
}

impl World {
    /// Brokers 0 and up, in racks by turns, each with a disk of 1,000 GiB.
    pub(super) fn new(seed: u64, brokers: i32, racks: i32) -> Self {
        let settings = Settings {
            is_enabled: true,
            ..Settings::default()
        };
        let mut world = Self {
            cluster: Cluster::default(),
            settings,
            notes: Notes::default(),
            random: SplitMix(seed),
            loads: BTreeMap::new(),
            disks: BTreeMap::new(),
            silent: BTreeSet::new(),
            noise_percent: 0,
            history: Vec::new(),
            alarms: Vec::new(),
            rate: None,
            copying: BTreeMap::new(),
            balancer: Balancer::default(),
            now: Instant(0),
            report_at: Instant(0),
            down_since: BTreeMap::new(),
        };
        for id in 0..brokers {
            world.join((racks > 0).then(|| id % racks));
        }
        world
    }

    pub(super) fn below(&mut self, end: u64) -> u64 {
        self.random.next_u64() % end
    }

    pub(super) fn join(&mut self, rack: Option<i32>) -> i32 {
        let id = self.cluster.brokers.len() as i32;
        let broker = Broker {
            is_registered: true,
            epoch: 0,
            rack: rack.map(|it| format!("rack{it}").into()),
            is_active: true,
            is_cordoned: false,
        };
        self.cluster.brokers.insert(id, broker);
        self.disks.insert(id, (1000 * GIB, 0));
        id
    }

    /// `place` returns the replicas and the load of a partition.
    pub(super) fn create(&mut self, count: i32, mut place: impl FnMut(i32) -> (Vec<i32>, Load)) {
        let number = self.cluster.topics.len() as u128 + 1;
        let (name, id) = (Str::from(format!("t{number}")), Uuid(number.to_be_bytes()));
        let (mut partitions, mut loads) = (Vec::new(), Vec::new());
        for (brokers, load) in (0..count).map(&mut place) {
            let replicas = brokers.into_iter().map(|it| replica(it, Role::Staying));
            partitions.push(Partition {
                replicas: replicas.collect(),
                is_online: true,
            });
            loads.push(load);
        }
        self.loads.insert(name.clone(), loads);
        self.cluster.topics.insert(name, Topic { id, partitions });
    }

    /// Places the replicas on consecutive brokers, as Kafka does.
    pub(super) fn create_evenly(&mut self, count: i32, replicas: i32, load: Load) {
        let brokers = self.cluster.brokers.len() as i32;
        let place = |index| Vec::from_iter((index..index + replicas).map(|it| it % brokers));
        self.create(count, |index| (place(index), load));
    }

    pub(super) fn broker(&mut self, id: i32) -> &mut Broker {
        self.cluster.brokers.get_mut(&id).unwrap()
    }

    pub(super) fn set_active(&mut self, id: i32, is_active: bool) {
        let broker = self.broker(id);
        (broker.is_active, broker.epoch) = (is_active, broker.epoch + 1);
        match is_active {
            true => _ = self.down_since.remove(&id),
            false => _ = self.down_since.entry(id).or_insert(self.now),
        }
        let topics = self.cluster.topics.values_mut();
        for partition in topics.flat_map(|it| &mut it.partitions) {
            let replicas = partition.replicas.iter_mut();
            let own = replicas.filter(|it| it.broker == id && it.role != Role::Adding);
            own.for_each(|it| it.is_in_sync = is_active);
            partition.is_online = partition.replicas.iter().any(|it| it.is_in_sync);
        }
    }

    pub(super) fn fail_over(&mut self) {
        self.balancer = Balancer::default();
    }

    pub(super) fn partition(&mut self, topic: &str, index: i32) -> &mut Partition {
        &mut self.cluster.topics.get_mut(topic).unwrap().partitions[index as usize]
    }

    pub(super) fn cancel(&mut self, one: &Move) {
        self.copying.remove(one);
        let replicas = &mut self.partition(&one.topic, one.partition).replicas;
        replicas.retain(|it| it.role != Role::Adding);
        replicas.iter_mut().for_each(|it| it.role = Role::Staying);
    }

    /// For each broker, the sum of `value` over its replicas, or over those that are first.
    pub(super) fn sums(&self, only_leaders: bool, value: impl Fn(&Load) -> u64) -> Vec<u64> {
        let mut sums = alloc::vec![0; self.cluster.brokers.len()];
        for (topic, loads) in self.cluster.topics.values().zip(self.loads.values()) {
            for (partition, load) in topic.partitions.iter().zip(loads) {
                let count = if only_leaders { 1 } else { usize::MAX };
                for replica in partition.replicas.iter().take(count) {
                    sums[replica.broker as usize] += value(load);
                }
            }
        }
        sums
    }

    pub(super) fn racks_of(&self, brokers: impl Iterator<Item = i32>) -> usize {
        BTreeSet::from_iter(brokers.map(|id| &self.cluster.brokers[&id].rack)).len()
    }

    pub(super) fn run(&mut self, minutes: u32) {
        (0..minutes * 12).for_each(|_| self.tick(Duration::from_secs(5)));
    }

    pub(super) fn tick(&mut self, by: Duration) {
        self.now = self.now.after(by);
        self.copy(by);
        if let Some(interval) = self.notes.interval.filter(|_| self.now >= self.report_at) {
            self.report_at = self.now.after(interval);
            self.report();
        }
        let (cluster, balancer) = (&self.cluster, &mut self.balancer);
        let is_over = |one: &Move| find(cluster, one).is_none_or(|it| it.1 != Status::InProgress);
        if !balancer.is_due(self.now, self.settings, (is_over, |_: &Move| false)) {
            return;
        }
        let decision = balancer.decide(self.now, self.settings, (cluster, self.notes.clone()));
        let obstacles = decision.notes.obstacles.iter();
        let new = obstacles.filter(|(id, it)| self.notes.obstacles.get(id) != Some(it));
        self.alarms.extend(new.map(|(id, it)| (*id, *it)));
        (self.notes, self.rate) = (decision.notes, decision.rate);
        decision.cancellations.iter().for_each(|it| self.cancel(it));
        for one in &decision.starts {
            self.check(one);
            self.start(one);
            assert!(self.balancer.on_started(one, find(&self.cluster, one)));
        }
        assert!(self.copying.len() <= MOVES_MAX);
        assert!(self.copying.keys().all(|it| self.notes.moves.contains(it)));
        assert!(self.copying.is_empty() || self.rate.is_some());
    }

    fn report(&mut self) {
        let mut reports = BTreeMap::new();
        for ((&id, &(total_bytes, other)), used) in self.disks.iter().zip(self.sums(false, bytes)) {
            let directory = Directory {
                id: DIRECTORY,
                is_cordoned: self.cluster.brokers[&id].is_cordoned,
                total_bytes,
                usable_bytes: total_bytes.saturating_sub(used + other),
            };
            let mut report = Report::default();
            report.directories.push(directory);
            reports.insert(id, report);
        }
        for (topic, loads) in self.cluster.topics.values().zip(self.loads.values()) {
            for ((index, partition), mut load) in (0..).zip(&topic.partitions).zip(loads.clone()) {
                let Some(leader) = partition.replicas.iter().find(|it| it.is_in_sync) else {
                    continue;
                };
                let noise = self.random.next_u64() % (2 * self.noise_percent + 1);
                load.write_rate = load.write_rate * (100 + noise - self.noise_percent) / 100;
                let topics = &mut reports.get_mut(&leader.broker).unwrap().topics;
                match topics.last_mut().filter(|it| it.0 == topic.id) {
                    Some((_, loads)) => loads.push((index, load)),
                    None => topics.push((topic.id, [(index, load)].into())),
                }
            }
        }
        for (id, report) in reports {
            let broker = &self.cluster.brokers[&id];
            if broker.is_active && !self.silent.contains(&id) {
                let loads = &mut self.balancer.loads;
                loads.on_report(self.now, (id, broker.epoch), report);
            }
        }
    }

    fn check(&self, one: &Move) {
        let (_, partition) = self.cluster.partition(&one.topic, one.partition).unwrap();
        let (to, before) = (&self.cluster.brokers[&one.to], brokers(partition));
        assert!(self.settings.is_enabled && !self.notes.is_paused, "{one:?}");
        assert!(
            partition.is_online && !partition.is_reassigning(),
            "{one:?}"
        );
        assert!(to.is_active && !to.is_cordoned, "{one:?}");
        assert_eq!(before.contains(&one.to), !one.copies(), "{one:?}");
        let down = self.down_since.get(&one.from).map(|it| self.now.since(*it));
        if one.reason == Reason::Dead {
            return assert!(down >= Some(self.settings.dead_after), "{one:?}");
        }
        assert!(partition.replica(one.from).unwrap().is_in_sync, "{one:?}");
        let racks = |brokers: Vec<i32>| self.racks_of(brokers.into_iter());
        assert!(racks(one.target(&before)) >= racks(before), "{one:?}");
    }

    fn start(&mut self, one: &Move) {
        self.history.push(one.clone());
        let size = self.loads[&one.topic][one.partition as usize].bytes;
        let replicas = &mut self.partition(&one.topic, one.partition).replicas;
        let at = |id| replicas.iter().position(|it| it.broker == id);
        match (at(one.from).unwrap(), at(one.to)) {
            (from, Some(to)) => replicas.swap(from, to),
            (from, None) => {
                let old = core::mem::replace(&mut replicas[from], replica(one.to, Role::Adding));
                let role = Role::Removing;
                replicas.push(Replica { role, ..old });
                self.copying.insert(one.clone(), size);
            }
        }
    }

    /// Each broker receives at the throttled rate, one replica after the other.
    fn copy(&mut self, time: Duration) {
        let budget = (self.rate.unwrap_or(0) as f64 * time.as_secs_f64()) as u64;
        let mut budgets = BTreeMap::new();
        for (one, mut left) in core::mem::take(&mut self.copying) {
            let is_active = self.cluster.brokers[&one.to].is_active;
            let partition = self.partition(&one.topic, one.partition);
            if is_active && partition.is_online {
                let budget = budgets.entry(one.to).or_insert(budget);
                let copied = left.min(*budget);
                (left, *budget) = (left - copied, *budget - copied);
                if left == 0 {
                    partition.replicas.retain(|it| it.role != Role::Removing);
                    let added = partition.replicas.iter_mut().find(|it| it.broker == one.to);
                    *added.unwrap() = replica(one.to, Role::Staying);
                    continue;
                }
            }
            self.copying.insert(one, left);
        }
    }
}

fn replica(broker: i32, role: Role) -> Replica {
    Replica {
        broker,
        directory: DIRECTORY,
        is_in_sync: role != Role::Adding,
        role,
    }
}

fn find(cluster: &Cluster, one: &Move) -> Option<(Uuid, Status)> {
    let (id, partition) = cluster.partition(&one.topic, one.partition)?;
    Some((id, one.status(partition)))
}

pub(super) fn brokers(partition: &Partition) -> Vec<i32> {
    partition.replicas.iter().map(|it| it.broker).collect()
}

pub(super) fn bytes(load: &Load) -> u64 {
    load.bytes
}
