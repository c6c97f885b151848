//! A share group's dead letters, and the commands that list them and send them again.

use std::{
    io::Write as _,
    process::{Command, Stdio},
    time::Duration,
};

use ottla_client::{
    admin::{Admin, ConfigAlteration, ConfigResource, ResourceType},
    producer::{Producer, Record},
    share::{Outcome, ShareConsumer},
};
use ottla_core::share::dead_letters::HEADERS;
use ottla_io::real;
use ottla_wire::messages::{UpdateFeaturesRequest, update_features_request::FeatureUpdateKey};

use crate::{
    broker::{Process, binary, free_port},
    raw::Raw,
    separate_roles::until,
};

const KEYS: [&str; 4] = [
    "group.share.min.heartbeat.interval.ms=50",
    "group.share.heartbeat.interval.ms=50",
    "group.share.assignment.interval.ms=0",
    "share.coordinator.state.topic.num.partitions=1",
];

/// The command's output, or its error text.
pub(crate) fn ottla(broker: &Process, words: &str, input: &str) -> Result<String, String> {
    let mut command = Command::new(binary());
    command
        .args(words.split(' '))
        .env("OTTLA_BOOTSTRAP_SERVER", broker.address());
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(input.as_bytes())
        .unwrap();
    let output = child.wait_with_output().unwrap();
    match output.status.success() {
        true => Ok(String::from_utf8(output.stdout).unwrap()),
        false => Err(String::from_utf8(output.stderr).unwrap()),
    }
}

pub(crate) fn doctor(broker: &Process) -> String {
    let output = Command::new(binary())
        .args(["doctor", "--json", "-b", &broker.address()])
        .output();
    String::from_utf8(output.unwrap().stdout).unwrap()
}

/// Rejects the values that start with `bad`, until it has got `last`. Returns all values.
fn consume_until(broker: &Process, last: &'static str) -> Vec<String> {
    let address = broker.address();
    let consumed = real::run(|io| async move {
        let group = ConfigResource {
            kind: ResourceType::Group,
            name: "workers".into(),
        };
        let config = [
            ConfigAlteration::set("share.auto.offset.reset", "earliest"),
            ConfigAlteration::set("errors.deadletterqueue.topic.name", "dlq.jobs"),
        ];
        let admin = Admin::new(io.clone(), [&address]).unwrap();
        admin.alter_configs(&group, &config, false).await.unwrap();
        let mut consumer = ShareConsumer::new(io, [&address], "workers", ["jobs"]).unwrap();
        let mut values = Vec::new();
        for _ in 0..1200 {
            for job in consumer.poll(Duration::from_millis(100)).await.unwrap() {
                let value = job.record.value_text().into_owned();
                let is_bad = value.starts_with("bad");
                consumer.acknowledge(
                    &job,
                    if is_bad {
                        Outcome::Reject
                    } else {
                        Outcome::Accept
                    },
                );
                values.push(value);
            }
            if values.iter().any(|it| it == last) {
                break;
            }
        }
        assert!(consumer.close().await.values().all(Result::is_ok));
        values
    });
    consumed.unwrap()
}

#[test]
fn rejected_record_waits_across_a_kill_until_its_topic_is_usable_and_can_be_sent_again() {
    let (dir, port) = (tempfile::tempdir().unwrap(), free_port());
    let data = dir.path().join("data");
    let broker = Process::start(&data, port, &KEYS);
    ottla(&broker, "produce jobs", "good\nbad1\nbad2\n").unwrap();
    assert_eq!(consume_until(&broker, "bad2"), ["good", "bad1", "bad2"]);
    let has_logged =
        |broker: &Process, text| until(text, || broker.errors().contains(text).then_some(()));
    has_logged(&broker, "topic dlq.jobs does not exist");
    assert!(doctor(&broker).contains("dlq.jobs of group workers does not exist"));
    broker.kill();

    let broker = Process::start(&data, port, &KEYS);
    ottla(&broker, "topic create dlq.jobs", "").unwrap();
    ottla(&broker, "produce jobs", "later\n").unwrap();
    assert_eq!(consume_until(&broker, "later"), ["later"]);
    has_logged(
        &broker,
        "does not have errors.deadletterqueue.group.enable=true",
    );
    let enable = "config set --topic dlq.jobs errors.deadletterqueue.group.enable=true";
    assert!(doctor(&broker).contains("does not accept dead letters"));
    let list = ["group", "dead-letters", "workers", "-b", &broker.address()];
    let listed = Command::new(binary()).args(list).output().unwrap();
    assert!(String::from_utf8_lossy(&listed.stderr).contains("does not accept dead letters"));
    ottla(&broker, enable, "").unwrap();
    assert!(!doctor(&broker).contains("dead-letter"));
    let listed = until("the dead letters", || {
        let listed = ottla(&broker, "group dead-letters workers", "").unwrap();
        let words = |line: &str| Vec::from_iter(line.split_whitespace()).join(" ");
        Some(Vec::from_iter(listed.lines().skip(1).map(words))).filter(|it| it.len() >= 2)
    });
    let cause = "Offset rejected by client.";
    assert_eq!(
        listed,
        [
            format!("0:0 jobs 0 1 1 {cause}"),
            format!("0:1 jobs 0 2 1 {cause}")
        ]
    );

    let error = ottla(&broker, "group resend workers 0:1 0:9 --yes", "").unwrap_err();
    assert!(
        error.contains("0:9 of dlq.jobs is not a dead letter"),
        "{error}"
    );
    let sent = ottla(&broker, "group resend workers 0:1 0:1 --yes", "").unwrap();
    assert!(sent.ends_with("sent 0:1 to jobs-0 at offset 4\n"), "{sent}");
    assert_eq!(consume_until(&broker, "bad2"), ["bad2"]);

    // The new topic's records are older than the dead letters, as after a backfill.
    ottla(&broker, "topic delete jobs", "").unwrap();
    for (letter, missing) in [("0:0", "jobs-0"), ("3:0", "dlq.jobs-3")] {
        let error =
            ottla(&broker, &format!("group resend workers {letter} --yes"), "").unwrap_err();
        assert!(
            error.contains(&format!(" {missing} does not exist")),
            "{error}"
        );
    }
    ottla(&broker, "topic create jobs", "").unwrap();
    let address = broker.address();
    let backfill = real::run(|io| async move {
        let producer = Producer::builder(io, [&address]).build().unwrap();
        for _ in 0..3 {
            let record = Record::to("jobs")
                .value("other")
                .timestamp(1_700_000_000_000);
            producer.send(record).await.unwrap();
        }
    });
    backfill.unwrap();
    let error = ottla(&broker, "group resend workers 0:0 --yes", "").unwrap_err();
    assert!(error.contains("no longer has that record"), "{error}");
    ottla(&broker, "group resend workers 0:0 --yes --unverified", "").unwrap_err();

    // Kafka writes no topic id, and the original of the copy is deleted.
    let address = broker.address();
    let of_kafka = real::run(|io| async move {
        let producer = Producer::builder(io, [&address]).build().unwrap();
        for mut record in [Record::to("dlq.jobs"), Record::to("dlq.jobs").value("copy")] {
            for (key, value) in HEADERS.into_iter().zip(["jobs", "0", "1", "workers"]) {
                record = record.header(key, value);
            }
            producer.send(record).await.unwrap();
        }
    });
    of_kafka.unwrap();
    for (letter, value) in [("0:3", "other"), ("0:4", "copy")] {
        let resend = format!("group resend workers {letter} --yes");
        let error = ottla(&broker, &resend, "").unwrap_err();
        assert!(
            error.contains(&format!("{letter} cannot be verified")),
            "{error}"
        );
        ottla(&broker, &format!("{resend} --unverified"), "").unwrap();
        let all = ottla(&broker, "consume jobs --from-beginning --exit", "").unwrap();
        assert_eq!(all.lines().last(), Some(value));
    }
}

#[test]
fn aborted_record_is_not_sent_again() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Process::start(&dir.path().join("data"), free_port(), &KEYS);
    let create = "topic create dlq.jobs -c errors.deadletterqueue.group.enable=true";
    ottla(&broker, create, "").unwrap();
    ottla(&broker, "topic create jobs", "").unwrap();
    let address = broker.address();
    let aborted = real::run(|io| async move {
        let builder = Producer::builder(io, [&address]);
        let mut producer = builder
            .transactional("t", Duration::from_secs(60))
            .await
            .unwrap();
        producer
            .send(Record::to("jobs").value("bad"))
            .await
            .unwrap();
        producer.abort().await.unwrap();
    });
    aborted.unwrap();
    assert_eq!(consume_until(&broker, "bad"), ["bad"]);
    until("the dead letter", || {
        let listed = ottla(&broker, "group dead-letters workers", "").unwrap();
        listed.contains("0:0").then_some(())
    });
    let error = ottla(&broker, "group resend workers 0:0 --yes --unverified", "").unwrap_err();
    assert!(error.contains("the record of 0:0 is aborted"), "{error}");
}

#[test]
fn equal_record_of_a_recreated_topic_is_not_taken_for_the_original() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Process::start(&dir.path().join("data"), free_port(), &KEYS);
    let run = |words: &str, input| ottla(&broker, words, input).unwrap();
    run(
        "topic create dlq.jobs -c errors.deadletterqueue.group.enable=true",
        "",
    );
    run(
        "config set --group workers errors.deadletterqueue.copy.record.enable=true",
        "",
    );
    run("produce jobs -H tenant=first", "bad\n");
    assert_eq!(consume_until(&broker, "bad"), ["bad"]);
    until("the dead letter", || {
        run("group dead-letters workers", "")
            .contains("0:0")
            .then_some(())
    });
    run("topic delete jobs", "");
    run("produce jobs -H tenant=second", "bad\n");
    let error = ottla(&broker, "group resend workers 0:0 --yes", "").unwrap_err();
    assert!(error.contains("0:0 cannot be verified"), "{error}");

    for (change, problem) in [
        (
            "--topic dlq.jobs max.message.bytes=100",
            "max.message.bytes is too small",
        ),
        ("--topic dlq.jobs cleanup.policy=compact", "is compacted"),
        (
            "--group workers errors.deadletterqueue.topic.name=other",
            "does not start with dlq.",
        ),
    ] {
        run(&format!("config set {change}"), "");
        assert!(doctor(&broker).contains(problem), "{change}");
    }
}

#[test]
fn doctor_checks_the_topic_of_a_group_that_never_had_a_member() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Process::start(&dir.path().join("data"), free_port(), &KEYS);
    let set = "config set --group idle errors.deadletterqueue.topic.name=dlq.idle";
    ottla(&broker, set, "").unwrap();
    assert!(doctor(&broker).contains("dlq.idle of group idle does not exist"));
}

#[test]
fn unusable_name_and_downgrade_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Process::start(&dir.path().join("data"), free_port(), &KEYS);
    let name = "config set --group workers errors.deadletterqueue.topic.name=other";
    ottla(&broker, name, "").unwrap();
    let error = ottla(&broker, "group dead-letters workers", "").unwrap_err();
    let enable = "-c errors.deadletterqueue.group.enable=true";
    assert!(error.contains(enable), "{error}");
    ottla(&broker, &format!("topic create other {enable}"), "").unwrap();
    let list = ["group", "dead-letters", "workers", "-b", &broker.address()];
    let listed = Command::new(binary()).args(list).output().unwrap();
    assert!(String::from_utf8_lossy(&listed.stderr).contains("does not start with dlq."));

    downgrade(&broker, 1);
    let warning = "gets no dead letters";
    until(warning, || broker.errors().contains(warning).then_some(()));
    assert!(doctor(&broker).contains("gets no dead letters at share.version 1"));
    downgrade(&broker, 0);
    until("the warning at level 0", || {
        doctor(&broker)
            .contains("gets no dead letters at share.version 0")
            .then_some(())
    });
}

#[test]
fn record_that_waits_at_a_downgrade_gets_its_dead_letter() {
    let (dir, port) = (tempfile::tempdir().unwrap(), free_port());
    let data = dir.path().join("data");
    let broker = Process::start(&data, port, &KEYS);
    ottla(&broker, "produce jobs", "bad1\n").unwrap();
    assert_eq!(consume_until(&broker, "bad1"), ["bad1"]);
    downgrade(&broker, 1);
    let warning = "gets no dead letters";
    until(warning, || broker.errors().contains(warning).then_some(()));
    ottla(&broker, "produce jobs", "bad2\n").unwrap();
    assert_eq!(consume_until(&broker, "bad2"), ["bad2"]);
    broker.kill();

    let broker = Process::start(&data, port, &KEYS);
    let create = "topic create dlq.jobs -c errors.deadletterqueue.group.enable=true";
    ottla(&broker, create, "").unwrap();
    ottla(&broker, "produce jobs", "later\n").unwrap();
    assert_eq!(consume_until(&broker, "later"), ["later"]);
    let listed = until("the dead letter", || {
        let listed = ottla(&broker, "group dead-letters workers", "").unwrap();
        listed.contains("0:0").then_some(listed)
    });
    let lines = listed.lines().skip(1);
    let offsets = Vec::from_iter(lines.filter_map(|it| it.split_whitespace().nth(3)));
    assert_eq!(offsets, ["0"], "{listed}");
}

fn downgrade(broker: &Process, level: i16) {
    let request = UpdateFeaturesRequest {
        feature_updates: vec![FeatureUpdateKey {
            feature: "share.version".into(),
            max_version_level: level,
            upgrade_type: 2,
            ..Default::default()
        }],
        ..Default::default()
    };
    let response = Raw::connect(broker.port).call(2, &request);
    assert_eq!(response.error_code, 0, "{response:?}");
}
