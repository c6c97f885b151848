//! Tests that mount file systems: power loss on ext4, a copied device, a full disk, and a disk that
//! reports no size.
//!
//! They need root. Where this process cannot mount, they are reported as ignored. With `CI=true`
//! they always run, and so fail there.

#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "a panic fails the test, and these tests use real files, clocks and sockets"
)]

#[path = "../process/broker.rs"]
#[allow(dead_code, reason = "shared with the `process` tests")]
mod broker;
mod full_disk;
#[path = "../process/kills.rs"]
#[allow(dead_code, reason = "shared with the `process` tests")]
mod kills;
mod power_loss;
#[path = "../process/raw.rs"]
#[allow(dead_code, reason = "shared with the `process` tests")]
mod raw;
mod snapshot;

use std::{env, process::ExitCode};

use libtest_mimic::{Arguments, Trial};

fn main() -> ExitCode {
    let is_ci = env::var("CI").is_ok_and(|value| value == "true");
    let runs_on_ext4 = is_ci || power_loss::can_mount();
    let runs_in_memory = is_ci || full_disk::can_mount();
    macro_rules! trial {
        ($runs:expr, $test:path) => {{
            let run = || {
                $test();
                Ok(())
            };
            Trial::test(stringify!($test), run).with_ignored_flag(!$runs)
        }};
    }
    let trials = vec![
        trial!(
            runs_on_ext4,
            snapshot::copied_device_counts_as_restored_once_unless_it_is_marked_current
        ),
        trial!(
            runs_on_ext4,
            power_loss::power_loss_under_load_on_ext4_loses_and_duplicates_nothing
        ),
        trial!(
            runs_in_memory,
            full_disk::full_disk_rejects_produce_serves_fetches_and_recovers_when_space_is_freed
        ),
        trial!(
            runs_in_memory,
            full_disk::broker_killed_on_a_full_disk_restarts_and_deletes_topics
        ),
        trial!(
            runs_in_memory,
            full_disk::file_system_that_reports_no_size_accepts_writes
        ),
    ];
    libtest_mimic::run(&Arguments::from_args(), trials).exit_code()
}
