//! The flags and scenario files of commits 1f233dd and cb0bf6a7 keep working.

#![cfg(madsim)]

#[path = "../../server/tests/cli/released_flags.rs"]
mod released_flags;

use ottla_sim::scenario::Scenario;

#[test]
fn released_flags_are_accepted() {
    let released = concat!(
        include_str!("fixtures/released-flags.txt"),
        include_str!("fixtures/cb0bf6a7-flags.txt")
    );
    released_flags::assert_flags_exist(env!("CARGO_BIN_EXE_ottla-sim"), released);
}

#[test]
fn released_scenario_files_are_accepted() {
    let files = concat!(
        include_str!("fixtures/released-scenarios.txt"),
        include_str!("fixtures/cb0bf6a7-scenarios.txt")
    )
    .split("#: ");
    let files: Vec<_> = files.filter_map(|file| file.split_once('\n')).collect();
    assert_eq!(files.len(), 129);
    for (name, text) in files {
        if let Err(error) = Scenario::from_toml(text) {
            panic!("{name}: {error}");
        }
    }
}
