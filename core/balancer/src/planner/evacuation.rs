//! Moves replicas off dead brokers, full disks and cordoned brokers, in that order.
//!
//! | source | the replica | the new rack | if only some replicas can move |
//! | --- | --- | --- | --- |
//! | dead | any | the best that has a broker | they do |
//! | full | is in the ISR | is no worse | they do |
//! | cordoned | is in the ISR | is no worse | none does, unless the others are only unavailable |
//!
//! A live replica outside the ISR stays, because it may hold committed records that its leader
//! lacks.

use alloc::vec::Vec;
use core::cmp::Reverse;

use super::{Cargo, Planner, State, dot};
use crate::{Obstacle, Reason};

/// How a move may change the number of a partition's replicas that share a rack with the moved one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Spread {
    Any,
    NoWorse,
    Better,
}

impl Planner<'_> {
    pub(crate) fn evacuate(&mut self) {
        self.replace_dead_replicas();
        for from in 0..self.nodes.len() {
            self.relieve_disks(from);
        }
        for from in 0..self.nodes.len() {
            let node = &self.nodes[from];
            let is_live = matches!(node.state, State::Up(_) | State::Unreported);
            if is_live && node.is_cordoned {
                self.drain(from);
            }
        }
    }

    /// The node with the best rack, and then the least load, that can take `from`'s replica.
    pub(super) fn destination(
        &self,
        item: usize,
        from: usize,
        spread: Spread,
    ) -> Result<usize, Obstacle> {
        let others = self.other_replicas(item, from);
        if others.iter().any(|it| !self.nodes[*it].is_registered) {
            return Err(Obstacle::Unregistered);
        }
        let before = self.in_rack_of(from, &others);
        let weight = self.shares(Cargo::Replica, self.items[item].weight(Cargo::Replica));
        let (mut best, mut obstacle) = (None, Obstacle::TooFewBrokers);
        for to in 0..self.nodes.len() {
            if to == from || !self.nodes[to].is_open() || others.contains(&to) {
                continue;
            }
            let after = match self.nodes[to].is_rack_unknown && !self.nodes[from].is_rack_unknown {
                true => others.len(),
                false => self.in_rack_of(to, &others),
            };
            let is_spread = match spread {
                Spread::Any => true,
                Spread::NoWorse => after <= before,
                Spread::Better => after < before,
            };
            if !is_spread {
                obstacle = obstacle.max(Obstacle::Racks);
            } else if !self.has_room(to, item) {
                obstacle = Obstacle::NoSpace;
            } else {
                let cost = (after, dot(weight, self.node_shares(Cargo::Replica, to)));
                if best.is_none_or(|(least, _)| cost < least) {
                    best = Some((cost, to));
                }
            }
        }
        best.map(|(_, to)| to).ok_or(obstacle)
    }

    /// Starts a move, unless it has to wait for others to end.
    pub(super) fn try_start(&mut self, item: usize, way: (usize, usize), reason: Reason) -> bool {
        let starts = self.has_slot() && self.can_copy(way.1);
        if starts {
            self.start(item, way, reason);
        }
        starts
    }

    fn report(&mut self, node: usize, obstacle: Obstacle) {
        let id = self.nodes[node].id;
        self.obstacles.entry(id).or_insert(obstacle);
    }

    /// The partitions with the smallest ISR go first.
    fn replace_dead_replicas(&mut self) {
        let nodes = self.nodes.iter().enumerate();
        let dead = nodes.filter(|(_, node)| node.state == State::Dead);
        let replicas = dead.flat_map(|(from, node)| node.hosted.iter().map(move |it| (*it, from)));
        let mut replicas = Vec::from_iter(replicas);
        replicas.sort_by_key(|(item, _)| {
            let all = self.items[*item].partition.replicas.iter();
            all.filter(|it| it.is_in_sync).count()
        });
        for (item, from) in replicas {
            if !self.items[item].is_online {
                self.report(from, Obstacle::Unavailable);
            } else if self.has_slot() && self.items[item].can_move() {
                match self.destination(item, from, Spread::Any) {
                    Ok(to) => _ = self.try_start(item, (from, to), Reason::Dead),
                    Err(obstacle) => self.report(from, obstacle),
                }
            }
        }
    }

    /// The largest replicas go first.
    fn relieve_disks(&mut self, from: usize) {
        let id = self.nodes[from].id;
        for (directory, mut excess) in self.nodes[from].full.clone() {
            let is_there = |item: &usize| {
                let item = &self.items[*item];
                let replica = item.partition.replica(id);
                // Before metadata version 3.7-IV2, the directory of a replica is unknown.
                let is_only = matches!(self.nodes[from].state, State::Up([_]));
                let is_there = replica.is_some_and(|it| is_only || it.directory == directory);
                is_there && item.is_in_sync(id) && item.can_move() && item.bytes() > 0
            };
            let hosted = self.nodes[from].hosted.iter().copied();
            let mut items = Vec::from_iter(hosted.filter(is_there));
            items.sort_by_key(|it| Reverse(self.items[*it].bytes()));
            for item in items {
                if excess <= 0.0 || !self.has_slot() {
                    break;
                }
                if let Ok(to) = self.destination(item, from, Spread::NoWorse)
                    && self.try_start(item, (from, to), Reason::Disk)
                {
                    excess -= self.items[item].bytes() as f64;
                }
            }
            if excess > 0.0 && self.nodes[from].is_above_limit {
                self.report(from, Obstacle::DiskFull);
            }
        }
    }

    fn drain(&mut self, from: usize) {
        let hosted = self.nodes[from].hosted.iter().copied();
        let items = Vec::from_iter(hosted.filter(|it| !self.items[*it].is_moving));
        if let Err(obstacle) = self.check_drain(from, &items) {
            return self.report(from, obstacle);
        }
        // A replica of unknown size may be the one that does not fit.
        let mut all = items.iter().map(|it| &self.items[*it]);
        if all.any(|it| it.is_online && it.load.is_none()) {
            return;
        }
        for item in items {
            let one = &self.items[item];
            if !one.is_online || !one.is_in_sync(self.nodes[from].id) {
                self.report(from, Obstacle::Unavailable);
            } else if self.has_slot()
                && one.can_move()
                && let Ok(to) = self.destination(item, from, Spread::NoWorse)
            {
                self.try_start(item, (from, to), Reason::Cordoned);
            }
        }
    }

    /// Checks that all of the `items` could leave `from`.
    fn check_drain(&self, from: usize, items: &[usize]) -> Result<(), Obstacle> {
        let open = self.nodes.iter().filter(|it| it.is_open());
        let (brokers, mut bytes) = (open.clone().count(), 0.0);
        for &item in items {
            if brokers < self.items[item].partition.replicas.len() {
                return Err(Obstacle::TooFewBrokers);
            }
            self.destination(item, from, Spread::NoWorse)?;
            bytes += self.items[item].bytes() as f64;
        }
        let rooms = open.map(|it| it.room.max(0.0) * it.open_directories as f64);
        match bytes <= rooms.sum::<f64>() {
            true => Ok(()),
            false => Err(Obstacle::NoSpace),
        }
    }
}
