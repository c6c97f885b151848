//! `ottla storage`: formats log directories and says what they are, with the options of `kafka-storage.sh`.

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::{Args, Subcommand};
use ottla::{
    BrokerSettings,
    format::{self, FormatError, LogDirectory},
    metadata::{BootstrapSettings, InitialVoters},
    quorum::parse_voter,
};
use ottla_client::text::escape;
use ottla_core::metadata::features::{
    KRAFT_VERSION, Levels, METADATA_VERSION, METADATA_VERSION_LATEST, metadata_version_of,
};
use ottla_io::{Random, real::RealIo};
use ottla_wire::{Uuid, metadata::UserScramCredentialRecord};

use super::{
    config_file, scram,
    server::advertise,
    tool::{self, Failure},
};

/// Formats log directories and says what they are.
#[derive(Debug, Args)]
pub(crate) struct StorageArgs {
    #[command(subcommand)]
    command: StorageCommand,
}

#[derive(Debug, Subcommand)]
enum StorageCommand {
    /// Formats the log directories of a node before it first starts.
    Format {
        /// The node's server.properties.
        #[arg(long, short, value_name = "FILE")]
        config: PathBuf,
        /// The cluster's id: any text; `ottla storage random-uuid` makes one.
        #[arg(long, short = 't')]
        cluster_id: String,
        #[command(flatten)]
        voters: FirstArgs,
        #[command(flatten)]
        features: FeatureArgs,
        /// A user whom a new cluster knows (SCRAM-SHA-512 as well; `iterations`, `salt` and `saltedpassword` as for Kafka).
        #[arg(
            long,
            short = 'S',
            value_name = "SCRAM-SHA-256=[name=NAME,password=PASSWORD]"
        )]
        add_scram: Vec<String>,
        /// Leaves directories alone that are formatted for this cluster.
        #[arg(long, short = 'g')]
        ignore_formatted: bool,
    },
    /// Says to which cluster and node the log directories belong. Fails if they do not belong together.
    Info {
        /// The node's server.properties.
        #[arg(long, short, value_name = "FILE")]
        config: PathBuf,
    },
    /// Prints a random id, as for a cluster.
    RandomUuid,
}

/// Who are the first controllers, where controller.quorum.voters does not say so (KIP-853).
#[derive(Debug, Args)]
#[group(multiple = false)]
struct FirstArgs {
    /// This node is the only controller at first, which is so in any case if it is all of its cluster.
    #[arg(long, short)]
    standalone: bool,
    /// These are the first controllers, as ID@HOST:PORT:DIRECTORY-ID,...; each of them is formatted so.
    #[arg(long, short = 'I', value_name = "CONTROLLERS", value_delimiter = ',')]
    initial_controllers: Vec<String>,
    /// This node joins controllers that are there, or will be.
    #[arg(long, short = 'N')]
    no_initial_controllers: bool,
}

impl FirstArgs {
    fn voters(&self, settings: &BrokerSettings) -> Result<InitialVoters, Failure> {
        let metadata = &settings.metadata;
        let is_given =
            self.standalone || self.no_initial_controllers || !self.initial_controllers.is_empty();
        if is_given && metadata.is_static_quorum {
            return Err(Failure::new(
                "the first controllers are named by controller.quorum.voters, and cannot be others",
            ));
        }
        if self.standalone {
            return Ok(InitialVoters::Standalone);
        }
        let is_controller = metadata
            .cluster
            .as_ref()
            .is_some_and(|cluster| cluster.roles.controller);
        let begins_alone = metadata.is_static_quorum || metadata.begins_alone;
        if !is_given && is_controller && !begins_alone {
            return Err(Failure::new("who are the first controllers?").hint(
                "say --standalone, --initial-controllers or --no-initial-controllers, or set \
                 controller.quorum.voters",
            ));
        }
        let voter = |text: &String| {
            let voter = parse_voter(text.trim(), &metadata.controller.name);
            let wrong = || Failure::new(format!("`{text}` is not ID@HOST:PORT:DIRECTORY-ID"));
            voter
                .filter(|voter| !voter.key.directory_id.is_zero())
                .ok_or_else(wrong)
        };
        let named = self.initial_controllers.iter().map(voter);
        let named = named.collect::<Result<Vec<_>, _>>()?;
        if is_controller
            && !named.is_empty()
            && named.iter().all(|voter| voter.key.id != settings.node_id)
        {
            return Err(Failure::new(format!(
                "--initial-controllers does not name this node, {}",
                settings.node_id
            )));
        }
        Ok(match named.is_empty() {
            true => InitialVoters::Configured,
            false => InitialVoters::Named(named),
        })
    }
}

/// The features that a new cluster begins with.
#[derive(Debug, Args)]
struct FeatureArgs {
    /// The release of Kafka whose features a new cluster begins with, for nodes of that release beside these: 3.3 to 4.3.
    #[arg(long, short, value_name = "VERSION")]
    release_version: Option<String>,
    /// A feature's level, where it is to be another one than that release's.
    #[arg(long = "feature", short, value_name = "FEATURE=LEVEL", value_parser = parse_feature)]
    features: Vec<(String, i16)>,
}

/// The first `metadata.version` (3.9-IV0) under which the log may name the voters (KIP-853).
const METADATA_VERSION_OF_VOTERS: i16 = 21;

fn parse_feature(text: &str) -> Result<(String, i16), String> {
    let (name, level) = text.split_once('=').ok_or("it has no `=`")?;
    let level = level.trim().parse();
    let level = level.map_err(|_| "the level is a small number".to_owned())?;
    Ok((name.trim().to_owned(), level))
}

impl FeatureArgs {
    fn levels(&self, settings: &BrokerSettings) -> Result<Levels, Failure> {
        let chosen = |wanted: &str| {
            let mut chosen = self.features.iter().filter(|(name, _)| name == wanted);
            chosen.next_back().map(|(_, level)| *level)
        };
        let metadata_version = match (&self.release_version, chosen(METADATA_VERSION)) {
            (Some(_), Some(_)) => {
                let why = "--release-version and --feature metadata.version say the same thing";
                return Err(Failure::new(why).hint("one of them is enough"));
            }
            (Some(release), None) => metadata_version_of(release).ok_or_else(|| {
                Failure::new(format!("there is no release {release} from 3.3 to 4.3"))
            })?,
            (None, level) => level.unwrap_or(METADATA_VERSION_LATEST),
        };
        // The configuration decides.
        let quorum = i16::from(!settings.metadata.is_static_quorum);
        if let Some(level) = chosen(KRAFT_VERSION).filter(|level| *level != quorum) {
            let why = format!("kraft.version cannot be {level}, but {quorum}");
            let hint = "it is 0 where controller.quorum.voters names the controllers, and else 1";
            return Err(Failure::new(why).hint(hint));
        }
        if quorum > 0 && metadata_version < METADATA_VERSION_OF_VOTERS {
            let why = "a cluster of that release cannot keep its controllers in the metadata log";
            let hint = "name them in controller.quorum.voters, or take 3.9 or a later release";
            return Err(Failure::new(why).hint(hint));
        }
        let others = self.features.iter();
        let others = others.filter(|(name, _)| name != KRAFT_VERSION);
        let levels = Levels::with(
            metadata_version,
            others.map(|(name, level)| (name.as_str(), *level)),
        );
        levels.map_err(|error| Failure::new(error.to_string()))
    }
}

/// The first `metadata.version` (3.5-IV2) that has users' credentials (KIP-900).
const METADATA_VERSION_OF_SCRAM: i16 = 11;

fn credentials(
    io: &RealIo,
    given: &[String],
    levels: Levels,
) -> Result<Vec<UserScramCredentialRecord>, Failure> {
    if !given.is_empty() && levels.metadata_version() < METADATA_VERSION_OF_SCRAM {
        let why = "a cluster of that release cannot keep users in its metadata";
        return Err(Failure::new(why).hint("take 3.6 or a later release"));
    }
    let read = given.iter().map(|text| scram::credential(io, text));
    let read = read.collect::<Result<_, _>>();
    read.map_err(|why| {
        let why = format!("--add-scram cannot be taken: {why}");
        Failure::new(why).hint("it is SCRAM-SHA-256=[name=alice,password=secret]")
    })
}

/// Does what the arguments say.
pub(crate) fn run(args: StorageArgs) -> ExitCode {
    tool::run(|io| async move {
        match args.command {
            StorageCommand::Format {
                config,
                cluster_id,
                voters,
                features,
                add_scram,
                ignore_formatted,
            } => {
                let settings = settings(&config)?;
                let levels = features.levels(&settings)?;
                let beginning = BootstrapSettings {
                    voters: voters.voters(&settings)?,
                    levels,
                    credentials: credentials(&io, &add_scram, levels)?,
                };
                format(&io, &settings, &cluster_id, &beginning, ignore_formatted).await
            }
            StorageCommand::Info { config } => info(&io, &config).await,
            StorageCommand::RandomUuid => {
                let mut bytes = [0; 16];
                io.fill_random(&mut bytes);
                tool::print(&format!("{}\n", Uuid::from_random(bytes)))
            }
        }
    })
}

fn settings(config: &Path) -> Result<BrokerSettings, Failure> {
    let mut config = config_file::load(Some(config), &[]).map_err(Failure::new)?;
    for warning in config.file_warnings() {
        eprintln!("ottla: warning: {}", escape(warning));
    }
    advertise(&mut config);
    Ok(BrokerSettings::new(&config))
}

async fn format(
    io: &RealIo,
    settings: &BrokerSettings,
    cluster_id: &str,
    beginning: &BootstrapSettings,
    ignore_formatted: bool,
) -> Result<(), Failure> {
    if cluster_id.is_empty() || cluster_id.contains(char::is_whitespace) {
        return Err(Failure::new(format!(
            "{cluster_id:?} is no cluster id: it must be one word"
        ))
        .hint("`ottla storage random-uuid` makes one"));
    }
    let formatted = format::format(io, settings, cluster_id, beginning, ignore_formatted).await;
    let formatted = formatted.map_err(|error| {
        let failure = Failure::new(error.to_string());
        match error {
            FormatError::AlreadyFormatted { .. } => {
                failure.hint("--ignore-formatted leaves it as it is, and formats the others")
            }
            FormatError::Start(_) => failure,
        }
    })?;
    if formatted.is_empty() {
        return tool::print("All log directories are formatted already.\n");
    }
    let node = settings.node_id;
    let mut lines = formatted.iter().map(|path| {
        let path = path.display();
        format!("Formatted {path} for node {node} of cluster {cluster_id}.\n")
    });
    lines.try_for_each(|line| tool::print(&line))
}

async fn info(io: &RealIo, config: &Path) -> Result<(), Failure> {
    let settings = settings(config)?;
    let found = format::inspect(io, &settings).await;
    let found = found.map_err(|error| Failure::new(error.to_string()))?;
    let none = || "-".to_owned();
    let rows: Vec<Vec<String>> = found
        .iter()
        .map(|LogDirectory { path, identity }| {
            let path = path.display().to_string();
            match identity {
                Some(identity) => vec![
                    path,
                    identity.cluster_id.clone(),
                    identity.node_id.to_string(),
                    identity.directory_id.clone().unwrap_or_else(none),
                ],
                None => vec![path, none(), none(), none()],
            }
        })
        .collect();
    tool::print_table(&["DIRECTORY", "CLUSTER", "NODE", "DIRECTORY ID"], &rows)?;
    match problem(&found, settings.node_id) {
        Some(problem) => Err(Failure::new(problem)),
        None => Ok(()),
    }
}

/// What keeps a node from starting on these directories.
fn problem(found: &[LogDirectory], node_id: i32) -> Option<String> {
    let known = found
        .iter()
        .filter_map(|one| Some((&one.path, one.identity.as_ref()?)));
    let known: Vec<_> = known.collect();
    let (_, first) = known.first()?;
    for (path, identity) in &known {
        let path = path.display();
        if identity.cluster_id != first.cluster_id {
            return Some(format!(
                "{path} belongs to the cluster {}, the others to {}",
                identity.cluster_id, first.cluster_id
            ));
        }
        if identity.node_id != node_id {
            return Some(format!(
                "{path} belongs to node {}, and node.id is {node_id}",
                identity.node_id
            ));
        }
    }
    let missing = found.iter().find(|one| one.identity.is_none())?;
    Some(format!(
        "{} is not formatted, and others are",
        missing.path.display()
    ))
}
