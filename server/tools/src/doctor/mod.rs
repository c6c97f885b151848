//! `ottla doctor`: checks a machine, a node's configuration and a cluster, and gives a remedy for
//! each problem.

mod cluster;
pub(crate) mod dead_letters;
mod disks;
mod findings;
mod host;
mod listeners;
mod settings;
mod store;

use std::{path::PathBuf, process::ExitCode};

use clap::Args;

use self::findings::Findings;
use super::{config_file, connection::Cluster, node_config::advertise, tool};

/// Checks a machine or a cluster for problems, and suggests remedies.
///
/// This machine's limits and clock are always checked. With a properties file, so are that node's
/// disks, listeners, object store and settings. Without a file, or with a connection option, so is
/// the cluster. Exits with status 1 if there is an error.
#[derive(Debug, Args)]
pub struct DoctorArgs {
    /// The server.properties of a node on this machine. The node may be running.
    #[arg(long, short, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The same as --config.
    #[arg(conflicts_with = "config")]
    file: Option<PathBuf>,
    #[command(flatten)]
    cluster: Cluster,
    /// Also exit with status 1 if there is a warning.
    #[arg(long)]
    strict: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

pub(crate) fn run(args: DoctorArgs) -> ExitCode {
    tool::run(|io| async move {
        let file = args.config.as_deref().or(args.file.as_deref());
        let mut findings = Findings::default();
        host::check(&mut findings);
        match file.map(|file| config_file::load(Some(file), &[])) {
            Some(Ok(mut config)) => {
                advertise(&mut config);
                disks::check(&io, &config, &mut findings).await;
                listeners::check(&io, &config, &mut findings).await;
                store::check_file(&io, &config, &mut findings).await;
                settings::check_file(&config, &mut findings);
            }
            Some(Err(error)) => {
                findings.error("settings", error, "correct the file; the node cannot start");
            }
            None => {}
        }
        if file.is_none() || args.cluster.is_given() {
            let session = args.cluster.session(&io).await?;
            cluster::check(&io, &session, &mut findings).await?;
        }
        findings.print(args.json)?;
        findings.verdict(args.strict)
    })
}
