//! CPU time from `/proc`. Limits use it instead of wall time, which depends on the machine's load.

use std::time::Duration;

/// The CPU time of a process, or `None` if it is unavailable.
pub(crate) fn of_process(pid: u32) -> Option<Duration> {
    user_and_system(pid, 11)
}

/// The CPU time of this process's children that have ended.
pub(crate) fn of_children() -> Duration {
    user_and_system(std::process::id(), 13).unwrap_or_default()
}

/// proc_pid_stat(5): the name may contain any character, so `first` counts the fields after it.
/// The unit is a hundredth of a second.
fn user_and_system(pid: u32, first: usize) -> Option<Duration> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let mut fields = stat.rsplit(')').next()?.split_whitespace().skip(first);
    let mut next = || fields.next()?.parse::<u64>().ok();
    Some(Duration::from_millis(10 * (next()? + next()?)))
}
