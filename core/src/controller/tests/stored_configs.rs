//! What the controller stores for a value, and how it repairs values that are already stored.

use ottla_wire::metadata::ConfigRecord;

use super::*;
use crate::metadata::ResourceType::{Broker, ClientMetrics, Group, Topic};

const PER_IP: &str = "max.connections.per.ip";
const OVERRIDES: &str = "max.connections.per.ip.overrides";

/// Resource type, resource name, key and value.
type Stored<'a> = (ResourceType, &'a str, &'a str, &'a str);

impl Fixture {
    /// Restarts the controller on its log, with `stored` added as another version wrote it.
    fn restart_with(&mut self, stored: &[Stored<'_>]) {
        for &(kind, resource, key, value) in stored {
            let record = MetadataRecord::from(ConfigRecord {
                resource_type: kind as i8,
                resource_name: resource.into(),
                name: key.into(),
                value: Some(value.into()),
                ..Default::default()
            });
            let delta = &mut MetadataDelta::default();
            self.published.replay(&record, delta).unwrap();
            self.log.push(record);
        }
        self.controller = Controller::new(self.controller.settings().clone());
        for (offset, record) in (0..).zip(self.log.clone()) {
            self.step(Input::Replay { offset, record });
        }
        self.step(Input::BecameLeader {
            epoch: 2,
            log_end: self.log.len().try_into().unwrap(),
            bootstrap: bootstrap(),
        });
    }

    fn stored(&self, kind: ResourceType, name: &str, key: &str) -> Option<&str> {
        let name = name.into();
        self.published.config(&ConfigResource { kind, name }, key)
    }
}

#[test]
fn a_new_value_is_stored_in_a_spelling_that_kafka_loads() {
    let mut fixture = Fixture::leading();
    let mut new = topic("t", 1);
    new.configs = vec![config("compression.type", Some("GZIP"))];
    assert_eq!(fixture.create(new).0, 0);
    assert_eq!(fixture.stored(Topic, "t", "compression.type"), Some("gzip"));
    for (kind, name, key, typed, stored) in [
        (Topic, "t", "compression.type", "Lz4", "lz4"),
        (Broker, "", "compression.type", "ZSTD", "zstd"),
        (Broker, "1", OVERRIDES, "[::1]:5", "::1:5"),
        (Group, "g", "share.session.timeout.ms", " 50000", "50000"),
        (ClientMetrics, "m", "metrics", "a, b,a", "a,b"),
    ] {
        assert_eq!(
            fixture.alter(kind as i8, name, &[(key, 0, Some(typed))]).0,
            0
        );
        assert_eq!(fixture.stored(kind, name, key), Some(stored));
    }
}

#[test]
fn values_that_kafka_rejects_are_rejected_with_its_error_code() {
    let mut fixture = Fixture::leading();
    fixture.create(topic("t", 1));
    let before = fixture.published.clone();
    for (kind, name, key, value, code) in [
        (Topic, "t", "remote.storage.enable", " true", 40),
        (Broker, "", "log.roll.ms", "0", 42),
        (Broker, "", "log.roll.jitter.ms", "-5", 42),
        (Broker, "", "max.connections", "0", 42),
        (Broker, "", OVERRIDES, "junk", 42),
        (Broker, "", "leader.replication.throttled.rate", "x", 42),
        (Broker, "", "listener.name.a.ssl.protocol", "TLS", 42),
        (Broker, "1", "ssl.keystore.type", "JKS", 42),
        (Broker, "1", "ssl.cipher.suites", "a,,b", 42),
        (Broker, "1", "log.initial.task.delay.ms", "1", 42),
        (Group, "g", "share.auto.offset.reset", "none", 40),
        (ClientMetrics, "m", "interval.ms", "3600001", 42),
        (ClientMetrics, "m", "match", "client_id=(", 40),
    ] {
        let (got, message) = fixture.alter(kind as i8, name, &[(key, 0, Some(value))]);
        assert_eq!(got, code, "{key}={value}");
        let names_cause = message.contains(key) || message.contains("Tiered Storage");
        assert!(names_cause, "{message}");
    }
    assert_eq!(fixture.published, before);
}

#[test]
fn a_new_controller_repairs_exactly_what_kafka_cannot_load() {
    let mut fixture = Fixture::leading();
    fixture.create(topic("t", 1));
    let changed = [
        ((Topic, "t", "compression.type", "GZIP"), Some("gzip")),
        ((Topic, "t", "segment.ms", "5\u{a0}"), Some("5")),
        ((Topic, "t", "remote.storage.enable", " true"), None),
        (
            (Broker, "", "log.message.timestamp.type", "createtime"),
            Some("CreateTime"),
        ),
        ((Broker, "", "log.roll.ms", "0"), None),
        ((Broker, "", "log.flush.interval.ms", "-1"), None),
        ((Broker, "", "log.local.retention.ms", "99999999999"), None),
        ((Broker, "", PER_IP, "0"), None),
        ((Broker, "", "max.connections", "0"), None),
        ((Broker, "1", "max.connections", "0"), None),
        ((Broker, "2", "max.connection.creation.rate", "0"), None),
        ((Broker, "2", OVERRIDES, "junk,[::1]:5"), Some("::1:5")),
        (
            (Group, "g", "share.auto.offset.reset", "EARLIEST"),
            Some("earliest"),
        ),
        ((Group, "h", "share.auto.offset.reset", "junk"), None),
        ((ClientMetrics, "m", "match", "junk"), None),
        ((ClientMetrics, "m", "metrics", "*"), None),
    ];
    let kept = [
        (Topic, "t", "retention.ms", " +5"),
        (Topic, "t", "message.format.version", "2.8"),
        (Broker, "", "log.retention.bytes", "${env:RETENTION}"),
        (Broker, "1", "advertised.listeners", "A://:1,"),
        // That broker's file may have overrides.
        (Broker, "3", PER_IP, "0"),
    ];
    let all = changed.iter().map(|(stored, _)| *stored).chain(kept);
    fixture.restart_with(&all.collect::<Vec<_>>());
    fixture.commit_all();
    for ((kind, name, key, _), repaired) in changed {
        assert_eq!(fixture.stored(kind, name, key), repaired, "{name} {key}");
    }
    for (kind, name, key, value) in kept {
        assert_eq!(fixture.stored(kind, name, key), Some(value), "{name} {key}");
    }
    fixture.restart_with(&[]);
    assert!(fixture.appended.is_empty(), "the repair is written once");
}

#[test]
fn a_repair_keeps_a_retention_that_conflicts_with_the_file() {
    let mut fixture = Fixture::leading();
    fixture.controller = Controller::new(ControllerSettings {
        file: Entries::from([("log.local.retention.ms".into(), "-1".into())]),
        ..settings()
    });
    fixture.restart_with(&[(Broker, "", "log.retention.ms", "99999999999")]);
    assert!(fixture.appended.is_empty());
}

#[test]
fn a_large_repair_is_split_and_resumes_after_a_rejected_batch() {
    let mut fixture = Fixture::leading();
    let count = limits::RECORDS_PER_METADATA_REQUEST_MAX + 1;
    let names: Vec<String> = (0..count).map(|n| format!("g{n}")).collect();
    let key = "share.auto.offset.reset";
    let stored = names
        .iter()
        .map(|name| (Group, name.as_str(), key, "LATEST"));
    fixture.restart_with(&stored.collect::<Vec<_>>());
    let (length, last_offset) = (fixture.log.len(), fixture.appended[0]);
    assert_eq!(core::mem::take(&mut fixture.appended).len(), 2);
    fixture.step(Input::Committed {
        last_offset,
        bytes: 1,
    });
    fixture.step(Input::AppendRefused {
        why: AppendRejection::Full,
    });
    fixture.step(Input::Timer);
    fixture.commit_all();
    assert_eq!(fixture.log.len(), length + count);
    assert!(
        names
            .iter()
            .all(|name| fixture.stored(Group, name, key) == Some("latest"))
    );
}
