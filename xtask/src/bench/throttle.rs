//! Limits a broker's writes to those of a cloud's basic volume, with a control group.

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    process,
};

use rustix::fs::{major, minor};

/// The `blkio` controller of cgroup v1.
const HIERARCHY: &str = "/sys/fs/cgroup/blkio";

/// The kernel counts a flush of the device's cache as an operation.
const LIMITS: [(&str, u64); 2] = [("write_iops", 3_000), ("write_bps", 125_000_000)];

/// Why this machine cannot throttle a process, if it cannot.
pub(super) fn skip_reason() -> Option<&'static str> {
    let is_possible = rustix::fs::access(HIERARCHY, rustix::fs::Access::WRITE_OK).is_ok();
    (!is_possible).then_some("it needs root and the blkio controller of cgroup v1")
}

/// A throttled process. Dropping this ends the limits.
pub(super) struct Throttled {
    group: PathBuf,
    pid: String,
}

impl Throttled {
    /// Limits the writes of process `pid` to the device of `dir`.
    pub(super) fn new(pid: u32, dir: &Path) -> io::Result<Self> {
        let disk = disk_of(dir)?;
        let group = Path::new(HIERARCHY).join(format!("ottla-bench-{}", process::id()));
        fs::create_dir(&group)?;
        let pid = pid.to_string();
        let this = Self { group, pid };
        for (name, limit) in LIMITS {
            let file = this.group.join(format!("blkio.throttle.{name}_device"));
            fs::write(file, format!("{disk} {limit}"))?;
        }
        fs::write(this.group.join("cgroup.procs"), &this.pid)?;
        Ok(this)
    }
}

impl Drop for Throttled {
    fn drop(&mut self) {
        let _ = fs::write(Path::new(HIERARCHY).join("cgroup.procs"), &self.pid);
        let _ = fs::remove_dir(&self.group);
    }
}

/// The `MAJOR:MINOR` of the disk that holds `dir`. The kernel does not throttle a partition.
fn disk_of(dir: &Path) -> io::Result<String> {
    let number = fs::metadata(dir)?.dev();
    let device = format!("/sys/dev/block/{}:{}", major(number), minor(number));
    let file = match Path::new(&device).join("partition").exists() {
        true => format!("{device}/../dev"),
        false => format!("{device}/dev"),
    };
    Ok(fs::read_to_string(file)?.trim().to_owned())
}
