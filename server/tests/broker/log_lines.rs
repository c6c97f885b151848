//! The lines that a broker logs for operators. All tests of this binary share one log, so each test
//! selects its lines by a name that only it uses.
#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::{
    io,
    sync::{Mutex, Once},
    time::Duration,
};

use ottla::{BrokerSettings, config::BrokerConfig};
use ottla_client::admin::{Admin, ConfigAlteration, ConfigResource, NewTopic};
use ottla_core::limits::LOGGED_CHANGES_MAX;
use ottla_io::host::HostIo;
use ottla_io::{Clock, real};
use ottla_node::Node;
use ottla_wire::messages::{
    ApiKey, ConsumerGroupHeartbeatRequest, FindCoordinatorRequest, IncrementalAlterConfigsRequest,
    JoinGroupRequest, LeaveGroupRequest, MetadataRequest,
    incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig},
    join_group_request::JoinGroupRequestProtocol,
};
use tokio::io::AsyncWriteExt;

use super::{
    connections::{TestBroker, frame, with_broker},
    metrics::{assert_lines, scrape},
    responses::call,
};

static LOG: Mutex<Vec<u8>> = Mutex::new(Vec::new());

struct Capture;

impl io::Write for Capture {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG.lock().unwrap().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn capture() {
    static START: Once = Once::new();
    START.call_once(|| {
        let format = tracing_subscriber::fmt().without_time().with_target(false);
        format.with_ansi(false).with_writer(|| Capture).init();
    });
}

fn lines_with(text: &str) -> Vec<String> {
    let log = String::from_utf8(LOG.lock().unwrap().clone()).unwrap();
    let lines = log.lines().filter(|line| line.contains(text));
    lines.map(|line| line.trim().to_owned()).collect()
}

/// Sets one key in each of the named resources.
pub(super) async fn configure(env: &TestBroker, kind: i8, names: &[&str], entry: (&str, &str)) {
    let resource = |name: &&str| AlterConfigsResource {
        resource_type: kind,
        resource_name: (*name).into(),
        configs: vec![AlterableConfig {
            name: entry.0.into(),
            value: Some(entry.1.into()),
            ..Default::default()
        }],
        ..Default::default()
    };
    let request = IncrementalAlterConfigsRequest {
        resources: names.iter().map(resource).collect(),
        ..Default::default()
    };
    for result in call(env, &mut env.connect().await, 1, &request)
        .await
        .responses
    {
        assert_eq!(result.error_code, 0, "{result:?}");
    }
}

#[test]
fn each_change_of_a_topic_is_one_line_and_a_restart_repeats_none() {
    capture();
    let dir = tempfile::tempdir().unwrap();
    let overrides = [
        "listeners=PLAINTEXT://127.0.0.1:0".to_owned(),
        format!("log.dirs={}", dir.path().display()),
    ];
    let settings = BrokerSettings::new(&BrokerConfig::single_node(&overrides).unwrap());
    let id = real::run(|io| async move {
        let running = Node::start(HostIo::new(io.clone()), settings.clone())
            .await
            .unwrap();
        let admin = Admin::new(io.clone(), [running.addresses()[0].to_string()]).unwrap();
        let mut topic = NewTopic::new("audited", 2, 1);
        topic
            .configs
            .insert("retention.ms".into(), Some("5000".into()));
        admin.create_topic(topic).await.unwrap();
        let id = running.broker().metadata.cache.image().topic_id("audited");
        let changes = [
            ConfigAlteration::delete("retention.ms"),
            ConfigAlteration::set("segment.ms", "60000"),
        ];
        admin
            .alter_configs(&ConfigResource::topic("audited"), &changes, false)
            .await
            .unwrap();
        admin.create_partitions("audited", 4, None).await.unwrap();
        admin.close().await;
        running.shutdown().await;
        let running = Node::start(HostIo::new(io.clone()), settings)
            .await
            .unwrap();
        let admin = Admin::new(io, [running.addresses()[0].to_string()]).unwrap();
        admin.delete_topic("audited").await.unwrap();
        admin.close().await;
        running.shutdown().await;
        id.unwrap()
    })
    .unwrap();
    let created = r#"partitions=2 replication_factor=1 configs="retention.ms=5000""#;
    let changes = r#"changes="retention.ms deleted, segment.ms=60000""#;
    assert_eq!(
        lines_with("audited"),
        [
            format!(r#"INFO created a topic topic="audited" topic_id={id} {created}"#),
            format!(
                r#"INFO changed a configuration resource_type="topic" resource="audited" {changes}"#
            ),
            r#"INFO added partitions to a topic topic="audited" partitions=4"#.to_owned(),
            format!(r#"INFO deleted a topic topic="audited" topic_id={id}"#),
        ]
    );
}

#[test]
fn secret_values_are_hidden_and_many_changes_are_summarized() {
    capture();
    with_broker(&[], |env| async move {
        configure(&env, 4, &["1"], ("vendor.token", "s3cret-a")).await;
        let password = "listener.name.plaintext.ssl.key.password";
        configure(&env, 4, &["1"], (password, "s3cret-b")).await;
        assert_eq!(lines_with("s3cret"), [""; 0]);
        for key in ["vendor.token", password] {
            let prefix = r#"INFO changed a configuration resource_type="broker" resource="1""#;
            assert_eq!(
                lines_with(&format!("{key}=")),
                [format!(r#"{prefix} changes="{key}=[hidden]""#)]
            );
        }
        let names: Vec<_> = (0..LOGGED_CHANGES_MAX + 5)
            .map(|it| format!("bulk-{it}"))
            .collect();
        let names: Vec<_> = names.iter().map(String::as_str).collect();
        configure(&env, 16, &names, ("interval.ms", "1000")).await;
        let summary = async {
            while lines_with("more changes of one kind").is_empty() {
                env.io.sleep(Duration::from_millis(20)).await;
            }
        };
        env.io
            .timeout(Duration::from_secs(60), summary)
            .await
            .unwrap();
        let (logged, text) = (
            lines_with("bulk-").len(),
            "more changes of one kind, not logged individually",
        );
        assert!(logged <= LOGGED_CHANGES_MAX);
        assert_eq!(
            lines_with(text),
            [format!(
                r#"INFO {text} change="changed a configuration" count={}"#,
                names.len() - logged
            )]
        );
        env
    });
}

#[test]
fn rebalances_of_both_protocols_are_counted_and_logged_with_their_reason() {
    capture();
    let overrides = [
        "group.initial.rebalance.delay.ms=0",
        "offsets.topic.num.partitions=1",
    ];
    with_broker(&overrides, |env| async move {
        let mut stream = env.connect().await;
        let join = JoinGroupRequest {
            group_id: "audit\nclassic".into(),
            session_timeout_ms: 60_000,
            rebalance_timeout_ms: 60_000,
            protocol_type: "test".into(),
            protocols: vec![JoinGroupRequestProtocol {
                name: "p".into(),
                ..Default::default()
            }],
            ..Default::default()
        };
        let member_id = loop {
            call(&env, &mut stream, 1, &FindCoordinatorRequest::default()).await;
            let joined = call(&env, &mut stream, 3, &join).await;
            if joined.error_code == 0 {
                break joined.member_id;
            }
        };
        let leave = LeaveGroupRequest {
            group_id: join.group_id.clone(),
            member_id: member_id.clone(),
            ..Default::default()
        };
        assert_eq!(call(&env, &mut stream, 2, &leave).await.error_code, 0);
        let prefix = r#"INFO rebalancing a group group="audit\nclassic" type="classic""#;
        assert_eq!(
            lines_with(r"audit\nclassic"),
            [
                format!(
                    r#"{prefix} generation=1 members=1 reason="a member joined" member="{member_id}""#
                ),
                format!(
                    r#"{prefix} generation=2 members=0 reason="a member left" member="{member_id}""#
                ),
            ]
        );
        for (member_epoch, topic) in [(0, "a"), (2, "a"), (2, "b"), (-1, "b")] {
            let heartbeat = ConsumerGroupHeartbeatRequest {
                group_id: "audit-modern".into(),
                member_id: "m".into(),
                member_epoch,
                rebalance_timeout_ms: 60_000,
                subscribed_topic_names: Some(vec![topic.into()]),
                topic_partitions: Some(Vec::new()),
                ..Default::default()
            };
            assert_eq!(call(&env, &mut stream, 1, &heartbeat).await.error_code, 0);
        }
        let prefix = r#"INFO rebalancing a group group="audit-modern" type="consumer""#;
        let changed = "a subscription or a member's metadata changed";
        assert_eq!(
            lines_with("audit-modern"),
            [
                (2, 1, "a member joined"),
                (3, 1, changed),
                (4, 0, "a member left")
            ]
            .map(|(epoch, members, reason)| {
                format!(r#"{prefix} epoch={epoch} members={members} reason="{reason}" member="m""#)
            })
        );
        assert_lines(
            &scrape(&env).await,
            &[
                r#"ottla_group_rebalances_total{group="audit\nclassic"} 2"#,
                r#"ottla_group_rebalances_total{group="audit-modern"} 3"#,
            ],
        );
        env
    });
}

#[test]
fn unsupported_request_is_logged_once_for_each_client_id() {
    capture();
    with_broker(&[], |env| async move {
        for client_id in [b"old1", b"old1", b"old2", b"old1"] {
            let mut request = frame(ApiKey::Metadata, 12, 7, &MetadataRequest::default());
            request[6..8].copy_from_slice(&77_i16.to_be_bytes());
            request[14..18].copy_from_slice(client_id);
            let mut stream = env.connect().await;
            stream.write_all(&request).await.unwrap();
            env.closes(&mut stream).await;
        }
        let text = "WARN rejected an unsupported request: Metadata version 77 is not served here, only 0 to 13";
        assert_eq!(
            lines_with("Metadata version 77"),
            ["old1", "old2"].map(|id| format!(
                r#"{text} client_id="{id}" source=127.0.0.1 listener="PLAINTEXT""#
            ))
        );
        let counted = r#"ottla_request_errors_total{api="Metadata",error="UNSUPPORTED_VERSION"} 4"#;
        assert_lines(&scrape(&env).await, &[counted]);
        env
    });
}
