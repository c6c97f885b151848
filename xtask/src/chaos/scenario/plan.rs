//! Decides what real processes can do of a scenario. Every key and fault is honoured, named in a
//! warning, or rejected.

use std::{collections::BTreeSet, fmt, time::Duration};

use ottla_faults::{
    DelayDistribution, FaultKind as K,
    defaults::{BYTES_PER_SECOND, LATENCY},
    target,
};

use super::{
    machine::Capability,
    network::{Connects, Latency, LinkState},
    simulator::{Config, Scenario, ScheduledFault},
};

/// The keys that real runs honour. All keys of `[chaos]` and `[[topics]]` are among them.
const HONOURED: [&str; 30] = [
    "seed",
    "cluster.brokers",
    "cluster.config",
    "cluster.controllers",
    "cluster.dynamic_quorum",
    "cluster.racks",
    "cluster.release",
    "cluster.voters",
    "topics.config",
    "topics.name",
    "topics.partitions",
    "topics.replicas",
    "workload.assignor",
    "workload.consumer_pause_max",
    "workload.consumers",
    "workload.duration",
    "workload.list_offsets_clients",
    "workload.members",
    "workload.non_idempotent_producers",
    "workload.pause_max",
    "workload.payload_bytes_max",
    "workload.producers",
    "workload.timestamp_lag_max",
    "chaos.every",
    "chaos.kinds",
    "faults.at",
    "faults.duration",
    "faults.fault",
    "faults.node",
    "faults.with",
];

/// Expectations that real runs meet without further work: they have no idle checks, and a wipe is
/// the only damage that they can do.
const HONOURED_EXPECTATIONS: [&str; 4] = [
    "expect.damaged",
    "expect.idle_checks",
    "expect.log_probes",
    "expect.within",
];

/// The keys that are harmless to ignore, each with what real runs do instead.
const SIMULATOR_ONLY: [(&str, &str); 5] = [
    ("cluster.disable_syncfs", "real brokers may call syncfs"),
    (
        "expect.acknowledged_min",
        "real runs need one acknowledged record, unless it is 0",
    ),
    ("expect.outage_max", "real runs only report their outage"),
    ("expect.metadata_lag_max", "real runs do not measure it"),
    (
        "expect.rack_local_percent_min",
        "real runs do not measure it",
    ),
];

/// Broker settings that would move a node out of its host or its cluster.
const RESERVED_SETTINGS: [&str; 11] = [
    "advertised.listeners",
    "broker.id",
    "controller.listener.names",
    "controller.quorum.bootstrap.servers",
    "controller.quorum.voters",
    "listeners",
    "log.dir",
    "log.dirs",
    "metadata.log.dir",
    "node.id",
    "process.roles",
];

/// A fault that real processes can have. Nodes are indices into [`Scenario::node_names`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Fault {
    /// The fault's name in scenario files.
    pub(super) name: String,
    pub(super) at: Duration,
    pub(super) duration: Duration,
    pub(super) target: Target,
    pub(super) effect: Effect,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.effect {
            Effect::Reset | Effect::HalfOpen => f.write_str(&self.name),
            _ => write!(f, "{} for {:?}", self.name, self.duration),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Node(usize),
    /// The active controller when the fault starts.
    Controller,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// The process ends, and restarts after the fault's duration.
    Restart(Ending),
    Pause,
    Reset,
    HalfOpen,
    /// Degrades the links to and from `peers`, or all other nodes if there are none.
    Links {
        inbound: bool,
        outbound: bool,
        peers: Vec<usize>,
        state: LinkState,
    },
}

/// How a process ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Kill,
    PowerLoss,
    Wipe {
        unregisters: bool,
    },
    /// A clean shutdown. The settings apply from the restart.
    Stop(Config),
}

/// A scenario that real processes can run.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) scenario: Scenario,
    /// In order of start time.
    pub(super) faults: Vec<Fault>,
    pub(super) warnings: Vec<String>,
}

impl Plan {
    /// Returns the names of all unsupported parts if there are any. The result depends on the file
    /// and on what the machine `has`, but not on the seed.
    pub(super) fn new(
        scenario: Scenario,
        mut has: impl FnMut(Capability) -> bool,
    ) -> Result<Self, Vec<String>> {
        let mut unsupported = unsupported_keys(&scenario);
        for kind in &scenario.fault_kinds {
            let Some(needs) = needs(*kind) else {
                unsupported.push(format!("fault {kind}"));
                continue;
            };
            let missing = needs.iter().find(|capability| !has(**capability));
            unsupported.extend(missing.map(|it| format!("fault {kind} (it needs {it})")));
        }
        if !unsupported.is_empty() {
            return Err(unsupported);
        }
        let faults = scenario.schedule.iter();
        Ok(Self {
            faults: faults.flat_map(|it| translate(&scenario, it)).collect(),
            warnings: warnings(&scenario),
            scenario,
        })
    }

    /// The keys of the scenario's settings that only Ottla knows.
    pub(super) fn ottla_settings(&self) -> BTreeSet<&str> {
        let keys = broker_settings(&self.scenario);
        keys.filter(|key| key.starts_with("ottla.")).collect()
    }
}

/// What the machine needs for a kind of fault, or `None` if real processes cannot have it.
fn needs(kind: K) -> Option<&'static [Capability]> {
    use Capability as C;
    Some(match kind {
        K::Kill | K::Stop | K::Pause | K::Wipe | K::Reconfigure => &[],
        K::PowerLoss | K::Cut | K::CutTo | K::CutFrom => &[C::Hosts],
        K::Reset | K::HalfOpen => &[C::Hosts, C::SocketDestroy],
        K::RefuseConnects | K::DropConnects => &[C::Hosts, C::Firewall],
        K::Bandwidth => &[C::Hosts, C::Shaping],
        K::SlowNetwork => &[C::Hosts, C::Shaping, C::Delay],
        _ => return None,
    })
}

fn broker_settings(scenario: &Scenario) -> impl Iterator<Item = &str> {
    let configs = scenario.schedule.iter().map(|fault| &fault.with.config);
    let configs = configs.chain([&scenario.cluster.config]);
    configs.flat_map(Config::keys).map(String::as_str)
}

fn unsupported_keys(scenario: &Scenario) -> Vec<String> {
    let is_known = |key: &&str| {
        HONOURED.contains(key)
            || HONOURED_EXPECTATIONS.contains(key)
            || SIMULATOR_ONLY.iter().any(|(known, _)| known == key)
    };
    let keys = scenario.keys.iter().map(String::as_str);
    let keys = keys.filter(|key| !is_known(key)).map(|key| match key {
        "faults.when" => "triggers (faults.when)".to_owned(),
        _ if key.starts_with("buggify.") => "buggify".to_owned(),
        _ => key.to_owned(),
    });
    let reserved = broker_settings(scenario).filter(|key| RESERVED_SETTINGS.contains(key));
    let reserved = reserved.map(|key| format!("setting {key}"));
    let names: BTreeSet<String> = keys.chain(reserved).collect();
    names.into_iter().collect()
}

fn warnings(scenario: &Scenario) -> Vec<String> {
    let ignored = SIMULATOR_ONLY.iter();
    let ignored = ignored.filter(|(key, _)| scenario.keys.iter().any(|it| it == key));
    let mut warnings: BTreeSet<String> = ignored
        .map(|(key, instead)| format!("{key} applies to the simulator only; {instead}"))
        .collect();
    if scenario.workload.assignor == "both" {
        let reason = "librdkafka cannot combine eager and cooperative assignors";
        warnings.insert(format!(
            "workload.assignor: real members use range; {reason}"
        ));
    }
    for fault in &scenario.schedule {
        if needs(fault.fault).is_none() {
            let name = &fault.fault;
            warnings.insert(format!(
                "real runs omit the {name} faults that [chaos] adds"
            ));
        }
        if fault.with.spread == Some(DelayDistribution::Exponential) {
            warnings.insert("slow-network: real delays are uniform, not exponential".to_owned());
        }
    }
    warnings.into_iter().collect()
}

/// One fault for each node that `fault` names.
fn translate(scenario: &Scenario, fault: &ScheduledFault) -> Vec<Fault> {
    let targets = match &*fault.node {
        target::CONTROLLER => vec![Target::Controller],
        name => nodes(scenario, name).map(Target::Node).collect(),
    };
    let for_target = |target| {
        let is_server = !matches!(target, Target::Node(node) if node >= scenario.servers.len());
        Some(Fault {
            name: fault.fault.to_string(),
            at: fault.at.0,
            duration: fault.lasts.0,
            target,
            effect: effect(scenario, fault, is_server)?,
        })
    };
    targets.into_iter().filter_map(for_target).collect()
}

/// The indices of the nodes that `name` stands for.
fn nodes<'a>(scenario: &'a Scenario, name: &'a str) -> impl Iterator<Item = usize> + 'a {
    let names = scenario.node_names().into_iter().enumerate();
    names.filter_map(move |(node, own)| {
        (own == name || (name == target::SERVERS && node < scenario.servers.len())).then_some(node)
    })
}

fn effect(scenario: &Scenario, fault: &ScheduledFault, is_server: bool) -> Option<Effect> {
    let with = &fault.with;
    let peers = with.peers.iter().flat_map(|name| nodes(scenario, name));
    let peers = peers.collect();
    let mut state = LinkState::default();
    let (mut inbound, mut outbound) = (true, true);
    match fault.fault {
        K::Kill => return Some(Effect::Restart(Ending::Kill)),
        K::PowerLoss => return Some(Effect::Restart(Ending::PowerLoss)),
        K::Stop | K::Reconfigure => {
            return Some(Effect::Restart(Ending::Stop(with.config.clone())));
        }
        K::Wipe => {
            let unregisters = with.unregisters;
            return Some(Effect::Restart(Ending::Wipe { unregisters }));
        }
        K::Pause => return Some(Effect::Pause),
        K::Reset => return Some(Effect::Reset),
        K::HalfOpen => return Some(Effect::HalfOpen),
        K::Cut => state.is_cut = true,
        K::CutTo => (state.is_cut, outbound) = (true, false),
        K::CutFrom => (state.is_cut, inbound) = (true, false),
        kind @ (K::RefuseConnects | K::DropConnects) => {
            state.connects = match kind {
                K::RefuseConnects => Connects::Refused,
                _ => Connects::Dropped,
            };
            // A client accepts no connections, so the fault affects those that it opens.
            (inbound, outbound) = (is_server, !is_server);
        }
        K::Bandwidth => state.bytes_per_second = with.bytes_per_second.or(Some(BYTES_PER_SECOND)),
        K::SlowNetwork => {
            let mean = with.latency.unwrap_or(LATENCY).0;
            let varies = with.spread.unwrap_or_default() != DelayDistribution::Constant;
            let jitter = if varies { mean } else { Duration::ZERO };
            state.latency = Latency { mean, jitter };
        }
        _ => return None,
    }
    Some(Effect::Links {
        inbound,
        outbound,
        peers,
        state,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn fault(name: &str, node: &str) -> Value {
        json!({"at": "1000ms", "fault": name, "node": node, "duration": "200us"})
    }

    fn with_keys(mut scenario: Scenario, keys: &[&str]) -> Scenario {
        scenario.keys.extend(keys.iter().map(|&key| key.to_owned()));
        scenario
    }

    #[test]
    fn every_unsupported_part_is_rejected_by_name() {
        let faults = json!([fault("kill", "broker1"), fault("disk-full", "broker1")]);
        let keys = ["buggify.points", "buggify.per_10000", "faults.when"];
        let mut scenario = with_keys(Scenario::example(1, faults), &keys);
        scenario.keys.push("workload.added_later".to_owned());
        scenario
            .cluster
            .config
            .insert("log.dirs".into(), "/data".into());
        let expected = [
            "buggify",
            "setting log.dirs",
            "triggers (faults.when)",
            "workload.added_later",
            "fault disk-full",
        ];
        assert_eq!(Plan::new(scenario, |_| true).unwrap_err(), expected);
    }

    #[test]
    fn without_privileges_only_process_faults_are_accepted() {
        let plan = |name| {
            let scenario = Scenario::example(1, json!([fault(name, "broker1")]));
            Plan::new(scenario, |_| false)
        };
        for name in ["kill", "stop", "pause", "wipe", "reconfigure"] {
            assert_eq!(plan(name).unwrap().faults.len(), 1, "{name}");
        }
        for name in ["power-loss", "partition", "reset", "bandwidth"] {
            let rejected = plan(name).unwrap_err().concat();
            assert!(rejected.starts_with(&format!("fault {name} (it needs root")));
        }
    }

    #[test]
    fn kind_of_chaos_is_rejected_even_if_the_seed_does_not_generate_it() {
        let mut scenario = Scenario::example(1, json!([]));
        scenario.fault_kinds.push(K::SlowNetwork);
        let rejected = Plan::new(scenario, |it| it != Capability::Delay).unwrap_err();
        assert!(rejected.concat().contains("netem"), "{rejected:?}");
    }

    #[test]
    fn ignored_parts_are_named_in_warnings() {
        let faults = json!([fault("slow-disk", "broker1"), fault("kill", "broker1")]);
        let mut scenario = with_keys(Scenario::example(1, faults), &["expect.outage_max"]);
        scenario.fault_kinds.retain(|kind| *kind == K::Kill);
        let plan = Plan::new(scenario, |_| true).unwrap();
        assert_eq!(plan.faults.len(), 1);
        assert!(plan.warnings[0].starts_with("expect.outage_max"));
        assert!(plan.warnings[1].contains("slow-disk"));
    }

    #[test]
    fn targets_and_directions_are_those_of_the_simulator() {
        let mut partial = fault("partition-inbound", "@controller");
        partial["with"] = json!({"peers": ["@servers"]});
        let connects = |node| fault("drop-connects", node);
        let faults = json!([partial, connects("consumer1"), connects("@servers")]);
        let plan = Plan::new(Scenario::example(2, faults), |_| true).unwrap();
        let links = plan.faults.into_iter().map(|fault| match fault.effect {
            Effect::Links {
                inbound,
                outbound,
                peers,
                ..
            } => (fault.target, inbound, outbound, peers),
            other => panic!("{other:?}"),
        });
        let expected = [
            (Target::Controller, true, false, vec![0, 1]),
            (Target::Node(3), false, true, vec![]),
            (Target::Node(0), true, false, vec![]),
            (Target::Node(1), true, false, vec![]),
        ];
        assert_eq!(links.collect::<Vec<_>>(), expected);
    }
}
