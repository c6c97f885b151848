//! Chooses the moves of one round.
//!
//! A move replaces one replica, so a partition keeps its replication factor. The controller drops
//! the old replica only once the new one is in the ISR. `evacuation` plans the moves that a
//! broker's state demands, and `evening` those that only improve the cluster.

mod evacuation;
mod evening;

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use ottla_wire::{Str, Uuid};

use crate::{
    Move, Obstacle, Reason, Settings,
    cluster::{Broker, Cluster, Partition, Role},
    loads::{Average, Loads},
    report::{Directory, Load},
};

/// The most moves in progress. It keeps a topic's list of throttled replicas below the 32,767 bytes
/// of a configuration value.
pub(crate) const MOVES_MAX: usize = 200;

/// A broker gets no further replica while those on their way take this long to copy. So an urgent
/// move soon gets its turn, and few bytes are stored twice.
const COPY_SECONDS_MAX: u64 = 60;

/// The percentage points below the limit down to which a full disk is relieved.
pub(crate) const RELIEF_MARGIN: u64 = 5;

/// The percentage points below the limit up to which a disk takes replicas. It exceeds
/// [`RELIEF_MARGIN`], so that a relieved disk does not take them back.
const ROOM_MARGIN: u64 = 10;

/// A broker's share of bytes counts as at least this fraction of the smallest disk, and its share
/// of traffic as at least these bytes per second. Less is not worth a move.
const BYTES_FLOOR: f64 = 0.1;
const TRAFFIC_FLOOR: f64 = 1_048_576.0;

/// A count, bytes and traffic.
type Vector = [f64; 3];

/// What a move takes to another broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cargo {
    Replica,
    Leadership,
}

/// A broker's state, as the machine has judged it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State<'a> {
    /// Active, with a recent report.
    Up(&'a [Directory]),
    /// Active, without one.
    Unreported,
    /// It may only be restarting.
    Down,
    /// It has been down for too long.
    Dead,
}

/// Bytes that are moving or have just moved, which the reports of the disks may not show yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Transfer {
    pub(crate) from: (i32, Uuid),
    pub(crate) to: i32,
    pub(crate) bytes: u64,
}

/// What earlier rounds have begun.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress<'a> {
    /// The number of the balancer's moves in progress.
    pub(crate) ongoing: usize,
    pub(crate) transfers: &'a [Transfer],
    /// The broker and the id of each directory that was above the limit, and is not yet relieved.
    pub(crate) relieving: &'a BTreeSet<(i32, Uuid)>,
}

#[derive(Debug)]
struct Node<'a> {
    id: i32,
    rack: usize,
    /// Whether it has no rack although others do. It may then be in any of theirs.
    is_rack_unknown: bool,
    state: State<'a>,
    is_registered: bool,
    is_cordoned: bool,
    /// The items that it had a replica of at the start of the round, or was getting one of.
    hosted: Vec<usize>,
    /// By [`Cargo`], once all moves are complete.
    loads: [Vector; 2],
    /// The bytes that fit into whichever directory it chooses, and the number of those.
    room: f64,
    open_directories: usize,
    /// The directories to relieve, and the bytes that must leave each.
    full: Vec<(Uuid, f64)>,
    is_above_limit: bool,
    copying_bytes: u64,
}

#[derive(Debug)]
struct Item<'a> {
    topic: &'a Str,
    index: i32,
    partition: &'a Partition,
    load: Option<Load>,
    is_moving: bool,
    /// Whether the controller has recently rejected its move.
    is_rejected: bool,
    /// The node of its preferred leader.
    leader: usize,
    is_online: bool,
    has_full_isr: bool,
    /// By [`Cargo`]: whether that has moved too recently to even out the load again.
    is_held: [bool; 2],
}

#[derive(Debug)]
pub(crate) struct Planner<'a> {
    settings: &'a Settings,
    /// Sorted by id.
    nodes: Vec<Node<'a>>,
    ids: Vec<i32>,
    items: Vec<Item<'a>>,
    /// The items with several replicas in one rack.
    crowded: Vec<usize>,
    /// The index of each topic's first item, and the number of its items.
    topics: BTreeMap<Uuid, (usize, usize)>,
    /// By [`Cargo`]: the factors that turn a load into fractions of a broker's fair share.
    scales: [Vector; 2],
    /// Whether every broker has a rack. While racks are being configured, they say nothing.
    has_racks: bool,
    slots: usize,
    pub(crate) moves: Vec<Move>,
    pub(crate) obstacles: BTreeMap<i32, Obstacle>,
}

impl<'a> Node<'a> {
    fn new(id: i32, rack: usize, state: State<'a>, broker: &Broker) -> Self {
        Self {
            id,
            rack,
            is_rack_unknown: false,
            state,
            is_registered: broker.is_registered,
            is_cordoned: broker.is_cordoned,
            hosted: Vec::new(),
            loads: Default::default(),
            room: -1.0,
            open_directories: 0,
            full: Vec::new(),
            is_above_limit: false,
            copying_bytes: 0,
        }
    }

    /// Whether it may gain replicas and leaderships.
    fn is_open(&self) -> bool {
        matches!(self.state, State::Up(_)) && !self.is_cordoned
    }

    /// A transfer that the report already shows counts twice, which only delays further moves.
    fn measure_disks(&mut self, limit: u64, progress: Progress<'_>) {
        let State::Up(directories) = self.state else {
            return;
        };
        let id = self.id;
        let bytes = |selects: &dyn Fn(&Transfer) -> bool| -> f64 {
            let selected = progress.transfers.iter().filter(|it| selects(it));
            selected.map(|it| it.bytes as f64).sum()
        };
        let open = directories.iter().filter(|it| !it.is_cordoned);
        let rooms = open.map(|it| it.room_below(limit - ROOM_MARGIN));
        self.open_directories = rooms.clone().count();
        self.room = rooms.reduce(f64::min).unwrap_or(-1.0) - bytes(&|it| it.to == id);
        for directory in directories {
            let freed = bytes(&|it| it.from == (id, directory.id));
            let is_above_limit = directory.room_below(limit) + freed < 0.0;
            let excess = -directory.room_below(limit - RELIEF_MARGIN) - freed;
            self.is_above_limit |= is_above_limit;
            if is_above_limit || excess > 0.0 && progress.relieving.contains(&(id, directory.id)) {
                self.full.push((directory.id, excess));
            }
        }
    }

    fn add(&mut self, cargo: Cargo, weight: Vector, sign: f64) {
        for (load, weight) in self.loads[cargo as usize].iter_mut().zip(weight) {
            *load += sign * weight;
        }
    }
}

impl Item<'_> {
    fn bytes(&self) -> u64 {
        self.load.map_or(0, |it| it.bytes)
    }

    /// Every replica stores and receives the records. The leader also serves them.
    fn weight(&self, cargo: Cargo) -> Vector {
        let load = self.load.unwrap_or_default();
        match cargo {
            Cargo::Replica => [1.0, load.bytes as f64, load.write_rate as f64],
            Cargo::Leadership => [1.0, 0.0, load.write_rate as f64 + load.read_rate as f64],
        }
    }

    /// Whether it has a known size, and a leader to copy from.
    fn can_move(&self) -> bool {
        !self.is_moving && !self.is_rejected && self.load.is_some() && self.is_online
    }

    fn is_in_sync(&self, broker: i32) -> bool {
        let replica = self.partition.replica(broker);
        replica.is_some_and(|it| it.is_in_sync)
    }
}

impl<'a> Planner<'a> {
    /// `states` has each broker of the cluster.
    pub(crate) fn new(
        settings: &'a Settings,
        (cluster, loads): (&'a Cluster, &Loads),
        states: &BTreeMap<i32, State<'a>>,
        progress: Progress<'_>,
    ) -> Self {
        let racks = BTreeSet::from_iter(cluster.brokers.values().map(|it| &it.rack));
        let mut active = cluster.brokers.values().filter(|it| it.is_active);
        let uses_racks = active.clone().any(|it| it.rack.is_some());
        let nodes = cluster.brokers.iter().map(|(&id, broker)| {
            let rack = racks.iter().position(|it| **it == broker.rack).unwrap_or(0);
            let mut node = Node::new(id, rack, states[&id], broker);
            node.is_rack_unknown = uses_racks && broker.rack.is_none();
            node.measure_disks(settings.disk_max_percent, progress);
            node
        });
        let mut planner = Self {
            settings,
            nodes: nodes.collect(),
            ids: cluster.brokers.keys().copied().collect(),
            items: Vec::new(),
            crowded: Vec::new(),
            topics: BTreeMap::new(),
            scales: Default::default(),
            has_racks: active.all(|it| it.rack.is_some()),
            slots: MOVES_MAX.saturating_sub(progress.ongoing),
            moves: Vec::new(),
            obstacles: BTreeMap::new(),
        };
        for (name, topic) in &cluster.topics {
            let range = (planner.items.len(), topic.partitions.len());
            planner.topics.insert(topic.id, range);
            let averages = loads.topic(topic.id);
            for (index, partition) in (0..).zip(&topic.partitions) {
                planner.add(Item {
                    topic: name,
                    index,
                    partition,
                    load: averages.get(index as usize).and_then(Average::load),
                    is_moving: partition.is_reassigning(),
                    is_rejected: false,
                    leader: 0,
                    is_online: partition.is_online,
                    has_full_isr: partition.replicas.iter().all(|it| it.is_in_sync),
                    is_held: [false; 2],
                });
            }
        }
        planner.scales = [Cargo::Replica, Cargo::Leadership].map(|it| planner.scale(it));
        planner
    }

    fn add(&mut self, mut item: Item<'a>) {
        let (mut racks, mut shares_rack) = (0_u128, false);
        let weight = item.weight(Cargo::Replica);
        for (position, replica) in item.partition.target().enumerate() {
            let at = self.node_of(replica.broker);
            let node = &mut self.nodes[at];
            node.hosted.push(self.items.len());
            node.add(Cargo::Replica, weight, 1.0);
            // Racks that share a bit only cause a needless search.
            let rack = 1 << (node.rack % 128);
            (shares_rack, racks) = (shares_rack || racks & rack != 0, racks | rack);
            if position == 0 {
                item.leader = at;
                node.add(Cargo::Leadership, item.weight(Cargo::Leadership), 1.0);
            }
            if replica.role == Role::Adding && item.is_online {
                node.copying_bytes = node.copying_bytes.saturating_add(item.bytes());
            }
        }
        self.crowded.extend(shares_rack.then_some(self.items.len()));
        self.items.push(item);
    }

    fn scale(&self, cargo: Cargo) -> Vector {
        let open = self.nodes.iter().filter(|it| it.is_open());
        let disks = open.clone().filter_map(|node| match node.state {
            State::Up(all) => Some(all.iter().map(|it| it.total_bytes as f64).sum::<f64>()),
            _ => None,
        });
        let smallest = disks.filter(|it| *it > 0.0).reduce(f64::min).unwrap_or(0.0);
        let floors = [1.0, (smallest * BYTES_FLOOR).max(1.0), TRAFFIC_FLOOR];
        let count = open.clone().count().max(1) as f64;
        core::array::from_fn(|at| {
            let total: f64 = open.clone().map(|it| it.loads[cargo as usize][at]).sum();
            1.0 / (total / count).max(floors[at])
        })
    }

    /// Keeps a partition's replicas or leadership from moving to even out the load.
    pub(crate) fn hold(&mut self, partition: (Uuid, i32), cargo: Cargo) {
        if let Some(item) = self.item(partition) {
            item.is_held[cargo as usize] = true;
        }
    }

    /// Keeps a partition from moving for any reason.
    pub(crate) fn skip(&mut self, partition: (Uuid, i32)) {
        if let Some(item) = self.item(partition) {
            item.is_rejected = true;
        }
    }

    fn item(&mut self, (topic, index): (Uuid, i32)) -> Option<&mut Item<'a>> {
        let &(first, count) = self.topics.get(&topic)?;
        self.items[first..first + count].get_mut(index as usize)
    }

    /// Whether a broker with replicas may only be restarting.
    pub(crate) fn awaits_restart(&self) -> bool {
        let mut nodes = self.nodes.iter();
        nodes.any(|it| it.state == State::Down && !it.hosted.is_empty())
    }

    /// The number of reassignments in progress, whoever started them.
    pub(crate) fn reassignments(&self) -> usize {
        let moving = self.items.iter().filter(|it| it.is_moving);
        moving.count() - self.moves.len()
    }

    /// Whether a replica that is on its way to `broker` should not stay there.
    pub(crate) fn rejects_replicas(&self, broker: i32) -> bool {
        let node = &self.nodes[self.node_of(broker)];
        let is_full = node.is_above_limit && node.room < 0.0;
        node.state == State::Dead || node.is_cordoned || is_full
    }

    fn node_of(&self, broker: i32) -> usize {
        self.ids.partition_point(|it| *it < broker)
    }

    /// A load in fractions of a broker's fair share.
    fn shares(&self, cargo: Cargo, load: Vector) -> Vector {
        core::array::from_fn(|at| load[at] * self.scales[cargo as usize][at])
    }

    fn node_shares(&self, cargo: Cargo, node: usize) -> Vector {
        self.shares(cargo, self.nodes[node].loads[cargo as usize])
    }

    /// The nodes of an item's replicas, apart from `except`.
    fn other_replicas(&self, item: usize, except: usize) -> Vec<usize> {
        let replicas = self.items[item].partition.replicas.iter();
        let nodes = replicas.map(|it| self.node_of(it.broker));
        nodes.filter(|it| *it != except).collect()
    }

    /// How many of the `replicas` are in the rack of `node`.
    fn in_rack_of(&self, node: usize, replicas: &[usize]) -> usize {
        let rack = self.nodes[node].rack;
        let same = replicas.iter().filter(|it| self.nodes[**it].rack == rack);
        same.count()
    }

    fn has_room(&self, node: usize, item: usize) -> bool {
        self.items[item].bytes() as f64 <= self.nodes[node].room
    }

    fn can_copy(&self, node: usize) -> bool {
        self.nodes[node].copying_bytes < COPY_SECONDS_MAX * self.settings.rate
    }

    fn has_slot(&self) -> bool {
        self.moves.len() < self.slots
    }

    fn start(&mut self, item: usize, (from, to): (usize, usize), reason: Reason) {
        let item = &mut self.items[item];
        item.is_moving = true;
        let one = Move {
            topic: item.topic.clone(),
            partition: item.index,
            from: self.nodes[from].id,
            to: self.nodes[to].id,
            reason,
        };
        let leads = item.leader == from;
        for (cargo, moves) in [(Cargo::Replica, one.copies()), (Cargo::Leadership, leads)] {
            if moves {
                self.nodes[from].add(cargo, item.weight(cargo), -1.0);
                self.nodes[to].add(cargo, item.weight(cargo), 1.0);
            }
        }
        if one.copies() {
            let node = &mut self.nodes[to];
            node.room -= item.bytes() as f64;
            node.copying_bytes = node.copying_bytes.saturating_add(item.bytes());
        }
        self.moves.push(one);
    }
}

fn dot(a: Vector, b: Vector) -> f64 {
    a[0] * b[0] + a[1] * b[1] + a[2] * b[2]
}
