//! `ottla partition`: leader elections and partition reassignments.

use std::{collections::BTreeMap, process::ExitCode};

use clap::{Args, Subcommand};
use ottla_client::{
    TopicPartition,
    admin::{Admin, ElectionType, PerPartition},
};
use ottla_io::real::RealIo;
use serde_json::json;

use super::{
    connection::Cluster,
    recordings::why::{self, WhyArgs},
    tool::{self, Failure, ids},
};

/// Reassigns partitions and elects leaders.
#[derive(Debug, Args)]
pub struct PartitionArgs {
    #[command(flatten)]
    cluster: Cluster,
    #[command(subcommand)]
    command: PartitionCommand,
}

#[derive(Debug, Subcommand)]
enum PartitionCommand {
    #[command(flatten)]
    Online(OnlineCommand),
    /// Explains a partition's last leader and ISR changes, from flight recordings.
    Why {
        /// The partition, as TOPIC:PARTITION.
        partition: String,
        #[command(flatten)]
        args: WhyArgs,
    },
}

/// The commands that contact the cluster.
#[derive(Debug, Subcommand)]
enum OnlineCommand {
    /// Elects the preferred replica as leader, for the given partitions or for all.
    Elect {
        /// Partitions, as TOPIC:PARTITION.
        #[arg(group = "which")]
        partitions: Vec<String>,
        /// With --unclean: every partition that has no leader.
        #[arg(long, group = "which", requires = "unclean")]
        all: bool,
        /// Run an unclean election: if no replica with all committed records is available, elect
        /// the most complete one. The records that it lacks are lost.
        #[arg(long, requires = "which")]
        unclean: bool,
    },
    /// Reassigns partitions to other brokers. The partitions stay available.
    Reassign {
        /// The target replicas, preferred leader first, as TOPIC:PARTITION=ID,ID,...
        #[arg(required_unless_present = "cancel")]
        moves: Vec<String>,
        /// Cancel the reassignment of TOPIC:PARTITION; may be repeated.
        #[arg(long, value_name = "TOPIC:PARTITION")]
        cancel: Vec<String>,
    },
    /// Lists the reassignments in progress.
    Moves {
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
}

pub(crate) fn run(args: PartitionArgs) -> ExitCode {
    let command = match args.command {
        PartitionCommand::Online(command) => command,
        PartitionCommand::Why {
            partition: name,
            args,
        } => {
            return tool::exit(partition(&name).and_then(|name| why::partition(&name, &args)));
        }
    };
    tool::run(|io| async move {
        let admin = args.cluster.admin(&io).await?;
        match command {
            OnlineCommand::Elect {
                partitions,
                unclean,
                ..
            } => elect(&admin, &partitions, unclean).await,
            OnlineCommand::Reassign { moves, cancel } => reassign(&admin, &moves, &cancel).await,
            OnlineCommand::Moves { json } => list_reassignments(&admin, json).await,
        }
    })
}

async fn elect(admin: &Admin<RealIo>, named: &[String], unclean: bool) -> Result<(), Failure> {
    let partitions = named.iter().map(|text| partition(text));
    let partitions = partitions.collect::<Result<Vec<_>, _>>()?;
    let election = match unclean {
        true => ElectionType::Unclean,
        false => ElectionType::Preferred,
    };
    let requested = (!partitions.is_empty()).then_some(&partitions[..]);
    let results = admin.elect_leaders(election, requested).await?;
    if results.is_empty() {
        return tool::print(match unclean {
            true => "all partitions have leaders\n",
            false => "all partitions have their preferred leaders\n",
        });
    }
    report(results, "has a new leader")
}

async fn reassign(
    admin: &Admin<RealIo>,
    moves: &[String],
    cancel: &[String],
) -> Result<(), Failure> {
    let mut requested = BTreeMap::new();
    for text in moves {
        let invalid = || {
            Failure::new(format!("invalid reassignment `{text}`"))
                .hint("use TOPIC:PARTITION=ID,ID,..., for example orders:0=1,2,3")
        };
        let (name, ids) = text.rsplit_once('=').ok_or_else(invalid)?;
        let ids = ids.split(',').map(|id| id.trim().parse::<i32>());
        let ids = ids.collect::<Result<Vec<_>, _>>().map_err(|_| invalid())?;
        requested.insert(partition(name)?, Some(ids));
    }
    for name in cancel {
        requested.insert(partition(name)?, None);
    }
    let results = admin.reassign_partitions(&requested).await?;
    report(results, "has its reassignment updated")
}

async fn list_reassignments(admin: &Admin<RealIo>, json: bool) -> Result<(), Failure> {
    let moves = admin.list_reassignments().await?;
    if json {
        let one = |(name, one): (&TopicPartition, &ottla_client::admin::Reassignment)| {
            json!({"topic": name.topic.as_str(), "partition": name.partition, "replicas": one.replicas,
                   "adding": one.adding, "removing": one.removing})
        };
        return tool::print_json(&moves.iter().map(one).collect());
    }
    if moves.is_empty() {
        return tool::print("no reassignment is in progress\n");
    }
    let rows: Vec<_> = moves
        .iter()
        .map(|(name, one)| {
            let replicas = ids(&one.replicas);
            vec![
                name.to_string(),
                replicas,
                ids(&one.adding),
                ids(&one.removing),
            ]
        })
        .collect();
    tool::print_table(&["PARTITION", "REPLICAS", "ADDING", "REMOVING"], &rows)
}

fn partition(text: &str) -> Result<TopicPartition, Failure> {
    let parsed = text.rsplit_once(':').and_then(|(topic, index)| {
        let index = index.parse().ok().filter(|index: &i32| *index >= 0)?;
        (!topic.is_empty()).then(|| TopicPartition::new(topic, index))
    });
    let invalid = || {
        Failure::new(format!("invalid partition `{text}`"))
            .hint("use TOPIC:PARTITION, for example orders:0")
    };
    parsed.ok_or_else(invalid)
}

/// Prints the result for each partition. The command fails if any partition has an error.
fn report(results: PerPartition<()>, done: &str) -> Result<(), Failure> {
    let mut errors = Vec::new();
    for (name, outcome) in results {
        match outcome {
            Ok(()) => tool::print(&format!("{name} {done}\n"))?,
            Err(error) => errors.push(format!("{name}: {error}")),
        }
    }
    Failure::of_all(errors).map_or(Ok(()), Err)
}
