//! Checks a running cluster: reachability, health, clocks, disks, settings and topics.

use std::collections::BTreeMap;

use ottla_client::{
    Str,
    admin::{Admin, ConfigEntry, ConfigResource, ConfigSource},
};
use ottla_io::{Clock as _, real::RealIo};

use super::{
    dead_letters, disks,
    findings::Findings,
    listeners::is_loopback,
    settings::{self, value},
    store,
};
use crate::{
    connection::Session,
    health::{self, Health, Node, State},
    tool::{Failure, counted},
};

/// NTP keeps clocks within milliseconds, so a second shows that one of them is not synchronized.
const CLOCK_SKEW_MAX_MS: i64 = 1_000;

/// The most topics that one finding names.
const NAMES_MAX: usize = 5;

pub(super) async fn check(
    io: &RealIo,
    session: &Session,
    findings: &mut Findings,
) -> Result<(), Failure> {
    let admin = session.probing_admin()?;
    let health = match health::check(io, &admin).await {
        Ok(health) => health,
        Err(failure) => {
            let first = failure.remedy().unwrap_or("start the cluster");
            let remedy = format!(
                "{first}; -b names another cluster, and --config FILE checks a stopped node"
            );
            findings.error("cluster", failure.message(), remedy);
            return Ok(());
        }
    };
    check_nodes(&health, &session.bootstrap, findings);
    check_problems(&health, findings);
    if let Some(quorum) = &health.quorum {
        settings::check_voters(quorum.voters.len(), findings);
        check_clock(io, &admin, findings).await;
    }
    let brokers: Vec<&Node> = health.nodes.iter().filter(|it| it.is_broker()).collect();
    let has_peers = brokers.len() > 1;
    let live: Vec<i32> = brokers
        .iter()
        .filter(|node| node.unfenced && node.state != State::Down)
        .map(|node| node.id)
        .collect();
    let mut configs = Vec::new();
    for id in &live {
        configs.push(check_settings(&admin, *id, has_peers, findings).await);
        check_disks(&admin, *id, findings).await;
    }
    store::check_brokers(&admin, &live, findings).await;
    if brokers.iter().any(|it| it.rack.is_some()) && brokers.iter().any(|it| it.rack.is_none()) {
        let message = "only some brokers have a rack, so replicas are placed unevenly";
        findings.warning("settings", message, "set broker.rack on every broker");
    }
    findings.ok_unless_reported("settings", "no risky setting was found");
    if let Err(failure) = check_topics(&admin, has_peers, findings).await {
        unchecked(&format!("the topics: {}", failure.message()), findings);
    }
    if let Err(error) = dead_letters::check(&admin, &configs, findings).await {
        unchecked(&format!("the dead-letter topics: {error}"), findings);
    }
    Ok(())
}

fn unchecked(what: &str, findings: &mut Findings) {
    let remedy = "start the nodes that are down, or use a principal with Describe and DescribeConfigs on the cluster and its topics";
    findings.warning("cluster", format!("not checked: {what}"), remedy);
}

fn check_nodes(health: &Health, bootstrap: &str, findings: &mut Findings) {
    let is_local = |address: &str| {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        is_loopback(host.trim().trim_matches(['[', ']']))
    };
    let mut owners = BTreeMap::new();
    for node @ Node { id, .. } in &health.nodes {
        let (address, reason) = (
            node.address.as_deref().unwrap_or("-"),
            node.reason.as_deref(),
        );
        let advertise = format!("give broker {id} advertised.listeners that all clients can reach");
        if node.unfenced && node.state == State::Down {
            let message = format!(
                "broker {id} is registered as live, but: {}",
                reason.unwrap_or("")
            );
            findings.error(
                "listeners",
                message,
                format!("if it is down, start it; otherwise {advertise}, and check the firewall"),
            );
        } else if let Some(message) = node.problem() {
            let remedy =
                "read the node's log and start it, or remove it with `ottla cluster decommission`";
            findings.error("cluster", message, remedy);
        }
        if node.unfenced && is_local(address) && !bootstrap.split(',').any(is_local) {
            findings.warning(
                "listeners",
                format!("broker {id} advertises {address}"),
                &advertise,
            );
        }
        if node.unfenced
            && let Some(other) = owners.insert(address, id)
        {
            let message = format!("brokers {other} and {id} both advertise {address}");
            findings.error("listeners", message, advertise);
        }
    }
    findings.ok_unless_reported(
        "listeners",
        "every live broker responds at its advertised address",
    );
}

fn check_problems(health: &Health, findings: &mut Findings) {
    // Without a quorum leader, the controllers' states are unknown.
    let may_lack_nodes =
        health.quorum.is_none() || health.nodes.iter().any(|it| it.state == State::Down);
    for problem in &health.problems {
        let remedy = match problem.starts_with("node ") {
            true if health
                .nodes
                .iter()
                .any(|it| it.problem().as_ref() == Some(problem)) =>
            {
                continue;
            }
            true => "read the node's log",
            false if may_lack_nodes => {
                "start the nodes that are down; `ottla cluster health` has the details"
            }
            false => "read the logs of the replicas that `ottla cluster health` lists",
        };
        findings.error("cluster", problem, remedy);
    }
    for what in &health.unchecked {
        unchecked(what, findings);
    }
    if health.healthy {
        let nodes = counted(health.nodes.len(), "node");
        findings.ok("cluster", format!("the cluster of {nodes} is healthy"));
    }
}

/// The active controller reports its time as its own last fetch. No API has other nodes' clocks.
async fn check_clock(io: &RealIo, admin: &Admin<RealIo>, findings: &mut Findings) {
    let before = io.now().wall.0;
    let quorum = admin.describe_quorum().await;
    let after = io.now().wall.0;
    let leader = quorum
        .iter()
        .find_map(|it| it.voters.iter().find(|v| Some(v.id) == it.leader));
    let Some(leader) = leader.filter(|leader| leader.last_fetch >= 0) else {
        return;
    };
    let skew = (before - leader.last_fetch).max(leader.last_fetch - after);
    let subject = format!("the clocks of controller {} and this machine", leader.id);
    if skew > CLOCK_SKEW_MAX_MS {
        let message = format!("{subject} differ by {:.1} s", skew as f64 / 1000.0);
        findings.warning("clock", message, "synchronize both machines with NTP");
    } else {
        findings.ok("clock", format!("{subject} agree"));
    }
}

/// Returns the broker's settings, as far as they can be read.
async fn check_settings(
    admin: &Admin<RealIo>,
    id: i32,
    has_peers: bool,
    findings: &mut Findings,
) -> Vec<ConfigEntry> {
    let entries = match admin
        .describe_configs(&ConfigResource::broker(id), None)
        .await
    {
        Ok(entries) => entries,
        Err(error) => {
            unchecked(&format!("the settings of broker {id}: {error}"), findings);
            return Vec::new();
        }
    };
    settings::check(&|key| value(&entries, key), has_peers, findings);
    // Apache Kafka does not sync by default, so only an explicit value is reported.
    let mut set = entries
        .iter()
        .filter(|it| it.source != ConfigSource::Default);
    if set.any(|it| it.name == "log.flush.interval.messages" && it.value.as_deref() != Some("1")) {
        settings::warn_of_unsynced_writes(findings);
    }
    if let Some(dirs) = value(&entries, "cordoned.log.dirs").filter(|it| !it.is_empty()) {
        let message =
            format!("broker {id} gets no new replicas in its cordoned log directories ({dirs})");
        let remedy = "finish draining them, or remove them from cordoned.log.dirs";
        findings.warning("settings", message, remedy);
    }
    check_listener_prefixes(id, &entries, findings);
    entries
}

/// As in Kafka, a broker accepts a key for any listener, because that may be added later.
fn check_listener_prefixes(id: i32, entries: &[ConfigEntry], findings: &mut Findings) {
    let keys = ["listeners", "controller.listener.names"];
    let lists = keys.map(|key| value(entries, key).unwrap_or_default());
    let listeners = lists.iter().flat_map(|list| list.split(','));
    let names = listeners.filter_map(|it| it.trim().split("://").next());
    let prefixes = Vec::from_iter(names.map(|it| format!("listener.name.{}.", it.to_lowercase())));
    for entry in entries {
        if entry.source == ConfigSource::DynamicBroker
            && entry.name.starts_with("listener.name.")
            && !prefixes.iter().any(|it| entry.name.starts_with(it))
        {
            let message = format!("{} of broker {id} names no listener", entry.name);
            let remedy = "delete it, and set it with the listener's name in lower case";
            findings.warning("settings", message, remedy);
        }
    }
}

async fn check_disks(admin: &Admin<RealIo>, id: i32, findings: &mut Findings) {
    let described = admin
        .describe_log_dirs(&[id])
        .await
        .map(|mut it| it.remove(&id));
    let dirs = match described.and_then(Option::transpose) {
        Ok(dirs) => dirs.unwrap_or_default(),
        Err(error) => return unchecked(&format!("the disks of broker {id}: {error}"), findings),
    };
    for dir in dirs {
        let name = format!("{} on broker {id}", dir.path);
        if let Err(error) = dir.state {
            let remedy = "repair or replace the disk, and restart the broker";
            findings.error("disk", format!("{name} is offline: {error}"), remedy);
        } else if let (Ok(free), Ok(total)) =
            (dir.usable_bytes.try_into(), dir.total_bytes.try_into())
        {
            disks::check_space(&name, (free, total), 0, findings);
        }
    }
}

/// Each risk of a topic, with its remedy.
const TOPIC_RISKS: [(&str, &str); 4] = [
    (
        "has partitions with one replica",
        "add replicas with `ottla partition reassign`",
    ),
    (
        "stops accepting acks=all when one broker restarts",
        "set min.insync.replicas below the replication factor",
    ),
    (
        "allows unclean leader elections",
        "set unclean.leader.election.enable=false",
    ),
    (
        "has the throttle of a finished reassignment",
        "remove it with `ottla cluster rebalance --cancel`, or with `ottla config` if another tool set it",
    ),
];

async fn check_topics(
    admin: &Admin<RealIo>,
    has_peers: bool,
    findings: &mut Findings,
) -> Result<(), Failure> {
    let topics = admin.list_topics().await?;
    let names: Vec<Str> = topics.iter().map(|topic| topic.name.clone()).collect();
    let keys = [
        "min.insync.replicas",
        "unclean.leader.election.enable",
        "leader.replication.throttled.replicas",
    ];
    let configs = admin
        .describe_topic_configs(&names, &keys.map(Str::from))
        .await?;
    let is_idle = admin
        .list_reassignments()
        .await
        .is_ok_and(|it| it.is_empty());
    let mut affected = [const { Vec::new() }; TOPIC_RISKS.len()];
    for topic in &topics {
        let entries = configs.get(&topic.name).and_then(|it| it.as_deref().ok());
        let [min_isr, unclean, throttled] = keys.map(|key| value(entries.unwrap_or_default(), key));
        let factor = topic.partitions.iter().map(|it| it.replicas.len()).min();
        let min_isr = min_isr.and_then(|it| it.parse::<usize>().ok());
        let risks = [
            has_peers && factor == Some(1),
            factor > Some(1) && min_isr >= factor,
            unclean.is_some_and(|it| it.eq_ignore_ascii_case("true")),
            is_idle && throttled.is_some_and(|it| it.contains(':')),
        ];
        for (names, _) in affected
            .iter_mut()
            .zip(risks)
            .filter(|(_, applies)| *applies)
        {
            names.push(topic.name.as_str());
        }
    }
    for ((risk, remedy), names) in TOPIC_RISKS.into_iter().zip(affected) {
        let (shown, omitted) = names.split_at(names.len().min(NAMES_MAX));
        let subject = match (shown, omitted.len()) {
            ([], _) => continue,
            ([name], _) => format!("topic {name}"),
            (_, 0) => format!("each of the topics {}", shown.join(", ")),
            (_, more) => format!("each of the topics {} and {more} more", shown.join(", ")),
        };
        findings.warning("topics", format!("{subject} {risk}"), remedy);
    }
    findings.ok_unless_reported("topics", "no topic has a risky setting");
    Ok(())
}
