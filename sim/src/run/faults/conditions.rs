//! Conditions: faults that last for a period and can overlap.
//!
//! When a condition begins or ends, the state of links, disks and clocks is recomputed from all
//! active conditions. The end of one fault therefore never heals another.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, PoisonError},
};

use crate::{
    disk::DiskFaults,
    event::NodeId,
    net::{Link, LinkState},
    wall::WallError,
    world::{Node, World},
};

/// The effect of one fault while it is active.
pub(super) enum Condition {
    /// Degrades a set of links.
    Links(Vec<Link>, LinkState),
    /// Degrades a node's disk.
    Disk(Node, DiskFaults),
    /// Offsets a node's wall clock.
    Clock(Node, WallError),
    /// Pauses the node's current process. A process started during the pause runs normally.
    Paused(Node),
}

/// The set of active conditions.
#[derive(Default)]
pub(in crate::run) struct Conditions {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    next: u64,
    active: BTreeMap<u64, Condition>,
    /// Every link, disk and clock affected so far. They are recomputed when a condition ends.
    links: BTreeSet<Link>,
    disks: BTreeMap<NodeId, Node>,
    clocks: BTreeMap<NodeId, Node>,
    paused: BTreeMap<NodeId, Node>,
}

impl Conditions {
    /// Activates a condition and returns its id.
    pub(super) fn begin(&self, world: &World, condition: Condition) -> u64 {
        self.with(world, |state| {
            state.next += 1;
            match &condition {
                Condition::Links(links, _) => state.links.extend(links),
                Condition::Disk(node, _) => drop(state.disks.insert(node.id(), node.clone())),
                Condition::Clock(node, _) => drop(state.clocks.insert(node.id(), node.clone())),
                Condition::Paused(_) => {}
            }
            state.active.insert(state.next, condition);
            state.next
        })
    }

    /// Deactivates the condition with id `number`.
    pub(super) fn end(&self, world: &World, number: u64) {
        self.with(world, |state| state.active.remove(&number));
    }

    pub(super) fn end_all(&self, world: &World) {
        self.with(world, |state| state.active.clear());
    }

    fn with<T>(&self, world: &World, update: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let result = update(&mut state);
        state.apply(world);
        result
    }
}

impl State {
    fn apply(&mut self, world: &World) {
        for link in &self.links {
            let state = self
                .active
                .values()
                .filter_map(|condition| match condition {
                    Condition::Links(links, state) if links.contains(link) => Some(*state),
                    _ => None,
                });
            let state = state.fold(LinkState::default(), LinkState::merge);
            world.network().set_link(*link, state);
        }
        for (id, node) in &self.disks {
            let faults = self
                .active
                .values()
                .filter_map(|condition| match condition {
                    Condition::Disk(node, faults) if node.id() == *id => Some(*faults),
                    _ => None,
                });
            let faults = faults.fold(DiskFaults::default(), DiskFaults::merge);
            node.disk().set_faults(faults);
        }
        for (id, node) in &self.clocks {
            let mut total = WallError::default();
            for condition in self.active.values() {
                if let Condition::Clock(node, error) = condition
                    && node.id() == *id
                {
                    total.skew_ms += error.skew_ms;
                    total.drifts.extend(&error.drifts);
                }
            }
            node.wall().set_error(total);
        }
        self.pause_and_resume();
    }

    fn pause_and_resume(&mut self) {
        let to_pause = self
            .active
            .values()
            .filter_map(|condition| match condition {
                Condition::Paused(node) => Some((node.id(), node.clone())),
                _ => None,
            });
        let to_pause: BTreeMap<NodeId, Node> = to_pause.collect();
        for (id, node) in &to_pause {
            if !self.paused.contains_key(id) {
                node.pause();
            }
        }
        for (id, node) in &self.paused {
            if !to_pause.contains_key(id) {
                node.resume();
            }
        }
        self.paused = to_pause;
    }
}
