//! A command does not pass in silence without testing what it was asked to.

use std::{
    fs,
    process::{Command, Stdio},
    thread,
};

use serde_json::Value;

use super::TestDir;

/// A file with `rest` from line 2 on.
fn scenario(rest: &str) -> String {
    let topics = if rest.contains("topics") {
        ""
    } else {
        "topics = [{ name = 't', partitions = 1 }]"
    };
    format!("workload = {{ producers = 1, consumers = 1, duration = '1.5s' }}\n{rest}\n{topics}\n")
}

fn fault(keys: &str) -> String {
    format!("faults = [{{ at = '0.5s', duration = '0.5s', {keys} }}]")
}

#[test]
fn setting_that_fails_every_run_is_rejected_once_with_its_line() {
    let dir = TestDir::new("fatal");
    let setting = "cluster.config.'min.insync.replicas' = 'two'";
    let topic = |keys: &str| format!("topics = [{{ name = 't', {keys} }}]");
    for (rest, part) in [
        (setting.to_owned(), "min.insync.replicas"),
        (
            format!(
                "{setting}\ncluster.brokers = 3\n{}",
                fault("fault = 'kill', node = 'broker1'")
            ),
            "min.insync.replicas",
        ),
        (
            fault("fault = 'reconfigure', with.config.'num.partitions' = 'x'"),
            "num.partitions",
        ),
        (fault("fault = 'kill', node = 'producer3'"), "producer3"),
        (fault("fault = 'kill', with.latency = '1s'"), "latency"),
        (fault("fault = 'wipe'"), "damaged = true"),
        ("cluster.release = '9.9'".to_owned(), "unknown release"),
        (topic("partitions = 0"), "partitions = 0"),
        (
            topic("partitions = 1, config.'remote.storage.enable' = 'true'"),
            "remote.log.storage.system.enable",
        ),
        (topic("partitions = 1, replicas = 2"), "replicas = 2"),
        (
            topic("partitions = 1 }, { name = 't', partitions = 1"),
            "an earlier topic",
        ),
        (
            topic("partitions = 1, config.'segment.mss' = '1'"),
            "segment.mss",
        ),
        (
            topic("partitions = 1, config.'segment.ms' = 'x'"),
            "segment.ms",
        ),
    ] {
        let (status, text) = dir.sim(&["run", &dir.file("s.toml", &scenario(&rest))]);
        assert_eq!(
            (status, text.lines().count()),
            (Some(2), 1),
            "{rest}: {text}"
        );
        assert!(text.contains("line 2: ") && text.contains(part), "{text}");
    }
}

#[test]
fn part_that_tests_nothing_is_a_warning_and_fails_a_strict_run() {
    let dir = TestDir::new("untested");
    for (rest, part, strict_status) in [
        (
            "cluster.config.'num.partition' = '2'".into(),
            "num.partition is not",
            2,
        ),
        (
            fault("fault = 'reconfigure', with.config.typo = '1'"),
            "typo is not",
            2,
        ),
        (
            fault("fault = 'partition', with.peers = ['broker']"),
            "itself",
            2,
        ),
        ("expect.metadata_lag_max = '1s'".into(), "a second node", 2),
        (
            fault("fault = 'clock-skew', with.ahead_ms = 0"),
            "changes nothing",
            2,
        ),
        (fault("fault = 'reconfigure'"), "changes nothing", 2),
        (
            "chaos = { kinds = ['kill', 'slow-store'], every = '0.5s' }".into(),
            "without tiered storage",
            2,
        ),
        (
            fault(
                "fault = 'hold-message', with = { message = 'response:Produce', until = 'group:preparing-rebalance' }",
            ),
            "did not occur while",
            1,
        ),
        (
            "schedule.broker4.from = '1s'\ncluster = { brokers = 4, voters = 1 }".into(),
            "broker4 got no partition",
            1,
        ),
        (
            "chaos = { kinds = [], every = '0.1s' }".into(),
            "no fault",
            1,
        ),
        (
            "chaos = { kinds = ['kill'], every = '1m' }".into(),
            "no fault",
            1,
        ),
        (
            fault("fault = 'hold-message', with.message = 'request:Vote'"),
            "no effect",
            1,
        ),
        (fault("fault = 'store-errors'"), "no effect", 1),
        (
            fault("fault = 'bit-rot', node = 'broker1', with.files = '.index'")
                + "\ncluster.brokers = 3",
            "expect.damaged",
            1,
        ),
        (
            "topics = [{ name = 't', partitions = 1, config.'remote.storage.enable' = 'true' }]\n\
             cluster.config.'remote.log.storage.system.enable' = 'true'"
                .into(),
            "no segment was uploaded",
            1,
        ),
        (
            fault("fault = 'disk-full', with.free_bytes = 1000000000"),
            "no effect",
            1,
        ),
        (
            fault("fault = 'partition', node = 'producer1', with.peers = ['consumer1']"),
            "no effect",
            1,
        ),
        (
            fault("fault = 'kill', node = '@others', when.event = 'disk:write'"),
            "no target",
            1,
        ),
    ] {
        let file = dir.file("s.toml", &scenario(&rest));
        let (status, text) = dir.sim(&["run", &file]);
        assert_eq!(status, Some(0), "{rest}: {text}");
        assert!(text.contains("WARNING line 2: "), "{rest}: {text}");
        let (status, text) = dir.sim(&["run", &file, "--strict"]);
        assert_eq!(status, Some(strict_status), "{rest}: {text}");
        assert!(text.contains("line 2: ") && text.contains(part), "{text}");
    }
}

#[test]
fn summary_has_only_what_was_injected_and_compared() {
    let dir = TestDir::new("summary");
    let drop = fault("fault = 'drop-message', with.message = 'response:Produce'");
    let file = dir.file("s.toml", &scenario(&drop));
    let (status, text) = dir.sim(&["run", &file, "--strict"]);
    assert_eq!(status, Some(0), "{text}");
    let faults = "faults: 1 drop-message\n  drop-message of broker at 500ms affected 1 message\n";
    assert!(text.contains(faults), "{text}");
    let json: Value = serde_json::from_str(&dir.sim(&["run", &file, "--json"]).1).unwrap();
    assert_eq!(
        json["comparisons"]["lost_write"],
        json["acknowledged"].as_u64().unwrap()
    );
    let has = |name: &str| json["checked"].as_array().unwrap().contains(&name.into());
    assert!(has("lost_write") && has("incomplete_replica"));
    assert!(!has("missing_object") && !has("replay_divergence") && !has("minority_leader"));
}

#[test]
fn fault_that_waits_for_a_restart_reports_its_delay() {
    let dir = TestDir::new("delayed");
    let faults = "faults = [{ at = '0.2s', fault = 'kill' }, { at = '0.5s', fault = 'stop' }]";
    let (status, text) = dir.sim(&["run", &dir.file("s.toml", &scenario(faults)), "--strict"]);
    assert_eq!(status, Some(0), "{text}");
    assert!(text.contains("stop of broker at 500ms began "), "{text}");
}

#[test]
fn newer_groups_of_an_older_release_are_checked_after_its_upgrade() {
    let dir = TestDir::new("release");
    for (operators, warning) in [(0, "sharers need share.version"), (1, "did not upgrade")] {
        let file = format!(
            "cluster.release = '3.9'
            topics = [{{ name = 't', partitions = 1 }}]
            expect.acknowledged_min = 0
            workload = {{ producers = 1, consumers = 0, sharers = 1, streamers = 1, operators = {operators}, duration = '1ms' }}"
        );
        let (status, text) = dir.sim(&["run", &dir.file("s.toml", &file)]);
        assert!(status == Some(0) && text.contains(warning), "{text}");
    }
}

#[test]
fn electors_must_force_an_election_and_its_loss_is_reported() {
    let dir = TestDir::new("electors");
    let file = include_str!("../../../scenarios/leader-deposed-by-a-forced-election.toml");
    let (status, text) = dir.sim(&["run", &dir.file("s.toml", file), "--strict"]);
    assert!(
        status == Some(0) && text.contains("an unclean election may lose events-"),
        "{text}"
    );
    let (without_faults, _) = file.split_once("[[faults]]").unwrap();
    let (status, text) = dir.sim(&["run", &dir.file("s.toml", without_faults), "--strict"]);
    assert!(
        status == Some(1) && text.contains("forced no election"),
        "{text}"
    );
}

#[test]
fn empty_campaign_and_missing_or_repeated_shard_fail_only_a_strict_command() {
    let dir = TestDir::new("incomplete");
    let sim = |line: &str| dir.sim(&Vec::from_iter(line.split(' ')));
    for n in 1..=2 {
        let fuzz = format!("fuzz --single --seeds 2 --shard {n}/2 --report {n}");
        assert_eq!(sim(&fuzz).0, Some(0));
    }
    assert_eq!(sim("marks 1 2 --strict").0, Some(0));
    assert_eq!(sim("fuzz --single --seeds 1 --report whole").0, Some(0));
    dir.file("empty", "");
    for (line, part) in [
        ("fuzz --seeds 0", "no seed has run"),
        ("marks 1", "2/2 is missing"),
        ("marks 1 2 1", "1/2 is repeated"),
        ("marks 1 2 whole", "in 1 and in 2 shards"),
        ("check empty", "no final read"),
    ] {
        for (flag, expected) in [("", 0), (" --strict", 1)] {
            let (status, text) = sim(&format!("{line}{flag}"));
            assert!(status == Some(expected) && text.contains(part), "{text}");
        }
    }
}

#[test]
fn killed_campaign_leaves_its_results_and_does_not_pass() {
    let dir = TestDir::new("killed");
    let mut fuzz = Command::new(env!("CARGO_BIN_EXE_ottla-sim"))
        .args("fuzz --single --jobs 1 --time 10m --report r --junit j".split(' '))
        .current_dir(&dir.0)
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let read = |name| fs::read_to_string(dir.0.join(name)).unwrap_or_default();
    while !read("j").contains("\"seed 1\"") {
        assert_eq!(fuzz.try_wait().unwrap(), None);
        thread::yield_now();
    }
    fuzz.kill().unwrap();
    fuzz.wait().unwrap();
    let report: Value = serde_json::from_str(&read("r")).unwrap();
    assert!(report["passed"].as_u64() > Some(0));
    assert!(read("j").contains("type=\"unfinished\"") && read("j").ends_with("</testsuite>\n"));
    assert_eq!(dir.sim(&["marks", "r"]).0, Some(1));
}

/// The parser lists the keys of a table when it rejects an unknown one.
#[test]
fn manual_has_every_key() {
    let manual = include_str!("../../../docs/simulation-reference.md");
    let aliases = "syncs_alone plain_producers instances session_readers timers hostiles late_max \
                   reader_pause_max nearby_min lasts times spread";
    let tables = "#\n[cluster]\n[[topics]]\n[workload]\n[[faults]]\n[chaos]\n[buggify]\n[expect]";
    for table in tables
        .lines()
        .chain(["[[faults]]\n[faults.with]", "[[faults]]\n[faults.when]"])
    {
        let error = ottla_sim::scenario::Scenario::from_toml(&format!("{table}\nunknown = 1"));
        let error = error.unwrap_err().to_string();
        let keys = error
            .split_once("`unknown`, expected")
            .unwrap()
            .1
            .split('`');
        for key in keys
            .skip(1)
            .step_by(2)
            .filter(|key| !aliases.split(' ').any(|it| it == *key))
        {
            let forms = [format!("`{key}`"), format!(".{key}`"), format!("`{key}.")];
            assert!(forms.iter().any(|it| manual.contains(it)), "{table}: {key}");
        }
    }
}
