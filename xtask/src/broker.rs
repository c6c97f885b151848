//! Starts brokers for checks and benchmarks: a release build of Ottla, Apache Kafka, or klite if it
//! is installed.

use std::{
    fmt, fs,
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
    ops::Range,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    rc::Rc,
    sync::atomic::{AtomicUsize, Ordering},
    time::{Duration, Instant},
};

use rustix::net::{self, AddressFamily, SocketFlags, SocketType, sockopt};

use crate::{
    host::Host,
    paths::InteropPaths,
    process::{Failure, root, run},
};

/// Start-up timeout. It allows for loading ten thousand partitions on a busy two-core machine.
const START_TIMEOUT: Duration = Duration::from_secs(180);
const SPIN_TIME: Duration = Duration::from_millis(50);

/// The ports for brokers. They are below those of the interop suites, and below the ephemeral
/// range, where another socket could take one before its broker starts or restarts.
const PORTS: Range<u16> = 10_000..12_000;

/// The cluster ID used to format log directories.
const CLUSTER_ID: &str = "MkU3OEVBNTcwNTJENDM2Qk";

/// Takes a metadata snapshot after about a thousand new partitions, instead of after 20 MiB.
pub(crate) const FREQUENT_SNAPSHOTS: &str = "metadata.log.max.record.bytes.between.snapshots=50000";

/// A broker process with its own data directory. It is killed on drop.
pub(crate) struct Broker {
    child: Child,
    /// The client listener, as `host:port`.
    pub(crate) address: String,
    /// The log directory.
    pub(crate) data: PathBuf,
    start_time: Instant,
    startup_time: Duration,
    /// Builds the command that restarts the broker with the same configuration.
    command: Rc<dyn Fn() -> Command>,
}

/// What a single broker gets besides its defaults.
#[derive(Clone, Debug, Default)]
pub(crate) struct Additions {
    /// The address of a listener with TLS.
    pub(crate) tls_address: Option<String>,
    /// As `key=value`.
    pub(crate) settings: Vec<String>,
    /// Only Ottla gets these variables.
    pub(crate) environment: Vec<(String, String)>,
}

impl Additions {
    /// The end of the value of `listeners`.
    fn listeners(&self) -> String {
        let listener = self.tls_address.as_ref().map(|it| format!(",SSL://{it}"));
        listener.unwrap_or_default()
    }
}

impl fmt::Debug for Broker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "broker {} at {}", self.child.id(), self.address)
    }
}

impl Broker {
    /// Starts the release build with its defaults. The data directory is named after `check`, so
    /// that checks can run concurrently.
    pub(crate) fn start_for_check(paths: &InteropPaths, check: &str) -> Result<Self, Failure> {
        Self::start_in(
            paths,
            &format!("{check}-data"),
            binary(),
            Additions::default(),
        )
    }

    /// Starts any build of Ottla.
    pub(crate) fn start_program(
        paths: &InteropPaths,
        program: PathBuf,
        more: &Additions,
    ) -> Result<Self, Failure> {
        let dir = if program == binary() {
            "data"
        } else {
            "other-data"
        };
        Self::start_in(paths, dir, program, more.clone())
    }

    fn start_in(
        paths: &InteropPaths,
        dir: &str,
        program: PathBuf,
        more: Additions,
    ) -> Result<Self, Failure> {
        let failed = |error| Failure::Start("ottla".into(), error);
        let data = fresh_data_dir(paths, dir).map_err(failed)?;
        let address = address().map_err(failed)?;
        let listeners = format!("listeners=PLAINTEXT://{address}{}", more.listeners());
        let dirs = format!("log.dirs={}", data.display());
        Self::spawn(address, data.clone(), move || {
            let mut command = Command::new(&program);
            command.arg("server");
            command.args(["--override", &listeners, "--override", &dirs]);
            command.args(more.settings.iter().flat_map(|it| ["--override", it]));
            command.envs(more.environment.iter().cloned());
            command
        })
    }

    /// Starts Ottla under the command `wrapper`, if any, with further settings. The broker's own
    /// address completes `listeners`.
    pub(crate) fn start_with(
        paths: &InteropPaths,
        wrapper: &[String],
        listeners: &str,
        mut settings: Vec<String>,
    ) -> Result<Self, Failure> {
        let failed = |error| Failure::Start("ottla".into(), error);
        let data = fresh_data_dir(paths, "data").map_err(failed)?;
        let address = address().map_err(failed)?;
        settings.push(format!("listeners={listeners}://{address}"));
        settings.push(format!("log.dirs={}", data.display()));
        let words = [
            wrapper,
            &[binary().display().to_string(), "server".to_owned()],
        ]
        .concat();
        Self::spawn(address, data, move || {
            let mut command = Command::new(&words[0]);
            command.args(&words[1..]);
            command.args(settings.iter().flat_map(|it| ["--override", it]));
            command
        })
    }

    /// Starts Apache Kafka.
    pub(crate) fn start_kafka(paths: &InteropPaths, more: &Additions) -> Result<Self, Failure> {
        let failed = |error| Failure::Start("kafka".into(), error);
        let data = fresh_data_dir(paths, "kafka-data").map_err(failed)?;
        let (address, controller) = (address().map_err(failed)?, address().map_err(failed)?);
        let file = paths.installed().join("kafka.properties");
        let (listeners, settings) = (more.listeners(), more.settings.join("\n"));
        let properties = format!(
            "process.roles=broker,controller\nnode.id=1\ncontroller.listener.names=CONTROLLER\n\
             listeners=PLAINTEXT://{address},CONTROLLER://{controller}{listeners}\n\
             listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SSL:SSL\n\
             controller.quorum.bootstrap.servers={controller}\n\
             log.dirs={}\noffsets.topic.replication.factor=1\n\
             transaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\n\
             share.coordinator.state.topic.replication.factor=1\n\
             share.coordinator.state.topic.min.isr=1\n{settings}\n",
            data.display()
        );
        fs::write(&file, properties).map_err(failed)?;
        // Ottla's format command works for Kafka too, and avoids a second of JVM start-up.
        run(program()
            .args(["storage", "format", "--standalone", "-t", CLUSTER_ID, "-c"])
            .arg(&file)
            .stdout(Stdio::null()))?;
        let server = kafka_server(paths.kafka(), file);
        Self::spawn(address, data.clone(), server)
    }

    /// Starts three nodes of `build` with replication factor 3. They run on `hosts`, with separate
    /// disks, if any are given. `settings` has more lines for their properties files.
    pub(crate) fn start_three(
        paths: &InteropPaths,
        hosts: &[Rc<Host>],
        build: &Path,
        settings: &str,
    ) -> Result<Vec<Self>, Failure> {
        Self::start_three_each(paths, hosts, build, [settings; 3])
    }

    /// Like [`Broker::start_three`], with separate settings for each node.
    pub(crate) fn start_three_each(
        paths: &InteropPaths,
        hosts: &[Rc<Host>],
        build: &Path,
        settings: [&str; 3],
    ) -> Result<Vec<Self>, Failure> {
        let tools = || Command::new(build);
        let name = if build == binary() {
            "data"
        } else {
            "other-data"
        };
        Self::start_cluster(paths, hosts, (name, settings), tools, |file| {
            let build = build.to_owned();
            move || {
                let mut command = Command::new(&build);
                command.arg("server").arg(&file);
                command
            }
        })
    }

    /// Like [`Broker::start_three`], for Apache Kafka.
    pub(crate) fn start_three_kafkas(
        paths: &InteropPaths,
        hosts: &[Rc<Host>],
        settings: &str,
    ) -> Result<Vec<Self>, Failure> {
        let tools = || Command::new(paths.kafka());
        Self::start_cluster(paths, hosts, ("kafka-data", [settings; 3]), tools, |file| {
            kafka_server(paths.kafka(), file)
        })
    }

    /// Starts three nodes. `tools` formats a directory, and `server` builds the start command for a
    /// properties file.
    fn start_cluster<C: Fn() -> Command + 'static>(
        paths: &InteropPaths,
        hosts: &[Rc<Host>],
        (name, settings): (&str, [&str; 3]),
        tools: impl Fn() -> Command,
        server: impl Fn(PathBuf) -> C,
    ) -> Result<Vec<Self>, Failure> {
        let failed = |error| Failure::Start("three brokers".into(), error);
        let ports: Vec<(String, String)> = (0..3)
            .map(|_| Ok((address()?, address()?)))
            .collect::<io::Result<_>>()
            .map_err(failed)?;
        let voters: Vec<String> = (1..)
            .zip(&ports)
            .map(|(id, (_, controller))| format!("{id}@{controller}"))
            .collect();
        let mut nodes = Vec::new();
        for ((id, (address, controller)), settings) in (1..).zip(&ports).zip(settings) {
            let host = hosts.get(id - 1).cloned();
            let data = match host.as_deref().and_then(Host::data) {
                Some(data) => data,
                None => fresh_data_dir(paths, &format!("{name}{id}")).map_err(failed)?,
            };
            let file = paths.installed().join(format!("{name}{id}.properties"));
            let properties = format!(
                "process.roles=broker,controller\nnode.id={id}\n\
                 controller.listener.names=CONTROLLER\n\
                 listeners=PLAINTEXT://{address},CONTROLLER://{controller}\n\
                 controller.quorum.voters={}\nlog.dirs={}\n\
                 default.replication.factor=3\nmin.insync.replicas=2\n\
                 offsets.topic.replication.factor=3\n{settings}\n",
                voters.join(","),
                data.display()
            );
            fs::write(&file, properties).map_err(failed)?;
            let mut format = tools();
            format.args(["storage", "format", "-t", CLUSTER_ID, "-c"]);
            format.arg(&file);
            run(Host::wrap_command(host.as_deref(), format).stdout(Stdio::null()))?;
            let server = server(file);
            let command = move || Host::wrap_command(host.as_deref(), server());
            nodes.push(Self::launch(address.clone(), data, command)?);
        }
        // Start all nodes before waiting, because none responds without a quorum.
        nodes.iter_mut().try_for_each(Self::wait)?;
        Ok(nodes)
    }

    /// Starts klite from `binary`. It uses its defaults, except for the partition count of
    /// auto-created topics.
    pub(crate) fn start_klite(
        paths: &InteropPaths,
        binary: &Path,
        partitions: u32,
    ) -> Result<Self, Failure> {
        let failed = |error| Failure::Start("klite".into(), error);
        let data = fresh_data_dir(paths, "klite-data").map_err(failed)?;
        let address = address().map_err(failed)?;
        let (binary, listen) = (binary.to_owned(), address.clone());
        Self::spawn(address, data.clone(), move || {
            let mut command = Command::new(&binary);
            command.arg("--data-dir").arg(&data);
            command.args(["--listen", &listen]);
            command.args(["--default-partitions", &partitions.to_string()]);
            command
        })
    }

    /// Shuts the broker down cleanly and restarts it on the same data.
    pub(crate) fn restart(mut self) -> Result<Self, Failure> {
        self.end().map_err(Failure::Found)?;
        self.respawn()
    }

    /// Kills the broker with SIGKILL and restarts it on the same data.
    pub(crate) fn crash_and_restart(mut self) -> Result<Self, Failure> {
        let failed = |error| Failure::Start("the broker".into(), error);
        self.child.kill().map_err(failed)?;
        self.child.wait().map_err(failed)?;
        self.respawn()
    }

    /// Starts a stopped broker again on the same data, and waits until it responds.
    pub(crate) fn respawn(&self) -> Result<Self, Failure> {
        let mut broker = self.relaunch()?;
        broker.wait()?;
        Ok(broker)
    }

    /// Restarts a stopped cluster. All nodes start before the wait, because none responds without a
    /// quorum.
    pub(crate) fn respawn_all(all: &[Self]) -> Result<Vec<Self>, Failure> {
        let brokers = all.iter().map(Self::relaunch);
        let mut brokers = brokers.collect::<Result<Vec<_>, _>>()?;
        brokers.iter_mut().try_for_each(Self::wait)?;
        Ok(brokers)
    }

    fn relaunch(&self) -> Result<Self, Failure> {
        let command = Rc::clone(&self.command);
        Self::launch(self.address.clone(), self.data.clone(), move || command())
    }

    fn spawn(
        address: String,
        data: PathBuf,
        command: impl Fn() -> Command + 'static,
    ) -> Result<Self, Failure> {
        let mut broker = Self::launch(address, data, command)?;
        broker.wait()?;
        Ok(broker)
    }

    /// Starts the process without waiting for it to respond.
    fn launch(
        address: String,
        data: PathBuf,
        command: impl Fn() -> Command + 'static,
    ) -> Result<Self, Failure> {
        let failed = |error| Failure::Start("the broker".into(), error);
        let log = fs::File::create(log_of(&data)).map_err(failed)?;
        let start_time = Instant::now();
        let child = command()
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .map_err(failed)?;
        Ok(Self {
            child,
            address,
            data,
            start_time,
            startup_time: Duration::ZERO,
            command: Rc::new(command),
        })
    }

    /// Waits until the broker responds to ApiVersions.
    fn wait(&mut self) -> Result<(), Failure> {
        while !responds(&self.address).unwrap_or(false) {
            let exited = self.child.try_wait().is_ok_and(|status| status.is_some());
            if self.start_time.elapsed() > START_TIMEOUT || exited {
                let log = log_of(&self.data);
                let reason = format!("the broker did not start: see {}", log.display());
                return Err(Failure::Found(reason));
            }
            // Spinning resolves a short start, but would take a core from a long one.
            match self.start_time.elapsed() {
                elapsed if elapsed < SPIN_TIME => std::thread::yield_now(),
                elapsed => crate::process::sleep((elapsed / 100).min(SPIN_TIME)),
            }
        }
        self.startup_time = self.start_time.elapsed();
        Ok(())
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub(crate) fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// `None` while the process runs.
    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().ok()?
    }

    /// The errors that this process has written to its standard error.
    pub(crate) fn logged_errors(&self) -> Vec<String> {
        let log = fs::read_to_string(log_of(&self.data)).unwrap_or_default();
        let errors = log.lines().filter(|line| line.contains(" ERROR "));
        errors.map(str::to_owned).collect()
    }

    /// Time from process start to the first response.
    pub(crate) fn startup_time(&self) -> Duration {
        self.startup_time
    }

    /// Sends SIGTERM, and fails unless the broker exits successfully.
    pub(crate) fn stop(mut self) -> Result<(), String> {
        let status = self.end()?;
        match status.success() {
            true => Ok(()),
            false => Err(format!("exited with {status}")),
        }
    }

    /// Sends SIGTERM and returns the exit status. The broker can be restarted afterwards.
    pub(crate) fn end(&mut self) -> Result<ExitStatus, String> {
        let pid = self.child.id().to_string();
        let sent = Command::new("kill").arg(&pid).status();
        if !sent.is_ok_and(|status| status.success()) {
            return Err("the broker had already exited".into());
        }
        self.child.wait().map_err(|error| error.to_string())
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The command that starts Apache Kafka on a properties file, with the heap size of Kafka's own
/// start script.
fn kafka_server(script: PathBuf, file: PathBuf) -> impl Fn() -> Command + 'static {
    move || {
        let mut command = Command::new(&script);
        command.args(["class", "kafka.Kafka"]).arg(&file);
        // Remove deleted topics at once, or the runs of one row would fill the disk.
        for key in ["log.segment.delete.delay.ms", "log.initial.task.delay.ms"] {
            command.args(["--override", &format!("{key}=500")]);
        }
        command.env(
            "KAFKA_OPTS",
            "-Xmx1G -Xms1G -server -XX:+UseG1GC -XX:MaxGCPauseMillis=20",
        );
        command
    }
}

/// The file that captures the broker's standard error.
fn log_of(data: &Path) -> PathBuf {
    data.with_extension("err")
}

/// The path of the release binary.
pub(crate) fn binary() -> PathBuf {
    root().join("target/release/ottla")
}

/// A command for the release binary, without arguments.
pub(crate) fn program() -> Command {
    Command::new(binary())
}

/// Returns the path of a data directory, after removing any old contents.
fn fresh_data_dir(paths: &InteropPaths, name: &str) -> io::Result<PathBuf> {
    let data = paths.installed().join(name);
    if data.exists() {
        fs::remove_dir_all(&data)?;
    }
    Ok(data)
}

/// Returns a loopback address with a free port. Successive calls return different ports.
pub(crate) fn address() -> io::Result<String> {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    // Concurrent runs start at different ports.
    let base = std::process::id() as usize * 37;
    for _ in PORTS {
        let index = (base + NEXT.fetch_add(1, Ordering::Relaxed)) % PORTS.len();
        let address = SocketAddr::from(([127, 0, 0, 1], PORTS.start + index as u16));
        // The probe must not listen. A process that another thread is spawning may briefly hold a
        // copy of it, and a listening copy would make the broker's bind fail.
        let flags = SocketFlags::CLOEXEC;
        let probe = net::socket_with(AddressFamily::INET, SocketType::STREAM, flags, None)?;
        sockopt::set_socket_reuseaddr(&probe, true)?;
        if net::bind(&probe, &address).is_ok() {
            return Ok(address.to_string());
        }
    }
    Err(io::Error::other(format!("no free port in {PORTS:?}")))
}

/// Whether the broker responds to ApiVersions. The port may be open long before requests are
/// served.
fn responds(address: &str) -> io::Result<bool> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    request_api_versions(&mut stream)
}

/// Sends ApiVersions, the smallest request, and reads the response. Returns whether it succeeded.
pub(crate) fn request_api_versions(stream: &mut TcpStream) -> io::Result<bool> {
    /// Length, ApiVersions, version 0, correlation id 7, no client id.
    const REQUEST: [u8; 14] = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 7, 0xff, 0xff];
    stream.write_all(&REQUEST)?;
    let mut len = [0; 4];
    stream.read_exact(&mut len)?;
    let mut response = vec![0; u32::from_be_bytes(len) as usize];
    stream.read_exact(&mut response)?;
    // Correlation id, error code.
    Ok(response.starts_with(&[0, 0, 0, 7, 0, 0]))
}
