//! Generates faults that are aimed at protocol states, and mutates scenarios.
//!
//! A fault at a random time rarely meets a window of a millisecond. An *aim* is a kind of fault
//! that waits for an event, or that intercepts one kind of message. Each seed picks a few aims and
//! repeats them throughout a short run, in which a [motif](super::motif) keeps the protocols busy.

use ottla_wire::messages::ApiKey;

use super::{
    Buggify, Fault, FaultKind, MARK, Parameters, PointName, ProtocolEvent, Scenario, Span, Trigger,
    focus::{self, Focus},
    motif::millis,
    target,
};
use crate::random::SimRandom;

/// The most faults that a mutation may leave in a scenario.
const FAULTS_MAX: usize = 80;

/// One draw in this many is from any focus, so that the protocols also meet each other.
const STRAY_ONE_IN: u64 = 5;

fn event(name: &str) -> ProtocolEvent {
    name.parse().unwrap_or_else(|error| unreachable!("{error}"))
}

/// Two thirds of all points, so that the choices of different protocols coincide.
fn most_points(random: &mut SimRandom) -> Buggify {
    let all = ottla_core::buggify::ALL.iter().map(|it| PointName(it.name));
    Buggify {
        points: all.filter(|_| random.chance(2, 3)).collect(),
        per_10000: random.pick(&[500, 2_500]),
        delay_max: millis(150),
    }
}

impl Scenario {
    pub(super) fn random_focus(&self, random: &mut SimRandom) -> &'static Focus {
        random.pick(match self.is_cluster() {
            true => focus::OF_A_CLUSTER,
            false => focus::OF_A_BROKER,
        })
    }

    fn mostly(&self, focus: &'static Focus, random: &mut SimRandom) -> &'static Focus {
        match random.chance(1, STRAY_ONE_IN) {
            true => self.random_focus(random),
            false => focus,
        }
    }

    /// Replaces the chaos with a motif, and a random subset of the focus's aims and points.
    pub(super) fn aim_faults(&mut self, focus: &'static Focus, random: &mut SimRandom) {
        self.chaos = None;
        self.aim_disk_replacement(random);
        self.add_motif(focus, random);
        for _ in 0..random.pick(&[0, 0, 1, 1, 2]) {
            self.add_condition(focus, random);
        }
        for _ in 0..random.pick(&[0, 1, 1, 2]) {
            self.add_aim(self.mostly(focus, random), None, random);
        }
        if random.chance(1, 2) {
            self.add_interception(self.mostly(focus, random), random);
        }
        if random.chance(1, 2) {
            self.buggify = Some(self.random_points(focus, random));
        } else if self.is_cluster() && random.chance(1, 4) {
            self.buggify = Some(most_points(random));
        }
    }

    /// Aims a fault at a coverage mark of the focus, in one run of five.
    pub(super) fn aim_at_mark(&mut self, focus: &Focus, seed: u64) {
        let random = &mut SimRandom::new(seed, "aims at marks");
        if random.chance(1, 5) {
            let mark = ProtocolEvent::Named(MARK, random.pick(focus.marks).name);
            self.add_aim(focus, Some(mark), random);
        }
    }

    /// May replace the disk of a leader when few other replicas are complete.
    fn aim_disk_replacement(&mut self, random: &mut SimRandom) {
        let members = self.cluster.members();
        let voters = members.iter().filter(|it| it.is_controller).count();
        // A quorum of two voters does not survive the loss of one voter's disk.
        let is_safe = voters > 2 || !members.iter().any(|it| it.is_controller && it.is_broker);
        let wipe = self
            .faults
            .iter_mut()
            .find(|it| it.fault == FaultKind::Wipe);
        if let Some(wipe) = wipe.filter(|_| is_safe && random.chance(1, 2)) {
            let events = ["partition:isr-below-minimum", "partition:isr-at-minimum"];
            target::NODE.clone_into(&mut wipe.node);
            wipe.at = Span::default();
            wipe.when = Some(Trigger {
                delay: millis(random.within(0..=500)),
                optional: true,
                ..Trigger::new(event(random.pick(&events)))
            });
        }
    }

    /// A variant of this scenario, which `chaos` must not be part of. It may aim at one of
    /// `events`.
    #[must_use]
    pub(crate) fn mutated(&self, events: &[ProtocolEvent], random: &mut SimRandom) -> Self {
        let (mut scenario, focus) = (self.clone(), self.random_focus(random));
        // The bounds hold only for a single fault.
        (scenario.expect.outage_max, scenario.expect.metadata_lag_max) = (None, None);
        scenario.expect.acknowledged_min = 0;
        // A second disk replacement could lose data, and clock faults last for the whole run.
        let is_free = |fault: &Fault| !fault.fault.is_damage() && !fault.fault.is_clock_fault();
        let free: Vec<usize> = (0..self.faults.len())
            .filter(|at| is_free(&self.faults[*at]))
            .collect();
        let chosen = (!free.is_empty()).then(|| random.pick(&free));
        match (random.index(7), chosen) {
            (_, Some(at)) if self.faults.len() >= FAULTS_MAX => drop(scenario.faults.remove(at)),
            (0, Some(at)) => scenario.faults[at].lasts = self.random_duration(random),
            (1, Some(at)) => {
                // A second fault, while the cluster recovers from the first.
                let first = &self.faults[at];
                let mut second = self.random_fault(random.pick(focus.faults), random);
                let after = first.lasts.0 * random.pick(&[0, 1]) + millis(random.within(0..=300)).0;
                second.at = Span(first.at.0 + after);
                let is_in_time = second.at < self.workload.duration;
                scenario.faults.extend(is_in_time.then_some(second));
            }
            (2, _) => scenario.buggify = Some(self.random_points(focus, random)),
            (3, _) => scenario.add_interception(focus, random),
            _ => {
                let event = (!events.is_empty()).then(|| random.pick(events));
                scenario.add_aim(focus, event, random);
            }
        }
        scenario
    }

    /// Adds the faults of one aim: at `event`, or else at an event of the focus.
    pub(super) fn add_aim(
        &mut self,
        focus: &Focus,
        event: Option<ProtocolEvent>,
        random: &mut SimRandom,
    ) {
        use target::{CONTROLLER, NODE, OTHERS, PEER, SERVERS};
        let events: Vec<&str> = focus.events.split(' ').collect();
        let event = event.unwrap_or_else(|| self::event(random.pick(&events)));
        let kind = random.pick(focus.faults);
        let node = match self.is_cluster() {
            true => random.pick(&[NODE, NODE, NODE, NODE, PEER, CONTROLLER, OTHERS, SERVERS]),
            false => random.pick(&[NODE, NODE, PEER]),
        };
        let delay_max = random.pick(&[0, 0, 300, 3_000, 100_000]);
        let skip_max = random.pick(&[0, 0, 2, 8]);
        let duration = u64::try_from(self.workload.duration.0.as_millis()).unwrap_or(u64::MAX);
        for _ in 0..random.within(2..=5) {
            let mut fault = self.random_fault(kind, random);
            node.clone_into(&mut fault.node);
            if kind.is_network_partition() && self.is_cluster() && random.chance(3, 4) {
                fault.with.peers = vec![SERVERS.to_owned()];
            }
            fault.at = millis(random.within(0..=duration * 3 / 4) * random.pick(&[0, 1, 1, 1]));
            fault.when = Some(Trigger {
                skip: random.within(0..=skip_max) as u32,
                delay: Span(random.micros(0..=delay_max)),
                optional: true,
                ..Trigger::new(event)
            });
            self.faults.push(fault);
        }
    }

    /// Holds back some messages of one API for the whole run, and may drop others.
    fn add_interception(&mut self, focus: &Focus, random: &mut SimRandom) {
        let (api, until) = random.pick(focus.messages);
        let until = random.chance(3, 4).then(|| event(until));
        // Producing and fetching send a hundred times as many messages as the other APIs.
        let is_frequent = matches!(api, ApiKey::Produce | ApiKey::Fetch);
        // Only the servers' messages are intercepted, and servers send no clients' requests.
        let is_between_servers = matches!(
            api,
            ApiKey::Fetch | ApiKey::WriteTxnMarkers | ApiKey::AddPartitionsToTxn
        ) || api as i16 >= ApiKey::Vote as i16;
        let message = match is_between_servers && random.chance(1, 3) {
            true => ProtocolEvent::Request(api),
            false => ProtocolEvent::Response(api),
        };
        for kind in [FaultKind::HoldMessage, FaultKind::DropMessage] {
            let with = Parameters {
                message: Some(message),
                until: until.filter(|_| kind == FaultKind::HoldMessage),
                per_10000: Some(random.pick(&[2_000, 4_000]) / if is_frequent { 100 } else { 1 }),
                ..Parameters::default()
            };
            if kind == FaultKind::HoldMessage || random.chance(3, 4) {
                self.faults.push(Fault {
                    at: Span::default(),
                    fault: kind,
                    node: target::SERVERS.to_owned(),
                    lasts: self.workload.duration,
                    with,
                    when: None,
                });
            }
        }
    }

    fn random_points(&self, focus: &'static Focus, random: &mut SimRandom) -> Buggify {
        let mut points = Vec::new();
        for _ in 0..random.within(1..=3) {
            let focus = self.mostly(focus, random);
            points.push(PointName(random.pick(focus.points).name));
        }
        // Some windows open only if several choices coincide.
        if random.chance(1, 4) {
            points.extend(focus.points.iter().map(|it| PointName(it.name)));
        }
        points.sort_by_key(|point| point.0);
        points.dedup();
        Buggify {
            points,
            per_10000: random.pick(&[200, 1_000, 5_000]),
            delay_max: millis(random.pick(&[20, 300, 2_000])),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutations_are_valid_scenario_files_and_add_no_disk_replacement() {
        for seed in 0..20 {
            let mut random = SimRandom::new(seed, "mutations");
            let mut scenario = Scenario::generate_cluster(seed).with_generated_faults(seed);
            let wipes = |it: &Scenario| it.faults.iter().filter(|it| it.fault.is_damage()).count();
            let before = wipes(&scenario);
            for _ in 0..10 {
                scenario = scenario.mutated(&[event("partition:offline")], &mut random);
            }
            let text = toml::to_string(&scenario).unwrap();
            assert_eq!(Scenario::from_toml(&text).unwrap(), scenario, "{text}");
            assert_eq!(wipes(&scenario), before);
        }
    }
}
