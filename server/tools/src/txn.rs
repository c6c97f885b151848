//! `ottla txn`: lists, describes and aborts transactions.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use ottla_client::{Str, admin::Admin};
use ottla_io::{Clock as _, real::RealIo};
use serde_json::json;

use super::{
    connection::Cluster,
    tool::{self, Failure},
};

/// Inspects and aborts transactions.
#[derive(Debug, Args)]
pub struct TxnArgs {
    #[command(flatten)]
    cluster: Cluster,
    #[command(subcommand)]
    command: TxnCommand,
}

#[derive(Debug, Subcommand)]
enum TxnCommand {
    /// Lists the transactional ids, each with the state of its last transaction.
    List {
        /// Only ids in this state, such as Ongoing; may be repeated.
        #[arg(long)]
        state: Vec<String>,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Shows a transactional id's producer and its last transaction.
    Describe {
        /// The producer's transactional.id.
        id: String,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Aborts the ongoing transaction of a transactional id, and fences its producer.
    Abort {
        /// The producer's transactional.id.
        id: String,
    },
}

async fn list(admin: &Admin<RealIo>, states: &[String], json: bool) -> Result<(), Failure> {
    let states: Vec<Str> = states.iter().map(Str::from).collect();
    let listed = admin.list_transactions(&states).await?;
    if json {
        let entries = listed.iter().map(|it| {
            json!({"transactionalId": &*it.transactional_id, "state": &*it.state,
                   "producerId": it.producer_id, "coordinator": it.coordinator})
        });
        return tool::print_json(&entries.collect());
    }
    let rows = listed.iter().map(|it| {
        vec![
            it.transactional_id.to_string(),
            it.state.to_string(),
            it.producer_id.to_string(),
            it.coordinator.to_string(),
        ]
    });
    tool::print_table(
        &["TRANSACTIONAL-ID", "STATE", "PRODUCER-ID", "COORDINATOR"],
        &rows.collect::<Vec<_>>(),
    )
}

async fn describe(admin: &Admin<RealIo>, id: &str, now_ms: i64, json: bool) -> Result<(), Failure> {
    let it = admin
        .describe_transaction(id)
        .await
        .map_err(|error| tool::named(id, error))?;
    let partitions: Vec<_> = it.partitions.iter().map(ToString::to_string).collect();
    if json {
        return tool::print_json(&json!({
            "transactionalId": id, "state": &*it.state, "producerId": it.producer_id,
            "producerEpoch": it.producer_epoch, "timeoutMs": it.timeout.as_millis() as u64,
            "startTime": it.start_time, "partitions": partitions}));
    }
    let is_open = it.state == "Ongoing" || it.state.starts_with("Prepare");
    let age = it
        .start_time
        .filter(|_| is_open)
        .map(|start| format!("{:.1} s", (now_ms - start) as f64 / 1e3));
    let row = vec![
        id.to_owned(),
        it.state.to_string(),
        it.producer_id.to_string(),
        it.producer_epoch.to_string(),
        age.unwrap_or_default(),
        format!("{} s", it.timeout.as_secs_f64()),
        partitions.join(","),
    ];
    tool::print_table(
        &[
            "TRANSACTIONAL-ID",
            "STATE",
            "PRODUCER-ID",
            "EPOCH",
            "OPEN-FOR",
            "TIMEOUT",
            "PARTITIONS",
        ],
        &[row],
    )
}

async fn abort(admin: &Admin<RealIo>, id: &str) -> Result<(), Failure> {
    let state = admin
        .describe_transaction(id)
        .await
        .map_err(|error| tool::named(id, error))?
        .state;
    if state != "Ongoing" {
        return tool::print(&format!("no transaction is ongoing; the state is {state}"));
    }
    admin.abort_transaction(id).await?;
    tool::print("fenced the producer; its transaction is aborted unless it has just committed")
}

pub(crate) fn run(args: TxnArgs) -> ExitCode {
    tool::run(|io| async move {
        let admin = args.cluster.admin(&io).await?;
        match args.command {
            TxnCommand::List { state, json } => list(&admin, &state, json).await,
            TxnCommand::Describe { id, json } => describe(&admin, &id, io.now().wall.0, json).await,
            TxnCommand::Abort { id } => abort(&admin, &id).await,
        }
    })
}
