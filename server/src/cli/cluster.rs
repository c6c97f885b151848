//! `ottla cluster`: describes the nodes and the metadata quorum, and unregisters brokers.

use std::{cmp::Reverse, process::ExitCode};

use clap::{Args, Subcommand};
use ottla_client::{
    Broker, ErrorCode,
    admin::{Admin, AdminError, ClusterDescription, QuorumDescription, QuorumReplica},
};
use ottla_io::real::RealIo;
use serde_json::{Value, json};

use super::{
    connection::Cluster,
    tool::{self, Failure},
};

/// Describes a cluster and unregisters brokers.
#[derive(Debug, Args)]
pub(crate) struct ClusterArgs {
    #[command(flatten)]
    cluster: Cluster,
    #[command(subcommand)]
    command: ClusterCommand,
}

#[derive(Debug, Subcommand)]
enum ClusterCommand {
    /// Shows the cluster id, the nodes and the leader of the metadata quorum.
    Describe {
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Unregisters a broker that has been permanently removed. Its replicas stay assigned to it
    /// until they are reassigned.
    Unregister {
        /// The broker's node.id.
        broker: i32,
    },
}

pub(crate) fn run(args: ClusterArgs) -> ExitCode {
    tool::run(|io| async move {
        let admin = args.cluster.admin(&io).await?;
        match args.command {
            ClusterCommand::Describe { json } => describe(&admin, json).await,
            ClusterCommand::Unregister { broker } => {
                let unregistered = admin.unregister_broker(broker).await;
                unregistered.map_err(|error| tool::named(&format!("broker {broker}"), error))?;
                tool::print(&format!("broker {broker} is unregistered\n"))
            }
        }
    })
}

async fn describe(admin: &Admin<RealIo>, json: bool) -> Result<(), Failure> {
    let cluster = admin.describe_cluster().await?;
    let (quorum, has_leader) = match admin.describe_quorum().await {
        // Without a quorum leader, the broker's list of nodes is still worth printing.
        Err(AdminError::Broker(error)) if error.code == ErrorCode::NotLeaderOrFollower => {
            (UNKNOWN_QUORUM, false)
        }
        result => (result?, true),
    };
    if json {
        tool::print_json(&to_json(&cluster, &quorum))?;
    } else {
        let leader = quorum.leader.map_or("none".to_owned(), |id| {
            format!("node {id}, epoch {}", quorum.leader_epoch)
        });
        tool::print(&format!(
            "{}  quorum leader: {leader}\n",
            cluster.cluster_id
        ))?;
        let headings = ["NODE", "ROLE", "ADDRESS", "RACK", "METADATA LAG"];
        tool::print_table(&headings, &rows(&cluster, &quorum))?;
    }
    match has_leader {
        true => Ok(()),
        false => Err(Failure::new("the metadata quorum has no leader")
            .hint("check that a majority of the controllers are running and can reach each other")),
    }
}

/// Placeholder for a quorum that has no leader to describe it.
const UNKNOWN_QUORUM: QuorumDescription = QuorumDescription {
    leader: None,
    leader_epoch: -1,
    high_watermark: -1,
    voters: Vec::new(),
    observers: Vec::new(),
};

fn to_json(cluster: &ClusterDescription, quorum: &QuorumDescription) -> Value {
    let brokers = cluster.brokers.iter().map(|broker| {
        json!({"id": broker.id, "host": broker.host.as_str(), "port": broker.port,
               "rack": broker.rack.as_ref().map(|rack| rack.as_str())})
    });
    let brokers: Vec<Value> = brokers.collect();
    let voters = quorum.voters.iter().map(|replica| (replica, true));
    let observers = quorum.observers.iter().map(|replica| (replica, false));
    let replicas = voters.chain(observers).map(|(replica, is_voter)| {
        let directory = Some(replica.directory_id).filter(|id| !id.is_zero());
        json!({"id": replica.id, "directoryId": directory.map(|id| id.to_string()),
               "votes": is_voter, "lag": lag(quorum, replica)})
    });
    let replicas: Vec<Value> = replicas.collect();
    json!({"id": cluster.cluster_id.as_str(), "brokers": brokers,
           "quorum": {"leader": quorum.leader, "epoch": quorum.leader_epoch,
                      "highWatermark": quorum.high_watermark, "replicas": replicas}})
}

/// A replica's lag behind the leader, in offsets. `None` if either log end offset is unknown.
fn lag(quorum: &QuorumDescription, replica: &QuorumReplica) -> Option<i64> {
    let mut voters = quorum.voters.iter();
    let leader = voters.find(|voter| Some(voter.id) == quorum.leader)?;
    (replica.log_end >= 0).then(|| leader.log_end - replica.log_end)
}

/// One row for each node. A node whose disk was replaced gets a second row while its old directory
/// is still a voter, because that voter counts towards the majority until it is removed.
fn rows(cluster: &ClusterDescription, quorum: &QuorumDescription) -> Vec<Vec<String>> {
    let observers = quorum.observers.iter().map(|replica| (replica, false));
    let voters = quorum.voters.iter().map(|replica| (replica, true));
    let mut replicas: Vec<(&QuorumReplica, bool)> = observers.chain(voters).collect();
    // Among replicas with the same id, the live one has the most recent fetch.
    replicas.sort_by_key(|(replica, _)| Reverse(replica.last_fetch));
    let mut ids: Vec<i32> = cluster.brokers.iter().map(|broker| broker.id).collect();
    ids.extend(replicas.iter().map(|(replica, _)| replica.id));
    ids.sort_unstable();
    ids.dedup();
    let mut rows = Vec::with_capacity(ids.len());
    for id in ids {
        let broker = cluster.brokers.iter().find(|broker| broker.id == id);
        let mut with_id = replicas.iter().filter(|(replica, _)| replica.id == id);
        let live = with_id.next();
        let role = match (broker, live) {
            (Some(_), Some((_, true))) => "broker, controller",
            (None, Some((_, true))) => "controller",
            _ => "broker",
        };
        let offset_lag = live.and_then(|(replica, _)| lag(quorum, replica));
        rows.push(row(id, role, broker, offset_lag));
        for (former, _) in with_id.filter(|(_, is_voter)| *is_voter) {
            let offset_lag = lag(quorum, former);
            rows.push(row(id, "controller, on a replaced disk", None, offset_lag));
        }
    }
    rows
}

fn row(id: i32, role: &str, broker: Option<&Broker>, offset_lag: Option<i64>) -> Vec<String> {
    let none = || "-".to_owned();
    let address = broker.map(|broker| format!("{}:{}", broker.host, broker.port));
    let rack = broker.and_then(|broker| broker.rack.as_ref().map(ToString::to_string));
    vec![
        id.to_string(),
        role.to_owned(),
        address.unwrap_or_else(none),
        rack.unwrap_or_else(none),
        offset_lag.map_or_else(none, |offset_lag| offset_lag.to_string()),
    ]
}

#[cfg(test)]
mod tests {
    use ottla_client::Uuid;

    use super::*;

    fn replica(id: i32, directory: u64, log_end: i64, last_fetch: i64) -> QuorumReplica {
        QuorumReplica {
            id,
            directory_id: Uuid::from_parts(1, directory),
            log_end,
            last_fetch,
            last_caught_up: last_fetch,
        }
    }

    #[test]
    fn replaced_disk_has_its_own_row_while_it_is_a_voter() {
        let broker = |id| Broker {
            id,
            host: "host".into(),
            port: 9092,
            rack: None,
        };
        let cluster = ClusterDescription {
            cluster_id: "c".into(),
            controller: Some(1),
            brokers: vec![broker(1), broker(2)],
        };
        let described = |voters, observers| {
            let quorum = QuorumDescription {
                leader: Some(1),
                leader_epoch: 5,
                high_watermark: 100,
                voters,
                observers,
            };
            let rows = rows(&cluster, &quorum);
            let rows = rows.iter().map(|row| (row[1].clone(), row[4].clone()));
            rows.collect::<Vec<_>>()
        };
        let shown = |role: &str, lag: &str| (role.to_owned(), lag.to_owned());
        let leader = || replica(1, 1, 100, 9_000);
        let leader_row = || shown("broker, controller", "0");
        for (end, lag) in [(40, "60"), (-1, "-")] {
            let former = replica(2, 2, end, -1);
            assert_eq!(
                described(vec![leader(), former], vec![replica(2, 3, 98, 8_000)]),
                [
                    leader_row(),
                    shown("broker", "2"),
                    shown("controller, on a replaced disk", lag)
                ]
            );
        }
        // The old directory is removed from the voter set, and the new one is added.
        let added = vec![leader(), replica(2, 3, 99, 8_000)];
        assert_eq!(
            described(added, vec![replica(2, 2, 40, 7_000)]),
            [leader_row(), shown("broker, controller", "1")]
        );
    }
}
