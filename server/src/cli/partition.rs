//! `ottla partition`: who leads partitions, and who holds them.

use std::{collections::BTreeMap, process::ExitCode};

use clap::{Args, Subcommand};
use ottla_client::{
    TopicPartition,
    admin::{Admin, ElectionType, PerPartition},
};
use ottla_io::real::RealIo;
use serde_json::json;

use super::tool::{self, Cluster, Failure};

/// Moves partitions and their leaders.
#[derive(Debug, Args)]
pub(crate) struct PartitionArgs {
    #[command(flatten)]
    cluster: Cluster,
    #[command(subcommand)]
    command: PartitionCommand,
}

#[derive(Debug, Subcommand)]
enum PartitionCommand {
    /// Makes the preferred replicas the leaders, of all partitions or of those named.
    Elect {
        /// Partitions, as TOPIC:PARTITION.
        partitions: Vec<String>,
        /// Where none is there that has all records, take one that lacks some: they are lost.
        #[arg(long, requires = "partitions")]
        unclean: bool,
    },
    /// Moves partitions to other brokers; they serve meanwhile.
    Reassign {
        /// Who is to hold which, the preferred leader first, as TOPIC:PARTITION=ID,ID,...
        #[arg(required_unless_present = "cancel")]
        moves: Vec<String>,
        /// Takes back the move of TOPIC:PARTITION; may be repeated.
        #[arg(long, value_name = "TOPIC:PARTITION")]
        cancel: Vec<String>,
    },
    /// Shows which partitions are on their way to other brokers.
    Moves {
        /// For programs.
        #[arg(long)]
        json: bool,
    },
}

/// Does what the arguments say.
pub(crate) fn run(args: PartitionArgs) -> ExitCode {
    tool::run(|io| async move {
        let admin = Admin::new(io, [&args.cluster.bootstrap_server])?;
        match args.command {
            PartitionCommand::Elect {
                partitions,
                unclean,
            } => elect(&admin, &partitions, unclean).await,
            PartitionCommand::Reassign { moves, cancel } => reassign(&admin, &moves, &cancel).await,
            PartitionCommand::Moves { json } => show_moves(&admin, json).await,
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
    let wanted = (!partitions.is_empty()).then_some(&partitions[..]);
    let answers = admin.elect_leaders(election, wanted).await?;
    if answers.is_empty() {
        return tool::print("all partitions have their preferred leaders\n");
    }
    report(answers, "has another leader")
}

async fn reassign(
    admin: &Admin<RealIo>,
    moves: &[String],
    cancel: &[String],
) -> Result<(), Failure> {
    let mut wanted = BTreeMap::new();
    for text in moves {
        let wrong = || {
            Failure::new(format!("`{text}` is no move"))
                .hint("name the brokers that are to hold it, as orders:0=1,2,3")
        };
        let (name, ids) = text.rsplit_once('=').ok_or_else(wrong)?;
        let ids = ids.split(',').map(|id| id.trim().parse::<i32>());
        let ids = ids.collect::<Result<Vec<_>, _>>().map_err(|_| wrong())?;
        wanted.insert(partition(name)?, Some(ids));
    }
    for name in cancel {
        wanted.insert(partition(name)?, None);
    }
    let answers = admin.reassign_partitions(&wanted).await?;
    report(answers, "is on its way")
}

async fn show_moves(admin: &Admin<RealIo>, json: bool) -> Result<(), Failure> {
    let moves = admin.list_reassignments().await?;
    if json {
        let one = |(name, one): (&TopicPartition, &ottla_client::admin::Reassignment)| {
            json!({"topic": name.topic.as_str(), "partition": name.partition, "replicas": one.replicas,
                   "adding": one.adding, "removing": one.removing})
        };
        return tool::print_json(&moves.iter().map(one).collect());
    }
    if moves.is_empty() {
        return tool::print("no partition is on its way\n");
    }
    let ids = |ids: &[i32]| ids.iter().map(i32::to_string).collect::<Vec<_>>().join(",");
    let rows: Vec<_> = moves
        .iter()
        .map(|(name, one)| {
            let held_by = ids(&one.replicas);
            vec![
                name.to_string(),
                held_by,
                ids(&one.adding),
                ids(&one.removing),
            ]
        })
        .collect();
    tool::print_table(&["PARTITION", "REPLICAS", "COMING", "GOING"], &rows)
}

fn partition(text: &str) -> Result<TopicPartition, Failure> {
    let parsed = text.rsplit_once(':').and_then(|(topic, index)| {
        let index = index.parse().ok().filter(|index: &i32| *index >= 0)?;
        (!topic.is_empty()).then(|| TopicPartition::new(topic, index))
    });
    let wrong = || Failure::new(format!("`{text}` is no partition")).hint("name it as orders:0");
    parsed.ok_or_else(wrong)
}

/// Tells what became of each partition. What was refused is a failure.
fn report(answers: PerPartition<()>, done: &str) -> Result<(), Failure> {
    let mut refused = Vec::new();
    for (name, outcome) in answers {
        match outcome {
            Ok(()) => tool::print(&format!("{name} {done}\n"))?,
            Err(error) => refused.push(format!("{name}: {error}")),
        }
    }
    Failure::of_all(refused).map_or(Ok(()), Err)
}
