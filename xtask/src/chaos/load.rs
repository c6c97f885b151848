//! Runs the third-party clients in `xtask/interop/chaos`, which record their histories.

use std::{
    fs::File,
    path::{Path, PathBuf},
    process::{Child, Stdio},
    time::Duration,
};

use super::fault::poll_until;
use crate::{host::Host, paths::InteropPaths, process::Failure};

/// Timeout for a client to exit. Its in-flight requests complete within two minutes, or it reports
/// a failure and exits.
const EXIT_TIMEOUT: Duration = Duration::from_secs(300);

/// The client library to use.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Client {
    Librdkafka,
    Java,
    /// Both, with transactions. The program checks its own result.
    Transactional,
}

/// Starts clients on a host that can reach the cluster.
pub(crate) struct Clients<'a> {
    pub(crate) paths: &'a InteropPaths,
    pub(crate) host: Option<&'a Host>,
    /// Directory for the clients' histories.
    pub(crate) dir: &'a Path,
}

/// A client process. It runs until its standard input closes.
pub(crate) struct ClientProcess {
    child: Child,
    name: String,
    errors: PathBuf,
}

impl Clients<'_> {
    /// The file of a client's history.
    pub(crate) fn history(&self, name: &str) -> PathBuf {
        self.dir.join(format!("{name}.history"))
    }

    /// Starts a client. Its arguments are `args`, then the history file, then `extra_args`.
    pub(crate) fn start(
        &self,
        client: Client,
        name: &str,
        args: &[&str],
        extra_args: &[&str],
    ) -> Result<ClientProcess, Failure> {
        let failed = |error| Failure::Start(name.to_owned(), error);
        let on = |program: PathBuf| Host::command_on(self.host, program);
        let sources = self.paths.sources().join("chaos");
        let mut command = match client {
            Client::Librdkafka => {
                let mut command = on(self.paths.installed().join("venv/bin/python"));
                command.arg(sources.join("load.py"));
                command
            }
            Client::Transactional => {
                let python = self.paths.installed().join("venv/bin/python");
                let mut command = match self.host {
                    Some(host) => host.command_with_descendants(python),
                    None => on(python),
                };
                command.arg(self.paths.sources().join("python/transactions_chaos.py"));
                command
            }
            Client::Java => {
                let mut command = on(self.paths.kafka());
                command.arg("java").arg(sources.join("Load.java"));
                command
            }
        };
        let errors = self.dir.join(format!("{name}.err"));
        let child = command
            .args(args)
            .arg(self.history(name))
            .args(extra_args)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(File::create(&errors).map_err(failed)?)
            .spawn()
            .map_err(failed)?;
        Ok(ClientProcess {
            child,
            name: name.to_owned(),
            errors,
        })
    }
}

impl ClientProcess {
    /// Whether the process has exited.
    pub(crate) fn has_exited(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    /// Asks the client to stop, without waiting.
    pub(crate) fn request_stop(&mut self) {
        drop(self.child.stdin.take());
    }

    /// Stops the client, and fails unless it exits successfully.
    pub(crate) fn end(mut self) -> Result<(), Failure> {
        self.request_stop();
        let status = poll_until(EXIT_TIMEOUT, || self.child.try_wait().ok()?);
        let reason = match status {
            Some(status) if status.success() => return Ok(()),
            Some(status) => format!("exited with {status}"),
            None => "did not exit in time".to_owned(),
        };
        let (name, errors) = (&self.name, self.errors.display());
        Err(Failure::Found(format!("{name} {reason}: see {errors}")))
    }
}

impl Drop for ClientProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
