//! An S3 bucket on loopback, for the rows of tiered storage.

use std::{
    fs,
    io::{self, BufRead as _, BufReader, Write as _},
    process::{Child, ChildStdout, Command, Stdio},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use crate::{
    broker::{Additions, Broker},
    chaos::poll_until,
    paths::InteropPaths,
    process::{Failure, root},
};

/// The keys of a topic that keeps as little as possible on the broker's disk.
pub(super) const TIERED: [&str; 2] = ["remote.storage.enable=true", "local.retention.bytes=1"];
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(600);

/// A running `bucket_bench.py`.
pub(super) struct Bucket {
    script: Mutex<(Child, BufReader<ChildStdout>)>,
    environment: Vec<(String, String)>,
}

fn failed(error: io::Error) -> Failure {
    Failure::Start("the bucket".into(), error)
}

impl Bucket {
    pub(super) fn start(paths: &InteropPaths) -> Result<Self, Failure> {
        paths.install(&["tiered"])?;
        let mut python = Command::new(paths.installed().join("venv/bin/python"));
        python.arg(root().join("xtask/interop/python/bucket_bench.py"));
        let mut child = python
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(failed)?;
        let stdout = child
            .stdout
            .take()
            .ok_or_else(|| failed(io::ErrorKind::BrokenPipe.into()))?;
        let mut bucket = Self {
            script: Mutex::new((child, BufReader::new(stdout))),
            environment: Vec::new(),
        };
        let environment = bucket.ask("environment")?;
        let variables = environment
            .split_whitespace()
            .filter_map(|it| it.split_once('='));
        bucket.environment = variables.map(|it| (it.0.into(), it.1.into())).collect();
        Ok(bucket)
    }

    /// What a broker needs to tier its topics here. Each broker has another `number`.
    pub(super) fn additions(&self, number: usize) -> Additions {
        let settings = [
            "remote.log.storage.system.enable=true",
            &format!("ottla.remote.storage.url=s3://bench/{number}"),
            "remote.log.manager.task.interval.ms=200",
            "log.retention.check.interval.ms=200",
        ];
        Additions {
            tls_address: None,
            settings: settings.map(str::to_owned).into(),
            environment: self.environment.clone(),
        }
    }

    /// The bytes per second of a plain parallel download of the objects.
    pub(super) fn download_rate(&self) -> Result<f64, Failure> {
        let printed = self.ask("download")?;
        let rate = printed.trim().parse();
        rate.map_err(|_| Failure::Found(format!("expected a number: {printed}")))
    }

    fn ask(&self, command: &str) -> Result<String, Failure> {
        let mut script = self.script.lock().unwrap_or_else(PoisonError::into_inner);
        let (mut line, mut stdin) = (String::new(), script.0.stdin.as_ref());
        stdin
            .iter_mut()
            .try_for_each(|it| writeln!(it, "{command}"))
            .map_err(failed)?;
        match script.1.read_line(&mut line).map_err(failed)? {
            0 => Err(failed(io::ErrorKind::UnexpectedEof.into())),
            _ => Ok(line),
        }
    }
}

impl Drop for Bucket {
    /// Waiting closes the script's input, at which it stops the server.
    fn drop(&mut self) {
        let script = self
            .script
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner);
        let _ = script.0.wait();
    }
}

/// Waits until the only partition of `topic` has at most two local segments.
pub(super) fn wait_for_uploads(broker: &Broker, topic: &str) -> Result<(), Failure> {
    let dir = broker.data.join(format!("{topic}-0"));
    let is_uploaded = || {
        let files = fs::read_dir(&dir).ok()?.flatten();
        let segments = files.filter(|it| it.path().extension().is_some_and(|it| it == "log"));
        (segments.count() <= 2).then_some(())
    };
    poll_until(UPLOAD_TIMEOUT, is_uploaded)
        .ok_or_else(|| Failure::Found(format!("{topic} was not uploaded")))
}
