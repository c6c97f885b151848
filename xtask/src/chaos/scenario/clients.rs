//! Starts the programs in `xtask/interop/chaos` that are a scenario's clients and its operator, and
//! collects their histories.

use std::{
    fs::{self, File},
    io::Write as _,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use rustix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};

use super::{child::Child, file_error, simulator::Scenario};
use crate::{host::Host, paths::InteropPaths, process::Failure};

/// The range of producer and consumer numbers of one client, and of one of its processes.
const NUMBERS_PER_CLIENT: usize = 1_000_000;
const NUMBERS_PER_PROCESS: usize = 1_000;

/// A client's role and its index within that role: `producer` and 2 for `producer2`.
pub(super) fn role_of(name: &str) -> (&str, usize) {
    let role = name.trim_end_matches(|it: char| it.is_ascii_digit());
    (role, name[role.len()..].parse().unwrap_or(1))
}

pub(super) struct Programs<'a> {
    paths: &'a InteropPaths,
    scenario: &'a Scenario,
    bootstrap: String,
    dir: &'a Path,
    /// How often each client has started.
    starts: Vec<usize>,
}

impl<'a> Programs<'a> {
    pub(super) fn new(
        paths: &'a InteropPaths,
        scenario: &'a Scenario,
        bootstrap: String,
        dir: &'a Path,
    ) -> Self {
        Self {
            paths,
            scenario,
            bootstrap,
            dir,
            starts: vec![0; scenario.clients.len()],
        }
    }

    pub(super) fn file(&self, name: &str, extension: &str) -> PathBuf {
        self.dir.join(format!("{name}.{extension}"))
    }

    pub(super) fn is_ready(&self, name: &str) -> bool {
        self.file(name, "ready").exists()
    }

    /// Starts a new process of the client at index `client`.
    pub(super) fn start(&mut self, client: usize, host: Option<&Host>) -> Result<Child, Failure> {
        let (name, workload) = (&self.scenario.clients[client], &self.scenario.workload);
        let ((role, index), racks) = (role_of(name), self.scenario.cluster.racks);
        self.starts[client] += 1;
        trim_torn_line(&self.file(name, "history"))?;
        let is_cooperative = workload.assignor == "cooperative-sticky";
        let plan = json!({
            "role": role,
            "index": index,
            "number": (client + 1) * NUMBERS_PER_CLIENT + self.starts[client] * NUMBERS_PER_PROCESS,
            "ready": self.file(name, "ready").to_string_lossy(),
            "seed": self.scenario.seed,
            "rack": (racks > 0).then(|| format!("rack{}", (index - 1) % racks + 1)),
            "assignor": if is_cooperative { "cooperative-sticky" } else { "range" },
            "consumers": workload.consumers,
            "pause_max_s": workload.pause_max.0.as_secs_f64(),
            "consumer_pause_max_s": workload.consumer_pause_max.0.as_secs_f64(),
            "timestamp_lag_max_ms": workload.timestamp_lag_max.0.as_millis(),
            "payload_bytes_max": workload.payload_bytes_max,
        });
        let mut command = self.command(host, "workload.py", name, plan)?;
        Child::spawn(&mut command, &self.file(name, "log"), None)
    }

    /// Starts a step of `operator_steps.py`. The file `operator.out` gets the reason why it failed.
    pub(super) fn start_operator(&self, step: &str, host: Option<&Host>) -> Result<Child, Failure> {
        let workload = &self.scenario.workload;
        let groups = [
            ("readers", workload.consumers),
            ("members", workload.members),
        ];
        let groups = groups.iter().filter(|(_, clients)| *clients > 0);
        let groups: Vec<_> = groups.map(|(group, _)| group).collect();
        let mut plan = json!({"brokers": self.scenario.broker_count(), "groups": groups});
        if step == "create" {
            // `expect.within` limits the recovery from faults, not the first start.
            plan["within_s"] = super::START_TIMEOUT.as_secs().into();
        }
        let mut command = self.command(host, "operator_steps.py", "operator", plan)?;
        let (log, output) = (self.file("operator", "log"), self.file("operator", "out"));
        Child::spawn(command.arg(step), &log, Some(&output))
    }

    /// Writes the plan of the program, and returns the command that runs it.
    fn command(
        &self,
        host: Option<&Host>,
        program: &str,
        name: &str,
        mut plan: Value,
    ) -> Result<Command, Failure> {
        plan["name"] = name.into();
        plan["bootstrap"] = self.bootstrap.clone().into();
        plan["history"] = self.file(name, "history").to_string_lossy().into();
        plan["topics"] = json!(self.scenario.topics);
        if plan["within_s"].is_null() {
            plan["within_s"] = self.scenario.expect.within.0.as_secs_f64().into();
        }
        let file = self.file(name, "json");
        fs::write(&file, plan.to_string()).map_err(file_error(&file))?;
        let mut command = Host::command_on(host, self.paths.installed().join("venv/bin/python"));
        command.arg(self.paths.sources().join("chaos").join(program));
        command.arg(file);
        Ok(command)
    }

    /// Records an event that no client observes, on the clients' clock.
    pub(super) fn record(&self, event: Value) -> Result<(), Failure> {
        let now = clock_gettime(ClockId::Monotonic);
        let line = json!({"at": now.tv_sec * 1_000_000_000 + now.tv_nsec, "work": event});
        let path = self.file("faults", "history");
        let file = File::options().create(true).append(true).open(&path);
        let written = file.and_then(|mut file| writeln!(file, "{line}"));
        written.map_err(file_error(&path))
    }

    /// All history files. Call this when no program is running.
    pub(super) fn histories(&self) -> Result<Vec<PathBuf>, Failure> {
        let names = self.scenario.clients.iter().map(String::as_str);
        let names = names.chain(["operator", "faults"]);
        let files = names.map(|name| self.file(name, "history"));
        let files: Vec<_> = files.filter(|file| file.exists()).collect();
        files.iter().try_for_each(|file| trim_torn_line(file))?;
        Ok(files)
    }
}

/// Removes the partial line that a killed client may have left.
fn trim_torn_line(path: &Path) -> Result<(), Failure> {
    let Ok(file) = File::options().read(true).write(true).open(path) else {
        return Ok(());
    };
    let trim = || {
        let (mut len, mut byte) = (file.metadata()?.len(), [0]);
        while len > 0
            && file
                .read_exact_at(&mut byte, len - 1)
                .map(|()| byte != *b"\n")?
        {
            len -= 1;
        }
        file.set_len(len)
    };
    trim().map_err(file_error(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_splits_into_role_and_index() {
        assert_eq!(role_of("producer12"), ("producer", 12));
    }

    #[test]
    fn only_an_incomplete_last_line_is_removed() {
        let file = std::env::temp_dir().join(format!("ottla-history-{}", std::process::id()));
        for (text, expected) in [("a\nb\n", "a\nb\n"), ("a\n{\"at", "a\n"), ("{", "")] {
            fs::write(&file, text).unwrap();
            trim_torn_line(&file).unwrap();
            assert_eq!(fs::read_to_string(&file).unwrap(), expected);
        }
        fs::remove_file(file).unwrap();
    }
}
