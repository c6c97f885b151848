//! Which of Kafka's keys this version implements, rejects, or accepts with a warning that they have
//! no effect.

use ottla_core::{
    config::{Entries, broker_key},
    group::server_assigned::Assignor,
};

use super::{ConfigError, SecuritySettings, StaticValues, security};

/// The implemented keys, sorted. All other Kafka keys have no effect yet.
const ACTED_ON: &[&str] = &[
    "add.partitions.to.txn.retry.backoff.max.ms",
    "add.partitions.to.txn.retry.backoff.ms",
    "advertised.listeners",
    "authorizer.class.name",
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
    "controlled.shutdown.enable",
    "controller.listener.names",
    "controller.quorum.auto.join.enable",
    "controller.quorum.bootstrap.servers",
    "controller.quorum.election.timeout.ms",
    "controller.quorum.fetch.max.bytes",
    "controller.quorum.fetch.timeout.ms",
    "controller.quorum.request.timeout.ms",
    "controller.quorum.voters",
    "controller.quota.window.num",
    "controller.quota.window.size.seconds",
    "cordoned.log.dirs",
    "default.replication.factor",
    "delegation.token.expiry.check.interval.ms",
    "delegation.token.expiry.time.ms",
    "delegation.token.max.lifetime.ms",
    "delegation.token.secret.key",
    "delete.topic.enable",
    "errors.deadletterqueue.auto.create.topics.enable",
    "errors.deadletterqueue.topic.name.prefix",
    "fetch.max.bytes",
    "group.consumer.assignment.interval.ms",
    "group.consumer.assignors",
    "group.consumer.heartbeat.interval.ms",
    "group.consumer.max.assignment.interval.ms",
    "group.consumer.max.heartbeat.interval.ms",
    "group.consumer.max.session.timeout.ms",
    "group.consumer.max.size",
    "group.consumer.migration.policy",
    "group.consumer.min.assignment.interval.ms",
    "group.consumer.min.heartbeat.interval.ms",
    "group.consumer.min.session.timeout.ms",
    "group.consumer.regex.refresh.interval.ms",
    "group.consumer.session.timeout.ms",
    "group.coordinator.rebalance.protocols",
    "group.initial.rebalance.delay.ms",
    "group.max.session.timeout.ms",
    "group.max.size",
    "group.min.session.timeout.ms",
    "group.share.assignment.interval.ms",
    "group.share.delivery.count.limit",
    "group.share.heartbeat.interval.ms",
    "group.share.initialize.retry.interval.ms",
    "group.share.max.assignment.interval.ms",
    "group.share.max.delivery.count.limit",
    "group.share.max.heartbeat.interval.ms",
    "group.share.max.partition.max.record.locks",
    "group.share.max.record.lock.duration.ms",
    "group.share.max.session.timeout.ms",
    "group.share.max.share.sessions",
    "group.share.max.size",
    "group.share.min.assignment.interval.ms",
    "group.share.min.delivery.count.limit",
    "group.share.min.heartbeat.interval.ms",
    "group.share.min.partition.max.record.locks",
    "group.share.min.record.lock.duration.ms",
    "group.share.min.session.timeout.ms",
    "group.share.partition.max.record.locks",
    "group.share.record.lock.duration.ms",
    "group.share.session.timeout.ms",
    "group.streams.acceptable.recovery.lag",
    "group.streams.assignment.interval.ms",
    "group.streams.heartbeat.interval.ms",
    "group.streams.initial.rebalance.delay.ms",
    "group.streams.max.assignment.interval.ms",
    "group.streams.max.heartbeat.interval.ms",
    "group.streams.max.session.timeout.ms",
    "group.streams.max.size",
    "group.streams.max.standby.replicas",
    "group.streams.min.assignment.interval.ms",
    "group.streams.min.heartbeat.interval.ms",
    "group.streams.min.session.timeout.ms",
    "group.streams.min.task.offset.interval.ms",
    "group.streams.num.standby.replicas",
    "group.streams.rack.aware.assignment.tags",
    "group.streams.session.timeout.ms",
    "group.streams.task.offset.interval.ms",
    "initial.broker.registration.timeout.ms",
    "inter.broker.listener.name",
    "leader.imbalance.check.interval.seconds",
    "listener.security.protocol.map",
    "listeners",
    "log.cleaner.backoff.ms",
    "log.cleaner.dedupe.buffer.size",
    "log.cleaner.delete.retention.ms",
    "log.cleaner.enable",
    "log.cleaner.io.buffer.load.factor",
    "log.cleaner.io.buffer.size",
    "log.cleaner.io.max.bytes.per.second",
    "log.cleaner.max.compaction.lag.ms",
    "log.cleaner.min.cleanable.ratio",
    "log.cleaner.min.compaction.lag.ms",
    "log.cleaner.threads",
    "log.cleanup.policy",
    "log.dir",
    "log.dirs",
    "log.flush.interval.messages",
    "log.flush.interval.ms",
    "log.flush.offset.checkpoint.interval.ms",
    "log.flush.scheduler.interval.ms",
    "log.index.interval.bytes",
    "log.index.size.max.bytes",
    "log.local.retention.bytes",
    "log.local.retention.ms",
    "log.message.timestamp.after.max.ms",
    "log.message.timestamp.before.max.ms",
    "log.message.timestamp.type",
    "log.remote.copy.lag.bytes",
    "log.remote.copy.lag.ms",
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
    "max.decompressed.message.bytes",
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
    "quota.window.num",
    "quota.window.size.seconds",
    "remote.fetch.max.wait.ms",
    "remote.list.offsets.request.timeout.ms",
    "remote.log.manager.copier.thread.pool.size",
    "remote.log.manager.copy.max.bytes.per.second",
    "remote.log.manager.fetch.max.bytes.per.second",
    "remote.log.manager.task.interval.ms",
    "remote.log.reader.threads",
    "remote.log.storage.system.enable",
    "replica.fetch.backoff.ms",
    "replica.fetch.max.bytes",
    "replica.fetch.min.bytes",
    "replica.fetch.response.max.bytes",
    "replica.fetch.wait.max.ms",
    "replica.high.watermark.checkpoint.interval.ms",
    "replica.lag.time.max.ms",
    "replica.selector.class",
    "security.inter.broker.protocol",
    "share.coordinator.cold.partition.snapshot.interval.ms",
    "share.coordinator.load.buffer.size",
    "share.coordinator.snapshot.update.records.per.snapshot",
    "share.coordinator.state.topic.min.isr",
    "share.coordinator.state.topic.num.partitions",
    "share.coordinator.state.topic.prune.interval.ms",
    "share.coordinator.state.topic.replication.factor",
    "share.coordinator.state.topic.segment.bytes",
    "share.coordinator.write.timeout.ms",
    "socket.receive.buffer.bytes",
    "socket.request.max.bytes",
    "socket.send.buffer.bytes",
    "telemetry.max.bytes",
    "transaction.abort.timed.out.transaction.cleanup.interval.ms",
    "transaction.max.timeout.ms",
    "transaction.partition.verification.enable",
    "transaction.remove.expired.transaction.cleanup.interval.ms",
    "transaction.state.log.load.buffer.size",
    "transaction.state.log.min.isr",
    "transaction.state.log.num.partitions",
    "transaction.state.log.replication.factor",
    "transaction.state.log.segment.bytes",
    "transactional.id.expiration.ms",
    "unclean.leader.election.enable",
    "unclean.leader.election.interval.ms",
];

/// Whether the broker reads this key from its file.
pub(super) fn is_read(key: &str) -> bool {
    ACTED_ON.contains(&key)
}

/// Keys that name access control classes. A broker that ignored them would allow requests that the
/// operator meant to deny.
const ACCESS_CONTROL_KEYS: [&str; 2] = [
    "alter.config.policy.class.name",
    "create.topic.policy.class.name",
];

/// Kafka's built-in replica selector for fetching from the closest replica (KIP-392).
pub(crate) const RACK_AWARE_SELECTOR: &str =
    "org.apache.kafka.common.replica.RackAwareReplicaSelector";

/// Kafka's built-in replica selectors. With any other class, consumers fetch from the leader.
const SELECTORS: [&str; 3] = [
    "",
    "org.apache.kafka.common.replica.LeaderSelector",
    RACK_AWARE_SELECTOR,
];

/// The replication throttles, which exist only as dynamic configuration (KIP-73).
const RATES: [&str; 3] = [
    "follower.replication.throttled.rate",
    "leader.replication.throttled.rate",
    "replica.alter.log.dirs.io.max.bytes.per.second",
];

/// Whether the broker acts on a key.
pub(crate) fn acts_on(key: &str) -> bool {
    ACTED_ON.binary_search(&key).is_ok() || RATES.contains(&key) || security::is_reloaded(key)
}

/// The Kafka keys that are set to a non-default value and have no effect.
pub(super) fn without_effect(entries: &Entries, security: &SecuritySettings) -> Vec<String> {
    let changes = |(name, value): &(&String, &String)| {
        if security.reads(name) {
            return false;
        }
        let Some(key) = broker_key(name) else {
            return security::AUTHORIZER_KEYS.contains(&name.as_str());
        };
        if key.name == "replica.selector.class" {
            return !SELECTORS.contains(&value.trim());
        }
        if key.name == "group.consumer.assignors" {
            return value
                .split(',')
                .any(|it| Assignor::configured(it.trim()).is_none());
        }
        let default = key.default.and_then(|text| key.parse(text).ok());
        // Any other per-listener override (`listener.name.NAME.KEY`) has no effect, even if `KEY`
        // does.
        (*name != key.name || !acts_on(name)) && key.parse(value).ok() != default
    };
    entries
        .iter()
        .filter(changes)
        .map(|(name, _)| name.clone())
        .collect()
}

/// Rejects settings that this version cannot honor: access control classes.
pub(super) fn reject_unsupported(text: &StaticValues<'_>) -> Result<(), ConfigError> {
    let not_supported = |key: &str| {
        Err(ConfigError::NotSupported {
            key: key.to_owned(),
            value: text.entries.get(key).cloned().unwrap_or_default(),
        })
    };
    for key in ACCESS_CONTROL_KEYS {
        if text.text(key).is_some() {
            return not_supported(key);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{super::BrokerConfig, *};

    #[test]
    fn implemented_keys_are_kafka_keys_and_sorted() {
        assert!(ACTED_ON.windows(2).all(|pair| pair[0] < pair[1]));
        for key in ACTED_ON {
            assert!(broker_key(key).is_some(), "{key}");
        }
    }

    fn read(file: &str) -> Result<BrokerConfig, ConfigError> {
        BrokerConfig::from_properties(file.as_bytes(), &[])
    }

    #[test]
    fn key_without_effect_is_reported_unless_it_has_its_default() {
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
        assert!(compacted.without_effect.is_empty());
        let own = read("replica.selector.class=a.B").unwrap();
        assert_eq!(own.without_effect, ["replica.selector.class"]);
        let kafkas = format!("replica.selector.class={RACK_AWARE_SELECTOR}");
        assert!(read(&kafkas).unwrap().without_effect.is_empty());
        let alone = BrokerConfig::single_node(&[]).unwrap();
        assert!(alone.without_effect.is_empty() && alone.warnings().is_empty());
    }

    #[test]
    fn unsupported_setting_is_rejected_with_key_and_value() {
        let controller = "listeners=PLAINTEXT://:9092,CONTROLLER://:9093\n\
                          controller.listener.names=CONTROLLER\nnode.id=1\n";
        for rejected in [
            "authorizer.class.name=kafka.security.authorizer.AclAuthorizer",
            "create.topic.policy.class.name=a.B",
            "alter.config.policy.class.name=a.B",
        ] {
            let error = read(&format!("{controller}{rejected}")).unwrap_err();
            assert_eq!(
                error.to_string(),
                format!("{rejected} is not supported yet")
            );
        }
        for accepted in [
            "controller.quorum.voters=1@localhost:9093",
            "controller.quorum.bootstrap.servers=localhost:9093",
            "authorizer.class.name=",
            "process.roles=controller,broker",
        ] {
            let config = read(&format!("{controller}{accepted}")).unwrap();
            assert!(
                config.without_effect.is_empty() && config.begins_alone(),
                "{accepted}"
            );
        }
        for clustered in [
            "process.roles=broker",
            "controller.quorum.voters=2@localhost:9093",
            "controller.quorum.voters=1@a:9093,2@b:9093",
            "controller.quorum.bootstrap.servers=a:9093,b:9093",
            "controller.quorum.bootstrap.servers=a:9193",
            "controller.quorum.bootstrap.servers=a:9093",
        ] {
            let config = read(&format!("{controller}{clustered}")).unwrap();
            assert!(
                config.without_effect.is_empty() && !config.begins_alone(),
                "{clustered}"
            );
        }
    }
}
