//! A combined broker and controller process, on its own host or on loopback.

use std::{
    fs::File,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::Duration,
};

use super::fault::poll_until;
use crate::{
    broker,
    host::Host,
    process::{Failure, run},
};

/// Timeout for a controlled shutdown. It allows for a busy machine.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);

/// A node's listener addresses.
#[derive(Clone, Debug)]
pub(super) struct Address {
    /// The client listener.
    pub(super) clients: String,
    /// The controller listener.
    pub(super) controllers: String,
}

/// A node, up or down.
pub(super) struct Node {
    /// Its `node.id`.
    pub(super) id: usize,
    dir: PathBuf,
    running: Option<Child>,
    /// The executable of an earlier release, until the node is upgraded.
    pub(super) release: Option<PathBuf>,
}

impl Node {
    /// Writes the node's properties into `dir`, which also holds its data.
    pub(super) fn new(id: usize, dir: &Path, all: &[Address]) -> Result<Self, Failure> {
        let controllers: Vec<&str> = all.iter().map(|address| &*address.controllers).collect();
        let address = &all[id - 1];
        let properties = format!(
            "process.roles=broker,controller\n\
             node.id={id}\n\
             controller.quorum.bootstrap.servers={}\n\
             controller.quorum.auto.join.enable=true\n\
             listeners=PLAINTEXT://{},CONTROLLER://{}\n\
             controller.listener.names=CONTROLLER\n\
             log.dirs={}/disk/data\n\
             min.insync.replicas=2\n\
             default.replication.factor=3\n\
             offsets.topic.replication.factor=3\n\
             group.initial.rebalance.delay.ms=0\n",
            controllers.join(","),
            address.clients,
            address.controllers,
            dir.display()
        );
        let file = dir.join("node.properties");
        std::fs::write(&file, properties)
            .map_err(|error| Failure::Start(file.display().to_string(), error))?;
        Ok(Self {
            id,
            dir: dir.to_owned(),
            running: None,
            release: None,
        })
    }

    /// Formats the log directory. The first node is the initial voter, and the others join the
    /// quorum.
    pub(super) fn format(&self, host: Option<&Host>, is_first: bool) -> Result<(), Failure> {
        let mut command = self.command(host);
        command.args(["storage", "format", "--cluster-id", "chaos", "--config"]);
        command.arg(self.dir.join("node.properties"));
        command.arg(match is_first {
            true => "--standalone",
            false => "--no-initial-controllers",
        });
        run(command.stdout(Stdio::null()))
    }

    /// Wipes and reformats the log directory. The node must then replicate everything from the
    /// others.
    pub(super) fn replace_disk(&self, host: Option<&Host>) -> Result<(), Failure> {
        let mut command = Host::command_on(host, "rm");
        run(command.arg("-r").arg(self.dir.join("disk/data")))?;
        self.format(host, false)
    }

    fn command(&self, host: Option<&Host>) -> Command {
        Host::command_on(host, self.release.clone().unwrap_or_else(broker::binary))
    }

    /// Starts the node on its existing data. Its output is appended to the same log file.
    pub(super) fn start(&mut self, host: Option<&Host>) -> Result<(), Failure> {
        let failed = |error| Failure::Start("ottla".into(), error);
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.dir.join("log"))
            .map_err(failed)?;
        let mut command = self.command(host);
        command.arg("server").arg(self.dir.join("node.properties"));
        let command = command.stdin(Stdio::null()).stdout(Stdio::null());
        self.running = Some(command.stderr(log).spawn().map_err(failed)?);
        Ok(())
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub(super) fn kill(&mut self) {
        if let Some(mut running) = self.running.take() {
            let _ = running.kill();
            let _ = running.wait();
        }
    }

    /// Sends the signal `name`, such as `TERM`.
    pub(super) fn signal(&self, name: &str) {
        if let Some(running) = &self.running {
            let mut command = Command::new("kill");
            let _ = command
                .args(["-s", name, &running.id().to_string()])
                .status();
        }
    }

    /// Performs a clean shutdown. Fails on a timeout or an unsuccessful exit.
    pub(super) fn stop(&mut self) -> Result<(), Failure> {
        self.signal("TERM");
        let Some(mut running) = self.running.take() else {
            return Ok(());
        };
        let Some(status) = poll_until(STOP_TIMEOUT, || running.try_wait().ok()?) else {
            let _ = running.kill();
            let _ = running.wait();
            return Err(self.failure("did not exit after SIGTERM"));
        };
        match status.success() {
            true => Ok(()),
            false => Err(self.failure(&format!("exited with {status}"))),
        }
    }

    /// Returns a failure if the process has exited unexpectedly.
    pub(super) fn has_exited(&mut self) -> Option<Failure> {
        let status = self.running.as_mut()?.try_wait().ok()??;
        Some(self.failure(&format!("exited unexpectedly with {status}")))
    }

    fn failure(&self, message: &str) -> Failure {
        let log = self.dir.join("log");
        Failure::Found(format!("node {} {message}: see {}", self.id, log.display()))
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}
