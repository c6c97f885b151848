//! Whether a development cluster is healthy, from the state of each node.

use std::time::Duration;

use ottla_core::metadata::MetadataImage;
use ottla_io::Clock;
use ottla_tools::tool::counted;
use serde_json::{Value, json};

use super::cluster::Cluster;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

fn partition_problems(image: &MetadataImage, problems: &mut Vec<String>) {
    let partitions = || image.topics().flat_map(|it| it.partitions.values());
    let offline = partitions().filter(|it| it.leader().is_none());
    let incomplete = partitions().filter(|it| it.isr.len() < it.replicas.len());
    for (count, problem) in [
        (offline.count(), "without a leader"),
        (incomplete.count(), "with an incomplete ISR"),
    ] {
        if count > 0 {
            problems.push(format!("{} {problem}", counted(count, "partition")));
        }
    }
}

impl Cluster {
    /// Empty if no fault is active, all nodes are ready and have the same metadata, and every
    /// partition has a leader and a complete ISR.
    pub(super) fn problems(&self) -> Vec<String> {
        let active = |it: &super::conditions::Active| format!("{} is active", it.fault);
        let mut problems: Vec<_> = self.active.borrow().iter().map(active).collect();
        let mut offsets = Vec::new();
        for node in &self.nodes {
            let name = &node.member.name;
            let Some(running) = node.running() else {
                problems.push(format!("{name} is not running"));
                continue;
            };
            let readiness = running.broker.readiness().err();
            problems.extend(readiness.map(|it| format!("{name} is not ready: {it}")));
            offsets.push(running.broker.metadata.cache.applied_offset());
        }
        if self.controller().is_none() {
            problems.push("no controller is active".to_owned());
        }
        if offsets.iter().min() != offsets.iter().max() {
            problems.push("the nodes have different metadata".to_owned());
        }
        if let Some(running) = self.most_current() {
            partition_problems(&running.broker.metadata.cache.image(), &mut problems);
        }
        problems
    }

    /// Returns the problems that remain after at most `timeout`.
    pub(super) async fn wait_until_healthy(&self, timeout: Duration) -> Vec<String> {
        let deadline = self.io.now().monotonic.after(timeout);
        loop {
            let problems = self.problems();
            if problems.is_empty() || self.io.now().monotonic >= deadline {
                return problems;
            }
            self.io.sleep(POLL_INTERVAL).await;
        }
    }

    /// The addresses and the state of each node.
    pub(super) fn describe(&self) -> Value {
        let nodes = self.nodes.iter().map(|node| {
            json!({
                "name": node.member.name,
                "id": node.member.id,
                "address": node.public.broker,
                "state": node.state_name(),
            })
        });
        json!({
            "bootstrap": self.bootstrap(),
            "seed": self.seed,
            "controller": self.controller(),
            "nodes": Vec::from_iter(nodes),
        })
    }
}
