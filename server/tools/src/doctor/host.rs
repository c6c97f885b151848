//! Checks this machine's resource limits and clock.

use rustix::process::{Resource, getrlimit};

use super::findings::Findings;
use crate::units;

/// Connections and segments share the limit. This allows for some thousands of each.
const OPEN_FILES_MIN: u64 = 32_768;

/// The runtime's threads and those for disk I/O, with a margin for other processes of the user.
const THREADS_MIN: u64 = 1_024;

pub(super) fn check(findings: &mut Findings) {
    // The broker raises its soft limit to the hard limit.
    match getrlimit(Resource::Nofile).maximum {
        Some(limit) if limit < OPEN_FILES_MIN => findings.warning(
            "limits",
            format!("a process may open only {limit} files and connections"),
            format!(
                "raise the hard limit to at least {OPEN_FILES_MIN}, with LimitNOFILE or `ulimit -n`"
            ),
        ),
        Some(limit) => findings.ok("limits", format!("a process may open {limit} files")),
        None => findings.ok("limits", "open files are unlimited"),
    }
    if let Some(limit) = getrlimit(Resource::Fsize)
        .current
        .filter(|it| *it < 1 << 31)
    {
        findings.warning(
            "limits",
            format!(
                "a process is killed when a file exceeds {}",
                units::bytes(limit)
            ),
            "remove the limit, with LimitFSIZE=infinity or `ulimit -f unlimited`",
        );
    }
    if let Some(limit) = getrlimit(Resource::Nproc)
        .current
        .filter(|it| *it < THREADS_MIN)
    {
        findings.warning(
            "limits",
            format!("this user may run only {limit} threads"),
            format!("raise the limit to at least {THREADS_MIN}, with LimitNPROC or `ulimit -u`"),
        );
    }
    #[cfg(target_os = "linux")]
    check_clock(findings);
}

#[cfg(target_os = "linux")]
fn check_clock(findings: &mut Findings) {
    // SAFETY: `timex` is plain data, for which all zeros is a valid value.
    let mut state: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: `state` outlives the call. With `modes` 0, the call only reads the clock's state.
    match unsafe { libc::adjtimex(&raw mut state) } {
        -1 => findings.warning(
            "clock",
            format!(
                "cannot read the clock's state: {}",
                std::io::Error::last_os_error()
            ),
            "check the time service on the host, for example with `timedatectl`",
        ),
        libc::TIME_ERROR => findings.warning(
            "clock",
            "no time service synchronizes this machine's clock",
            "run chrony or systemd-timesyncd; retention and timestamps depend on the clock",
        ),
        _ => findings.ok("clock", "this machine's clock is synchronized"),
    }
}
