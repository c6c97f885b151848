//! Spreads replicas over racks, and evens out the brokers' replicas and leaderships.
//!
//! A broker's load is a count, bytes and traffic, each as a fraction of its fair share. Every move
//! lowers the sum of the squares of all these, and none worsens a rack spread. Leaderships move
//! only when no replica does, and change no replica's load. So under a constant load the moves end,
//! and no placement recurs.

use alloc::vec::Vec;

use ottla_core::random::SplitMix;

use super::{Cargo, Item, Planner, Vector, dot, evacuation::Spread};
use crate::{Obstacle, Reason};

/// A broker offers this many of its heaviest partitions in a round, and as many random ones. So the
/// time for a move does not depend on the number of partitions.
const OFFERED: usize = 128;

/// A broker without room is reported if it has less than this fraction of its share of replicas.
const STARVED_SHARE: f64 = 0.8;

impl Planner<'_> {
    /// Whether a partition is healthy, and may move although no broker's state demands it.
    fn is_free(&self, item: usize) -> bool {
        self.items[item].has_full_isr && self.items[item].can_move()
    }

    fn open_nodes(&self) -> impl Iterator<Item = usize> {
        (0..self.nodes.len()).filter(|it| self.nodes[*it].is_open())
    }

    pub(crate) fn spread_racks(&mut self) {
        let mut racks = Vec::from_iter(self.open_nodes());
        racks.sort_by_key(|it| self.nodes[*it].rack);
        racks.dedup_by_key(|it| self.nodes[*it].rack);
        if !self.has_racks || racks.len() < 2 {
            return;
        }
        for item in core::mem::take(&mut self.crowded) {
            if self.has_slot()
                && self.is_free(item)
                && let Some(from) = self.crowding_replica(item, &racks)
                && let Ok(to) = self.destination(item, from, Spread::Better)
            {
                self.try_start(item, (from, to), Reason::Rack);
            }
        }
    }

    /// Reports the brokers whose rack is unknown. With any, a move could worsen a rack spread.
    pub(crate) fn report_unknown_racks(&mut self) -> bool {
        let unknown = Vec::from_iter(
            self.open_nodes()
                .filter(|it| self.nodes[*it].is_rack_unknown),
        );
        for &at in &unknown {
            let id = self.nodes[at].id;
            self.obstacles.entry(id).or_insert(Obstacle::NoRack);
        }
        !unknown.is_empty()
    }

    /// The busiest node whose rack has two more of the item's replicas than another. `racks` has
    /// one node of each rack.
    fn crowding_replica(&self, item: usize, racks: &[usize]) -> Option<usize> {
        let replicas = self.items[item].partition.replicas.iter();
        let nodes = Vec::from_iter(replicas.map(|it| self.node_of(it.broker)));
        let fewest = racks.iter().map(|it| self.in_rack_of(*it, &nodes)).min()?;
        let crowding = nodes.iter().copied();
        let crowding = crowding.filter(|it| self.in_rack_of(*it, &nodes) > fewest + 1);
        let load = |node: &usize| dot([1.0; 3], self.node_shares(Cargo::Replica, *node));
        crowding.max_by(|a, b| load(a).total_cmp(&load(b)))
    }

    /// Moves `cargo` from the busiest brokers, where two differ by more than `tolerance`, which is
    /// a fraction of the fair share.
    pub(crate) fn even_out(&mut self, cargo: Cargo, tolerance: f64, random: &mut SplitMix) {
        let mut sources = Vec::from_iter(self.open_nodes().map(|it| (it, None::<Vec<usize>>)));
        while self.has_slot() {
            let total = |at: &usize| dot([1.0; 3], self.node_shares(cargo, sources[*at].0));
            let Some(at) = (0..sources.len()).max_by(|a, b| total(a).total_cmp(&total(b))) else {
                break;
            };
            let (from, offers) = &mut sources[at];
            let (from, targets) = (*from, self.lighter_nodes(cargo, *from, tolerance));
            if offers.is_none() && !targets.is_empty() {
                *offers = Some(self.offers(cargo, from, random));
            }
            let offers = offers.as_deref().unwrap_or_default();
            match (self.best(cargo, from, (offers, &targets), tolerance), cargo) {
                (Some((item, to)), Cargo::Replica) => self.start(item, (from, to), Reason::Load),
                (Some((item, to)), _) => self.start(item, (from, to), Reason::Leader),
                (None, _) => _ = sources.swap_remove(at),
            }
        }
    }

    /// The nodes that have less than `from` in some respect, and the differences.
    fn lighter_nodes(&self, cargo: Cargo, from: usize, tolerance: f64) -> Vec<(usize, Vector)> {
        let own = self.node_shares(cargo, from);
        let gap = |to: usize| {
            let other = self.node_shares(cargo, to);
            (to, core::array::from_fn(|at| own[at] - other[at]))
        };
        let ready = self.open_nodes();
        let ready = ready.filter(|to| cargo == Cargo::Leadership || self.can_copy(*to));
        let is_lighter = |(_, gap): &(usize, Vector)| gap.iter().any(|it| *it > tolerance);
        ready.map(gap).filter(is_lighter).collect()
    }

    /// The items that `from` offers. Equal ones are in random order, which spreads each topic.
    fn offers(&self, cargo: Cargo, from: usize, random: &mut SplitMix) -> Vec<usize> {
        let is_offered = |item: &&usize| {
            let Item {
                leader, is_held, ..
            } = self.items[**item];
            let has_cargo = cargo == Cargo::Replica || leader == from;
            has_cargo && !is_held[cargo as usize] && self.is_free(**item)
        };
        let entry = |item: &usize| {
            let weight = self.shares(cargo, self.items[*item].weight(cargo));
            (dot([1.0; 3], weight), random.next_u64(), *item)
        };
        let hosted = self.nodes[from].hosted.iter();
        let mut all = Vec::from_iter(hosted.filter(is_offered).map(entry));
        if all.len() > 2 * OFFERED {
            all.select_nth_unstable_by(OFFERED, |a, b| b.0.total_cmp(&a.0).then(a.1.cmp(&b.1)));
            all[OFFERED..].select_nth_unstable_by_key(OFFERED, |it| it.1);
            all.truncate(2 * OFFERED);
        }
        all.sort_unstable_by_key(|it| it.1);
        all.into_iter().map(|it| it.2).collect()
    }

    /// The item and the node of the move that lowers the sum of squares most.
    fn best(
        &self,
        cargo: Cargo,
        from: usize,
        (offers, targets): (&[usize], &[(usize, Vector)]),
        tolerance: f64,
    ) -> Option<(usize, usize)> {
        let (mut best, mut most) = (None, 0.0);
        for &item in offers.iter().filter(|it| !self.items[**it].is_moving) {
            let others = self.other_replicas(item, from);
            let weight = self.shares(cargo, self.items[item].weight(cargo));
            let (square, least) = (dot(weight, weight), tolerance * dot([1.0; 3], weight));
            let is_allowed = |to: usize| match cargo {
                Cargo::Leadership => others.contains(&to),
                Cargo::Replica => {
                    let keeps_spread =
                        self.in_rack_of(to, &others) <= self.in_rack_of(from, &others);
                    !others.contains(&to) && keeps_spread && self.has_room(to, item)
                }
            };
            for &(to, gap) in targets {
                // Half of what the sum of squares loses.
                let gain = dot(weight, gap) - square;
                if gain > least && gain > most && is_allowed(to) {
                    (best, most) = (Some((item, to)), gain);
                }
            }
        }
        best
    }

    /// Reports the brokers that lack their share only for want of disk space.
    pub(crate) fn report_starved_brokers(&mut self) {
        for at in Vec::from_iter(self.open_nodes()) {
            let node = &self.nodes[at];
            if node.room < 0.0 && self.node_shares(Cargo::Replica, at)[0] < STARVED_SHARE {
                self.obstacles.entry(node.id).or_insert(Obstacle::NoRoom);
            }
        }
    }
}
