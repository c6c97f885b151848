//! What is answered when, and what becomes of a log that takes no more, or was left in the middle.

use super::*;

#[test]
fn nothing_is_answered_before_it_is_durable_and_a_failed_append_takes_all_back() {
    let mut fixture = Fixture::leading();
    let before = fixture.published.clone();
    let create = |name| {
        Request::CreateTopics(CreateTopicsRequest {
            topics: vec![topic(name, 1)],
            ..Default::default()
        })
    };
    let first = fixture.start(create("t"));
    // It rests on the first, which may yet fail: it waits, though it has nothing to append.
    let second = fixture.start(create("t"));
    assert!(fixture.answers.is_empty());
    assert!(fixture.controller.image().topic("t").is_some());
    fixture.step(Input::AppendFailed);
    for ticket in [first, second] {
        let answer = fixture.answers.remove(&ticket).unwrap();
        assert_eq!(answer.unwrap_err().code, ErrorCode::NotController);
    }
    assert_eq!(*fixture.controller.image(), before);
    fixture.appended.clear();
    let refused = fixture.ask(create("t"));
    assert_eq!(refused.unwrap_err().code, ErrorCode::NotController);
    fixture.become_leader();
    assert!(fixture.ask(create("t")).is_ok());
}

#[test]
fn what_this_broker_does_not_have_is_refused_and_not_taken_without_effect() {
    let mut fixture = Fixture::leading();
    let (code, words) = fixture.alter(8, "1", &[("root", 0, Some("DEBUG"))]);
    assert_eq!(code, ErrorCode::InvalidRequest as i16);
    assert!(words.starts_with("The loggers of a broker"), "{words}");
    for key in ["listeners", "connections.max.idle.ms"] {
        let (code, words) = fixture.alter(4, "1", &[(key, 0, Some("1"))]);
        assert_eq!(code, ErrorCode::InvalidRequest as i16);
        assert!(words.starts_with("Cannot update these configs dynamically"));
    }
    let of_group = [("consumer.session.timeout.ms", 0, Some("1000"))];
    let (code, _) = fixture.alter(32, "g", &of_group);
    assert_eq!(code, ErrorCode::InvalidConfig as i16);
}

#[test]
fn an_append_that_finds_no_room_takes_back_what_is_pending_and_the_controller_goes_on() {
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
    fixture.step(Input::AppendRefused { why: Refusal::Full });
    fixture.appended.clear();
    for ticket in waiting {
        let answer = fixture.answers.remove(&ticket).unwrap();
        assert_eq!(answer.unwrap_err().code, ErrorCode::KafkaStorageError);
    }
    assert_eq!(*fixture.controller.image(), before);
    assert_eq!(fixture.published, before);
    assert!(fixture.ask(create("b")).is_ok());
    assert!(fixture.published.topic("b").is_some());
}

#[test]
fn what_a_new_leader_writes_first_is_written_when_there_is_room_for_it() {
    let mut fixture = Fixture::new();
    let bootstrap = bootstrap();
    fixture.step(Input::BecameLeader {
        epoch: 1,
        log_end: 0,
        bootstrap,
    });
    fixture.step(Input::AppendRefused { why: Refusal::Full });
    fixture.appended.clear();
    assert!(fixture.ask(PRODUCER_IDS).is_ok());
    let all = Fixture::leading().published;
    assert_eq!(fixture.published.features(), all.features());
    assert!(fixture.ask(PRODUCER_IDS).is_ok());
}

#[test]
fn a_request_whose_records_do_not_fit_a_batch_or_cannot_be_written_is_refused_alone() {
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
    let too_much = fixture.ask(alter(600, 32_000)).unwrap_err();
    assert_eq!(too_much.code, ErrorCode::PolicyViolation);
    let too_long = fixture.ask(alter(1, 32_768)).unwrap_err();
    assert_eq!(too_long.code, ErrorCode::InvalidRequest);
    assert_eq!(*fixture.controller.image(), before);
    assert!(fixture.ask(alter(200, 32_000)).is_ok());
}

#[test]
fn a_request_for_too_many_partitions_is_given_up_before_they_are_made() {
    let mut fixture = Fixture::leading();
    // All of them would be ten million records.
    let topics: Vec<_> = (0..1000).map(|n| topic(&format!("t{n}"), 10_000)).collect();
    for validate_only in [false, true] {
        let request = Request::CreateTopics(CreateTopicsRequest {
            topics: topics.clone(),
            validate_only,
            ..Default::default()
        });
        let refused = fixture.ask(request).unwrap_err();
        assert_eq!(refused.code, ErrorCode::PolicyViolation);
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
    let refused = fixture.ask(request).unwrap_err();
    assert_eq!(refused.code, ErrorCode::PolicyViolation);
}

#[test]
fn a_transaction_that_was_left_open_is_aborted_and_none_of_it_counts() {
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
fn a_restarted_broker_leads_what_it_was_in_sync_with_under_new_epochs() {
    let mut fixture = Fixture::leading();
    fixture.create(topic("t", 3));
    fixture
        .ask(Request::ElectAfterRestart {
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
    let last_offset = fixture.controller.committed;
    let committed = |bytes| Input::Committed { last_offset, bytes };
    fixture.controller.bytes_since_snapshot = 0;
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
