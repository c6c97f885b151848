//! Chooses where a node's configuration comes from: a file, environment variables and overrides.

use std::path::Path;

use ottla::config::BrokerConfig;
use ottla_core::config::properties;

use super::{
    ServerArgs,
    environment::{MOUNTED_FILE, Variables},
    unread, volume,
};
use crate::config_file::{self, Host};

/// A node's configuration, and what its sources imply.
pub struct Loaded {
    pub config: BrokerConfig,
    /// Whether there is neither a file nor a variable, so that the user is probably trying Ottla.
    pub is_trial: bool,
    /// The log level that a variable sets.
    pub log_level: Option<&'static str>,
}

/// Loads the configuration. An override takes precedence over a variable, and that over the file.
pub fn load(args: &ServerArgs) -> Result<Loaded, String> {
    let (mut variables, mounted) = (Variables::of_process(), Path::new(MOUNTED_FILE));
    // A pipe can be read only once.
    let files = args
        .file
        .as_deref()
        .into_iter()
        .chain([mounted])
        .filter(|path| path.is_file());
    let texts = files.filter_map(|path| properties::decode(&config_file::read(path).ok()?).ok());
    variables.remove_placeholder_values(texts.chain(args.overrides.clone()));
    if !args.from_env && (args.file.is_some() || !variables.configure_a_node()) {
        if args.file.is_none() {
            unread::reject_variables(&variables, unread::is_of_another_image)?;
        }
        let config = config_file::load(args.file.as_deref(), &args.overrides)?;
        unread::check_skipped_variables(&variables, &config)?;
        return Ok(Loaded {
            config,
            is_trial: args.file.is_none(),
            log_level: None,
        });
    }
    unread::reject_variables(&variables, unread::is_unapplied)?;
    let entries = variables.entries(config_file::read)?;
    let from_variables = entries.iter().map(|(key, value)| format!("{key}={value}"));
    let mut overrides: Vec<_> = from_variables.chain(args.overrides.clone()).collect();
    let load = |overrides: &[String]| {
        if mounted.exists() {
            config_file::load(Some(mounted), overrides)
        } else if entries.contains_key("process.roles") {
            // The variables are a whole configuration, so every other key has Kafka's default.
            let loaded = BrokerConfig::load(Some(&[]), overrides, &Host);
            loaded.map_err(|error| format!("KAFKA_* variables: {error}"))
        } else {
            config_file::load(args.file.as_deref(), overrides)
        }
    };
    let mut config = load(&overrides)?;
    let is_replaced = mounted.exists() || entries.contains_key("process.roles");
    let skipped = args
        .file
        .as_deref()
        .filter(|path| is_replaced && *path != mounted);
    if volume::is_unset(&config)
        && let Some(dirs) = volume::log_dirs(&variables, skipped)?
    {
        overrides.push(format!("log.dirs={dirs}"));
        config = load(&overrides)?;
    }
    let others = unread::FILES.map(Path::new).into_iter();
    let others = others.filter(|path| args.from_env && Some(*path) != args.file.as_deref());
    for path in skipped
        .into_iter()
        .chain(others)
        .filter(|path| path.exists())
    {
        unread::check_skipped_file(path, &config)?;
    }
    Ok(Loaded {
        config,
        is_trial: false,
        log_level: variables.log_level(),
    })
}
