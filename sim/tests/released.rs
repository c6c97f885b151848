//! The flags and scenario files of commit 1f233dd keep working.

#![cfg(madsim)]

#[path = "../../server/tests/cli/released_flags.rs"]
mod released_flags;

use ottla_sim::scenario::Scenario;

#[test]
fn released_flags_are_accepted() {
    let released = include_str!("fixtures/released-flags.txt");
    released_flags::assert_flags_exist(env!("CARGO_BIN_EXE_ottla-sim"), released);
}

#[test]
fn released_scenario_files_are_accepted() {
    let files = include_str!("fixtures/released-scenarios.txt").split("#: ");
    let files: Vec<_> = files.filter_map(|file| file.split_once('\n')).collect();
    assert_eq!(files.len(), 98);
    for (name, text) in files {
        if let Err(error) = Scenario::from_toml(text) {
            panic!("{name}: {error}");
        }
    }
}
