//! Topic and dynamic broker configuration: connection limits, described values and warnings.

use std::{
    io::{Read, Write},
    net::TcpStream,
    process::Command,
};

use ottla_wire::messages::{
    AlterConfigsRequest, ApiKey, ApiVersionsRequest, DescribeConfigsRequest,
    IncrementalAlterConfigsRequest, MetadataRequest, alter_configs_request,
    describe_configs_request::DescribeConfigsResource,
    incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig},
};

use crate::{
    broker::{Process, binary, failed_start, free_port},
    dead_letters::doctor,
    dev::eventually,
    raw::{Raw, frame},
};

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const GROUP: i8 = 32;
const INVALID_REQUEST: i16 = 42;
const PER_IP: &str = "max.connections.per.ip";
const OVERRIDES: &str = "max.connections.per.ip.overrides";

/// Sets or deletes keys of a broker, or of the cluster default. Returns the error code.
fn alter(raw: &mut Raw, broker: &str, changes: &[(&str, Option<&str>)]) -> i16 {
    let change = |&(key, value): &(&str, Option<&str>)| AlterableConfig {
        name: key.into(),
        config_operation: value.is_none().into(),
        value: value.map(Into::into),
        ..Default::default()
    };
    let request = IncrementalAlterConfigsRequest {
        resources: vec![AlterConfigsResource {
            resource_type: BROKER,
            resource_name: broker.into(),
            configs: changes.iter().map(change).collect(),
            ..Default::default()
        }],
        ..Default::default()
    };
    raw.call(0, &request).responses[0].error_code
}

fn described(port: u16, resource_type: i8, name: &str, key: &str) -> Option<String> {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type,
            resource_name: name.into(),
            configuration_keys: Some(vec![key.into()]),
            ..Default::default()
        }],
        ..Default::default()
    };
    let response = Raw::connect(port).call(3, &request);
    let entry = response.results[0].configs.first()?;
    entry.value.as_ref().map(ToString::to_string)
}

/// A new connection, if the broker serves it.
fn served(port: u16) -> Option<TcpStream> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    let request = frame(ApiKey::ApiVersions, 0, 0, &ApiVersionsRequest::default());
    stream.write_all(&request).ok()?;
    stream.read_exact(&mut [0; 4]).ok().map(|()| stream)
}

#[test]
fn limits_that_lock_clients_out_are_rejected_in_the_file_and_in_both_requests() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let keys = [PER_IP, "max.connections", "max.connection.creation.rate"];
    for key in keys {
        let (status, errors) = failed_start(&data, &[&format!("{key}=0")]);
        assert!(!status.success() && errors.contains(key), "{errors}");
    }
    let broker = Process::start(&data, free_port(), &[]);
    let mut raw = Raw::connect(broker.port);
    for key in keys {
        assert_eq!(alter(&mut raw, "", &[(key, Some("0"))]), INVALID_REQUEST);
        assert_eq!(alter(&mut raw, "1", &[(key, Some("0"))]), INVALID_REQUEST);
    }
    let resource = |name: &str, value: &str| alter_configs_request::AlterConfigsResource {
        resource_type: BROKER,
        resource_name: name.into(),
        configs: vec![alter_configs_request::AlterableConfig {
            name: PER_IP.into(),
            value: Some(value.into()),
            ..Default::default()
        }],
        ..Default::default()
    };
    let request = AlterConfigsRequest {
        resources: vec![resource("", "0"), resource("1", "9")],
        ..Default::default()
    };
    let responses = raw.call(1, &request).responses;
    let codes: Vec<_> = responses.iter().map(|one| one.error_code).collect();
    assert_eq!(codes, [INVALID_REQUEST, 0]);
    assert_eq!(described(broker.port, BROKER, "1", PER_IP).unwrap(), "9");
}

#[test]
fn a_host_name_in_the_overrides_is_honoured_and_the_last_one_cannot_be_removed() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Process::start(&dir.path().join("data"), free_port(), &[]);
    let mut raw = Raw::connect(broker.port);
    let allow_list = [(PER_IP, Some("0")), (OVERRIDES, Some("localhost:2"))];
    assert_eq!(alter(&mut raw, "", &allow_list), 0);
    let second = served(broker.port);
    assert!(second.is_some() && served(broker.port).is_none());
    assert_eq!(alter(&mut raw, "", &[(OVERRIDES, None)]), INVALID_REQUEST);
    assert_eq!(alter(&mut raw, "1", &[(OVERRIDES, Some("localhost:3"))]), 0);
    assert!(served(broker.port).is_some());
}

#[test]
fn a_node_with_a_stored_limit_that_locks_clients_out_starts_and_deletes_it() {
    let dir = tempfile::tempdir().unwrap();
    let (data, port) = (dir.path().join("data"), free_port());
    let broker = Process::start(&data, port, &[&format!("{OVERRIDES}=127.0.0.1:9")]);
    assert_eq!(
        alter(&mut Raw::connect(port), "", &[(PER_IP, Some("0"))]),
        0
    );
    assert!(broker.terminate().success());
    let broker = Process::start(&data, port, &[]);
    assert_eq!(described(port, BROKER, "", PER_IP), None);
    assert!(broker.errors().contains(PER_IP), "{}", broker.errors());
}

#[test]
fn topic_values_are_described_as_by_kafka_and_those_without_effect_get_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Process::start(&dir.path().join("data"), free_port(), &[]);
    let topic_command = |arguments: &str| {
        let mut command = Command::new(binary());
        command.args(["topic", "--bootstrap-server", &broker.address()]);
        let output = command.args(arguments.split(' ')).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    assert_eq!(topic_command("create plain -c compression.type=GZIP"), "");
    assert!(!broker.errors().contains("no effect"));
    for (command, entry) in [
        ("create orders", "preallocate=true"),
        ("alter plain", "preallocate=true"),
    ] {
        let warning = topic_command(&format!("{command} -c {entry}"));
        assert!(
            warning.contains(&format!("{entry} has no effect")),
            "{warning}"
        );
        let logged = format!("{} has no effect", entry.split('=').next().unwrap());
        assert!(broker.errors().contains(&logged), "{}", broker.errors());
    }
    assert_eq!(
        topic_command("alter plain -c min.cleanable.dirty.ratio=0.0001"),
        ""
    );
    let value = |key| described(broker.port, TOPIC, "plain", key).unwrap();
    assert_eq!(value("compression.type"), "gzip");
    assert_eq!(value("min.cleanable.dirty.ratio"), "1.0E-4");
}

#[test]
fn listener_is_added_secured_and_removed_at_run_time() {
    let dir = tempfile::tempdir().unwrap();
    let (port, extra) = (free_port(), free_port());
    let own = format!("PLAINTEXT://127.0.0.1:{port}");
    let (data, both) = (
        dir.path().join("data"),
        format!("{own},X://127.0.0.1:{extra}"),
    );
    let broker = Process::start(&data, port, &[]);
    let mut raw = Raw::connect(port);
    let mut set = |list: &str, protocol: &str, more: &[(&str, Option<&str>)]| {
        let map = format!("PLAINTEXT:PLAINTEXT,X:{protocol}");
        let changes = [
            ("listeners", Some(list)),
            ("listener.security.protocol.map", Some(&map)),
        ];
        alter(&mut raw, "1", &[&changes[..], more].concat())
    };
    // Whether the listener answers without a login; `None` while it is closed.
    let answers = || {
        let mut stream = TcpStream::connect(("127.0.0.1", extra)).ok()?;
        let request = frame(ApiKey::Metadata, 1, 0, &MetadataRequest::default());
        Some(stream.write_all(&request).is_ok() && stream.read_exact(&mut [0; 4]).is_ok())
    };

    assert_eq!(
        set(&format!("X://127.0.0.1:{extra}"), "PLAINTEXT", &[]),
        INVALID_REQUEST
    );
    assert_eq!(
        set(&both, "SSL", &[]),
        INVALID_REQUEST,
        "it has no key store"
    );
    let other = std::net::TcpListener::bind(("127.0.0.1", extra)).unwrap();
    assert_eq!(
        set(&both, "PLAINTEXT", &[]),
        INVALID_REQUEST,
        "it is in use"
    );
    drop(other);
    assert_eq!(answers(), None);
    assert_eq!(set(&both, "PLAINTEXT", &[]), 0);
    eventually("the listener opens", || answers() == Some(true));
    let mut connected = TcpStream::connect(("127.0.0.1", extra)).unwrap();

    let login = "org.apache.kafka.common.security.plain.PlainLoginModule required user_a=\"b\";";
    let sasl = [
        ("listener.name.x.sasl.enabled.mechanisms", Some("PLAIN")),
        ("listener.name.x.plain.sasl.jaas.config", Some(login)),
    ];
    assert_eq!(set(&both, "SASL_PLAINTEXT", &sasl), INVALID_REQUEST);
    assert_eq!(set(&own, "PLAINTEXT", &[]), 0);
    assert!(connected.read_exact(&mut [0]).is_err());
    assert_eq!(set(&both, "SASL_PLAINTEXT", &sasl), 0);
    eventually("the listener requires a login", || answers() == Some(false));

    assert!(!broker.errors().contains("has no effect"));
    assert!(!doctor(&broker).contains("names no listener"));
    let misspelt = [("listener.name.y.max.connections", Some("5"))];
    assert_eq!(set(&both, "SASL_PLAINTEXT", &misspelt), 0);
    eventually("the doctor finds the misspelt prefix", || {
        doctor(&broker).contains("listener.name.y.max.connections of broker 1 names no listener")
    });

    // The file's listener moves, so the stored list is outdated.
    drop(broker);
    let broker = Process::start(&data, free_port(), &[]);
    let port = broker.port;
    eventually("the listener opens again", || answers().is_some());
    assert_eq!(answers(), Some(false));
    assert_eq!(
        alter(&mut Raw::connect(port), "1", &[("listeners", None)]),
        0
    );
    eventually("the listener closes", || answers().is_none());
}

#[test]
fn group_does_not_show_a_default_from_a_config_provider() {
    let (dir, key) = (
        tempfile::tempdir().unwrap(),
        "streams.rack.aware.assignment.tags",
    );
    let providers = [
        "config.providers=env",
        "config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider",
    ];
    for (value, shown) in [("zone", Some("zone")), ("${env:PATH}", None)] {
        let setting = format!("group.{key}={value}");
        let keys = [providers[0], providers[1], &setting];
        let broker = Process::start(&dir.path().join("data"), free_port(), &keys);
        assert_eq!(described(broker.port, GROUP, "g", key).as_deref(), shown);
    }
}
