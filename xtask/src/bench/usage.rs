//! Reads a process's resource use from `/proc` (see proc(5)), and a directory's disk use.

use std::{fs, iter::Sum, os::unix::fs::MetadataExt, path::Path};

use serde::Serialize;

/// Cumulative resource use of a process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(super) struct Usage {
    /// User and system time.
    pub(super) cpu_seconds: f64,
    /// Bytes that the process caused to be written to storage.
    pub(super) written_bytes: f64,
}

impl Usage {
    /// Reads the current totals of process `pid`.
    pub(super) fn of(pid: u32) -> Self {
        Self {
            cpu_seconds: cpu_seconds(&read(pid, "stat")),
            written_bytes: field(&read(pid, "io"), "write_bytes:"),
        }
    }

    /// The difference from an earlier reading.
    pub(super) fn since(self, before: Self) -> Self {
        Self {
            cpu_seconds: self.cpu_seconds - before.cpu_seconds,
            written_bytes: self.written_bytes - before.written_bytes,
        }
    }
}

impl Sum for Usage {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, one| Self {
            cpu_seconds: sum.cpu_seconds + one.cpu_seconds,
            written_bytes: sum.written_bytes + one.written_bytes,
        })
    }
}

/// What a directory holds, with its subdirectories.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DiskUse {
    pub(super) allocated_bytes: u64,
    /// Directories count as files.
    pub(super) files: u64,
}

impl DiskUse {
    /// Skips the files that are deleted meanwhile.
    pub(super) fn of(dir: &Path) -> Self {
        let (mut total, mut dirs) = (Self::default(), vec![dir.to_owned()]);
        while let Some(dir) = dirs.pop() {
            for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
                let Ok(metadata) = entry.metadata() else {
                    continue;
                };
                total.allocated_bytes += metadata.blocks() * 512;
                total.files += 1;
                dirs.extend(metadata.is_dir().then(|| entry.path()));
            }
        }
        total
    }
}

/// The number of open file descriptors.
pub(super) fn descriptors(pid: u32) -> usize {
    fs::read_dir(format!("/proc/{pid}/fd")).map_or(0, Iterator::count)
}

pub(super) fn threads(pid: u32) -> f64 {
    field(&read(pid, "status"), "Threads:")
}

/// User and system time of all child processes that have exited.
pub(super) fn clients_cpu_seconds() -> f64 {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    seconds_at(&stat, 13)
}

/// Peak resident memory in MiB.
pub(super) fn peak_mib(pid: u32) -> f64 {
    field(&read(pid, "status"), "VmHWM:") / 1024.0
}

/// Lowers the peak resident memory to the current one.
pub(super) fn reset_peak(pid: u32) {
    // Without it, the peak includes earlier runs.
    let _ = fs::write(format!("/proc/{pid}/clear_refs"), "5");
}

/// Current resident memory in MiB.
pub(super) fn resident_mib(pid: u32) -> f64 {
    field(&read(pid, "status"), "VmRSS:") / 1024.0
}

/// Formats resident memory as two lines: anonymous, and file-backed (which includes the binary).
pub(super) fn memory_breakdown(pid: u32) -> String {
    let status = read(pid, "status");
    let kinds = ["RssAnon:", "RssFile:"];
    kinds
        .map(|kind| format!("{:.1} MiB  {kind}\n", field(&status, kind) / 1024.0))
        .concat()
}

fn read(pid: u32, file: &str) -> String {
    fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default()
}

/// Parses user plus system time, which `stat` gives in hundredths of a second.
fn cpu_seconds(stat: &str) -> f64 {
    seconds_at(stat, 11)
}

/// Sums the fields `at` and `at + 1`, counted after the process name. The name is in parentheses
/// and may contain any character.
fn seconds_at(stat: &str, at: usize) -> f64 {
    let fields = stat.rsplit(") ").next().unwrap_or_default();
    let mut ticks = fields.split(' ').skip(at);
    let mut next = || ticks.next().and_then(|text| text.parse::<f64>().ok());
    (next().unwrap_or_default() + next().unwrap_or_default()) / 100.0
}

/// Parses the number after the label `name`.
fn field(text: &str, name: &str) -> f64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    let number = line.and_then(|rest| rest.split_whitespace().next());
    number.and_then(|n| n.parse().ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_is_parsed_with_parentheses_in_the_process_name() {
        let stat = "7 (a) b (c) S 1 2 3 4 5 6 7 8 9 10 250 50 0 0 20";
        assert_eq!(cpu_seconds(stat), 3.0);
        assert_eq!(seconds_at(stat, 13), 0.0);
        assert_eq!(
            field("VmRSS:\t 2048 kB\nVmHWM: 4096 kB\n", "VmHWM:"),
            4096.0
        );
        assert_eq!(field("", "VmHWM:"), 0.0);
    }
}
