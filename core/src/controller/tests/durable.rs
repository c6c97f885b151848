//! Response timing, failed and rejected appends, and activation.

use super::*;

#[test]
fn responses_wait_for_the_commit_and_a_failed_append_reverts_everything() {
    let mut fixture = Fixture::leading();
    let before = fixture.published.clone();
    let create = |name| {
        Request::CreateTopics(CreateTopicsRequest {
            topics: vec![topic(name, 1)],
            ..Default::default()
        })
    };
    let first = fixture.start(create("t"));
    // This request writes nothing, but must wait because it depends on the first.
    let second = fixture.start(create("t"));
    assert!(fixture.responses.is_empty());
    assert!(fixture.controller.image().topic("t").is_some());
    fixture.step(Input::AppendFailed);
    for ticket in [first, second] {
        let result = fixture.responses.remove(&ticket).unwrap();
        assert_eq!(result.unwrap_err().code, ErrorCode::NotController);
    }
    assert_eq!(*fixture.controller.image(), before);
    fixture.appended.clear();
    let rejected = fixture.call(create("t"));
    assert_eq!(rejected.unwrap_err().code, ErrorCode::NotController);
    fixture.become_leader();
    assert!(fixture.call(create("t")).is_ok());
}

#[test]
fn unsupported_config_changes_are_rejected() {
    let mut fixture = Fixture::leading();
    let (code, message) = fixture.alter(8, "1", &[("root", 0, Some("DEBUG"))]);
    assert_eq!(code, ErrorCode::InvalidRequest as i16);
    assert!(message.starts_with("The loggers of a broker"), "{message}");
    for key in ["advertised.listeners", "connections.max.idle.ms"] {
        let (code, message) = fixture.alter(4, "1", &[(key, 0, Some("1"))]);
        assert_eq!(code, ErrorCode::InvalidRequest as i16);
        assert!(message.starts_with("Cannot update these configs dynamically"));
    }
    let of_group = [("consumer.session.timeout.ms", 0, Some("1000"))];
    let (code, _) = fixture.alter(32, "g", &of_group);
    assert_eq!(code, ErrorCode::InvalidConfig as i16);
}

#[test]
fn full_disk_reverts_pending_records_and_the_controller_stays_active() {
    let mut fixture = Fixture::leading();
    let before = fixture.published.clone();
    let create = |name| {
        Request::CreateTopics(CreateTopicsRequest {
            topics: vec![topic(name, 1)],
            ..Default::default()
        })
    };
    let waiting = [
        fixture.start(create("a")),
        fixture.start(create("b")),
        fixture.start(PRODUCER_IDS),
    ];
    fixture.step(Input::AppendRefused {
        why: AppendRejection::Full,
    });
    fixture.appended.clear();
    for ticket in waiting {
        let result = fixture.responses.remove(&ticket).unwrap();
        assert_eq!(result.unwrap_err().code, ErrorCode::KafkaStorageError);
    }
    assert_eq!(*fixture.controller.image(), before);
    assert_eq!(fixture.published, before);
    assert!(fixture.call(create("b")).is_ok());
    assert!(fixture.published.topic("b").is_some());
}

#[test]
fn activation_records_are_retried_after_a_full_disk() {
    let mut fixture = Fixture::new();
    let bootstrap = bootstrap();
    fixture.step(Input::BecameLeader {
        epoch: 1,
        log_end: 0,
        bootstrap,
    });
    fixture.step(Input::AppendRefused {
        why: AppendRejection::Full,
    });
    fixture.appended.clear();
    assert!(fixture.call(PRODUCER_IDS).is_ok());
    let all = Fixture::leading().published;
    assert_eq!(fixture.published.features(), all.features());
    assert!(fixture.call(PRODUCER_IDS).is_ok());
}

#[test]
fn oversized_or_unencodable_request_fails_without_affecting_others() {
    let mut fixture = Fixture::leading();
    let before = fixture.published.clone();
    let alter = |count: usize, bytes: usize| {
        let configs = (0..count).map(|number| AlterableConfig {
            name: format!("unknown.{number}").into(),
            value: Some("v".repeat(bytes).into()),
            ..Default::default()
        });
        Request::IncrementalAlterConfigs(IncrementalAlterConfigsRequest {
            resources: vec![AlterConfigsResource {
                resource_type: ResourceType::Broker as i8,
                configs: configs.collect(),
                ..Default::default()
            }],
            ..Default::default()
        })
    };
    let too_much = fixture.call(alter(600, 32_000)).unwrap_err();
    assert_eq!(too_much.code, ErrorCode::PolicyViolation);
    let too_long = fixture.call(alter(1, 32_768)).unwrap_err();
    assert_eq!(too_long.code, ErrorCode::InvalidRequest);
    assert_eq!(*fixture.controller.image(), before);
    assert!(fixture.call(alter(200, 32_000)).is_ok());
}

#[test]
fn request_for_too_many_partitions_fails_early() {
    let mut fixture = Fixture::leading();
    // All of them would be ten million records.
    let topics: Vec<_> = (0..1000).map(|n| topic(&format!("t{n}"), 10_000)).collect();
    for validate_only in [false, true] {
        let request = Request::CreateTopics(CreateTopicsRequest {
            topics: topics.clone(),
            validate_only,
            ..Default::default()
        });
        let rejected = fixture.call(request).unwrap_err();
        assert_eq!(rejected.code, ErrorCode::PolicyViolation);
    }
    for name in ["a", "b"] {
        assert_eq!(fixture.create(topic(name, 1)).0, 0);
    }
    let grow = |name: &str| CreatePartitionsTopic {
        name: name.into(),
        count: 9_000,
        assignments: None,
        ..Default::default()
    };
    let request = Request::CreatePartitions(CreatePartitionsRequest {
        topics: vec![grow("a"), grow("b")],
        validate_only: true,
        ..Default::default()
    });
    let rejected = fixture.call(request).unwrap_err();
    assert_eq!(rejected.code, ErrorCode::PolicyViolation);
}

#[test]
fn open_transaction_is_aborted_on_activation() {
    let mut controller = Controller::new(settings());
    let records = [
        ottla_wire::metadata::BeginTransactionRecord::default().into(),
        bootstrap().remove(0),
    ];
    let mut out = Vec::new();
    for (offset, record) in (0..).zip(records) {
        controller
            .step(Now::default(), Input::Replay { offset, record }, &mut out)
            .unwrap();
    }
    let lead = Input::BecameLeader {
        epoch: 2,
        log_end: 2,
        bootstrap: bootstrap(),
    };
    controller.step(Now::default(), lead, &mut out).unwrap();
    let [
        Output::Append {
            base_offset: 2,
            records,
        },
    ] = out.as_slice()
    else {
        panic!("{out:?}")
    };
    assert!(matches!(records[0], MetadataRecord::AbortTransaction(_)));
    assert!(matches!(records[1], MetadataRecord::BeginTransaction(_)));
}

#[test]
fn restarted_broker_is_elected_in_new_leader_epochs() {
    let mut fixture = Fixture::leading();
    fixture.create(topic("t", 3));
    fixture
        .call(Request::ElectAfterRestart {
            broker_id: 1,
            from: None,
        })
        .unwrap();
    for partition in fixture.published.topic("t").unwrap().partitions.values() {
        assert_eq!(
            (
                partition.leader,
                partition.leader_epoch,
                partition.partition_epoch
            ),
            (1, 1, 1)
        );
    }
}

#[test]
fn a_snapshot_is_due_after_the_configured_bytes() {
    let mut fixture = Fixture::leading();
    fixture.controller.settings.max_bytes_between_snapshots = 1000;
    let mut out = Vec::new();
    let last_offset = fixture.controller.writer.committed();
    let committed = |bytes| Input::Committed { last_offset, bytes };
    fixture.controller.snapshots = Default::default();
    fixture
        .controller
        .step(Now::default(), committed(999), &mut out)
        .unwrap();
    assert_eq!(out, []);
    fixture
        .controller
        .step(Now::default(), committed(1), &mut out)
        .unwrap();
    let end_offset = last_offset + 1;
    assert_eq!(out, [Output::Snapshot { end_offset }]);
}
