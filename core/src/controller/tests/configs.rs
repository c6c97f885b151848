//! IncrementalAlterConfigs and AlterConfigs.

use ottla_wire::messages::alter_configs_request;

use super::*;

#[test]
fn incremental_alter_applies_valid_changes_and_reports_invalid_ones() {
    let mut fixture = Fixture::leading();
    fixture.create(topic("t", 1));
    let (set, delete, append, subtract) = (0, 1, 2, 3);
    assert_eq!(
        fixture.alter(2, "t", &[("retention.ms", set, Some("5"))]).0,
        0
    );
    assert_eq!(
        fixture
            .alter(2, "t", &[("cleanup.policy", append, Some("compact"))])
            .0,
        0
    );
    let configs = fixture.published.topic_configs("t").clone();
    assert_eq!(configs["cleanup.policy"], "delete,compact");
    assert_eq!(
        fixture
            .alter(2, "t", &[("cleanup.policy", subtract, Some("delete"))])
            .0,
        0
    );
    assert_eq!(
        fixture.published.topic_configs("t")["cleanup.policy"],
        "compact"
    );
    assert_eq!(
        fixture.alter(2, "t", &[("retention.ms", delete, None)]).0,
        0
    );
    assert_eq!(
        fixture.published.topic_configs("t").get("retention.ms"),
        None
    );
    assert_eq!(
        fixture
            .alter(4, "", &[("log.retention.ms", set, Some("7"))])
            .0,
        0
    );
    assert_eq!(
        fixture
            .alter(4, "1", &[("log.cleaner.threads", set, Some("2"))])
            .0,
        0
    );
    assert_eq!(
        fixture
            .alter(
                32,
                "g",
                &[("consumer.session.timeout.ms", set, Some("50000"))]
            )
            .0,
        0
    );

    type Row = (
        i8,
        &'static str,
        (&'static str, i8, Option<&'static str>),
        ErrorCode,
        &'static str,
    );
    let rows: Vec<Row> = vec![
        (
            2,
            "t",
            ("retention.ms", append, Some("1")),
            ErrorCode::InvalidConfig,
            "Can't APPEND to key retention.ms because its type is not LIST.",
        ),
        (
            2,
            "t",
            ("retention.ms", set, None),
            ErrorCode::InvalidRequest,
            "Null value not supported for : retention.ms",
        ),
        (
            2,
            "t",
            ("retention.ms", 9, Some("1")),
            ErrorCode::InvalidRequest,
            "Unknown operations type 9",
        ),
        (
            2,
            "t",
            ("nonsense", set, Some("1")),
            ErrorCode::InvalidConfig,
            "Unknown topic config name: nonsense",
        ),
        (
            2,
            "t",
            ("segment.bytes", set, Some("1")),
            ErrorCode::InvalidConfig,
            "segment.bytes",
        ),
        (
            2,
            "no",
            ("retention.ms", set, Some("1")),
            ErrorCode::UnknownTopicOrPartition,
            "The topic 'no' does not exist.",
        ),
        (
            2,
            "",
            ("retention.ms", set, Some("1")),
            ErrorCode::InvalidRequest,
            "Default topic resources are not allowed.",
        ),
        (
            2,
            "t",
            ("remote.storage.enable", set, Some("true")),
            ErrorCode::InvalidConfig,
            "Tiered Storage functionality is disabled",
        ),
        (
            4,
            "1",
            ("node.id", set, Some("2")),
            ErrorCode::InvalidRequest,
            "Cannot update these configs dynamically: [node.id]",
        ),
        (
            4,
            "7",
            ("log.retention.ms", set, Some("2")),
            ErrorCode::InvalidRequest,
            "Unexpected broker id, expected 1, but received 7",
        ),
        (
            4,
            "x",
            ("log.retention.ms", set, Some("2")),
            ErrorCode::InvalidRequest,
            "Node id must be an integer, but it is: x",
        ),
        (
            4,
            "1",
            ("min.insync.replicas", set, Some("2")),
            ErrorCode::InvalidConfig,
            "Broker-level min.insync.replicas cannot be altered while ELR is enabled.",
        ),
        (
            4,
            "",
            ("min.insync.replicas", delete, None),
            ErrorCode::InvalidConfig,
            "Cluster-level min.insync.replicas cannot be removed while ELR is enabled.",
        ),
        (
            32,
            "g",
            ("nonsense", set, Some("1")),
            ErrorCode::InvalidConfig,
            "Unknown group config name: nonsense",
        ),
        (
            32,
            "",
            ("consumer.session.timeout.ms", set, Some("1")),
            ErrorCode::InvalidRequest,
            "Default group resources are not allowed.",
        ),
        (
            99,
            "t",
            ("retention.ms", set, Some("1")),
            ErrorCode::InvalidRequest,
            "Unknown resource type 99",
        ),
    ];
    let before = fixture.published.clone();
    for (kind, name, change, code, expected_text) in rows {
        let (got, message) = fixture.alter(kind, name, &[change]);
        assert_eq!(got, code as i16, "{change:?}: {message}");
        assert!(message.contains(expected_text), "{change:?}: {message}");
    }
    let twice = [
        ("retention.ms", set, Some("1")),
        ("retention.ms", set, Some("2")),
    ];
    assert_eq!(
        fixture.alter(2, "t", &twice),
        (42, "Error due to duplicate config keys".into())
    );
    assert_eq!(fixture.published, before);
}

#[test]
fn alter_configs_replaces_the_whole_configuration() {
    let mut fixture = Fixture::leading();
    fixture.create(topic("t", 1));
    fixture.alter(2, "t", &[("retention.ms", 0, Some("5"))]);
    let resource = alter_configs_request::AlterConfigsResource {
        resource_type: 2,
        resource_name: "t".into(),
        configs: vec![alter_configs_request::AlterableConfig {
            name: "segment.bytes".into(),
            value: Some("2000000".into()),
            ..Default::default()
        }],
        ..Default::default()
    };
    let request = AlterConfigsRequest {
        resources: vec![resource],
        ..Default::default()
    };
    fixture.call(Request::AlterConfigs(request)).unwrap();
    let configs = fixture.published.topic_configs("t");
    assert_eq!(
        configs,
        &Entries::from([("segment.bytes".into(), "2000000".into())])
    );
}
