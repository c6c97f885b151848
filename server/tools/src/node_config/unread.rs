//! Stops a node whose security settings are in variables or files that it does not read.

use std::path::Path;

use ottla::config::BrokerConfig;
use ottla_core::config::{broker_key, properties};

use super::environment::{MOUNTED_FILE, Variables, is_key, key_of};
use crate::config_file;

/// Where the images of Apache, Bitnami, Confluent, Debezium and Strimzi have a node's properties.
pub(super) const FILES: [&str; 9] = [
    "/bitnami/kafka/config/server.properties",
    "/etc/kafka/docker/server.properties",
    "/etc/kafka/kafka.properties",
    "/etc/kafka/server.properties",
    "/kafka/config/server.properties",
    "/opt/bitnami/kafka/config/server.properties",
    "/opt/kafka/config/kraft/server.properties",
    "/opt/kafka/config/server.properties",
    "/opt/kafka/custom-config/server.config",
];

/// Prefixes of the variables with which other images configure a node. Their scripts add users,
/// stores and a data directory, so applying only the keys would give a different node.
const OTHER_IMAGES: [&str; 15] = [
    "CUSTOM_INIT_SCRIPT",
    "JAVA_TOOL_OPTIONS_FILE",
    "KAFKA_CERTIFICATE_PASSWORD",
    "KAFKA_CFG_",
    "KAFKA_CLIENT_PASSWORDS",
    "KAFKA_CLIENT_USERS",
    "KAFKA_CONFIGURATION",
    "KAFKA_CONF_FILE",
    "KAFKA_CONTROLLER_PASSWORD",
    "KAFKA_CONTROLLER_USER",
    "KAFKA_INTER_BROKER_PASSWORD",
    "KAFKA_INTER_BROKER_USER",
    "KAFKA_MOUNTED_CONF_DIR",
    "KAFKA_OPTS_FILE",
    "KAFKA_TLS_CLIENT_AUTH",
];

/// How the words of a security variable start.
const SECURITY_WORDS: [&str; 19] = [
    "ACL",
    "AUTH",
    "CERT",
    "FIPS",
    "JAAS",
    "KERBEROS",
    "KEYSTORE",
    "KEYTAB",
    "KRB5",
    "LDAP",
    "LISTENERS",
    "OAUTH",
    "PASSWORD",
    "SASL",
    "SECURITY",
    "SSL",
    "TLS",
    "TRUSTSTORE",
    "USER",
];

/// Parts of the variables for clients, and for components that Ottla does not run.
const OTHER_COMPONENTS: [&str; 12] = [
    "KAFKA_SASL_MECHANISM",
    "KAFKA_SECURITY_PROTOCOL",
    "_CLOUD_",
    "_JMX_",
    "_LICENSE_",
    "_REMOTE_LOG_",
    "_REPORTER_",
    "_REST_",
    "_RLMM_",
    "_RSM_",
    "_SCHEMA_REGISTRY_",
    "_ZOOKEEPER_",
];

pub(super) fn is_of_another_image(name: &str, value: &str) -> bool {
    OTHER_IMAGES.iter().any(|prefix| name.starts_with(prefix))
        || name == "ALLOW_PLAINTEXT_LISTENER"
            && !["yes", "true", "1"].contains(&&*value.to_lowercase())
}

/// Whether a variable may secure a node, and sets no key.
pub(super) fn is_unapplied(name: &str, value: &str) -> bool {
    let is_vendors = ["CONFLUENT_", "STRIMZI_"]
        .iter()
        .any(|prefix| name.starts_with(prefix));
    let is_about_security = |word: &str| SECURITY_WORDS.iter().any(|it| word.starts_with(it));
    is_of_another_image(name, value)
        || key_of(name).map_or(is_vendors, |key| !is_key(&key))
            && name.split('_').any(is_about_security)
            && !OTHER_COMPONENTS.iter().any(|part| name.contains(part))
}

/// Fails with the names of the variables that `is_rejected` selects by name and value.
pub(super) fn reject_variables(
    variables: &Variables,
    is_rejected: fn(&str, &str) -> bool,
) -> Result<(), String> {
    let rejected = variables
        .0
        .iter()
        .filter(|(name, value)| !value.is_empty() && is_rejected(name, value));
    reject(
        rejected,
        "Ottla takes the variables of the apache/kafka image: KAFKA_ and a broker key, without \
         CFG_. Set users in a listener's sasl.jaas.config, and stores in ssl.* keys",
    )
}

/// Checks the variables of a node that does not read them.
pub(super) fn check_skipped_variables(
    variables: &Variables,
    config: &BrokerConfig,
) -> Result<(), String> {
    let lost = variables.0.iter().filter(|(name, value)| {
        key_of(name).is_some_and(|key| {
            let key = key.trim_start_matches("cfg.");
            is_lost(key, value, config) || contradicts(key, value, config)
        })
    });
    reject(lost, "Pass --from-env, or set the keys in the file")
}

/// Whether a variable and the file disagree on a key that only nodes have, and that admits clients.
fn contradicts(key: &str, value: &str, config: &BrokerConfig) -> bool {
    let admits = match broker_key(key).map_or(key, |it| it.name) {
        "allow.everyone.if.no.acl.found" | "sasl.enabled.mechanisms" | "super.users" => true,
        name => name != key && is_restriction(name) && !name.ends_with("password"),
    };
    // A script may have written the variable into the file, with escapes or placeholders.
    let bare = |text: &str| {
        text.replace("\\n", "")
            .replace(|it: char| it.is_whitespace() || it == '\\', "")
    };
    let differs = config
        .entries
        .get(key)
        .is_some_and(|own| bare(own) != bare(value));
    admits && differs && !value.is_empty() && !value.contains("${")
}

/// Checks a properties file that the node does not read.
pub(super) fn check_skipped_file(path: &Path, config: &BrokerConfig) -> Result<(), String> {
    let in_file = |cause: &dyn std::fmt::Display| format!("{}: {cause}", path.display());
    let bytes = config_file::read(path).map_err(|error| in_file(&error))?;
    let entries = properties::parse(&bytes).map_err(|error| in_file(&error))?;
    let lost = entries.iter().filter(|(key, value)| {
        is_lost(key, value, config) || is_restriction(key) && !config.entries.contains_key(*key)
    });
    let remedy = format!("This file is not read: mount it as {MOUNTED_FILE}, or set variables");
    reject(lost, &remedy).map_err(|cause| in_file(&cause))
}

/// Whether a key limits who may connect. In a variable, it may be meant for a client.
fn is_restriction(key: &str) -> bool {
    key.starts_with("ssl.") || key.starts_with("sasl.")
}

/// Whether the entry asks for a protection of a node that `config` lacks.
fn is_lost(key: &str, value: &str, config: &BrokerConfig) -> bool {
    let value = value.trim().to_uppercase();
    let is_secure = |protocol: &str| protocol.starts_with("SSL") || protocol.starts_with("SASL_");
    let protocol_of = |name: &str| {
        let mut all = config.listeners.iter().chain(&config.controller_listeners);
        all.find(|it| it.name == name).map(|it| it.protocol.name())
    };
    let mut pairs = value
        .split(',')
        .filter_map(|item| item.trim().split_once(':'));
    let is_open = config
        .listeners
        .iter()
        .any(|it| !is_secure(it.protocol.name()));
    let own = config.entries.get(key).map(|own| own.trim().to_uppercase());
    match broker_key(key).map_or("", |key| key.name) {
        _ if value.is_empty() || own.as_ref() == Some(&value) => false,
        "listeners" | "advertised.listeners" => {
            is_open && pairs.any(|(name, _)| is_secure(name) && protocol_of(name).is_none())
        }
        "listener.security.protocol.map" => pairs.any(|(name, protocol)| {
            name != protocol
                && is_secure(protocol)
                && protocol_of(name).map_or(is_open, |it| it != protocol)
        }),
        "authorizer.class.name" => own.is_none_or(|own| own.is_empty()),
        "ssl.client.auth" => value != "NONE",
        name => name != key && is_restriction(name) && !name.ends_with("password") && own.is_none(),
    }
}

fn reject<'a>(
    entries: impl Iterator<Item = (&'a String, &'a String)>,
    remedy: &str,
) -> Result<(), String> {
    let names = Vec::from_iter(entries.map(|(name, _)| name.as_str()));
    match names.is_empty() {
        true => Ok(()),
        false => Err(format!(
            "ignoring {} could leave this node open. {remedy}",
            names.join(", ")
        )),
    }
}
