//! Tests of the simulator's command line, as CI and users call it.

#![cfg(madsim)]
#![expect(clippy::unwrap_used, reason = "it is a test")]

mod exemptions;
mod schedule;
mod strict;

use std::{
    fs,
    path::PathBuf,
    process::{Command, Output},
};

/// Kafka's default flush policy loses acknowledged records on power loss, which gives a failure
/// without a bug. With this many power losses, every seed tried fails, so changes to the broker do
/// not affect the tests.
const LOSSY: &str = "\
# Power losses under Kafka's own flush policy.
seed = 5
[cluster.config]
\"log.flush.interval.messages\" = \"9223372036854775807\"
[[topics]]
name = \"events\"
partitions = 2
[workload]
producers = 2
consumers = 1
duration = \"8s\"
[chaos]
kinds = [\"power-loss\", \"power-loss\", \"cut\"]
every = \"500ms\"
";

/// A temporary directory that is removed if the test passes.
struct TestDir(PathBuf);

impl TestDir {
    fn new(name: &str) -> Self {
        let dir = format!("ottla-sim-cli-{name}-{}", std::process::id());
        let dir = std::env::temp_dir().join(dir);
        fs::create_dir_all(&dir).unwrap();
        Self(dir)
    }

    fn file(&self, name: &str, text: &str) -> String {
        let file = self.0.join(name);
        fs::write(&file, text).unwrap();
        file.display().to_string()
    }

    fn sim(&self, arguments: &[&str]) -> (Option<i32>, String) {
        let output = sim(self, arguments);
        let text = [output.stdout, output.stderr].concat();
        (output.status.code(), String::from_utf8(text).unwrap())
    }
}

impl Drop for TestDir {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let _ = fs::remove_dir_all(&self.0);
        }
    }
}

fn sim(dir: &TestDir, arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_ottla-sim"))
        .args(arguments)
        .current_dir(&dir.0)
        .output()
        .unwrap()
}

fn hash(text: &str) -> &str {
    text.lines()
        .find_map(|line| line.strip_prefix("hash "))
        .unwrap()
}

#[test]
fn generated_faults_replay_the_same_history_when_written_explicitly() {
    let dir = TestDir::new("explicit");
    let out = dir.0.join("out.toml").display().to_string();
    let file = dir.file("lossy.toml", LOSSY);
    // With no time to try a candidate, shrink only writes the generated faults explicitly.
    let (status, text) = dir.sim(&["shrink", &file, "--out", &out, "--time", "0s"]);
    assert_eq!(status, Some(0), "{text}");
    assert!(text.contains("during the first run"), "{text}");
    let (generated, written) = (dir.sim(&["run", &file]), dir.sim(&["run", &out]));
    assert!(!fs::read_to_string(&out).unwrap().contains("chaos"));
    assert_eq!(
        hash(&generated.1),
        hash(&written.1),
        "{}{}",
        generated.1,
        written.1
    );
}

#[test]
fn shrink_reduces_to_one_fault_and_resumes_from_cached_verdicts() {
    let dir = TestDir::new("shrink");
    let file = dir.file("lossy.toml", LOSSY);
    let arguments = [
        "shrink",
        &file,
        "--more-seeds",
        "1",
        "--invariant",
        "lost_write",
    ];
    let (status, first) = dir.sim(&arguments);
    assert_eq!(status, Some(0), "{first}");
    let small = fs::read_to_string(dir.0.join("shrunk-5.toml")).unwrap();
    assert_eq!(small.matches("[[faults]]").count(), 1, "{small}");
    let (status, again) = dir.sim(&["run", "shrunk-5.toml"]);
    assert_eq!(status, Some(1), "{again}");
    assert!(again.contains("VIOLATION lost_write"), "{again}");
    let (_, second) = dir.sim(&arguments);
    assert!(second.contains(" in 0 runs"), "{second}");
    assert_eq!(
        fs::read_to_string(dir.0.join("shrunk-5.toml")).unwrap(),
        small
    );
}

#[test]
fn check_of_a_written_history_reports_the_violations_of_its_run() {
    let dir = TestDir::new("history");
    let file = dir.file("lossy.toml", LOSSY);
    let (_, ran) = dir.sim(&["run", &file]);
    let _ = dir.sim(&["replay", &file, "--history", "history"]);
    let (status, checked) = dir.sim(&["check", "history"]);
    assert_eq!(status, Some(1), "{checked}");
    // The history lacks the contents of the disk, which the index and snapshot checks need.
    let violations = |text: &str| -> Vec<String> {
        let lines = text.lines().filter(|line| line.starts_with("VIOLATION"));
        let lines = lines.filter(|line| !line.contains(" invalid_"));
        lines.map(str::to_owned).collect()
    };
    assert!(!violations(&ran).is_empty(), "{ran}");
    assert_eq!(violations(&ran), violations(&checked));
}

#[test]
fn history_is_independent_of_working_directory_and_environment() {
    let dir = TestDir::new("twice");
    let (status, text) = dir.sim(&["replay", "--seed", "7", "--twice"]);
    assert_eq!(status, Some(0), "{text}");
    assert!(text.contains("identical in both runs"), "{text}");
}

const AIMED: &str = "\
[[topics]]
name = 'events'
partitions = 1
[workload]
producers = 1
consumers = 1
duration = '2s'
[[faults]]
at = '0s'
fault = 'power-loss'
node = '@node'
when = { event = 'response:Produce', skip = 2, delay = '20us' }
";

#[test]
fn trigger_starts_its_fault_or_is_reported_with_its_line() {
    let dir = TestDir::new("trigger");
    let (status, text) = dir.sim(&["replay", &dir.file("fires.toml", AIMED)]);
    assert_eq!(status, Some(0), "{text}");
    assert!(text.contains("response:Produce triggers power-loss"));
    // The node is down when the workload's duration ends.
    let outage = "[[faults]]\nat = '500ms'\nfault = 'pause'\nnode = 'broker'\nduration = '2s'\n";
    let late = AIMED.replace("at = '0s'", "at = '1s'") + outage;
    let (status, text) = dir.sim(&["run", &dir.file("late.toml", &late)]);
    assert_eq!(status, Some(0), "{text}");
    // A single node sends no Vote.
    let never = AIMED.replace("response:Produce", "request:Vote");
    let (status, text) = dir.sim(&["run", &dir.file("never.toml", &never)]);
    assert_eq!(status, Some(1), "{text}");
    assert!(text.contains("unfired_trigger: line 12: "), "{text}");
    let optional = never.replace("skip = 2", "optional = true");
    let (status, text) = dir.sim(&["run", &dir.file("optional.toml", &optional)]);
    assert_eq!(status, Some(0), "{text}");
}

#[test]
fn untrusting_quorum_continues_without_a_voter_that_lost_its_disk() {
    let scenario = "\
[cluster]
brokers = 1
controllers = 3
voters = 0
dynamic_quorum = true
config = { 'ottla.metadata.log.trusted' = 'false' }
[[topics]]
name = 'events'
partitions = 1
[workload]
producers = 1
consumers = 1
duration = '2s'
[[faults]]
at = '1s'
fault = 'wipe'
node = 'controller2'
[[faults]]
at = '1s'
fault = 'kill'
node = 'controller1'
";
    let dir = TestDir::new("lost-voter");
    let (status, text) = dir.sim(&["run", &dir.file("lost.toml", scenario)]);
    assert_eq!(status, Some(0), "{text}");
}

#[test]
fn shrunk_scenario_with_a_trigger_still_fails_for_the_same_reason() {
    let dir = TestDir::new("shrink-trigger");
    let lossy = "seed = 1\n[cluster.config]\n'log.flush.interval.messages' = '1000000'\n";
    let aimed = AIMED.replace("skip = 2", "skip = 10");
    let file = dir.file("aimed.toml", &format!("{lossy}{aimed}"));
    let (status, text) = dir.sim(&["shrink", &file, "--out", "small.toml"]);
    assert_eq!(status, Some(0), "{text}");
    let (status, text) = dir.sim(&["run", "small.toml"]);
    assert_eq!(status, Some(1), "{text}");
    assert!(!text.contains("unfired_trigger"), "{text}");
}

#[test]
fn shards_cover_all_seeds_and_their_reports_add_up() {
    let dir = TestDir::new("shards");
    for shard in ["1", "2"] {
        let (shard, report) = (format!("{shard}/2"), format!("{shard}.json"));
        let arguments = ["fuzz", "--seeds", "3", "--shard", &shard, "--twice", "2"];
        let files = ["--report", &report, "--junit", "results.xml"];
        let (status, text) = dir.sim(&[&arguments[..], &files[..]].concat());
        assert_eq!(status, Some(0), "{text}");
    }
    let junit = fs::read_to_string(dir.0.join("results.xml")).unwrap();
    assert!(junit.contains("seed 1000000000002\"") && junit.contains("tests=\"1\""));
    let (status, text) = dir.sim(&["marks", "1.json", "2.json"]);
    assert_eq!(status, Some(0), "{text}");
    assert!(text.contains("3 seeds in") && text.contains("3 passed, 0 failed"));
}

#[test]
fn invalid_argument_or_file_exits_with_2_and_one_line() {
    let dir = TestDir::new("misuse");
    let wrong = dir.file("wrong.toml", &LOSSY.replace("producers", "producer"));
    let no_faults = dir.file("calm.toml", LOSSY.split("[chaos]").next().unwrap_or(""));
    let report = dir.file("report.json", "{");
    for (arguments, part) in [
        (&["run", &wrong][..], "unknown field `producer`"),
        (&["run", "nothing.toml"], "nothing.toml: No such file"),
        (&["replay", &wrong, "--twice"], "unknown field"),
        (&["shrink", &wrong], "unknown field"),
        (
            &["shrink", &no_faults, "--invariant", "double_owner"],
            "does not violate double_owner",
        ),
        (
            &["shrink", &no_faults, "--invariant", "parted_replica"],
            "does not violate replica_divergence",
        ),
        (&["list", "--dir", "nowhere"], "nowhere: No such file"),
        (&["marks", &report], "not a report"),
        (&["check", &report], "line 1: EOF while parsing"),
        (
            &["fuzz", "--seeds", "1", "--report", "no/where"],
            "no/where: No such file",
        ),
    ] {
        let (status, text) = dir.sim(arguments);
        assert_eq!(status, Some(2), "{arguments:?}: {text}");
        assert!(text.contains(part), "{arguments:?}: {text}");
        assert_eq!(text.lines().count(), 1, "{arguments:?}: {text}");
    }
}

#[test]
fn generations_continue_after_an_empty_group_is_deleted() {
    let dir = TestDir::new("deleted-group");
    let scenario = include_str!("../fixtures/empty-group-deleted.toml");
    let (status, text) = dir.sim(&["replay", "--strict", &dir.file("group.toml", scenario)]);
    assert_eq!(status, Some(0), "{text}");
    assert!(text.contains("owns in generation 3: events-0"), "{text}");
}

#[test]
fn log_that_waits_to_reopen_is_checked_afterwards() {
    let dir = TestDir::new("offline-log");
    for scenario in [
        include_str!("../fixtures/metadata-log-reopens-late.toml"),
        include_str!("../fixtures/offsets-log-reopens-late.toml"),
    ] {
        let (status, text) = dir.sim(&["run", &dir.file("late.toml", scenario)]);
        assert_eq!(status, Some(0), "{text}");
    }
}

#[test]
fn retention_of_a_tiered_log_is_checked_after_its_uploads() {
    let dir = TestDir::new("late-uploads");
    let scenario = include_str!("../fixtures/uploads-finish-late.toml");
    let (status, text) = dir.sim(&["run", &dir.file("late.toml", scenario)]);
    assert_eq!(status, Some(0), "{text}");
}

#[test]
fn delayed_write_of_an_earlier_leader_may_replace_its_restored_manifest() {
    let dir = TestDir::new("restored-manifest");
    let scenario = include_str!("../fixtures/delayed-write-of-a-restored-manifest.toml");
    let (status, text) = dir.sim(&["run", &dir.file("restored.toml", scenario)]);
    assert_eq!(status, Some(0), "{text}");
}

#[test]
fn model_follows_a_deposed_leader_after_an_unclean_election() {
    let dir = TestDir::new("deposed-leader");
    let scenario = include_str!("../fixtures/deposed-leader-commits.toml");
    let (status, text) = dir.sim(&["run", &dir.file("deposed.toml", scenario)]);
    assert_eq!(status, Some(0), "{text}");
}

#[test]
fn copier_joins_again_if_its_coordinator_lacks_the_upgrade() {
    let dir = TestDir::new("late-upgrade");
    let scenario = include_str!("../fixtures/coordinator-upgrades-last.toml");
    let (status, text) = dir.sim(&["run", &dir.file("late.toml", scenario)]);
    assert_eq!(status, Some(0), "{text}");
}

#[test]
fn final_power_loss_waits_for_the_retention_that_was_read() {
    let dir = TestDir::new("late-retention");
    let scenario = include_str!("../fixtures/retention-at-the-final-read.toml");
    let (status, text) = dir.sim(&["run", &dir.file("late.toml", scenario)]);
    assert_eq!(status, Some(0), "{text}");
}

#[test]
fn time_index_is_whole_after_a_failed_sync_a_kill_and_a_power_loss() {
    let dir = TestDir::new("time-index");
    let scenario = include_str!("../fixtures/time-index-entry-after-a-failed-sync.toml");
    let (status, text) = dir.sim(&["run", &dir.file("index.toml", scenario)]);
    assert_eq!(status, Some(0), "{text}");
}

#[test]
fn quorum_is_checked_although_a_checkpoint_is_damaged() {
    let dir = TestDir::new("rotten-checkpoint");
    let scenario = include_str!("../fixtures/bit-rot-in-a-checkpoint.toml");
    let (status, text) = dir.sim(&["run", &dir.file("rot.toml", scenario), "--json"]);
    assert_eq!(status, Some(0), "{text}");
    let checked = text.split("\"checked\"").nth(1).unwrap().split(']').next();
    assert!(checked.unwrap().contains("minority_leader"), "{text}");
}

#[test]
fn election_after_an_undecidable_recovery_loses_nothing() {
    let dir = TestDir::new("undecidable");
    for scenario in [
        include_str!("../fixtures/restored-member-diverges.toml"),
        include_str!("../fixtures/last-leader-diverges.toml"),
    ] {
        let (status, text) = dir.sim(&["run", &dir.file("diverged.toml", scenario)]);
        assert_eq!(status, Some(0), "{text}");
    }
}
