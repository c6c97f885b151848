//! Runs the broker binary as a child process.

use std::{
    env, fs,
    io::{BufRead, BufReader, Read},
    path::{Path, PathBuf},
    process::{Child, ChildStdout, Command, ExitStatus, Stdio},
    sync::atomic::{AtomicU16, Ordering},
};

use tokio::net::TcpSocket;

/// A broker process, which is killed on drop.
pub(crate) struct Process {
    child: Child,
    /// Held open, so that the broker's writes to standard output succeed.
    stdout: BufReader<ChildStdout>,
    pub(crate) port: u16,
    pub(crate) data: PathBuf,
}

/// The binary under test.
pub(crate) fn binary() -> PathBuf {
    env::var_os("OTTLA_BINARY").map_or_else(|| env!("CARGO_BIN_EXE_ottla").into(), PathBuf::from)
}

/// An unused port below the ephemeral range. Otherwise a client that reconnects while the broker is
/// down could be assigned the broker's port as its source port.
pub(crate) fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let base = u16::try_from(std::process::id() % 997).unwrap() * 10;
    loop {
        let port = 21_700 + (base + NEXT.fetch_add(1, Ordering::Relaxed)) % 10_000;
        // The probe must not listen. A process that another thread is spawning may briefly hold a
        // copy of it, and a listening copy would make the next bind fail.
        let probe = TcpSocket::new_v4().unwrap();
        probe.set_reuseaddr(true).unwrap();
        if probe.bind(([127, 0, 0, 1], port).into()).is_ok() {
            return port;
        }
    }
}

/// The command that runs a broker; its standard error goes to a file beside the data directory.
pub(crate) fn command(data: &Path, port: u16, overrides: &[&str]) -> Command {
    let mut command = Command::new(binary());
    command.args(arguments(data, port, overrides));
    piped(&mut command, data);
    command
}

/// The command-line arguments of a broker.
pub(crate) fn arguments(data: &Path, port: u16, overrides: &[&str]) -> Vec<String> {
    let mut all = vec![
        format!("listeners=PLAINTEXT://127.0.0.1:{port}"),
        format!("log.dirs={}", data.display()),
    ];
    all.extend(overrides.iter().map(|&text| text.to_owned()));
    let mut words = vec!["server".to_owned()];
    for one in all {
        words.extend(["--override".to_owned(), one]);
    }
    words
}

/// The file that receives the broker's standard error.
pub(crate) fn errors_of(data: &Path) -> PathBuf {
    data.with_extension("err")
}

/// Pipes standard output to the test, and appends standard error to the [`errors_of`] file.
pub(crate) fn piped(command: &mut Command, data: &Path) {
    let errors = fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(errors_of(data))
        .unwrap();
    command
        .env("RUST_LOG", "warn")
        .env("NO_COLOR", "1")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(errors);
}

impl Process {
    /// Starts a broker and waits for its `listening` line.
    pub(crate) fn start(data: &Path, port: u16, overrides: &[&str]) -> Self {
        Self::of(command(data, port, overrides).spawn().unwrap(), data, port)
    }

    /// Wraps a broker that the caller spawned, and waits for its `listening` line.
    pub(crate) fn of(child: Child, data: &Path, port: u16) -> Self {
        let mut starting = Self::unready(child, data, port);
        let mut line = String::new();
        while !line.contains("listening") {
            line.clear();
            if starting.stdout.read_line(&mut line).unwrap() == 0 {
                let status = starting.child.wait().unwrap();
                let errors = starting.errors();
                panic!("the broker did not start ({status}): {errors}");
            }
        }
        starting
    }

    /// Wraps a spawned broker without waiting for it to start.
    pub(crate) fn unready(mut child: Child, data: &Path, port: u16) -> Self {
        let stdout = BufReader::new(child.stdout.take().unwrap());
        let data = data.to_owned();
        Self {
            child,
            stdout,
            port,
            data,
        }
    }

    pub(crate) fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// SIGKILL.
    pub(crate) fn kill(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Sends SIGSTOP and waits until no thread runs user code. A thread may still be in an
    /// uninterruptible system call.
    pub(crate) fn freeze(&self) {
        let pid = self.pid().to_string();
        assert!(send_signal(&["-STOP", &pid]));
        while self.threads().iter().any(|state| !"TD".contains(*state)) {
            std::thread::yield_now();
        }
    }

    /// Ends [`Self::freeze`].
    pub(crate) fn resume(&self) {
        assert!(send_signal(&["-CONT", &self.pid().to_string()]));
    }

    /// The state of each thread, as `ps` shows it.
    fn threads(&self) -> Vec<char> {
        let tasks = fs::read_dir(format!("/proc/{}/task", self.pid())).unwrap();
        let states = tasks.filter_map(|task| {
            let stat = fs::read_to_string(task.unwrap().path().join("stat")).ok()?;
            stat.rsplit_once(") ")?.1.chars().next()
        });
        states.collect()
    }

    /// Sends SIGTERM and waits for the exit status.
    pub(crate) fn terminate(mut self) -> ExitStatus {
        assert!(send_signal(&[&self.pid().to_string()]));
        self.child.wait().unwrap()
    }

    /// Waits for the broker to exit by itself.
    pub(crate) fn wait_for_exit(mut self) -> ExitStatus {
        self.child.wait().unwrap()
    }

    /// The broker's standard error so far.
    pub(crate) fn errors(&self) -> String {
        fs::read_to_string(errors_of(&self.data)).unwrap()
    }

    /// Resident memory in bytes.
    pub(crate) fn resident(&self) -> usize {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid())).unwrap();
        let line = status
            .lines()
            .find(|line| line.starts_with("VmRSS:"))
            .unwrap();
        let kib: usize = line.split_whitespace().nth(1).unwrap().parse().unwrap();
        kib << 10
    }
}

fn send_signal(arguments: &[&str]) -> bool {
    Command::new("kill")
        .args(arguments)
        .status()
        .unwrap()
        .success()
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Runs a broker that is expected to fail at start-up. Returns its exit status and standard error.
pub(crate) fn failed_start(data: &Path, overrides: &[&str]) -> (ExitStatus, String) {
    // If the broker does start, `timeout` stops it, and the caller's check of the message fails.
    let mut command = Command::new("timeout");
    command.arg("60").arg(binary());
    command.args(arguments(data, free_port(), overrides));
    command
        .env("RUST_LOG", "warn")
        .env("NO_COLOR", "1")
        .stdin(Stdio::null());
    let mut child = command
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut errors = String::new();
    child
        .stderr
        .take()
        .unwrap()
        .read_to_string(&mut errors)
        .unwrap();
    (child.wait().unwrap(), errors)
}
