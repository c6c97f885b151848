//! `ottla topic`: create, list, describe, alter and delete.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use ottla_client::{
    Topic,
    admin::{Admin, ConfigAlteration, ConfigResource, NewTopic},
};
use ottla_io::real::RealIo;
use serde_json::json;

use super::config_warnings::warn_of_no_effect;
use super::{
    connection::Cluster,
    tool::{self, Failure, key_value},
    topic_describe::{self, DescribeArgs},
};

/// Manages topics.
#[derive(Debug, Args)]
pub struct TopicArgs {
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
    /// Shows a topic's partitions with their offsets and sizes, and the configuration that differs
    /// from the default.
    Describe(DescribeArgs),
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
        let session = args.cluster.session(&io).await?;
        let admin = session.admin()?;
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
            TopicCommand::Describe(args) => topic_describe::run(&io, &session, &args).await,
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
