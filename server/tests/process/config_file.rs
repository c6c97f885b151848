//! The binary with real properties files, config providers and log directories.

use std::{
    fs,
    path::Path,
    process::{Command, Output},
};

use ottla_wire::messages::{
    DescribeConfigsRequest, describe_configs_request::DescribeConfigsResource,
    describe_configs_response::DescribeConfigsResourceResult,
};

use crate::{
    broker::{Process, binary, free_port, piped},
    raw::Raw,
};

const FILE: &str = "server.properties";
const SECRET: &str = "hunter2";

const PROVIDERS: &str = "config.providers=env,dir,file\n\
    config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider\n\
    config.providers.dir.class=org.apache.kafka.common.config.provider.DirectoryConfigProvider\n\
    config.providers.file.class=org.apache.kafka.common.config.provider.FileConfigProvider\n";

/// Starts a broker on the properties file in `directory`, with all logging on.
fn start(directory: &Path) -> Process {
    let (port, log) = (free_port(), directory.join("broker"));
    let mut command = Command::new(binary());
    command.args(["server", FILE, "--override"]);
    command.arg(format!("listeners=PLAINTEXT://127.0.0.1:{port}"));
    piped(&mut command, &log);
    command.env("RUST_LOG", "trace").env("PASSWORD", SECRET);
    Process::of(command.current_dir(directory).spawn().unwrap(), &log, port)
}

/// Runs a command that is expected to exit. A broker that starts instead is stopped.
fn run(directory: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new("timeout");
    command.arg("60").arg(binary()).args(arguments);
    command.current_dir(directory).output().unwrap()
}

fn format(directory: &Path) -> Output {
    run(directory, &["storage", "format", "-t", "first", "-c", FILE])
}

fn describe_broker(broker: &Process) -> Vec<DescribeConfigsResourceResult> {
    let request = DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource {
            resource_type: 4,
            resource_name: "1".into(),
            configuration_keys: None,
            ..Default::default()
        }],
        include_synonyms: true,
        ..Default::default()
    };
    let mut response = Raw::connect(broker.port).call(4, &request);
    response.results.remove(0).configs
}

#[test]
fn providers_resolve_and_secrets_are_neither_logged_nor_described() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    fs::write(directory.join("node"), "data=real\n").unwrap();
    fs::write(directory.join("count"), "7\n").unwrap();
    let secret_keys = ["ssl.key.password", "ssl.keystore.location", "custom.token"];
    let secrets = secret_keys.map(|key| format!("{key}=${{env:PASSWORD}}\n"));
    let more = "log.dirs=${file:node:data}\nnum.partitions=${dir:.:count}\n";
    fs::write(
        directory.join(FILE),
        [PROVIDERS, more, &secrets.concat()].concat(),
    )
    .unwrap();

    let broker = start(directory);
    assert!(directory.join("real/meta.properties").exists());
    let configs = describe_broker(&broker);
    let find = |key: &str| configs.iter().find(|c| c.name.as_str() == key).unwrap();
    assert_eq!(find("num.partitions").value, Some("7".into()));
    for key in secret_keys {
        assert!(
            find(key).is_sensitive && !find(key).synonyms.is_empty(),
            "{key}"
        );
    }
    assert!(!format!("{configs:?}").contains(SECRET));
    let log = broker.errors();
    assert!(
        log.contains("custom.token") && !log.contains(SECRET),
        "{log}"
    );
}

#[test]
fn every_command_rejects_a_bad_file_before_it_creates_anything() {
    for (lines, cause) in [
        ("log.dirs=${file:none:data}", "cannot read none"),
        (
            "log.dirs=${file:large:data}",
            "exceeds the limit of 16777216 bytes",
        ),
        ("log.dirs=data\nzookeeper.connect=zk:2181", "ZooKeeper mode"),
        ("log.dirs=data\nNode.Id=2", "case-sensitive"),
        ("log.dirs=“data”", "in quotes"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        let listener = format!("listeners=PLAINTEXT://127.0.0.1:{}\n", free_port());
        fs::write(directory.join(FILE), [PROVIDERS, &listener, lines].concat()).unwrap();
        let large = fs::File::create(directory.join("large")).unwrap();
        large.set_len((16 << 20) + 1).unwrap();
        for output in [
            run(directory, &["server", FILE]),
            run(directory, &["storage", "info", "-c", FILE]),
            format(directory),
        ] {
            let message = String::from_utf8_lossy(&output.stderr);
            assert_eq!(output.status.code(), Some(1), "{message}");
            assert!(message.contains(cause), "{message}");
        }
        assert_eq!(fs::read_dir(directory).unwrap().count(), 2);
    }
}

#[test]
fn a_utf_16_file_configures_the_broker() {
    let directory = tempfile::tempdir().unwrap();
    let text = "\u{feff}num.partitions=3\r\nlog.dirs=data\r\nottla.direct.io=FALSE \r\n";
    let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(directory.path().join(FILE), bytes).unwrap();
    let configs = describe_broker(&start(directory.path()));
    let partitions = configs.iter().find(|c| c.name.as_str() == "num.partitions");
    assert_eq!(partitions.unwrap().value, Some("3".into()));
    assert!(directory.path().join("data/meta.properties").exists());
}

#[test]
fn a_non_ascii_log_directory_opens_under_either_spelling() {
    let (utf8, latin1) = ("città", "cittÃ\u{a0}");
    for (existing, other) in [(utf8, latin1), (latin1, utf8)] {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        fs::write(directory.join(FILE), format!("log.dirs={utf8}\n")).unwrap();
        assert!(format(directory).status.success());
        fs::rename(directory.join(utf8), directory.join(existing)).unwrap();

        assert!(start(directory).terminate().success());
        assert!(
            directory
                .join(existing)
                .join(".kafka_cleanshutdown")
                .exists()
        );
        assert!(!format(directory).status.success());
        assert!(!directory.join(other).exists());
    }
}
