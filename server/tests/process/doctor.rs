//! The remedies of `ottla doctor` fit the cause of each problem.

use std::{fs, process::Command};

use serde_json::Value;

use crate::broker::{Process, binary, free_port};

/// The remedy of the first error that mentions `text`.
fn remedy(address: &str, text: &str) -> Option<String> {
    let mut doctor = Command::new(binary());
    let output = doctor.args(["doctor", "--json", "-b", address]).output();
    let findings: Vec<Value> = serde_json::from_slice(&output.unwrap().stdout).unwrap();
    println!("{findings:?}");
    let mut errors = findings.iter().filter(|it| it["level"] == "error");
    let found = errors.find(|it| it["message"].as_str().unwrap().contains(text))?;
    Some(found["remedy"].as_str().unwrap().to_owned())
}

/// Retries, because the doctor's short timeouts can expire on a busy machine.
fn await_remedy(address: &str, text: &str) -> String {
    (0..20).find_map(|_| remedy(address, text)).expect(text)
}

#[test]
fn offline_partition_on_a_running_node_is_not_blamed_on_a_stopped_one() {
    let dir = tempfile::tempdir().unwrap();
    let (data, input) = (dir.path().join("data"), dir.path().join("input"));
    let node = Process::start(&data, free_port(), &[]);
    fs::write(&input, "record\n").unwrap();
    for line in ["topic create t -p 1 -b", "produce t -b"] {
        let mut command = Command::new(binary());
        command.args(line.split(' ')).arg(node.address());
        let output = command.stdin(fs::File::open(&input).unwrap()).output();
        assert!(output.as_ref().unwrap().status.success(), "{output:?}");
    }
    assert!(node.terminate().success());
    fs::remove_dir_all(data.join("t-0")).unwrap();
    let node = Process::start(&data, free_port(), &[]);
    let remedy = await_remedy(&node.address(), "1 partition is offline");
    assert!(remedy.starts_with("read the logs"), "{remedy}");
}

#[test]
fn remedy_for_missing_credentials_names_the_sasl_listener() {
    let (dir, port) = (tempfile::tempdir().unwrap(), free_port());
    let listeners = format!("listeners=SASL_PLAINTEXT://127.0.0.1:{port}");
    let settings = [&listeners, "sasl.enabled.mechanisms=SCRAM-SHA-256"];
    let node = Process::start(&dir.path().join("data"), port, &settings);
    let remedy = await_remedy(&node.address(), "the connection ended");
    assert!(remedy.contains("--command-config"), "{remedy}");
}
