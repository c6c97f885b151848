//! Real losses of power: an ext4 that is told to forget what it has not written (`EXT4_IOC_SHUTDOWN`).
//!
//! The simulator says what a loss of power may leave; this asks a file system. It lies in a file, is
//! mounted in a namespace of its own that goes with the test however that ends, and is shut down
//! without flushing its journal: what was neither synced nor written back by chance is gone, names
//! included, and the next mount replays the journal. The broker is stopped just before: an `fdatasync`
//! that the shutdown meets may return success for bytes that are lost (the conversion of unwritten
//! extents fails, and ext4 tells nobody during a shutdown), where a real loss of power leaves nobody to
//! be told.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

use rustix::ioctl::{Opcode, Setter, ioctl, opcode};

use crate::{
    broker::{Process, arguments, binary, piped},
    kills::{Ground, OVERRIDES, strike_under_load},
};

/// `EXT4_IOC_SHUTDOWN` (`linux/fs/ext4/ext4.h`), the same as XFS's `XFS_IOC_GOINGDOWN`.
const SHUTDOWN: Opcode = opcode::read::<u32>(b'X', 125);
/// `EXT4_GOING_FLAGS_NOLOGFLUSH`: what the journal holds in memory is lost as well.
const WITHOUT_ITS_JOURNAL: u32 = 2;
const IMAGE_BYTES: u64 = 512 << 20;

/// A file system in a file, mounted in a namespace that ends with this.
pub(crate) struct Disk {
    /// Holds the namespace until its standard input is closed.
    holder: Child,
    image: PathBuf,
    mounted: PathBuf,
}

impl Disk {
    /// Makes one in `folder`; `None` if this process may not.
    fn make(folder: &Path) -> Option<Self> {
        let (image, mounted) = (folder.join("image"), folder.join("disk"));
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
        let mut told = BufReader::new(holder.stdout.take()?);
        let disk = Self {
            holder,
            image,
            mounted,
        };
        told.read_line(&mut line).ok()?;
        (line == "ready\n" && disk.mount()).then_some(disk)
    }

    /// A command that runs where the disk is mounted.
    fn inside(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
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

    /// From now on nothing reaches the disk, and nothing that had not is there later.
    pub(crate) fn lose_power(&self) {
        let root = format!("/proc/{}/root{}", self.holder.id(), self.mounted.display());
        let root = fs::File::open(root).unwrap();
        // SAFETY: the opcode takes a pointer to a `u32` that it only reads.
        let asked = unsafe { ioctl(&root, Setter::<SHUTDOWN, u32>::new(WITHOUT_ITS_JOURNAL)) };
        asked.unwrap();
    }

    /// The power is back; nobody may have anything open there.
    pub(crate) fn come_back(&self) {
        assert!(succeeds(self.inside("umount").arg(&self.mounted)));
        assert!(self.mount());
    }
}

impl Ground for Disk {
    fn command(&self, data: &Path, port: u16) -> Command {
        let mut command = self.inside(binary());
        command.args(arguments(data, port, OVERRIDES));
        piped(&mut command, data);
        command
    }

    fn strike(&self, broker: Process) {
        broker.freeze();
        self.lose_power();
        broker.kill();
        self.come_back();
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
    Disk::make(tempfile::tempdir().unwrap().path()).is_some()
}

pub(crate) fn losses_of_power_under_load_on_ext4_lose_and_duplicate_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let disk = Disk::make(folder.path());
    let disk = disk.expect("mounting ext4 needs root, unshare, mkfs.ext4 and a loop device");
    strike_under_load(&disk, &disk.mounted.join("data"));
}
