//! Runs `clients.py`, and counts the rounds of each kind of load that it finishes.

use std::{
    array,
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use super::{PERIODS, table_row};
use crate::{
    chaos::poll_until,
    paths::InteropPaths,
    process::{Failure, root},
};

/// The kinds of load, by their names in `clients.py`.
const KINDS: [&str; 12] = [
    "retained-writes",
    "retained-reads",
    "compacted-writes",
    "compacted-reads",
    "idempotent-producers",
    "transactions",
    "classic-topics",
    "consumer-topics",
    "deleted-groups",
    "abandoned-groups",
    "connections",
    "scrapes",
];

/// What the clients print for a round that ended with an error.
const FAILED: &str = "failed";

/// Allows for the timeouts of the steps of one round.
const TIMEOUT: Duration = Duration::from_secs(300);

/// The client process. It runs until its standard input closes, and is killed on drop.
pub(super) struct Load {
    child: Child,
    /// Its standard output, which has a line for each round.
    rounds: PathBuf,
    errors: PathBuf,
    /// The lines of each period that has ended.
    periods: Vec<String>,
}

impl Load {
    /// Starts the clients, and waits until the first round has ended.
    pub(super) fn start(
        paths: &InteropPaths,
        dir: &Path,
        brokers: &str,
        metrics: &str,
    ) -> Result<Self, Failure> {
        let failed = |error| Failure::Start("the clients".into(), error);
        let (rounds, errors) = (dir.join("clients.out"), dir.join("clients.err"));
        let child = Command::new(paths.installed().join("venv/bin/python"))
            .arg(root().join("xtask/src/bench/soak/clients.py"))
            .args([brokers, metrics])
            .args(KINDS)
            .stdin(Stdio::piped())
            .stdout(File::create(&rounds).map_err(failed)?)
            .stderr(File::create(&errors).map_err(failed)?)
            .spawn()
            .map_err(failed)?;
        let mut load = Self {
            child,
            rounds,
            errors,
            periods: Vec::new(),
        };
        let started = poll_until(TIMEOUT, || match load.check_running() {
            Ok(()) if load.printed().is_empty() => None,
            outcome => Some(outcome),
        });
        started.unwrap_or_else(|| Err(load.failure("did not start")))?;
        Ok(load)
    }

    pub(super) fn pid(&self) -> u32 {
        self.child.id()
    }

    fn printed(&self) -> String {
        fs::read_to_string(&self.rounds).unwrap_or_default()
    }

    fn failure(&self, reason: &str) -> Failure {
        let errors = fs::read_to_string(&self.errors).unwrap_or_default();
        let (last, file) = (errors.lines().last(), self.errors.display());
        let last = last.unwrap_or_default();
        Failure::Found(format!("the clients {reason}: {last} (see {file})"))
    }

    /// The clients exit early if a topic misses an acknowledged record.
    pub(super) fn check_running(&mut self) -> Result<(), Failure> {
        match self.child.try_wait() {
            Ok(None) => Ok(()),
            _ => Err(self.failure("exited")),
        }
    }

    /// Fails if a kind of load finished no round in the period.
    pub(super) fn end_period(&mut self) -> Result<(), Failure> {
        let (printed, counted) = (self.printed(), self.periods.iter().map(String::len).sum());
        let lines = printed.get(counted..).unwrap_or_default();
        self.periods.push(lines.to_owned());
        match &stalled(lines)[..] {
            [] => Ok(()),
            kinds => Err(self.failure(&format!("finished no {}", kinds.join(", ")))),
        }
    }

    /// Lets the rounds in flight finish, and fails unless the clients exit successfully.
    pub(super) fn end(&mut self) -> Result<(), Failure> {
        drop(self.child.stdin.take());
        match poll_until(TIMEOUT, || self.child.try_wait().ok()?) {
            Some(status) if status.success() => Ok(()),
            Some(status) => Err(self.failure(&format!("exited with {status}"))),
            None => Err(self.failure("did not exit in time")),
        }
    }

    /// A row for each kind of load, and one for failed rounds, with the count of each period.
    pub(super) fn rows(&self) -> String {
        let row = |kind: &str| {
            let cell = |lines: &String| count(lines, kind).to_string();
            let cells: [String; PERIODS + 2] =
                array::from_fn(|at| self.periods.get(at).map(cell).unwrap_or_default());
            table_row(&format!("rounds, {kind}"), cells)
        };
        KINDS.into_iter().chain([FAILED]).map(row).collect()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn count(lines: &str, kind: &str) -> usize {
    lines.lines().filter(|line| *line == kind).count()
}

/// The kinds of load without a round in `lines`.
fn stalled(lines: &str) -> Vec<&'static str> {
    Vec::from_iter(KINDS.into_iter().filter(|kind| count(lines, kind) == 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_round_is_not_progress() {
        let lines = KINDS.join("\n");
        assert!(stalled(&lines).is_empty());
        assert_eq!(stalled(&lines.replace("scrapes", FAILED)), ["scrapes"]);
    }
}
