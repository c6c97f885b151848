//! Upgrades of all features in one request, as sent by `kafka-features upgrade --release-version`.

use ottla_wire::messages::{
    AssignReplicasToDirsRequest, assign_replicas_to_dirs_request as assign_request,
};

use super::{controllers::leading_at, *};

/// An upgrade of all features to 4.3, with dependent features before their dependencies.
fn latest_release(quorum_level: i16) -> Request {
    let finalized = features::FINALIZED.iter().rev();
    upgrade(finalized.chain([&features::KRAFT]), quorum_level)
}

/// A request that upgrades the features to their default levels.
fn upgrade<'a>(named: impl Iterator<Item = &'a features::Feature>, quorum_level: i16) -> Request {
    let update = |feature: &features::Feature| FeatureUpdateKey {
        feature: feature.name.into(),
        max_version_level: feature.default_level,
        upgrade_type: 1,
        ..Default::default()
    };
    Request::UpdateFeatures {
        request: UpdateFeaturesRequest {
            feature_updates: named.map(update).collect(),
            ..Default::default()
        },
        version: 2,
        voters: vec![1],
        quorum_level,
    }
}

fn error_message(response: Result<Response, RequestError>) -> String {
    match response.unwrap() {
        Response::UpdateFeatures(response) => {
            response.error_message.unwrap_or_default().to_string()
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn cluster_upgrades_from_3_9_to_the_latest_release_in_one_request() {
    let mut fixture = leading_at(21);
    assert_eq!(error_message(fixture.call(latest_release(1))), "");
    for feature in &features::FINALIZED {
        let level = fixture.published.feature(feature.name);
        assert_eq!(level, feature.default_level, "{}", feature.name);
    }
    // Repeating the upgrade writes nothing.
    let written = fixture.log.len();
    assert_eq!(error_message(fixture.call(latest_release(1))), "");
    assert_eq!(fixture.log.len(), written);
}

#[test]
fn kraft_version_upgrade_requires_a_supporting_metadata_version() {
    let mut fixture = leading_at(20);
    let error = error_message(fixture.call(upgrade([&features::KRAFT].into_iter(), 0)));
    assert!(error.contains("metadata.version"), "{error}");
    assert_eq!(error_message(fixture.call(latest_release(0))), "");
    assert_eq!(fixture.published.metadata_version(), 33);
}

#[test]
fn enabling_elr_removes_per_broker_min_isr() {
    let mut fixture = leading_at(21);
    let key = "min.insync.replicas";
    for (broker, value) in [("", "2"), ("1", "1")] {
        let (error, message) = fixture.alter(4, broker, &[(key, 0, Some(value))]);
        assert_eq!(error, 0, "{message}");
    }
    assert_eq!(error_message(fixture.call(latest_release(1))), "");
    let value = |resource| fixture.published.config(&resource, key);
    assert_eq!(value(ConfigResource::broker_default()), Some("2"));
    assert_eq!(value(ConfigResource::broker(1)), None);
}

#[test]
fn broker_registered_without_directories_stays_leader_after_assigning_them() {
    let mut fixture = leading_at(16);
    fixture.register();
    assert_eq!(fixture.create(topic("t", 1)).0, 0);
    assert_eq!(error_message(fixture.call(latest_release(1))), "");
    let broker = fixture.published.broker(1).unwrap();
    assert!(broker.log_dirs.is_empty());
    let directory = Uuid::from_parts(5, 5);
    let topics = vec![assign_request::TopicData {
        topic_id: fixture.published.topic("t").unwrap().id,
        partitions: vec![assign_request::PartitionData::default()],
        ..Default::default()
    }];
    let request = AssignReplicasToDirsRequest {
        broker_id: 1,
        broker_epoch: broker.epoch,
        directories: vec![assign_request::DirectoryData {
            id: directory,
            topics,
            ..Default::default()
        }],
        ..Default::default()
    };
    fixture.call(Request::AssignReplicas(request)).unwrap();
    let partition = fixture.published.partition("t", 0).unwrap();
    assert_eq!(partition.directory(1), Some(directory));
    assert_eq!(partition.leader(), Some(1));
}
