//! Measures failover of the active controller. Metadata cannot change until it completes.

use std::{
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use crate::{
    broker::{Broker, program},
    chaos::poll_until,
    process::{Failure, output},
};

/// Timeout for a controller failover. It exceeds Apache Kafka's failover time, even with many
/// partitions.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(120);

/// Builds an `ottla topic` command. It works against Kafka too, and avoids a second of JVM
/// start-up.
pub(super) fn topic(addresses: &str, args: &[&str]) -> Command {
    let mut command = program();
    command.arg("topic").args(args);
    command.args(["--bootstrap-server", addresses]);
    command
}

/// Returns the index of the active controller in `brokers`.
pub(super) fn active_index(brokers: &[Broker]) -> Result<usize, Failure> {
    let mut command = program();
    command.args(["cluster", "describe", "--json"]);
    command.args(["--bootstrap-server", &brokers[0].address]);
    let json = output(&mut command)?;
    let active_index = parse_leader(&json).filter(|at| *at < brokers.len());
    active_index.ok_or_else(|| Failure::Found(format!("no active controller: {json}")))
}

/// Parses the leader's index from `ottla cluster describe --json`. Index 0 is `node.id` 1.
fn parse_leader(json: &str) -> Option<usize> {
    let json: serde_json::Value = serde_json::from_str(json).ok()?;
    let id = usize::try_from(json["quorum"]["leader"].as_u64()?);
    id.ok()?.checked_sub(1)
}

/// Kills the broker at index `at` with SIGKILL. Returns the milliseconds until the remaining
/// brokers have created a topic.
pub(super) fn kill(brokers: &mut [Broker], at: usize) -> Result<f64, Failure> {
    let others = (0..brokers.len()).filter(|other| *other != at);
    let others: Vec<&str> = others.map(|other| &*brokers[other].address).collect();
    // The response to an earlier attempt may have been lost.
    let args = ["create", "after", "-p", "1", "-r", "1", "--if-not-exists"];
    let mut create = topic(&others.join(","), &args);
    create.stdout(Stdio::null()).stderr(Stdio::null());
    let start_time = Instant::now();
    brokers[at].kill();
    let created = poll_until(FAILOVER_TIMEOUT, || {
        create.status().ok()?.success().then_some(())
    });
    let elapsed_ms = start_time.elapsed().as_secs_f64() * 1e3;
    created
        .ok_or_else(|| Failure::Found("timed out creating a topic after the failover".into()))?;
    Ok(elapsed_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn active_controller_index_is_parsed_from_its_node_id() {
        let json = |leader| format!("{{\"id\":\"x\",\"quorum\":{{\"leader\":{leader}}}}}");
        assert_eq!(parse_leader(&json("3")), Some(2));
        assert_eq!(parse_leader(&json("null")), None);
        assert_eq!(parse_leader(""), None);
    }
}
