//! Generates the plain faults of a dense run.
//!
//! Most failures need a few faults in a certain order, such as a kill and then a power loss during
//! recovery. A *motif* is a random sequence of that kind. A run repeats one motif on changing
//! nodes, so that it tries the sequence several times with slightly different timing.

use std::time::Duration;

use super::{
    Fault, FaultKind, Parameters, Scenario, Span,
    focus::{Actor, Focus},
    parameters, target,
};
use crate::random::SimRandom;

/// One fault of a motif.
struct Step {
    /// Its `at` counts from the start of the motif.
    fault: Fault,
    actor: Actor,
    /// The other side of a network partition. `None` is every node, including the clients.
    peer: Option<Actor>,
}

pub(super) fn millis(millis: u64) -> Span {
    Span(Duration::from_millis(millis))
}

impl Scenario {
    pub(super) fn is_cluster(&self) -> bool {
        self.cluster.names().len() > 1
    }

    /// Repeats a random motif until the workload ends.
    pub(super) fn add_motif(&mut self, focus: &Focus, random: &mut SimRandom) {
        let mut steps: Vec<Step> = Vec::new();
        for _ in 0..random.pick(&[1, 2, 2, 3, 3, 4]) {
            let mut step = self.random_step(focus, random);
            if let Some(Step { fault, .. }) = steps.last() {
                // Together with the previous fault, shortly before its end, or shortly after it.
                let longest = random.pick(&[30, 600]);
                let gap = Duration::from_millis(random.within(0..=longest));
                step.fault.at.0 = match random.index(3) {
                    0 => fault.at.0 + gap,
                    1 => fault.at.0 + fault.lasts.0.saturating_sub(gap),
                    _ => fault.at.0 + fault.lasts.0 + gap,
                };
            }
            steps.push(step);
        }
        let ends = steps.iter().map(|it| it.fault.at.0 + it.fault.lasts.0);
        let length = ends.max().unwrap_or_default();
        let mut start = millis(random.within(500..=1_500)).0;
        while start < self.workload.duration.0 {
            let mut servers = self.cluster.names();
            let first = random.index(servers.len());
            servers.rotate_left(first);
            for step in &steps {
                self.add_step(step, start, &servers, random);
            }
            start += length + millis(random.within(300..=1_500)).0;
        }
    }

    fn random_step(&self, focus: &Focus, random: &mut SimRandom) -> Step {
        let kind = random.pick(focus.faults);
        let actor = match random.pick(focus.actors) {
            Actor::Client(_) | Actor::Clients(_) if kind.is_broker_only() => Actor::Server(0),
            actor => actor,
        };
        // Clients then still reach the node, which does not learn that it is replaced.
        let all = Some(Actor::AllServers);
        let peer = random.pick(&[None, all, all, all, Some(Actor::Server(1))]);
        let is_server = !matches!(actor, Actor::Client(_) | Actor::Clients(_));
        Step {
            fault: self.random_fault(kind, random),
            actor,
            peer: peer.filter(|_| kind.is_network_partition() && is_server && self.is_cluster()),
        }
    }

    fn add_step(
        &mut self,
        step: &Step,
        start: Duration,
        servers: &[String],
        random: &mut SimRandom,
    ) {
        let at = Span(start + step.fault.at.0 + millis(random.within(0..=10)).0);
        let peers = step.peer.map(|peer| self.nodes_of(peer, servers, random));
        for node in self.nodes_of(step.actor, servers, random) {
            let mut fault = Fault {
                at,
                node,
                ..step.fault.clone()
            };
            fault.with.peers = peers.clone().unwrap_or_default();
            fault.with.peers.retain(|peer| *peer != fault.node);
            self.faults
                .extend((at < self.workload.duration).then_some(fault));
        }
    }

    fn nodes_of(&self, actor: Actor, servers: &[String], random: &mut SimRandom) -> Vec<String> {
        let (Actor::Client(kind) | Actor::Clients(kind)) = actor else {
            return vec![match actor {
                Actor::Server(nth) => servers[nth % servers.len()].clone(),
                Actor::Controller => target::CONTROLLER.to_owned(),
                _ => target::SERVERS.to_owned(),
            }];
        };
        let mut clients = self.node_names();
        clients.retain(|name| name.starts_with(kind));
        if actor == Actor::Client(kind) && !clients.is_empty() {
            return vec![clients.swap_remove(random.index(clients.len()))];
        }
        clients
    }

    /// Degrades one server or all of them for the whole run.
    pub(super) fn add_condition(&mut self, focus: &Focus, random: &mut SimRandom) {
        let mut fault = self.random_fault(random.pick(focus.conditions), random);
        // The cluster must still make progress.
        fault.with = match fault.fault {
            FaultKind::SlowDisk => Parameters {
                times: Some(random.pick(&[10, 60])),
                ..Parameters::default()
            },
            FaultKind::SyncErrors | FaultKind::WriteErrors => Parameters {
                per_10000: Some(random.pick(&[100, 300, 600])),
                ..Parameters::default()
            },
            _ => Parameters {
                latency: Some(millis(random.pick(&[5, 30, 100]))),
                ..fault.with
            },
        };
        if random.chance(1, 2) {
            target::SERVERS.clone_into(&mut fault.node);
        }
        fault.lasts = self.workload.duration;
        self.faults.push(fault);
    }

    /// In a cluster, half of the faults outlast a short session.
    pub(super) fn random_duration(&self, random: &mut SimRandom) -> Span {
        match random.index(if self.is_cluster() { 4 } else { 2 }) {
            0 => millis(random.within(20..=300)),
            1 => millis(random.within(300..=1_200)),
            2 => millis(random.within(1_500..=4_000)),
            _ => millis(random.within(3_000..=7_000)),
        }
    }

    /// A fault of a random server, with no start time yet.
    pub(super) fn random_fault(&self, kind: FaultKind, random: &mut SimRandom) -> Fault {
        let mut servers = self.cluster.names();
        Fault {
            at: Span::default(),
            fault: kind,
            node: servers.swap_remove(random.index(servers.len())),
            lasts: self.random_duration(random),
            with: parameters::random(kind, random),
            when: None,
        }
    }
}
