//! `ottla cluster health`: prints the result of a health check, or waits for a healthy cluster.

use std::time::Duration;

use clap::Args;
use ottla_client::{
    RequestError,
    admin::{Admin, AdminError},
};
use ottla_io::{Clock as _, real::RealIo};
use serde_json::json;

use super::{
    connection::Session,
    health::{self, Health, PartitionState},
    tool::{self, Failure, cell, counted, ids},
    units,
};

/// The pause between checks starts here, and grows to a tenth of the time waited.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// How often a waiting command reports a changed state.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// The most partitions in the table. The JSON output has all of them.
const PARTITION_ROWS_MAX: usize = 20;

#[derive(Debug, Args)]
pub(super) struct HealthArgs {
    /// Wait until the cluster is healthy, for at most this long [default: 10m].
    #[arg(long, short, value_name = "TIMEOUT", num_args = 0..=1, default_missing_value = "10m", value_parser = units::parse_duration)]
    wait: Option<Duration>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(io: &RealIo, session: &Session, args: &HealthArgs) -> Result<(), Failure> {
    let admin = session.probing_admin()?;
    let health = match args.wait {
        Some(timeout) => wait(io, &admin, timeout).await?,
        None => health::check(io, &admin).await?,
    };
    match args.json {
        true => tool::print_json(&json!(health))?,
        false => print(&health)?,
    }
    for unchecked in &health.unchecked {
        tool::warn(&format!("not checked: {unchecked}"));
    }
    let waited = args.wait.map(|timeout| format!(" after {timeout:?}"));
    let summary = format!("the cluster is not healthy{}", waited.unwrap_or_default());
    let lines = std::iter::once(summary).chain(health.problems).collect();
    Failure::of_all(lines)
        .filter(|_| !health.healthy)
        .map_or(Ok(()), Err)
}

/// Checks until the cluster is healthy or the time is up, and returns the last result.
///
/// A controller counts as up for some seconds after its last fetch. A rolling restart must not rely
/// on a fetch from before the restart, so every voter has to fetch again after the first healthy
/// result.
async fn wait(io: &RealIo, admin: &Admin<RealIo>, timeout: Duration) -> Result<Health, Failure> {
    // Waiting does not correct credentials.
    if let Some(Err(AdminError::Request(RequestError::Connect(error)))) =
        io.timeout(PAUSE_MAX, admin.describe_cluster()).await
        && error.is_authentication_failure()
    {
        return Err(error.into());
    }
    let start = io.now().monotonic;
    let (mut healthy_since, mut reported) = (None, (start, String::new()));
    loop {
        let result = health::check(io, admin).await;
        let now = io.now().monotonic;
        let waited = now.since(start);
        let problems = match &result {
            Ok(health) => health.problems.join("; "),
            Err(failure) => failure.message().to_owned(),
        };
        match result
            .as_ref()
            .ok()
            .filter(|it| it.healthy)
            .map(|it| &it.quorum)
        {
            Some(Some(quorum)) => {
                if quorum.oldest_fetch > *healthy_since.get_or_insert(quorum.time)
                    || quorum.time < 0
                {
                    return result;
                }
            }
            Some(None) => return result,
            None => healthy_since = None,
        }
        if waited >= timeout {
            return result;
        }
        let is_due = now.since(reported.0) >= REPORT_INTERVAL && problems != reported.1;
        if is_due && !problems.is_empty() {
            tool::report(&Failure::new(format!("waiting: {problems}")));
            reported = (now, problems);
        }
        let pause = (waited / 10).clamp(PAUSE_MIN, PAUSE_MAX);
        io.sleep(pause.min(timeout - waited)).await;
    }
}

fn print(health: &Health) -> Result<(), Failure> {
    let verdict = if health.healthy {
        "healthy"
    } else {
        "not healthy"
    };
    let leader = match &health.quorum {
        Some(quorum) => format!("node {}, epoch {}", quorum.leader, quorum.epoch),
        None => "unknown".to_owned(),
    };
    tool::print(&format!(
        "{}  {verdict}  quorum leader: {leader}",
        health.cluster_id
    ))?;
    let rows = health.nodes.iter().map(|node| {
        let roles: Vec<&str> = node.roles.iter().map(|role| role.name()).collect();
        vec![
            node.id.to_string(),
            node.state.name().to_owned(),
            roles.join(","),
            cell(node.address.as_ref()),
            cell(node.rack.as_ref()),
            node.replicas.to_string(),
            node.leaders.to_string(),
            cell(node.metadata_lag),
        ]
    });
    let headings = [
        "NODE",
        "STATE",
        "ROLES",
        "ADDRESS",
        "RACK",
        "REPLICAS",
        "LEADERS",
        "METADATA LAG",
    ];
    tool::print_table(&headings, &rows.collect::<Vec<_>>())?;
    tool::print(&format!(
        "{} in {}: {} offline, {} below min.insync.replicas, {} under-replicated",
        counted(health.partitions, "partition"),
        counted(health.topics, "topic"),
        health.offline.len(),
        health.under_min_isr.len(),
        health.under_replicated.len()
    ))?;
    print_partitions(health)
}

/// Lists each affected partition once, with its worst problem.
fn print_partitions(health: &Health) -> Result<(), Failure> {
    let mut seen = std::collections::BTreeSet::new();
    let mut rows = Vec::new();
    for (partitions, problem) in [
        (&health.offline, "offline"),
        (&health.under_min_isr, "below min ISR"),
        (&health.under_replicated, "under-replicated"),
    ] {
        let is_new = |it: &&PartitionState| seen.insert((it.topic.clone(), it.partition));
        rows.extend(partitions.iter().filter(is_new).map(|it| {
            let (name, leader) = (format!("{}-{}", it.topic, it.partition), cell(it.leader));
            vec![
                name,
                problem.to_owned(),
                leader,
                ids(&it.replicas),
                ids(&it.isr),
            ]
        }));
    }
    if rows.is_empty() {
        return Ok(());
    }
    let (shown, omitted) = rows.split_at(rows.len().min(PARTITION_ROWS_MAX));
    tool::print_table(
        &["PARTITION", "PROBLEM", "LEADER", "REPLICAS", "ISR"],
        shown,
    )?;
    match omitted.len() {
        0 => Ok(()),
        count => tool::print(&format!("and {count} more; --json lists all")),
    }
}
