//! Describes the benchmark machine and measures its storage device.

use std::{
    fs,
    io::{self, Write},
    path::PathBuf,
    process::{Command, Stdio},
    thread,
    time::Instant,
};

use crate::process::{root, run};

/// Megabytes written and read to measure the device's throughput.
const MEGABYTES: u64 = 1024;

/// Number of appends used to measure the device's sync latency.
const APPENDS: usize = 200;

/// Describes the processors, memory, kernel and TCP congestion control, and the latency of a small
/// synced append on the data device.
pub(super) fn describe() -> String {
    let processors = thread::available_parallelism().map_or(0, usize::from);
    let model = first_line("/proc/cpuinfo", "model name");
    let memory = first_line("/proc/meminfo", "MemTotal");
    let kilobytes = memory
        .split(' ')
        .next()
        .and_then(|kb| kb.parse::<f64>().ok());
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let tcp = fs::read_to_string("/proc/sys/net/ipv4/tcp_congestion_control").unwrap_or_default();
    let device = match synced_append() {
        Ok(microseconds) => format!("{microseconds:.0} us"),
        Err(error) => format!("unknown ({error})"),
    };
    format!(
        "{processors} processors ({model}) that brokers and clients share, {:.0} GiB, Linux {} with TCP {}; \
         an append of 4 KiB with fdatasync takes {device} (median)",
        kilobytes.unwrap_or_default() / 1048576.0,
        kernel.trim(),
        tcp.trim(),
    )
}

/// Returns the text after the colon on the first line that starts with `prefix`.
fn first_line(file: &str, prefix: &str) -> String {
    let text = fs::read_to_string(file).unwrap_or_default();
    let line = text.lines().find(|line| line.starts_with(prefix));
    let parts = line.and_then(|line| line.split_once(':'));
    parts
        .map(|(_, value)| value.trim().to_owned())
        .unwrap_or_default()
}

/// Median time of one append with fdatasync, in microseconds.
pub(super) fn synced_append() -> io::Result<f64> {
    let path = file("appends")?;
    let mut file = fs::File::create(&path)?;
    let mut latencies = Vec::with_capacity(APPENDS);
    for _ in 0..APPENDS {
        let start_time = Instant::now();
        file.write_all(&[7; 4096])?;
        file.sync_data()?;
        latencies.push(start_time.elapsed().as_secs_f64() * 1e6);
    }
    drop(file);
    fs::remove_file(&path)?;
    latencies.sort_by(f64::total_cmp);
    Ok(latencies[APPENDS / 2])
}

/// The device's sequential throughput in bytes per second, with 1 MiB direct I/O.
#[derive(Clone, Copy, Debug)]
pub(super) struct DeviceThroughput {
    pub(super) written: f64,
    pub(super) read: f64,
}

/// Measures the device's throughput with `dd`.
pub(super) fn measure_device() -> io::Result<DeviceThroughput> {
    let path = file("direct")?;
    let copy = |from: String, to: String, flags: &str| {
        let start_time = Instant::now();
        let mut dd = Command::new("dd");
        dd.args([from, to, format!("count={MEGABYTES}")]);
        run(dd.args(["bs=1M", flags]).stderr(Stdio::null())).map_err(io::Error::other)?;
        Ok::<_, io::Error>((MEGABYTES << 20) as f64 / start_time.elapsed().as_secs_f64())
    };
    let scratch = path.display().to_string();
    let written = copy(
        "if=/dev/zero".into(),
        format!("of={scratch}"),
        "oflag=direct,dsync",
    )?;
    let read = copy(
        format!("if={scratch}"),
        "of=/dev/null".into(),
        "iflag=direct",
    )?;
    fs::remove_file(&path)?;
    Ok(DeviceThroughput { written, read })
}

/// The path of a scratch file on the same device as the brokers' data.
fn file(name: &str) -> io::Result<PathBuf> {
    let dir = root().join("target").join("bench");
    fs::create_dir_all(&dir)?;
    Ok(dir.join(name))
}
