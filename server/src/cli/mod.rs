//! Command-line parsing and dispatch to the subcommands.

pub(crate) mod server;

mod acl;
mod cluster;
mod config;
mod config_file;
mod config_warnings;
mod connection;
mod console;
mod consume;
mod consume_range;
mod dev;
mod doctor;
mod group;
mod health;
mod health_report;
mod inspect;
mod lines;
mod log_format;
mod metrics_http;
mod partition;
mod process_metrics;
mod produce;
mod profile;
mod profile_store;
mod quota;
mod rebalance;
mod record_format;
mod record_json;
mod recordings;
mod scram;
mod size_limit;
mod storage;
mod tiered;
mod tool;
mod topic;
mod topic_describe;
mod txn;
mod units;
mod user;
mod voters;

use std::{
    io,
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::{CommandFactory as _, Parser, Subcommand, ValueEnum as _};
use clap_complete::Shell;
use ottla_client::text;

use self::server::ServerArgs;

/// Apache Kafka, rebuilt in Rust. Without a command, runs a single node on 127.0.0.1:9092.
#[derive(Debug, Parser)]
#[command(name = "ottla", version, max_term_width = 100)]
struct Ottla {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs a broker.
    Server(ServerArgs),
    /// Runs a cluster in memory that fails on demand, for testing applications.
    Dev(dev::DevArgs),
    /// Manages topics.
    Topic(topic::TopicArgs),
    /// Writes the lines of standard input to a topic.
    Produce(produce::ProduceArgs),
    /// Writes a topic's records to standard output.
    Consume(consume::ConsumeArgs),
    /// Manages consumer groups.
    Group(group::GroupArgs),
    /// Reassigns partitions and elects leaders.
    Partition(partition::PartitionArgs),
    /// Checks and rebalances a cluster, and removes nodes.
    Cluster(cluster::ClusterArgs),
    /// Shows and changes the configuration of brokers, topics and groups.
    Config(config::ConfigArgs),
    /// Checks a machine or a cluster for problems, and suggests remedies.
    Doctor(doctor::DoctorArgs),
    /// Manages saved connection settings.
    Profile(profile::ProfileArgs),
    /// Manages ACLs.
    Acl(acl::AclArgs),
    /// Manages SCRAM users.
    User(user::UserArgs),
    /// Manages client quotas.
    Quota(quota::QuotaArgs),
    /// Inspects and aborts transactions.
    Txn(txn::TxnArgs),
    /// Formats and inspects log directories.
    Storage(storage::StorageArgs),
    /// Takes over or copies the object store of tiered storage.
    Tiered(tiered::TieredArgs),
    /// Replays flight recordings, and checks each output against its recorded hash.
    Replay(recordings::replay::ReplayArgs),
    /// Collects information for a bug report.
    Debug(recordings::bundle::DebugArgs),
    /// Serves the web console.
    Console(console::ConsoleArgs),
    /// Writes a completion script for a shell.
    Completions {
        /// The shell to generate the script for.
        shell: Shell,
    },
    /// Writes the manual pages and completion scripts that `cargo xtask dist` packages.
    #[command(hide = true)]
    HelpFiles {
        /// The output directory.
        directory: PathBuf,
    },
}

fn help_files(directory: &Path) -> io::Result<()> {
    clap_mangen::generate_to(Ottla::command(), directory)?;
    for shell in Shell::value_variants() {
        clap_complete::generate_to(*shell, &mut Ottla::command(), "ottla", directory)?;
    }
    Ok(())
}

/// Parses the command line and runs the subcommand.
pub(crate) fn run() -> ExitCode {
    let parsed = Ottla::try_parse().unwrap_or_else(|error| {
        let escaped = Ottla::try_parse_from(text::escaped_args());
        escaped.err().unwrap_or(error).exit()
    });
    // SAFETY: no thread has started yet.
    unsafe { ottla_io::kerberos::export_jvm_config() };
    match parsed.command {
        None => server::run(&ServerArgs::default()),
        Some(Command::Server(args)) => server::run(&args),
        Some(Command::Dev(args)) => dev::run(args),
        Some(Command::Topic(args)) => topic::run(args),
        Some(Command::Produce(args)) => produce::run(args),
        Some(Command::Consume(args)) => consume::run(args),
        Some(Command::Group(args)) => group::run(args),
        Some(Command::Partition(args)) => partition::run(args),
        Some(Command::Cluster(args)) => cluster::run(args),
        Some(Command::Config(args)) => config::run(args),
        Some(Command::Doctor(args)) => doctor::run(args),
        Some(Command::Profile(args)) => profile::run(args),
        Some(Command::Acl(args)) => acl::run(args),
        Some(Command::User(args)) => user::run(args),
        Some(Command::Quota(args)) => quota::run(args),
        Some(Command::Txn(args)) => txn::run(args),
        Some(Command::Storage(args)) => storage::run(args),
        Some(Command::Tiered(args)) => tiered::run(args),
        Some(Command::Replay(args)) => recordings::replay::run(&args),
        Some(Command::Debug(args)) => recordings::bundle::run(args),
        Some(Command::Console(args)) => console::run(args),
        Some(Command::Completions { shell }) => {
            let mut command = Ottla::command();
            // Buffer the script, because the generator panics on a closed pipe.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut command, "ottla", &mut script);
            tool::exit(tool::print_bytes(&script))
        }
        Some(Command::HelpFiles { directory }) => {
            tool::exit(help_files(&directory).map_err(Into::into))
        }
    }
}
