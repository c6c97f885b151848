//! Tests of replay, deltas and undo.

use alloc::{format, string::ToString, vec::Vec};

use ottla_wire::Uuid;
use ottla_wire::metadata::{
    ConfigRecord, FeatureLevelRecord, MetadataRecord, PartitionChangeRecord, PartitionRecord,
    ProducerIdsRecord, RegisterBrokerRecord, RemoveTopicRecord, TopicRecord,
    register_broker_record::BrokerEndpoint,
};

use super::*;

const TOPIC: Uuid = Uuid::from_parts(1, 2);

fn topic() -> MetadataRecord {
    TopicRecord {
        name: "t".into(),
        topic_id: TOPIC,
        ..Default::default()
    }
    .into()
}

fn partition(partition_id: i32) -> MetadataRecord {
    PartitionRecord {
        partition_id,
        topic_id: TOPIC,
        replicas: [1].into(),
        isr: [1].into(),
        leader: 1,
        ..Default::default()
    }
    .into()
}

fn config(value: Option<&str>) -> MetadataRecord {
    ConfigRecord {
        resource_type: ResourceType::Topic as i8,
        resource_name: "t".into(),
        name: "retention.ms".into(),
        value: value.map(Into::into),
        ..Default::default()
    }
    .into()
}

fn history() -> Vec<MetadataRecord> {
    [
        FeatureLevelRecord {
            name: features::GROUP_VERSION.into(),
            feature_level: 1,
            ..Default::default()
        }
        .into(),
        topic(),
        config(Some("1")),
        partition(0),
        partition(1),
        config(Some("2")),
        config(None),
        config(Some("3")),
        ProducerIdsRecord {
            next_producer_id: 1000,
            ..Default::default()
        }
        .into(),
        RemoveTopicRecord {
            topic_id: TOPIC,
            ..Default::default()
        }
        .into(),
        topic(),
    ]
    .into()
}

#[test]
fn undo_restores_the_previous_image() {
    let mut image = MetadataImage::new();
    let mut delta = MetadataDelta::default();
    let mut steps = Vec::new();
    for record in history() {
        let before = image.clone();
        let undo = image.replay(&record, &mut delta).unwrap();
        steps.push((before, undo));
    }
    for (before, undo) in steps.into_iter().rev() {
        image.undo(undo);
        assert_eq!(image, before);
    }
    assert_eq!(image, MetadataImage::new());
}

#[test]
fn failed_replay_leaves_the_image_unchanged() {
    let mut image = MetadataImage::new();
    let mut delta = MetadataDelta::default();
    let result = image.replay(&partition(0), &mut delta);
    assert_eq!(result.err(), Some(ReplayError::UnknownTopic { id: TOPIC }));
    assert_eq!(image, MetadataImage::new());
    image.replay(&topic(), &mut delta).unwrap();
    let before = image.clone();
    assert!(matches!(
        image.replay(&topic(), &mut delta),
        Err(ReplayError::TopicExists { .. })
    ));
    assert_eq!(image, before);
}

#[test]
fn unsupported_feature_error_names_the_feature_and_level() {
    let latest = features::METADATA_VERSION_LATEST;
    let replay = |name: &str, feature_level| {
        let record = FeatureLevelRecord {
            name: name.into(),
            feature_level,
            ..Default::default()
        };
        let replayed = MetadataImage::new().replay(&record.into(), &mut MetadataDelta::default());
        replayed.map(drop).map_err(|error| error.to_string())
    };
    assert_eq!(replay(features::METADATA_VERSION, latest), Ok(()));
    assert_eq!(replay("unknown.feature", 0), Ok(()));
    for (name, level, supported) in [
        (
            features::METADATA_VERSION,
            latest + 1,
            "levels 7 to 33, as Apache Kafka 4.4 does",
        ),
        ("unknown.feature", 1, "features of Apache Kafka 4.4"),
    ] {
        let expected = format!(
            "the cluster runs {name} at level {level}, which this release does not support: it has the {supported}"
        );
        assert_eq!(replay(name, level), Err(expected));
    }
}

#[test]
fn delta_lists_created_changed_and_deleted_topics() {
    let mut image = MetadataImage::new();
    let replay = |image: &mut MetadataImage, records: &[MetadataRecord]| {
        let mut delta = MetadataDelta::default();
        for record in records {
            image.replay(record, &mut delta).unwrap();
        }
        delta
    };
    let delta = replay(&mut image, &[topic(), partition(0), partition(1)]);
    let changed: Vec<_> = delta.changed_topics().collect();
    assert_eq!(changed.len(), 1);
    assert!(changed[0].1.created);
    assert_eq!(changed[0].1.partitions, [0, 1].into());

    let delta = replay(&mut image, &[partition(2)]);
    let (_, change) = delta.changed_topics().next().unwrap();
    assert!(!change.created);
    assert_eq!(change.partitions, [2].into());

    let remove = RemoveTopicRecord {
        topic_id: TOPIC,
        ..Default::default()
    };
    let delta = replay(&mut image, &[remove.into()]);
    assert_eq!(delta.changed_topics().count(), 0);
    let (id, change) = delta.deleted_topics().next().unwrap();
    assert_eq!((id, &change.partitions), (TOPIC, &[0, 1, 2].into()));
}

#[test]
fn unmarking_the_last_partition_removes_the_topic_from_the_delta() {
    let mut image = MetadataImage::new();
    let mut ignored = MetadataDelta::default();
    for record in [topic(), partition(0), partition(1)] {
        image.replay(&record, &mut ignored).unwrap();
    }
    let mut delta = MetadataDelta::default();
    let topic = image.topic("t").unwrap();
    delta.mark_partition(topic, 0);
    delta.mark_partition(topic, 1);
    delta.unmark_partition(TOPIC, 0);
    let (_, change) = delta.changed_topics().next().unwrap();
    assert_eq!(change.partitions, [1].into());
    delta.unmark_partition(TOPIC, 1);
    assert!(delta.is_empty());
}

#[test]
fn replica_is_offline_if_fenced_on_a_lost_disk_or_without_the_listener() {
    let mut image = MetadataImage::new();
    for (id, fenced) in [(1, false), (2, true), (3, false)] {
        let record = RegisterBrokerRecord {
            broker_id: id,
            fenced,
            end_points: Vec::from([BrokerEndpoint {
                name: "CLIENTS".into(),
                ..Default::default()
            }]),
            ..Default::default()
        };
        let mut ignored = MetadataDelta::default();
        image.replay(&record.into(), &mut ignored).unwrap();
    }
    let mut partition = PartitionImage::held_by(&[1, 2, 3, 4]);
    partition.directories[2] = Uuid::LOST_DIR;
    let offline = |listener| image.offline_replicas(&partition, listener);
    assert_eq!(offline("CLIENTS"), [2, 3, 4]);
    assert_eq!(offline("BROKERS"), [1, 2, 3, 4]);
}

#[test]
fn every_change_bumps_the_partition_epoch_and_naming_a_leader_bumps_the_leader_epoch() {
    let mut partition = PartitionImage::held_by(&[1, 2]);
    let shrink_isr = PartitionChangeRecord {
        isr: Some(Vec::from([1])),
        ..Default::default()
    };
    let same_leader = PartitionChangeRecord {
        leader: 1,
        ..Default::default()
    };
    for (change, expected) in [(shrink_isr, (0, 1)), (same_leader, (1, 2))] {
        partition.merge(&change);
        assert_eq!(
            (partition.leader_epoch, partition.partition_epoch),
            expected
        );
    }
}
