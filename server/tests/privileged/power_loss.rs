//! Power loss on a real ext4 file system, using `EXT4_IOC_SHUTDOWN` to discard unwritten data.
//!
//! The simulator models what a power loss can leave on disk; this test uses a real file system. The
//! file system is an image file, mounted in a private namespace that is cleaned up however the test
//! ends. It is shut down without flushing its journal. Data and directory entries that were neither
//! synced nor written back are lost, and the next mount replays the journal.
//!
//! The broker is paused just before the shutdown. An `fdatasync` that races with the shutdown may
//! report success for lost bytes: the conversion of unwritten extents fails, and ext4 does not
//! report errors during a shutdown. After a real power loss, no process survives to see that
//! result.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use rustix::ioctl::{Opcode, Setter, ioctl, opcode};

use crate::{
    broker::{Process, arguments, binary, piped},
    kills::{CrashModel, OVERRIDES, crash_under_load},
};

/// `EXT4_IOC_SHUTDOWN` (`linux/fs/ext4/ext4.h`), the same as XFS's `XFS_IOC_GOINGDOWN`.
const SHUTDOWN: Opcode = opcode::read::<u32>(b'X', 125);
/// `EXT4_GOING_FLAGS_NOLOGFLUSH`: also discards the journal's in-memory contents.
const NO_LOG_FLUSH: u32 = 2;
const IMAGE_BYTES: u64 = 512 << 20;

/// An ext4 image, mounted in a namespace that is destroyed on drop.
pub(crate) struct Disk {
    /// Holds the namespace until its standard input is closed.
    holder: Child,
    image: PathBuf,
    pub(crate) mounted: PathBuf,
}

impl Disk {
    /// Creates and mounts an image in `dir`. Returns `None` if this process lacks permission.
    pub(crate) fn create(dir: &Path) -> Option<Self> {
        let (image, mounted) = (dir.join("image"), dir.join("disk"));
        fs::create_dir(&mounted).unwrap();
        fs::File::create(&image)
            .unwrap()
            .set_len(IMAGE_BYTES)
            .unwrap();
        let mut format = Command::new("mkfs.ext4");
        format.args(["-q", "-F"]).arg(&image);
        if !succeeds(&mut format) {
            return None;
        }
        let mut holder = Command::new("unshare");
        holder.args(["--mount", "--propagation", "private", "sh", "-c"]);
        let mut holder = holder
            .arg("echo ready; read -r _")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .ok()?;
        let mut line = String::new();
        let mut stdout = BufReader::new(holder.stdout.take()?);
        let disk = Self {
            holder,
            image,
            mounted,
        };
        stdout.read_line(&mut line).ok()?;
        (line == "ready\n" && disk.mount()).then_some(disk)
    }

    /// A command that runs in the disk's mount namespace.
    pub(crate) fn inside(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--target", &self.holder.id().to_string(), "--mount"]);
        command.arg(program);
        command
    }

    fn mount(&self) -> bool {
        let mut mount = self.inside("mount");
        succeeds(
            mount
                .args(["-o", "loop"])
                .args([&self.image, &self.mounted]),
        )
    }

    /// Blocks all further writes and discards data that has not reached the disk.
    pub(crate) fn lose_power(&self) {
        let root = format!("/proc/{}/root{}", self.holder.id(), self.mounted.display());
        let root = fs::File::open(root).unwrap();
        // SAFETY: the opcode takes a pointer to a `u32` that it only reads.
        let result = unsafe { ioctl(&root, Setter::<SHUTDOWN, u32>::new(NO_LOG_FLUSH)) };
        result.unwrap();
    }

    /// Mounts a copy of the image instead of it. No process may have a file open on it.
    pub(crate) fn replace_with_copy(&mut self, name: &str) {
        assert!(succeeds(self.inside("umount").arg(&self.mounted)));
        let copy = self.image.with_file_name(name);
        assert!(succeeds(Command::new("cp").args([&self.image, &copy])));
        self.image = copy;
        assert!(self.mount());
    }

    /// Remounts the disk. No process may have a file open on it.
    pub(crate) fn restore_power(&self) {
        assert!(succeeds(self.inside("umount").arg(&self.mounted)));
        assert!(self.mount());
    }
}

impl CrashModel for Disk {
    fn command(&self, data: &Path, port: u16) -> Command {
        let mut command = self.inside(binary());
        command.args(arguments(data, port, OVERRIDES));
        piped(&mut command, data);
        command
    }

    fn crash(&self, broker: Process) {
        broker.freeze();
        self.lose_power();
        broker.kill();
        self.restore_power();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        drop(self.holder.stdin.take());
        let _ = self.holder.wait();
    }
}

fn succeeds(command: &mut Command) -> bool {
    let quiet = command.stdout(Stdio::null()).stderr(Stdio::null());
    quiet.status().is_ok_and(|status| status.success())
}

pub(crate) fn can_mount() -> bool {
    Disk::create(tempfile::tempdir().unwrap().path()).is_some()
}

pub(crate) fn power_loss_under_load_on_ext4_loses_and_duplicates_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Disk::create(dir.path());
    let disk = disk.expect("mounting ext4 needs root, unshare, mkfs.ext4 and a loop device");
    crash_under_load(&disk, &disk.mounted.join("data"));
}
