//! Measures what a condition affects while it lasts.

use super::{Harness, conditions::Condition};
use crate::{
    net::{ConnectPolicy, Link},
    scenario::FaultKind,
};

/// A unit, and how many of it were affected since the meter was made.
type Meter = (&'static str, Box<dyn FnOnce() -> u64 + Send>);

fn growth(unit: &'static str, read: impl Fn() -> u64 + Send + 'static) -> Meter {
    let before = read();
    (unit, Box::new(move || read().saturating_sub(before)))
}

fn constant(unit: &'static str, count: u64) -> Meter {
    (unit, Box::new(move || count))
}

impl Harness {
    pub(super) fn meters(&self, kind: FaultKind, condition: &Condition) -> Vec<Meter> {
        match condition {
            Condition::Links(links, state) => {
                let (network, mut crossed) = (self.world().network().clone(), links.clone());
                if state.cut {
                    // A handshake needs both directions.
                    let back = links
                        .iter()
                        .map(|&Link { from, to }| Link { from: to, to: from });
                    crossed.extend(back.filter(|it| !links.contains(it)));
                }
                let attempts = move || crossed.iter().map(|it| network.attempts(*it)).sum();
                let mut meters = vec![growth("connection attempt", attempts)];
                if state.connects == ConnectPolicy::Served {
                    let (network, links) = (self.world().network().clone(), links.clone());
                    let bytes = move || links.iter().map(|it| network.bytes_sent(*it)).sum();
                    meters.push(growth("byte", bytes));
                }
                meters
            }
            Condition::Disk(node, _) => {
                let disk = node.disk().clone();
                vec![growth("disk operation", move || disk.hits(kind))]
            }
            Condition::Clock(..) => vec![constant("clock", 1)],
            Condition::Paused(node) => vec![constant("node", node.process().is_some().into())],
        }
    }
}
