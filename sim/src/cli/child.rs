//! Runs one seed in a new process.
//!
//! A thread that has already run a seed has different hash keys and random numbers than a new
//! process (getrandom and the order of standard sets; see docs/adr/0006). So every run gets its own
//! process, and a failure reproduces in isolation.

use std::{
    io::{Read, Write as _},
    process::{Child, Command, ExitStatus, Stdio},
    thread,
    time::{Duration, Instant},
};

use super::report::Report;
use crate::cpu_time;

/// More CPU time than any seed needs. This limit ends a run that advances too slowly to end.
const CPU_TIME_MAX: Duration = Duration::from_secs(120);

/// More wall-clock time than a seed needs on a tenth of a CPU. A run that exceeds it is blocked.
const WALL_TIME_MAX: Duration = Duration::from_secs(1200);

/// The interval between checks of a child process.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The parameters of one run.
#[derive(Clone, Debug)]
pub(super) struct Job {
    pub(super) seed: u64,
    /// The text of a scenario file. If `None`, the scenario is generated from the seed.
    pub(super) scenario: Option<String>,
    /// Whether the generated scenario is a multi-node cluster.
    pub(super) cluster: bool,
    /// Whether to use a different working directory and environment, which must not affect the
    /// history.
    pub(super) other_environment: bool,
}

impl Job {
    /// A job whose scenario is generated from the seed.
    pub(super) fn generated(seed: u64, cluster: bool) -> Self {
        Self {
            seed,
            cluster,
            scenario: None,
            other_environment: false,
        }
    }

    /// Spawns the child process with piped output.
    pub(super) fn start(&self, extra_args: &[&str]) -> std::io::Result<Child> {
        let mut command = Command::new(std::env::current_exe()?);
        command
            .args(["seed", &self.seed.to_string()])
            .args(extra_args);
        if self.cluster {
            command.arg("--cluster");
        }
        if self.other_environment {
            let padding = "x".repeat(4096);
            command.current_dir(std::env::temp_dir());
            command.env_clear().env("OTTLA_SIM_ELSEWHERE", padding);
        }
        if self.scenario.is_some() {
            command.args(["--file", "-"]).stdin(Stdio::piped());
        } else {
            command.stdin(Stdio::null());
        }
        let mut child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        if let (Some(mut stdin), Some(text)) = (child.stdin.take(), &self.scenario) {
            // If the child exits before reading all input, its exit status gives the reason.
            let _ = stdin.write_all(text.as_bytes());
        }
        Ok(child)
    }

    /// Runs the job and returns its report, or `None` if `stop` cancelled it.
    pub(super) fn run(&self, stop: impl Fn() -> bool) -> Option<Report> {
        let process_error =
            |error: std::io::Error| Report::failure("lost_process", error.to_string());
        let mut child = match self.start(&[]) {
            Ok(child) => child,
            Err(error) => return Some(process_error(error)),
        };
        let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
        let (output, errors) = (read(stdout), read(stderr));
        let start = Instant::now();
        let status = loop {
            match child.try_wait() {
                Ok(Some(status)) => break status,
                Ok(None) => {}
                Err(error) => return Some(process_error(error)),
            }
            let elapsed = start.elapsed();
            let timed_out = elapsed > WALL_TIME_MAX
                || elapsed > CPU_TIME_MAX
                    && cpu_time::of_process(child.id()).is_none_or(|used| used > CPU_TIME_MAX);
            if timed_out || stop() {
                // The child may have just exited.
                let _ = child.kill();
                let _ = child.wait();
                let detail = || {
                    format!(
                        "the process was still running after {} s",
                        elapsed.as_secs()
                    )
                };
                return timed_out.then(|| Report::failure("endless_run", detail()));
            }
            thread::sleep(POLL_INTERVAL);
        };
        let text = output.join().unwrap_or_default();
        let report = text.lines().next_back();
        let report = report.and_then(|line| serde_json::from_str(line).ok());
        Some(report.unwrap_or_else(|| {
            let stderr = errors.join().unwrap_or_default();
            Report::failure("lost_process", describe_exit(status, &stderr))
        }))
    }
}

fn read(from: Option<impl Read + Send + 'static>) -> thread::JoinHandle<String> {
    thread::spawn(move || {
        let mut bytes = Vec::new();
        if let Some(mut from) = from {
            // After an error, use the output read so far.
            let _ = from.read_to_end(&mut bytes);
        }
        String::from_utf8_lossy(&bytes).into_owned()
    })
}

fn describe_exit(status: ExitStatus, stderr: &str) -> String {
    let mut last: Vec<&str> = stderr.lines().rev().take(3).collect();
    last.reverse();
    format!(
        "the process ended without a report ({status}): {}",
        last.join(" | ")
    )
}
