//! Emulates hosts on one machine with network and mount namespaces.
//!
//! The namespaces have no names, so concurrent runs cannot collide. However this process ends, the
//! kernel kills the hosts' processes, and then removes the namespaces, mounts and loop devices.

use std::{
    ffi::OsStr,
    fs,
    io::{BufRead, BufReader, Write as _},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use rustix::ioctl::{Opcode, Setter, ioctl, opcode};

use crate::process::Failure;

/// `EXT4_IOC_SHUTDOWN` (`linux/fs/ext4/ext4.h`).
const SHUTDOWN: Opcode = opcode::read::<u32>(b'X', 125);
/// `EXT4_GOING_FLAGS_NOLOGFLUSH`: also discards the journal's unflushed contents.
const NO_LOG_FLUSH: u32 = 2;
/// Size of a disk image. The image is a sparse file.
const DISK_BYTES: u64 = 16 << 30;
/// An unused Ethernet address. Frames sent to it are dropped silently.
pub(crate) const BLACK_HOLE_MAC: &str = "02:00:00:00:00:01";

/// A host with its own address and, optionally, its own disk.
pub(crate) struct Host {
    /// Holds the namespaces until its standard input is closed.
    holder: Child,
    /// Its address in [`Lan`].
    pub(crate) address: String,
    /// The network interface that connects to the other hosts.
    device: &'static str,
    disk: Option<Disk>,
}

struct Disk {
    image: PathBuf,
    mounted: PathBuf,
}

impl Host {
    /// Creates a host that shares this machine's network and has its own disk image in `dir`.
    /// Returns `None` if the process lacks the privileges.
    pub(crate) fn with_disk(dir: &Path) -> Option<Self> {
        let mut host = Self::with_namespaces(&["--mount"], "127.0.0.1".into(), "lo")?;
        host.add_disk(dir)?;
        Some(host)
    }

    /// Returns `None` if the process may not create namespaces.
    fn new(address: String, device: &'static str) -> Option<Self> {
        Self::with_namespaces(&["--net", "--mount"], address, device)
    }

    /// Creates a host with the namespaces that the `unshare` flags in `kinds` select.
    fn with_namespaces(kinds: &[&str], address: String, device: &'static str) -> Option<Self> {
        let mut holder = Command::new("unshare")
            .args(kinds)
            .args(["--propagation", "private"])
            .args(["sh", "-c", "echo ready; read -r _"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .ok()?;
        let mut line = String::new();
        let stdout = holder.stdout.take()?;
        let host = Self {
            holder,
            address,
            device,
            disk: None,
        };
        BufReader::new(stdout).read_line(&mut line).ok()?;
        (line == "ready\n").then_some(host)
    }

    /// Builds a command that runs on this host, in its root directory.
    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = dependent("nsenter");
        command.args(["--target", &self.holder.id().to_string()]);
        command.args(["--net", "--mount"]).arg(program);
        command
    }

    /// Like [`Host::command`], for a program that starts further processes. A PID namespace ends
    /// them together with it.
    pub(crate) fn command_with_descendants(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = self.command("unshare");
        command.args(["--pid", "--mount-proc", "--kill-child"]);
        command.arg(program);
        command
    }

    /// Builds a command that runs on `host`, or locally if there is none.
    pub(crate) fn command_on(host: Option<&Self>, program: impl AsRef<OsStr>) -> Command {
        match host {
            Some(host) => host.command(program),
            None => dependent(program),
        }
    }

    /// Rewrites `command` to run on `host`. Only its arguments and environment are preserved.
    pub(crate) fn wrap_command(host: Option<&Self>, command: Command) -> Command {
        let Some(host) = host else {
            return command;
        };
        let mut wrapped = host.command(command.get_program());
        wrapped.args(command.get_args());
        let set = command.get_envs();
        wrapped.envs(set.filter_map(|(name, value)| Some((name, value?))));
        wrapped
    }

    /// The data directory on the host's disk, if it has a disk.
    pub(crate) fn data(&self) -> Option<PathBuf> {
        let disk = self.disk.as_ref()?;
        Some(disk.mounted.join("data"))
    }

    /// Runs the space-separated command line on this host, and returns whether it succeeded.
    fn try_run(&self, line: &str) -> bool {
        self.try_run_on(line, &[])
    }

    /// Like [`Host::try_run`], with further arguments that may contain spaces.
    fn try_run_on(&self, line: &str, paths: &[&Path]) -> bool {
        let mut line = line.split(' ');
        let mut command = self.command(line.next().unwrap_or_default());
        let quiet = command
            .args(line)
            .args(paths)
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        quiet.status().is_ok_and(|status| status.success())
    }

    /// Runs a command on this host with `input` on its standard input. The error has its message.
    pub(crate) fn feed(&self, words: &[&str], input: &str) -> Result<(), Failure> {
        let line = words.join(" ");
        let failed = |error| Failure::Start(line.clone(), error);
        let mut command = self.command(words[0]);
        command.args(&words[1..]).stdin(Stdio::piped());
        let child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn();
        let mut child = child.map_err(failed)?;
        if let Some(mut stdin) = child.stdin.take() {
            // If the command exits early, its status and message give the reason.
            let _ = stdin.write_all(input.as_bytes());
        }
        let output = child.wait_with_output().map_err(failed)?;
        let errors = String::from_utf8_lossy(&output.stderr);
        match output.status.success() {
            true => Ok(()),
            false => Err(Failure::Found(format!("{line} failed: {}", errors.trim()))),
        }
    }

    /// Starts or stops dropping all packets from this host to `other`.
    pub(crate) fn drop_packets_to(&self, other: &Self, enabled: bool) {
        let (to, device) = (&other.address, self.device);
        self.try_run(&match enabled {
            true => {
                format!("ip neigh replace {to} lladdr {BLACK_HOLE_MAC} dev {device} nud permanent")
            }
            false => format!("ip neigh del {to} dev {device}"),
        });
    }

    /// Limits the host's outbound rate to `megabits` per second, or removes the limit.
    pub(crate) fn limit_rate(&self, megabits: Option<u64>) {
        let device = self.device;
        self.try_run(&match megabits {
            Some(rate) => format!(
                "tc qdisc replace dev {device} root tbf rate {rate}mbit burst 64kb latency 500ms"
            ),
            None => format!("tc qdisc del dev {device} root"),
        });
    }

    /// Creates and mounts an ext4 image in `dir`.
    fn add_disk(&mut self, dir: &Path) -> Option<()> {
        let disk = Disk {
            image: dir.join("image"),
            mounted: dir.join("disk"),
        };
        fs::create_dir_all(&disk.mounted).ok()?;
        let image = fs::File::create(&disk.image).ok()?;
        image.set_len(DISK_BYTES).ok()?;
        let formatted = self.try_run_on("mkfs.ext4 -q -F", &[&disk.image]);
        self.disk = Some(disk);
        (formatted && self.mount()).then_some(())
    }

    fn mount(&self) -> bool {
        let mount = |disk: &Disk| self.try_run_on("mount -o loop", &[&disk.image, &disk.mounted]);
        self.disk.as_ref().is_some_and(mount)
    }

    /// Simulates a power loss and remounts the disk. Data that was neither synced nor written back
    /// is lost. No process may have a file open on the disk.
    pub(crate) fn lose_power(&self) -> Result<(), Failure> {
        self.cut_power()?;
        self.remount()
    }

    /// Shuts the file system down, so that nothing more reaches the disk.
    pub(crate) fn cut_power(&self) -> Result<(), Failure> {
        let Some(disk) = &self.disk else {
            return Ok(());
        };
        let mounted = disk.mounted.display();
        let failed =
            |error| Failure::Start(format!("the simulated power loss of {mounted}"), error);
        let root = format!("/proc/{}/root{mounted}", self.holder.id());
        let root = fs::File::open(root).map_err(failed)?;
        // SAFETY: the opcode takes a pointer to a `u32` that it only reads.
        let result = unsafe { ioctl(&root, Setter::<SHUTDOWN, u32>::new(NO_LOG_FLUSH)) };
        result.map_err(|error| failed(error.into()))
    }

    /// Discards the disk's page cache after [`Host::cut_power`]. No process may have a file open on
    /// the disk.
    pub(crate) fn remount(&self) -> Result<(), Failure> {
        let Some(disk) = &self.disk else {
            return Ok(());
        };
        let mounted = disk.mounted.display();
        match self.try_run_on("umount", &[&disk.mounted]) && self.mount() {
            true => Ok(()),
            false => Err(Failure::Found(format!("failed to remount {mounted}"))),
        }
    }
}

/// Builds a command whose process is killed when the thread that started it ends, even if a signal
/// ends that thread and no destructor runs.
#[cfg(target_os = "linux")]
fn dependent(program: impl AsRef<OsStr>) -> Command {
    use std::os::unix::process::CommandExt as _;

    use rustix::process::{Signal, getpid, getppid, set_parent_process_death_signal};

    let (mut command, parent) = (Command::new(program), getpid());
    let bind = move || {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        // The parent may have died before that call.
        match getppid() == Some(parent) {
            true => Ok(()),
            false => Err(rustix::io::Errno::SRCH.into()),
        }
    };
    // SAFETY: the closure only makes system calls. It neither allocates nor locks.
    unsafe { command.pre_exec(bind) };
    command
}

#[cfg(not(target_os = "linux"))]
fn dependent(program: impl AsRef<OsStr>) -> Command {
    Command::new(program)
}

impl Drop for Host {
    fn drop(&mut self) {
        drop(self.holder.stdin.take());
        let _ = self.holder.wait();
    }
}

/// A network of hosts. The clients' host also holds the bridge.
pub(crate) struct Lan {
    pub(crate) clients: Host,
    pub(crate) nodes: Vec<Host>,
}

impl Lan {
    /// Creates one node per entry of `dirs`, with its disk image there. Returns `None` if the
    /// process lacks the privileges.
    pub(crate) fn new(dirs: &[PathBuf]) -> Option<Self> {
        Self::with_diskless(dirs, 0)
    }

    /// Like [`Lan::new`], followed by `diskless` nodes without a disk.
    pub(crate) fn with_diskless(dirs: &[PathBuf], diskless: usize) -> Option<Self> {
        let clients = Host::new("10.77.0.1".into(), "lan")?;
        let run_all = |host: &Host, all: &[String]| all.iter().all(|line| host.try_run(line));
        let bridge = [
            "ip link add lan type bridge",
            "ip address add 10.77.0.1/24 dev lan",
            "ip link set lan up",
            "ip link set lo up",
        ];
        run_all(&clients, &bridge.map(str::to_owned)).then_some(())?;
        let mut nodes = Vec::new();
        for number in 1..=dirs.len() + diskless {
            let mut node = Host::new(format!("10.77.0.{}", 10 + number), "eth0")?;
            let pid = node.holder.id();
            let veth = [
                format!("ip link add node{number} type veth peer name eth0 netns {pid}"),
                format!("ip link set node{number} master lan up"),
            ];
            let interface = [
                format!("ip address add {}/24 dev eth0", node.address),
                "ip link set eth0 up".to_owned(),
                "ip link set lo up".to_owned(),
            ];
            (run_all(&clients, &veth) && run_all(&node, &interface)).then_some(())?;
            if let Some(dir) = dirs.get(number - 1) {
                node.add_disk(dir)?;
            }
            nodes.push(node);
        }
        Some(Self { clients, nodes })
    }
}
