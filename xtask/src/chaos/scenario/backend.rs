//! Configures, formats and starts a server of Ottla or Apache Kafka. Both get the same settings:
//! their own defaults, the cluster's shape, and what the scenario sets.

use std::{
    fmt::Write as _,
    path::{Path, PathBuf},
    process::Command,
};

use super::simulator::{Config, Scenario, Server};
use crate::{chaos::node::Address, host::Host};

const CLUSTER_ID: &str = "Y2hhb3Mtc2NlbmFyaW8tMQ";
const RACK_AWARE_SELECTOR: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";
/// Several brokers share this machine and restart often, so they compile little and start small.
const JVM_OPTIONS: &str = "-Xmx1G -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData";

/// A broker implementation, with the program that runs it.
#[derive(Clone, Debug)]
pub(super) enum Backend {
    Ottla(PathBuf),
    Kafka(PathBuf),
}

impl Backend {
    fn command(&self, host: Option<&Host>) -> Command {
        let (Self::Ottla(program) | Self::Kafka(program)) = self;
        let mut command = Host::command_on(host, program);
        if let Self::Kafka(_) = self {
            command.env("KAFKA_OPTS", JVM_OPTIONS);
        }
        command
    }

    /// The command that formats a log directory. The caller adds [`Layout::format_options`].
    pub(super) fn format(&self, host: Option<&Host>, properties: &Path) -> Command {
        let mut command = self.command(host);
        command.args(["storage", "format", "--cluster-id", CLUSTER_ID, "--config"]);
        command.arg(properties);
        command
    }

    pub(super) fn server(&self, host: Option<&Host>, properties: &Path) -> Command {
        let mut command = self.command(host);
        match self {
            Self::Ottla(_) => command.arg("server"),
            Self::Kafka(_) => command.args(["class", "kafka.Kafka"]),
        };
        command.arg(properties);
        command
    }
}

/// A scenario's servers with their addresses.
pub(super) struct Layout<'a> {
    pub(super) scenario: &'a Scenario,
    pub(super) addresses: Vec<Address>,
}

impl Layout<'_> {
    fn servers(&self) -> impl Iterator<Item = (&Server, &Address)> {
        self.scenario.servers.iter().zip(&self.addresses)
    }

    fn join_controllers(&self, entry: fn(usize, &str) -> String) -> String {
        let controllers = self.servers().filter(|(server, _)| server.is_controller);
        let entries = controllers.map(|(server, address)| entry(server.id, &address.controllers));
        entries.collect::<Vec<_>>().join(",")
    }

    pub(super) fn bootstrap(&self) -> String {
        let brokers = self.servers().filter(|(server, _)| server.is_broker);
        let addresses = brokers.map(|(_, address)| &*address.clients);
        addresses.collect::<Vec<_>>().join(",")
    }

    /// The settings of the server at index `node`. Replication is configured as in the simulator.
    pub(super) fn settings(&self, node: usize, data: &Path) -> Config {
        let (server, address) = (&self.scenario.servers[node], &self.addresses[node]);
        let by_role = |broker: &str, controller: &str| match server {
            Server {
                is_broker: true,
                is_controller: true,
                ..
            } => format!("{broker},{controller}"),
            Server {
                is_broker: true, ..
            } => broker.to_owned(),
            _ => controller.to_owned(),
        };
        let clients = format!("PLAINTEXT://{}", address.clients);
        let controllers = format!("CONTROLLER://{}", address.controllers);
        let replicas = self.scenario.broker_count().min(3);
        let mut settings = vec![
            ("node.id", server.id.to_string()),
            ("process.roles", by_role("broker", "controller")),
            ("listeners", by_role(&clients, &controllers)),
            ("controller.listener.names", "CONTROLLER".to_owned()),
            ("log.dirs", data.display().to_string()),
            ("offsets.topic.replication.factor", replicas.to_string()),
            ("min.insync.replicas", (replicas / 2 + 1).to_string()),
        ];
        if self.scenario.cluster.dynamic_quorum {
            let servers = self.join_controllers(|_, address| address.to_owned());
            let joins = server.is_controller.to_string();
            settings.push(("controller.quorum.bootstrap.servers", servers));
            settings.push(("controller.quorum.auto.join.enable", joins));
        } else {
            let voters = self.join_controllers(|id, address| format!("{id}@{address}"));
            settings.push(("controller.quorum.voters", voters));
        }
        if let Some(rack) = &server.rack {
            settings.push(("broker.rack", rack.clone()));
            settings.push(("replica.selector.class", RACK_AWARE_SELECTOR.to_owned()));
        }
        let settings = settings.into_iter().map(|(key, it)| (key.to_owned(), it));
        settings
            .chain(self.scenario.cluster.config.clone())
            .collect()
    }

    /// A controller with a replaced disk joins a dynamic quorum as a new voter, if there is another
    /// controller to join.
    pub(super) fn format_options(&self, node: usize, is_replacement: bool) -> Vec<String> {
        let (cluster, servers) = (&self.scenario.cluster, &self.scenario.servers);
        let release = cluster.release.iter();
        let mut options: Vec<_> = release
            .map(|it| format!("--release-version={it}"))
            .collect();
        let has_peers = servers.iter().filter(|it| it.is_controller).count() > 1;
        if cluster.dynamic_quorum && servers[node].is_controller {
            // A directory ID is 22 characters of Base64.
            let voter = |id, address: &str| format!("{id}@{address}:chaos-directory-{id:05}A");
            options.push(match is_replacement && has_peers {
                true => "--no-initial-controllers".to_owned(),
                false => format!("--initial-controllers={}", self.join_controllers(voter)),
            });
        }
        options
    }
}

/// The text of a Java properties file. Any text in a key or a value stays that text.
pub(super) fn properties(settings: &Config) -> String {
    let escape = |text: &str| {
        let mut escaped = String::new();
        for unit in text.encode_utf16() {
            let _ = match u8::try_from(unit) {
                Ok(byte) if byte.is_ascii_graphic() && !b"\\=#!".contains(&byte) => {
                    escaped.write_char(byte.into())
                }
                _ => write!(escaped, "\\u{unit:04x}"),
            };
        }
        escaped
    };
    let line = |(key, value): (&String, &String)| {
        format!("{}={}\n", escape(key).replace(':', "\\:"), escape(value))
    };
    settings.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A broker, a combined node and a controller.
    fn mixed_roles() -> Scenario {
        let mut scenario = Scenario::example(3, json!([]));
        scenario.servers[0].is_controller = false;
        scenario.servers[2].is_broker = false;
        scenario
    }

    fn layout(scenario: &Scenario) -> Layout<'_> {
        let address = |id| Address {
            clients: format!("h{id}:9092"),
            controllers: format!("h{id}:9093"),
        };
        let addresses = (1..=3).map(address).collect();
        Layout {
            scenario,
            addresses,
        }
    }

    #[test]
    fn settings_follow_the_roles_and_the_scenario_overrides_them() {
        let mut scenario = mixed_roles();
        let config = &mut scenario.cluster.config;
        config.insert("min.insync.replicas".into(), "1".into());
        let layout = layout(&scenario);
        let settings = [0, 1, 2].map(|node| layout.settings(node, Path::new("data")));
        assert_eq!(layout.bootstrap(), "h1:9092,h2:9092");
        assert_eq!(settings[0]["listeners"], "PLAINTEXT://h1:9092");
        assert_eq!(settings[1]["process.roles"], "broker,controller");
        assert_eq!(settings[2]["listeners"], "CONTROLLER://h3:9093");
        assert_eq!(
            settings[0]["controller.quorum.voters"],
            "2@h2:9093,3@h3:9093"
        );
        assert_eq!(settings[0]["offsets.topic.replication.factor"], "2");
        assert_eq!(settings[0]["min.insync.replicas"], "1");
        assert!(!settings[0].keys().any(|key| key.contains("flush")));
    }

    #[test]
    fn replaced_disk_does_not_bootstrap_a_dynamic_quorum_again() {
        let mut scenario = mixed_roles();
        assert!(layout(&scenario).format_options(1, false).is_empty());
        scenario.cluster.dynamic_quorum = true;
        let layout = layout(&scenario);
        assert!(layout.format_options(0, false).is_empty());
        assert!(layout.format_options(1, false)[0].contains("=2@h2:9093:"));
        assert_eq!(layout.format_options(1, true), ["--no-initial-controllers"]);
    }

    #[test]
    fn value_cannot_add_a_property() {
        let settings = Config::from([("a:b".to_owned(), "1\nlog.dirs=/é".to_owned())]);
        let expected = "a\\:b=1\\u000alog.dirs\\u003d/\\u00e9\n";
        assert_eq!(properties(&settings), expected);
    }
}
