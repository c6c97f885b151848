//! The requests that Kafka 4.4 adds, and the directory of a later release.

use std::{fs, io::Write as _, process::Command};

use ottla_wire::{
    ErrorCode, Message, Str, Uuid,
    messages::{
        AddedApi, ApiKey, ApiVersionsRequest, MetadataRequest, TxnOffsetCommitRequest,
        UnregisterBrokerRequest, UnregisterControllerRequest,
        txn_offset_commit_request::TxnOffsetCommitRequestTopic,
    },
    metadata::{FeatureLevelRecord, MetadataRecord},
    records::BatchBuilder,
};

use crate::{
    broker::{binary, failed_start, free_port},
    dead_letters::ottla,
    dev::eventually,
    raw::{Raw, frame},
    separate_roles::{start, until},
};

#[test]
fn broker_serves_the_new_versions_and_forwards_an_unregistration() {
    let dir = tempfile::tempdir().unwrap();
    let (_controller, brokers) = start(dir.path(), &[], &[&[]]);
    let mut client = Raw::connect(brokers[0].port);
    let cluster = client.call(12, &MetadataRequest::default()).cluster_id;
    for (cluster, node, expected) in [
        (cluster.clone(), 1, ErrorCode::None),
        (None, -1, ErrorCode::None),
        (cluster.clone(), 2, ErrorCode::RebootstrapRequired),
        (Some("other".into()), 1, ErrorCode::RebootstrapRequired),
        (cluster, -1, ErrorCode::InvalidRequest),
        (None, 1, ErrorCode::InvalidRequest),
    ] {
        let request = ApiVersionsRequest {
            client_software_name: "test".into(),
            client_software_version: "1".into(),
            ..Default::default()
        };
        let request = request.with_node_id(node).with_cluster_id(cluster).unwrap();
        assert_eq!(
            client.call(5, &request).error_code,
            expected as i16,
            "{request:?}"
        );
    }

    let id = Uuid::from_parts(7, 7);
    let topic = TxnOffsetCommitRequestTopic {
        partitions: vec![Default::default()],
        ..Default::default()
    };
    let request = TxnOffsetCommitRequest {
        topics: vec![topic.with_topic_id(id)],
        ..Default::default()
    };
    let topic = client
        .call(TxnOffsetCommitRequest::LATEST_VERSION, &request)
        .topics
        .remove(0);
    let unknown = ErrorCode::UnknownTopicId as i16;
    assert_eq!(
        (topic.topic_id(), topic.partitions[0].error_code),
        (id, unknown)
    );

    // Node 1 is a broker, which must stay registered.
    for (controller_id, code, message) in [
        (1, 136, "Controller ID 1 is not currently registered."),
        (
            9,
            42,
            "Controller cannot unregister itself while it is active.",
        ),
    ] {
        let request = UnregisterControllerRequest {
            controller_id,
            ..Default::default()
        };
        let mut frame = frame(ApiKey::UnregisterBroker, 0, 0, &request);
        frame[4..6].copy_from_slice(&(AddedApi::UnregisterController as i16).to_be_bytes());
        assert!(client.send(&frame));
        let response = client.response::<UnregisterBrokerRequest>(0);
        assert_eq!(
            (response.error_code, response.error_message),
            (code, Some(Str::from(message)))
        );
    }
    assert_eq!(
        client.call(12, &MetadataRequest::default()).brokers.len(),
        1
    );
}

#[test]
fn directory_of_a_newer_release_is_rejected_unchanged() {
    for (file, was_handed_back) in [
        ("00000000000000000000.log", false),
        ("00000000000000000000.log", true),
        ("00000000000000000000-0000000000.checkpoint", false),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("__cluster_metadata-0");
        let level = MetadataRecord::from(FeatureLevelRecord {
            name: "metadata.version".into(),
            feature_level: 34,
            ..Default::default()
        });
        let mut batch = BatchBuilder::new();
        batch
            .push(0, None, Some(&level.to_bytes(0).unwrap()))
            .unwrap();
        batch.push(0, None, Some(b"\x01\x7f\0\0")).unwrap();
        let batch = batch.build();
        fs::create_dir(&log).unwrap();
        fs::write(log.join(file), &batch).unwrap();
        if was_handed_back {
            let (own, kafkas) = (log.join("ottla-clock"), log.join("quorum-state"));
            let born = |path| fs::metadata(path).unwrap().created().unwrap();
            fs::write(&own, "").unwrap();
            eventually("Kafka's file is the newer one", || {
                let _ = fs::remove_file(&kafkas);
                fs::write(&kafkas, "").unwrap();
                born(&kafkas) > born(&own)
            });
        }
        let files = fs::read_dir(&log).unwrap().count();
        let (status, errors) = failed_start(dir.path(), &[]);
        assert_eq!(
            (status.code(), errors.lines().count()),
            (Some(1), 1),
            "{errors}"
        );
        assert!(
            errors.contains("level 34") && errors.contains("Kafka 4.4"),
            "{errors}"
        );
        let mut file_of_node = tempfile::NamedTempFile::new().unwrap();
        let (data, port) = (dir.path().display(), free_port());
        write!(
            file_of_node,
            "log.dirs={data}\nlisteners=PLAINTEXT://127.0.0.1:{port}\n"
        )
        .unwrap();
        let mut doctor = Command::new(binary());
        let report = doctor.arg("doctor").arg(file_of_node.path()).output();
        let report = String::from_utf8(report.unwrap().stdout).unwrap();
        assert!(report.contains("level 34"), "{report}");
        let counts = [dir.path(), &log].map(|it| fs::read_dir(it).unwrap().count());
        assert_eq!(
            (counts, fs::read(log.join(file)).unwrap()),
            ([1, files], batch.to_vec())
        );
    }
}

#[test]
fn request_logger_of_kafka_logs_requests_without_their_bodies() {
    let dir = tempfile::tempdir().unwrap();
    let (controller, brokers) = start(dir.path(), &[], &[&[]]);
    let broker = &brokers[0];
    assert!(!broker.errors().contains("completed a request"));
    let enable = "config set --loggers 1 kafka.request.logger=DEBUG";
    ottla(broker, enable, "").unwrap();
    ottla(broker, "produce t", "private\n").unwrap();
    let log = until("the request", || {
        Some(broker.errors()).filter(|it| it.contains("completed a request api=Produce"))
    });
    assert!(log.contains("User:ANONYMOUS") && !log.contains("private"));

    let error = ottla(&controller, enable, "").unwrap_err();
    assert!(error.contains("a controller listener"), "{error}");
}
