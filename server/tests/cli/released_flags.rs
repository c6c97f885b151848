//! Checks a binary against a list of released flags. The tests of all three binaries include it.

use std::process::Command;

/// Each line of `released` is `SUBCOMMAND...: FLAG...`. `--help` keeps the command from running.
pub(crate) fn assert_flags_exist(binary: &str, released: &str) {
    let is_known = |command: &str, flag: &str| {
        let mut call = Command::new(binary);
        call.args(command.split_whitespace()).args([flag, "--help"]);
        let output = call.output().expect("the binary starts");
        let errors = String::from_utf8_lossy(&output.stderr);
        let lacks_value = ["a value is required", "invalid value '--help'"];
        output.status.success() || lacks_value.iter().any(|text| errors.contains(text))
    };
    assert!(!is_known("", "--no-such-flag"));
    for line in released.lines() {
        let (command, flags) = line.split_once(':').expect("each line has a colon");
        for flag in flags.split_whitespace().chain(["--help"]) {
            assert!(is_known(command, flag), "`{command} {flag}` is gone");
        }
    }
}
