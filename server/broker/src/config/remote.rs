//! The location of tiered storage.

use std::time::Duration;

use ottla_core::limits::REMOTE_DELETE_DELAY;
use ottla_io::objects::Location;

use super::{BrokerConfig, ConfigError, own_keys};

const ENABLE: &str = "remote.log.storage.system.enable";
const URL: &str = "ottla.remote.storage.url";
const PLUG_IN: &str = "remote.log.storage.manager.class.name";

impl BrokerConfig {
    pub(crate) fn remote_delete_delay(&self) -> Result<Duration, ConfigError> {
        let key = "ottla.remote.delete.delay.ms";
        own_keys::text(&self.entries, key).map_or(Ok(REMOTE_DELETE_DELAY), |got| {
            let millis = got.parse().map_err(|_| ConfigError::NotMillis { key, got });
            millis.map(Duration::from_millis)
        })
    }
}

/// `None` if this node uses no object store.
pub(super) fn location(config: &BrokerConfig) -> Result<Option<Location>, ConfigError> {
    let invalid = |cause: &str| ConfigError::RemoteStorage {
        cause: cause.to_owned(),
    };
    config.remote_delete_delay()?;
    let url = own_keys::text(&config.entries, URL);
    let location = url
        .map(|it| Location::parse(&it))
        .transpose()
        .map_err(invalid)?;
    match &location {
        _ if !config.get_bool(ENABLE) || !config.roles.broker => Ok(None),
        // Kafka would take its subdirectories for damaged partitions.
        Some(Location::Folder(path)) if config.log_dirs.iter().any(|it| path.starts_with(it)) => {
            Err(invalid("the folder must not be in a log directory"))
        }
        Some(_) => Ok(location),
        None if config.get_text(PLUG_IN).is_some() => Err(invalid(&format!(
            "it is not set, and Ottla does not load the plug-in that {PLUG_IN} names"
        ))),
        None if !config.begins_alone => Err(invalid(&format!(
            "with {ENABLE}=true, the brokers of a cluster need a store that they all reach"
        ))),
        None => {
            let mut folder = config.log_dirs[0]
                .components()
                .as_path()
                .as_os_str()
                .to_owned();
            folder.push("-remote");
            Ok(Some(Location::Folder(folder.into())))
        }
    }
}

pub(super) fn warning(config: &BrokerConfig) -> Option<String> {
    let is_ignored = own_keys::text(&config.entries, URL).is_some() && !config.get_bool(ENABLE);
    is_ignored.then(|| format!("{URL} has no effect without {ENABLE}=true"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_broker_has_a_default_store() {
        let read = |text: &str| {
            let file = format!("log.dirs=/data/\n{ENABLE}=true\n{text}");
            let config = BrokerConfig::from_properties(file.as_bytes(), &[]);
            config
                .map(|it| it.remote_storage)
                .map_err(|error| error.to_string())
        };
        assert_eq!(read(""), Ok(Some(Location::Folder("/data-remote".into()))));
        assert_eq!(
            read(&format!("{URL}=s3://b/p")),
            Ok(Some(Location::Cloud("s3://b/p".into())))
        );
        assert_eq!(read(&format!("{URL}=s3://b\n{ENABLE}=false")), Ok(None));
        let broker = "process.roles=broker\nnode.id=2\ncontroller.listener.names=C\n\
                      controller.quorum.voters=1@localhost:9093";
        for (text, expected) in [
            (broker.to_owned(), "a store that they all reach"),
            (format!("{PLUG_IN}=a.B"), "does not load the plug-in"),
            (
                format!("{URL}=file:///data/remote"),
                "not be in a log directory",
            ),
            (
                format!("{URL}=s3://key:hunter2@b"),
                "come from the environment",
            ),
        ] {
            let error = read(&text).unwrap_err();
            assert!(
                error.starts_with(URL) && error.contains(expected),
                "{error}"
            );
            assert!(!error.contains("hunter2"), "{error}");
        }
    }
}
