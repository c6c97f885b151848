//! `ottla topic`: create, list, describe, alter and delete.

use std::{collections::BTreeSet, process::ExitCode};

use clap::{Args, Subcommand};
use ottla_client::{
    ErrorCode, Str, Topic, TopicPartition,
    admin::{
        Admin, AdminError, ConfigAlteration, ConfigEntry, ConfigResource, ConfigSource, NewTopic,
    },
};
use ottla_io::real::RealIo;
use serde_json::json;

use super::config_warnings::warn_of_no_effect;
use super::{
    connection::Cluster,
    tool::{self, Failure},
};

/// Manages topics.
#[derive(Debug, Args)]
pub(crate) struct TopicArgs {
    #[command(flatten)]
    cluster: Cluster,
    #[command(subcommand)]
    command: TopicCommand,
}

#[derive(Debug, Subcommand)]
enum TopicCommand {
    /// Creates a topic.
    Create {
        /// The topic name.
        topic: String,
        /// The number of partitions; defaults to the broker's num.partitions.
        #[arg(long, short)]
        partitions: Option<i32>,
        /// The number of replicas per partition; defaults to the broker's
        /// default.replication.factor.
        #[arg(long, short)]
        replication_factor: Option<i16>,
        /// A configuration entry, as key=value; may be repeated.
        #[arg(long, short, value_name = "KEY=VALUE")]
        config: Vec<String>,
        /// Succeed if the topic already exists.
        #[arg(long)]
        if_not_exists: bool,
    },
    /// Lists topics.
    List {
        /// Include internal topics.
        #[arg(long)]
        internal: bool,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Shows a topic's partitions and the configuration that differs from the default.
    Describe {
        /// The topic name.
        topic: String,
        /// Print JSON.
        #[arg(long)]
        json: bool,
    },
    /// Changes a topic's configuration or adds partitions.
    Alter {
        /// The topic name.
        topic: String,
        /// The new number of partitions; it can only grow.
        #[arg(long, short)]
        partitions: Option<i32>,
        /// Sets an entry, as key=value; may be repeated.
        #[arg(long, short, value_name = "KEY=VALUE")]
        config: Vec<String>,
        /// Resets an entry to its default; may be repeated.
        #[arg(long, value_name = "KEY")]
        delete_config: Vec<String>,
    },
    /// Deletes topics with all their records.
    Delete {
        /// The topic names.
        #[arg(required = true)]
        topics: Vec<String>,
    },
}

pub(crate) fn run(args: TopicArgs) -> ExitCode {
    tool::run(|io| async move {
        let admin = args.cluster.admin(&io).await?;
        match args.command {
            TopicCommand::Create {
                topic,
                partitions,
                replication_factor,
                config,
                if_not_exists,
            } => {
                let factor = replication_factor.unwrap_or(-1);
                let mut new = NewTopic::new(topic.as_str(), partitions.unwrap_or(-1), factor);
                for entry in &config {
                    let (key, value) = key_value(entry)?;
                    new = new.config(key, value);
                }
                create(&admin, new, if_not_exists).await?;
                warn_of_no_effect(&config);
                Ok(())
            }
            TopicCommand::List { internal, json } => list(&admin, internal, json).await,
            TopicCommand::Describe { topic, json } => describe(&admin, &topic, json).await,
            TopicCommand::Alter {
                topic,
                partitions,
                config,
                delete_config,
            } => alter(&admin, &topic, partitions, &config, &delete_config).await,
            TopicCommand::Delete { topics } => {
                for topic in topics {
                    admin
                        .delete_topic(topic.as_str())
                        .await
                        .map_err(|e| named(&topic, e))?;
                    tool::print(&format!("deleted {topic}\n"))?;
                }
                Ok(())
            }
        }
    })
}

fn key_value(entry: &str) -> Result<(&str, &str), Failure> {
    let invalid = || Failure::new(format!("`{entry}` is not key=value"));
    entry.split_once('=').ok_or_else(invalid)
}

fn named(topic: &str, error: ottla_client::admin::AdminError) -> Failure {
    tool::named(&format!("topic {topic}"), error)
}

async fn create(admin: &Admin<RealIo>, new: NewTopic, if_not_exists: bool) -> Result<(), Failure> {
    use ottla_client::{ErrorCode, admin::AdminError};
    let name = new.name.clone();
    match admin.create_topic(new).await {
        Ok(created) if created.partitions > 0 => tool::print(&format!(
            "created {name}: {} partition{}, replication factor {}\n",
            created.partitions,
            if created.partitions == 1 { "" } else { "s" },
            created.replication_factor
        )),
        Ok(_) => tool::print(&format!("created {name}\n")),
        Err(AdminError::Broker(e)) if if_not_exists && e.code == ErrorCode::TopicAlreadyExists => {
            tool::print(&format!("{name} already exists\n"))
        }
        Err(error) => Err(named(&name, error)),
    }
}

async fn list(admin: &Admin<RealIo>, internal: bool, json: bool) -> Result<(), Failure> {
    let topics = admin.list_topics().await?;
    let topics: Vec<&Topic> = topics
        .iter()
        .filter(|t| internal || !t.is_internal)
        .collect();
    if json {
        let one = |t: &&Topic| {
            json!({"name": t.name.as_str(), "id": t.id.to_string(), "internal": t.is_internal,
                   "partitions": t.partitions.len()})
        };
        return tool::print_json(&topics.iter().map(one).collect());
    }
    let replicas = |t: &Topic| t.partitions.first().map_or(0, |p| p.replicas.len());
    let row = |t: &&Topic| {
        vec![
            t.name.to_string(),
            t.partitions.len().to_string(),
            replicas(t).to_string(),
        ]
    };
    let rows: Vec<_> = topics.iter().map(row).collect();
    tool::print_table(&["TOPIC", "PARTITIONS", "REPLICAS"], &rows)
}

/// The topic's configuration, or nothing and a warning if the principal may not read it.
async fn visible_configs(admin: &Admin<RealIo>, name: &str) -> Result<Vec<ConfigEntry>, Failure> {
    let resource = ConfigResource::topic(name);
    match admin.describe_configs(&resource, None).await {
        Err(AdminError::Broker(error)) if error.code == ErrorCode::TopicAuthorizationFailed => {
            eprintln!(
                "ottla: warning: the configuration is omitted; it needs DescribeConfigs on the topic"
            );
            Ok(Vec::new())
        }
        configs => Ok(configs?),
    }
}

async fn describe(admin: &Admin<RealIo>, name: &str, json: bool) -> Result<(), Failure> {
    let topic = admin
        .describe_topic(name)
        .await
        .map_err(|e| named(name, e))?;
    let configs = visible_configs(admin, name).await?;
    let set: Vec<&ConfigEntry> = configs
        .iter()
        .filter(|c| !matches!(c.source, ConfigSource::Default))
        .collect();
    let value = |c: &ConfigEntry| c.value.as_ref().map(Str::to_string);
    // Older brokers do not report eligible leader replicas (ELR).
    let eligible = admin.eligible_leaders(name).await.unwrap_or_default();
    let eligible = |index: i32| eligible.get(&index).map_or(&[][..], Vec::as_slice);
    let lagging = lagging(admin, &topic).await?;
    let lagging = |index: i32| lagging.iter().filter(move |(at, ..)| *at == index);
    if json {
        let partitions: Vec<_> = topic
            .partitions
            .iter()
            .map(|p| {
                json!({"partition": p.index, "leader": p.leader, "leaderEpoch": p.leader_epoch,
                       "replicas": p.replicas, "isr": p.isr, "offline": p.offline,
                       "elr": eligible(p.index),
                       "lag": lagging(p.index).map(|(_, id, lag)| (id.to_string(), json!(lag)))
                           .collect::<serde_json::Map<_, _>>()})
            })
            .collect();
        let configs: serde_json::Map<String, serde_json::Value> = set
            .iter()
            .map(|c| (c.name.to_string(), json!(value(c))))
            .collect();
        return tool::print_json(&json!({"name": name, "id": topic.id.to_string(),
            "internal": topic.is_internal, "partitions": partitions, "configs": configs}));
    }
    let configs: String = set
        .iter()
        .map(|c| format!("  {}={}", c.name, value(c).unwrap_or_default()))
        .collect();
    tool::print(&format!("{name}  id {}{configs}\n", topic.id))?;
    let ids = |ids: &[i32]| ids.iter().map(i32::to_string).collect::<Vec<_>>().join(",");
    let rows: Vec<_> = topic
        .partitions
        .iter()
        .map(|p| {
            let leader = p.leader.map_or("none".to_owned(), |l| l.to_string());
            let lagging = lagging(p.index).map(|(_, id, lag)| format!("{id} by {lag}"));
            vec![
                p.index.to_string(),
                leader,
                ids(&p.replicas),
                ids(&p.isr),
                ids(eligible(p.index)),
                lagging.collect::<Vec<_>>().join(", "),
            ]
        })
        .collect();
    let headings = ["PARTITION", "LEADER", "REPLICAS", "ISR", "ELR", "LAGGING"];
    // Omit the last two columns when they are empty, as they are for a healthy topic.
    let has_values = |column: usize| rows.iter().any(|row| !row[column].is_empty());
    let shown = (0..headings.len()).filter(|column| *column < 4 || has_values(*column));
    let shown: Vec<usize> = shown.collect();
    let headings: Vec<&str> = shown.iter().map(|column| headings[*column]).collect();
    let rows = rows
        .iter()
        .map(|row| shown.iter().map(|column| row[*column].clone()).collect());
    tool::print_table(&headings, &rows.collect::<Vec<_>>())
}

/// The online replicas outside the ISR, as (partition, broker id, number of committed records
/// missing).
async fn lagging(admin: &Admin<RealIo>, topic: &Topic) -> Result<Vec<(i32, i32, i64)>, Failure> {
    let out_of_sync = topic.partitions.iter().flat_map(|p| {
        let is_out_of_sync = |id: &&i32| !p.isr.contains(id) && !p.offline.contains(id);
        p.replicas
            .iter()
            .filter(is_out_of_sync)
            .map(|id| (p.index, *id))
    });
    let out_of_sync: Vec<(i32, i32)> = out_of_sync.collect();
    let brokers: BTreeSet<i32> = out_of_sync.iter().map(|(_, id)| *id).collect();
    let brokers: Vec<i32> = brokers.into_iter().collect();
    let log_dirs = admin.describe_log_dirs(&brokers).await?;
    let lag = |(index, id): (i32, i32)| {
        let name = TopicPartition::new(topic.name.clone(), index);
        let directories = log_dirs.get(&id)?.as_ref().ok()?;
        let lag = directories.iter().find_map(|one| one.replicas.get(&name));
        Some((index, id, lag?.offset_lag))
    };
    Ok(out_of_sync.into_iter().filter_map(lag).collect())
}

async fn alter(
    admin: &Admin<RealIo>,
    topic: &str,
    partitions: Option<i32>,
    set: &[String],
    delete: &[String],
) -> Result<(), Failure> {
    let mut alterations = Vec::new();
    for entry in set {
        let (key, value) = key_value(entry)?;
        alterations.push(ConfigAlteration::set(key, value));
    }
    alterations.extend(
        delete
            .iter()
            .map(|key| ConfigAlteration::delete(key.as_str())),
    );
    if alterations.is_empty() && partitions.is_none() {
        return Err(Failure::new("nothing to change")
            .hint("pass --partitions N, --config KEY=VALUE or --delete-config KEY"));
    }
    if !alterations.is_empty() {
        let resource = ConfigResource::topic(topic);
        let altered = admin.alter_configs(&resource, &alterations, false).await;
        altered.map_err(|e| named(topic, e))?;
        warn_of_no_effect(set);
    }
    if let Some(total) = partitions {
        let grown = admin.create_partitions(topic, total, None).await;
        grown.map_err(|e| named(topic, e))?;
    }
    tool::print(&format!("altered {topic}\n"))
}
