//! Profiles a broker with Linux's `perf`, to explain a row that misses its target.

use std::{
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use crate::process::{Failure, run};

/// Samples per second. The odd number avoids lockstep with periodic work.
const FREQUENCY: &str = "499";
/// Time for `perf` to start sampling.
const STARTUP_SECONDS: &str = "0.5";
/// Functions below this percentage are omitted.
const PERCENT_MIN: &str = "1.5";
/// Maximum number of functions reported.
const LINES: usize = 14;

/// A running `perf record`.
pub(super) struct Profile {
    perf: Child,
    file: PathBuf,
}

impl Profile {
    /// Starts sampling all processors, because the broker may not have started yet.
    pub(super) fn begin(dir: &Path) -> Result<Self, Failure> {
        let file = dir.join("perf.data");
        let mut command = Command::new("perf");
        command
            .args(["record", "--quiet", "--all-cpus", "--freq", FREQUENCY])
            .arg("--output")
            .arg(&file)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let perf = command.spawn();
        let perf = perf.map_err(|error| Failure::Start("perf".into(), error))?;
        run(Command::new("sleep").arg(STARTUP_SECONDS))?;
        Ok(Self { perf, file })
    }

    /// Stops sampling. Returns the hottest functions of process `pid`, one per line.
    pub(super) fn end(mut self, pid: u32) -> Result<String, Failure> {
        let failed = |error| Failure::Start("perf".into(), error);
        // `perf` flushes its samples on SIGINT.
        run(Command::new("kill").args(["-INT", &self.perf.id().to_string()]))?;
        self.perf.wait().map_err(failed)?;
        let mut report = Command::new("perf");
        report
            .args(["report", "--stdio", "--no-children", "--sort", "symbol"])
            .args(["--percentage", "relative", "--percent-limit", PERCENT_MIN])
            .args(["--pid", &pid.to_string(), "--input"])
            .arg(&self.file);
        let report = report.output().map_err(failed)?;
        Ok(functions(&String::from_utf8_lossy(&report.stdout)))
    }
}

/// Extracts the function lines of a report, and trims the unused columns, which contain dashes.
fn functions(report: &str) -> String {
    let lines = report.lines().map(str::trim_start);
    let lines = lines.map(|line| line.trim_end_matches([' ', '-']));
    let entries = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    entries
        .take(LINES)
        .map(|line| format!("{line}\n"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_empty_lines_of_a_report_are_left_out() {
        let report = "# To display\n#\n\n     5.06%  [.] memmove\n     3.44%  [k] clear_page      -      -      \n\n\n";
        assert_eq!(
            functions(report),
            "5.06%  [.] memmove\n3.44%  [k] clear_page\n"
        );
    }
}
