//! What this version does with Kafka's keys: acts on them, refuses them, or takes them without
//! effect, which is then told.

use ottla_core::config::{Entries, broker_key, listeners::Listener, why_no_effect};

use super::{ConfigError, Given, Roles};
use crate::settings::RACK_AWARE_SELECTOR;

/// The keys that are acted on, sorted. Every other key of Kafka's changes nothing yet.
const ACTED_ON: &[&str] = &[
    "advertised.listeners",
    "auto.create.topics.enable",
    "auto.leader.rebalance.enable",
    "broker.heartbeat.interval.ms",
    "broker.id",
    "broker.rack",
    "broker.session.timeout.ms",
    "compression.gzip.level",
    "compression.lz4.level",
    "compression.type",
    "compression.zstd.level",
    "config.providers",
    "connections.max.idle.ms",
    "controller.listener.names",
    "controller.quorum.auto.join.enable",
    "controller.quorum.bootstrap.servers",
    "controller.quorum.election.timeout.ms",
    "controller.quorum.fetch.max.bytes",
    "controller.quorum.fetch.timeout.ms",
    "controller.quorum.request.timeout.ms",
    "controller.quorum.voters",
    "cordoned.log.dirs",
    "default.replication.factor",
    "delete.topic.enable",
    "fetch.max.bytes",
    "group.initial.rebalance.delay.ms",
    "group.max.session.timeout.ms",
    "group.max.size",
    "group.min.session.timeout.ms",
    "initial.broker.registration.timeout.ms",
    "inter.broker.listener.name",
    "leader.imbalance.check.interval.seconds",
    "listener.security.protocol.map",
    "listeners",
    "log.cleanup.policy",
    "log.dir",
    "log.dirs",
    "log.flush.interval.messages",
    "log.flush.interval.ms",
    "log.flush.offset.checkpoint.interval.ms",
    "log.flush.scheduler.interval.ms",
    "log.index.interval.bytes",
    "log.index.size.max.bytes",
    "log.message.timestamp.after.max.ms",
    "log.message.timestamp.before.max.ms",
    "log.message.timestamp.type",
    "log.retention.bytes",
    "log.retention.check.interval.ms",
    "log.retention.hours",
    "log.retention.minutes",
    "log.retention.ms",
    "log.roll.hours",
    "log.roll.jitter.hours",
    "log.roll.jitter.ms",
    "log.roll.ms",
    "log.segment.bytes",
    "log.segment.delete.delay.ms",
    "max.connection.creation.rate",
    "max.connections",
    "max.connections.per.ip",
    "max.connections.per.ip.overrides",
    "max.incremental.fetch.session.cache.slots",
    "max.request.partition.size.limit",
    "message.max.bytes",
    "metadata.log.dir",
    "metadata.log.max.record.bytes.between.snapshots",
    "metadata.log.max.snapshot.interval.ms",
    "metadata.log.segment.bytes",
    "metadata.log.segment.ms",
    "min.insync.replicas",
    "node.id",
    "num.partitions",
    "num.recovery.threads.per.data.dir",
    "offset.metadata.max.bytes",
    "offsets.commit.timeout.ms",
    "offsets.load.buffer.size",
    "offsets.retention.check.interval.ms",
    "offsets.retention.minutes",
    "offsets.topic.num.partitions",
    "offsets.topic.replication.factor",
    "offsets.topic.segment.bytes",
    "process.roles",
    "producer.id.expiration.ms",
    "replica.fetch.backoff.ms",
    "replica.fetch.max.bytes",
    "replica.fetch.min.bytes",
    "replica.fetch.response.max.bytes",
    "replica.fetch.wait.max.ms",
    "replica.lag.time.max.ms",
    "replica.selector.class",
    "share.coordinator.state.topic.min.isr",
    "share.coordinator.state.topic.num.partitions",
    "share.coordinator.state.topic.replication.factor",
    "share.coordinator.state.topic.segment.bytes",
    "socket.request.max.bytes",
    "transaction.state.log.min.isr",
    "transaction.state.log.num.partitions",
    "transaction.state.log.replication.factor",
    "transaction.state.log.segment.bytes",
    "unclean.leader.election.enable",
    "unclean.leader.election.interval.ms",
];

/// Whether the broker reads this key from its file.
pub(super) fn is_read(key: &str) -> bool {
    ACTED_ON.contains(&key)
}

/// Classes that decide who may do what: a broker that started without them would let in what its
/// owner keeps out.
const REFUSED_CLASSES: [&str; 3] = [
    "alter.config.policy.class.name",
    "authorizer.class.name",
    "create.topic.policy.class.name",
];

/// The selectors of replicas that come with Kafka. With another one, consumers read from the leader.
const SELECTORS: [&str; 3] = [
    "",
    "org.apache.kafka.common.replica.LeaderSelector",
    RACK_AWARE_SELECTOR,
];

/// Set only while a broker runs, so that no file has them (KIP-73).
const RATES: [&str; 3] = [
    "follower.replication.throttled.rate",
    "leader.replication.throttled.rate",
    "replica.alter.log.dirs.io.max.bytes.per.second",
];

/// Whether the broker acts on this value of a key.
pub(crate) fn acts_on(key: &str, value: &str) -> bool {
    match key {
        "log.cleanup.policy" => why_no_effect("cleanup.policy", value).is_none(),
        _ => ACTED_ON.binary_search(&key).is_ok() || RATES.contains(&key),
    }
}

/// The keys of Kafka's that are given, other than at their default, and have no effect.
pub(super) fn without_effect(entries: &Entries) -> Vec<String> {
    let changes = |(name, value): &(&String, &String)| {
        let Some(key) = broker_key(name) else {
            return false;
        };
        if key.name == "replica.selector.class" {
            return !SELECTORS.contains(&value.trim());
        }
        let default = key.default.and_then(|text| key.parse(text).ok());
        // A listener's own value (`listener.name.NAME.KEY`) has no effect, whatever the key's has.
        !acts_on(name, value) && key.parse(value).ok() != default
    };
    entries
        .iter()
        .filter(changes)
        .map(|(name, _)| name.clone())
        .collect()
}

/// Refuses what this version cannot do: run classes of Java's, or keep logs elsewhere.
pub(super) fn refuse_unsupported(text: &Given<'_>) -> Result<(), ConfigError> {
    let not_supported = |key: &str| {
        Err(ConfigError::NotSupported {
            key: key.to_owned(),
            value: text.entries.get(key).cloned().unwrap_or_default(),
        })
    };
    for key in REFUSED_CLASSES {
        if text.text(key).is_some() {
            return not_supported(key);
        }
    }
    let tiered = "remote.log.storage.system.enable";
    if text.value(tiered) == Some(ottla_core::config::Value::Boolean(true)) {
        return not_supported(tiered);
    }
    Ok(())
}

/// Whether a node begins a cluster by itself: it is both, and names no other controller.
pub(super) fn begins_alone(
    text: &Given<'_>,
    node_id: i32,
    roles: Roles,
    controllers: &[Listener],
) -> bool {
    let this_node = |voter: &String| voter.split_once('@').map(|(id, _)| id.trim().parse());
    let voters = text.list("controller.quorum.voters");
    let votes_alone =
        voters.is_empty() || matches!(&voters[..], [one] if this_node(one) == Some(Ok(node_id)));
    // A host has many names, but only one controller listens on a port of it.
    let ours = |server: &String| {
        let port = server.rsplit_once(':').map(|(_, port)| port.parse());
        controllers.iter().any(|own| port == Some(Ok(own.port)))
    };
    let servers = text.list("controller.quorum.bootstrap.servers");
    let looks_to_itself = servers.is_empty() || matches!(&servers[..], [one] if ours(one));
    roles.broker && roles.controller && votes_alone && looks_to_itself
}

#[cfg(test)]
mod tests {
    use super::{super::BrokerConfig, *};

    #[test]
    fn the_keys_that_are_acted_on_are_kafkas_and_sorted() {
        assert!(ACTED_ON.windows(2).all(|pair| pair[0] < pair[1]));
        for key in ACTED_ON {
            assert!(broker_key(key).is_some(), "{key}");
        }
    }

    fn read(file: &str) -> Result<BrokerConfig, ConfigError> {
        BrokerConfig::from_properties(file.as_bytes(), &[])
    }

    #[test]
    fn a_key_that_is_known_and_changes_nothing_is_named_unless_it_is_at_its_default() {
        let config =
            read("num.io.threads=8\nnum.network.threads=7\nlog.preallocate=true\nfoo=1").unwrap();
        assert_eq!(
            config.without_effect,
            ["log.preallocate", "num.network.threads"]
        );
        let of_listener = "listener.name.plaintext.max.connection.creation.rate";
        let both = format!("max.connection.creation.rate=7\n{of_listener}=7");
        assert_eq!(read(&both).unwrap().without_effect, [of_listener]);
        let compacted = read("log.cleanup.policy=compact").unwrap();
        assert_eq!(compacted.without_effect, ["log.cleanup.policy"]);
        let own = read("replica.selector.class=a.B").unwrap();
        assert_eq!(own.without_effect, ["replica.selector.class"]);
        let kafkas = format!("replica.selector.class={RACK_AWARE_SELECTOR}");
        assert!(read(&kafkas).unwrap().without_effect.is_empty());
        let alone = BrokerConfig::single_node(&[]).unwrap();
        assert!(alone.without_effect.is_empty() && alone.warnings().is_empty());
    }

    #[test]
    fn what_this_version_cannot_do_is_refused_with_key_and_value() {
        let controller = "listeners=PLAINTEXT://:9092,CONTROLLER://:9093\n\
                          controller.listener.names=CONTROLLER\nnode.id=1\n";
        for refused in [
            "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "create.topic.policy.class.name=a.B",
            "alter.config.policy.class.name=a.B",
            "remote.log.storage.system.enable=true",
        ] {
            let error = read(&format!("{controller}{refused}")).unwrap_err();
            assert_eq!(error.to_string(), format!("{refused} is not supported yet"));
        }
        for taken in [
            "controller.quorum.voters=1@localhost:9093",
            "controller.quorum.bootstrap.servers=localhost:9093",
            "authorizer.class.name=",
            "process.roles=controller,broker",
        ] {
            let config = read(&format!("{controller}{taken}")).unwrap();
            assert!(
                config.without_effect.is_empty() && config.begins_alone(),
                "{taken}"
            );
        }
        for shared in [
            "process.roles=broker",
            "controller.quorum.voters=2@localhost:9093",
            "controller.quorum.voters=1@a:9093,2@b:9093",
            "controller.quorum.bootstrap.servers=a:9093,b:9093",
            "controller.quorum.bootstrap.servers=a:9193",
        ] {
            let config = read(&format!("{controller}{shared}")).unwrap();
            assert!(
                config.without_effect.is_empty() && !config.begins_alone(),
                "{shared}"
            );
        }
    }
}
