//! Reads a node's configuration from `KAFKA_*` variables, as Apache Kafka's container image does.

use std::{collections::BTreeMap, path::Path};

use ottla_core::config::{Entries, broker_key, properties};

/// The properties file that a user of Kafka's image mounts.
pub(super) const MOUNTED_FILE: &str = "/mnt/shared/config/server.properties";

/// The directory in which Kafka's image expects key stores and their password files.
const SECRETS_DIR: &str = "/etc/kafka/secrets";

/// The cluster id of Kafka's image if `CLUSTER_ID` is unset. Many Compose files rely on it.
const DEFAULT_CLUSTER_ID: &str = "5L6g3nShT-eMCtK--X86sw";

/// Prefixes of the variables that configure the JVM or its logging, and of those that Kubernetes
/// sets for a service named `kafka`. Each follows `KAFKA_`.
const NOT_KEYS: [&str; 12] = [
    "GC_LOG_OPTS",
    "HEAP_OPTS",
    "HOME",
    "JMX_",
    "JVM_PERFORMANCE_OPTS",
    "LOG4J_",
    "OPTS",
    "PORT",
    "SERVICE_HOST",
    "SERVICE_PORT",
    "TOOLS_LOG4J_",
    "VERSION",
];

/// The image's shorthands: a file name in [`SECRETS_DIR`], and the key that it stands for.
const STORE_FILES: [(&str, &str); 2] = [
    ("ssl.keystore.filename", "ssl.keystore.location"),
    ("ssl.truststore.filename", "ssl.truststore.location"),
];
const PASSWORD_FILES: [(&str, &str); 3] = [
    ("ssl.key.credentials", "ssl.key.password"),
    ("ssl.keystore.credentials", "ssl.keystore.password"),
    ("ssl.truststore.credentials", "ssl.truststore.password"),
];

/// Environment variables by name.
pub(super) struct Variables(pub(super) BTreeMap<String, String>);

impl Variables {
    /// The variables of this process.
    pub(super) fn of_process() -> Self {
        let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
        let all = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
        Self(all.collect())
    }

    /// Whether a variable sets a key that only a node has. A shell may hold `KAFKA_*` variables
    /// for clients, whose TLS and SASL keys are a broker's too.
    pub(super) fn configure_a_node(&self) -> bool {
        let is_shared = |key: &str| ["ssl.", "sasl."].iter().any(|it| key.starts_with(it));
        let mut keys = self.0.keys().filter_map(|name| key_of(name));
        keys.any(|key| is_key(&key) && !is_shared(&key))
    }

    /// Removes the variables that set no key, and that a placeholder in `texts` or in another
    /// variable reads.
    pub(super) fn remove_placeholder_values(&mut self, texts: impl Iterator<Item = String>) {
        let texts = Vec::from_iter(texts.chain(self.0.values().cloned()));
        self.0.retain(|name, _| {
            let end = format!(":{name}}}");
            key_of(name).is_none_or(|key| is_key(&key)) || !texts.iter().any(|it| it.contains(&end))
        });
    }

    /// The level that `KAFKA_LOG4J_ROOT_LOGLEVEL` sets.
    pub(super) fn log_level(&self) -> Option<&'static str> {
        let level = self.0.get("KAFKA_LOG4J_ROOT_LOGLEVEL")?.trim();
        let level = match level.to_ascii_lowercase().as_str() {
            "fatal" => "error".to_owned(),
            other => other.to_owned(),
        };
        let levels = ["off", "error", "warn", "info", "debug", "trace"];
        levels.into_iter().find(|it| *it == level)
    }

    /// The configuration entries. `read` returns the contents of a password file.
    pub(super) fn entries(
        &self,
        read: impl Fn(&Path) -> std::io::Result<Vec<u8>>,
    ) -> Result<Entries, String> {
        let entry = |(name, value): (&String, &String)| Some((key_of(name)?, unescape(value)));
        let mut entries: Entries = self.0.iter().filter_map(entry).collect();
        let secret = |name: String| Path::new(SECRETS_DIR).join(name);
        for (shorthand, key) in STORE_FILES {
            if let Some(path) = entries.remove(shorthand).map(secret) {
                entries.insert(key.into(), path.display().to_string());
            }
        }
        for (shorthand, key) in PASSWORD_FILES {
            if let Some(path) = entries.remove(shorthand).map(secret) {
                let password = read(&path).map_err(|error| {
                    let name = shorthand.replace('.', "_").to_ascii_uppercase();
                    format!("KAFKA_{name}: {}: {error}", path.display())
                })?;
                entries.insert(key.into(), String::from_utf8_lossy(&password).into());
            }
        }
        let advertised = entries.get("advertised.listeners").cloned();
        if let Some(advertised) = advertised.filter(|it| !it.is_empty())
            && entries.get("listeners").is_none_or(String::is_empty)
        {
            entries.insert("listeners".into(), on_every_address(&advertised));
        }
        let default = entries.contains_key("process.roles");
        let given = self.0.get("CLUSTER_ID").filter(|id| !id.trim().is_empty());
        if let Some(id) = given
            .cloned()
            .or(default.then(|| DEFAULT_CLUSTER_ID.into()))
        {
            entries.entry("ottla.cluster.id".into()).or_insert(id);
        }
        Ok(entries)
    }
}

/// The key that a variable sets: `_` stands for `.`, `__` for `_`, and `___` for `-`.
pub(super) fn key_of(variable: &str) -> Option<String> {
    let name = variable.strip_prefix("KAFKA_")?;
    if name.is_empty()
        || is_service_link(name)
        || NOT_KEYS.iter().any(|prefix| name.starts_with(prefix))
    {
        return None;
    }
    let dotted = name.to_ascii_lowercase().replace('_', ".");
    Some(dotted.replace("...", "-").replace("..", "_"))
}

/// Whether Kubernetes sets the variable for a service such as `kafka-tls`.
fn is_service_link(name: &str) -> bool {
    name.ends_with("_SERVICE_HOST") || name.split('_').any(|word| word == "PORT")
}

/// Whether a node reads the key, or the key that it is a shorthand for.
pub(super) fn is_key(key: &str) -> bool {
    broker_key(key).is_some()
        || ["super.users", "allow.everyone.if.no.acl.found"].contains(&key)
        || ["ottla.", "config.providers."]
            .iter()
            .any(|prefix| key.starts_with(prefix))
        || STORE_FILES
            .iter()
            .chain(&PASSWORD_FILES)
            .any(|(shorthand, _)| *shorthand == key)
}

/// Kafka's image writes a value into a properties file, so backslashes are escapes. A value of
/// several lines, which that file cannot hold, stays as it is.
fn unescape(value: &str) -> String {
    match properties::parse(format!("key={value}").as_bytes()) {
        Ok(mut parsed) if parsed.len() == 1 => parsed.remove("key").unwrap_or_default(),
        _ => value.to_owned(),
    }
}

/// Replaces the host of each listener with `0.0.0.0`.
fn on_every_address(listeners: &str) -> String {
    let one = |listener: &str| match (listener.split_once("://"), listener.rsplit_once(':')) {
        (Some((name, _)), Some((_, port))) => format!("{name}://0.0.0.0:{port}"),
        _ => listener.to_owned(),
    };
    listeners.split(',').map(one).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variables(all: &[(&str, &str)]) -> Variables {
        let owned = all.iter().map(|&(name, value)| (name.into(), value.into()));
        Variables(owned.collect())
    }

    fn lines(all: &[(&str, &str)]) -> Result<Vec<String>, String> {
        let read = |path: &Path| match path == Path::new("/etc/kafka/secrets/creds") {
            true => Ok(b"hunter2".to_vec()),
            false => Err(std::io::Error::other("missing")),
        };
        let entries = variables(all).entries(read)?.into_iter();
        Ok(entries.map(|(k, v)| format!("{k}={v}")).collect())
    }

    #[test]
    fn variables_become_the_keys_that_kafkas_image_writes() {
        let all = [
            ("KAFKA_LISTENER_NAME_A__B_SCRAM___SHA___256_X", "a \\\n  b"),
            ("KAFKA_ADVERTISED_LISTENERS", "A://[::1]:1,B://host:2"),
            ("KAFKA_SSL_KEYSTORE_FILENAME", "node.jks"),
            ("KAFKA_SSL_KEY_CREDENTIALS", "creds"),
            ("KAFKA_SSL_KEYSTORE_KEY", "first\nsecond"),
            ("KAFKA_HEAP_OPTS", "-Xmx1g"),
            ("KAFKA_PORT_9092_TCP", "tcp://10.0.0.1:9092"),
            ("CLUSTER_ID", "abc"),
            ("HOME", "/"),
        ];
        let expected = [
            "advertised.listeners=A://[::1]:1,B://host:2",
            "listener.name.a_b.scram-sha-256.x=a b",
            "listeners=A://0.0.0.0:1,B://0.0.0.0:2",
            "ottla.cluster.id=abc",
            "ssl.key.password=hunter2",
            "ssl.keystore.key=first\nsecond",
            "ssl.keystore.location=/etc/kafka/secrets/node.jks",
        ];
        assert_eq!(lines(&all).unwrap(), expected);
    }

    #[test]
    fn nodes_without_a_cluster_id_share_the_default_of_kafkas_image() {
        let expected = [
            "ottla.cluster.id=5L6g3nShT-eMCtK--X86sw",
            "process.roles=broker",
        ];
        let lines = lines(&[("KAFKA_PROCESS_ROLES", "broker")]);
        assert_eq!(lines.unwrap(), expected);
    }

    #[test]
    fn missing_password_file_is_named_with_its_variable() {
        let error = lines(&[("KAFKA_SSL_KEYSTORE_CREDENTIALS", "other")]).unwrap_err();
        let expected = "KAFKA_SSL_KEYSTORE_CREDENTIALS: /etc/kafka/secrets/other: missing";
        assert_eq!(error, expected);
    }

    #[test]
    fn variables_of_clients_do_not_configure_a_node() {
        let clients = [
            ("KAFKA_BOOTSTRAP_SERVERS", "host:9092"),
            ("KAFKA_SSL_KEYSTORE_LOCATION", "client.jks"),
            ("KAFKA_HOME", "/opt/kafka"),
            ("CLUSTER_ID", "abc"),
        ];
        assert!(!variables(&clients).configure_a_node());
        assert!(variables(&[("KAFKA_NUM_PARTITIONS", "3")]).configure_a_node());
    }
}
