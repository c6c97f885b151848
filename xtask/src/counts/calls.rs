//! Counts the system calls of a release build with strace. kcat produces N batches one at a time,
//! and then 2N. The difference is the cost of N batches, without connection and topic setup.
//!
//! Calls that move or sync bytes depend only on the broker. Calls that park and wake threads also
//! depend on the scheduler, so the two groups are counted separately. A cluster's count is the sum
//! over its nodes.

use std::{
    fs,
    io::{self, BufRead as _, BufReader, Write as _},
    path::Path,
    process::{Child, Command, Stdio},
};

use super::{Counts, Unit, install};
use crate::{
    broker::{self, Broker},
    paths::InteropPaths,
    process::{self, Failure, cargo, root},
};

const BATCHES: usize = 500;

/// System calls that park a thread, wait for a socket or wake another thread. An eventfd uses
/// `write`, while sockets and files use `writev`, `sendto` and `pwritev`.
const HAND_OVERS: [&str; 6] = [
    "epoll_pwait",
    "epoll_wait",
    "futex",
    "restart_syscall",
    "sched_yield",
    "write",
];

/// Counts a plain, a compressed and an encrypted produce on one broker.
pub(super) fn count() -> Result<Counts, Failure> {
    let paths = prepare()?;
    let stores = root().join("io/tests/stores");
    let tls = broker::address().map_err(|error| Failure::Start("ottla".into(), error))?;
    let settings = vec![
        format!(
            "ssl.keystore.location={}",
            stores.join("openssl.p12").display()
        ),
        "ssl.keystore.password=secret".to_owned(),
    ];
    let broker = Broker::start_with(&paths, &[], &format!("SSL://{tls},PLAINTEXT"), settings)?;
    let plain = format!("-b {}", broker.address);
    let encrypted =
        format!("-b {tls} -X security.protocol=ssl -X enable.ssl.certificate.verification=false");
    let mut counts = Counts::new();
    for (variant, options) in [
        ("", plain.clone()),
        (", lz4", format!("{plain} -z lz4")),
        (", TLS", encrypted),
    ] {
        counts.extend(per_batch(&[broker.pid()], &paths, variant, &options)?);
    }
    broker.stop().map_err(Failure::Found)?;
    Ok(counts)
}

/// Counts a produce to a partition with three replicas.
pub(super) fn count_replicated() -> Result<Counts, Failure> {
    let paths = prepare()?;
    let nodes = Broker::start_three(&paths, &[], &broker::binary(), broker::FREQUENT_SNAPSHOTS)?;
    let pids: Vec<u32> = nodes.iter().map(Broker::pid).collect();
    let options = format!("-b {}", nodes[0].address);
    per_batch(&pids, &paths, ", three replicas", &options)
}

fn prepare() -> Result<InteropPaths, Failure> {
    install(&[("strace", "strace"), ("kcat", "kcat -V")])?;
    process::run(cargo().args(["build", "--quiet", "--release"]))?;
    InteropPaths::new()
}

/// The calls of the processes `pids` for each batch that kcat produces with `options`.
fn per_batch(
    pids: &[u32],
    paths: &InteropPaths,
    variant: &str,
    options: &str,
) -> Result<Counts, Failure> {
    // Warm up: create the topic and exercise every path once.
    write(options, BATCHES / 10)?;
    let once = traced(pids, paths.installed(), options, BATCHES)?;
    let twice = traced(pids, paths.installed(), options, 2 * BATCHES)?;
    let per_batch = |more: u64, less: u64| (more as f64 - less as f64) / BATCHES as f64;
    let what = format!("produce of 1 record of 100 B, acks=all, one in flight{variant}");
    Ok(Counts::from([
        (
            (what.clone(), Unit::SystemCalls),
            per_batch(twice.work, once.work),
        ),
        (
            (what, Unit::HandOvers),
            per_batch(twice.hand_overs, once.hand_overs),
        ),
    ]))
}

/// Produces `batches` batches with one in flight at a time.
fn write(options: &str, batches: usize) -> Result<(), Failure> {
    let failed = |error| Failure::Start("kcat".into(), error);
    let mut kcat = Command::new("kcat")
        .args(["-P", "-q", "-t", "counted", "-p", "0"])
        .args(options.split(' '))
        .args(["-X", "acks=all", "-X", "linger.ms=0"])
        .args(["-X", "batch.num.messages=1"])
        .args(["-X", "max.in.flight.requests.per.connection=1"])
        .stdin(Stdio::piped())
        .spawn()
        .map_err(failed)?;
    if let Some(mut stdin) = kcat.stdin.take() {
        let line = format!("{}\n", "x".repeat(100));
        stdin
            .write_all(line.repeat(batches).as_bytes())
            .map_err(failed)?;
    }
    match kcat.wait().map_err(failed)? {
        status if status.success() => Ok(()),
        status => Err(Failure::Status("kcat".into(), status.code())),
    }
}

/// System call counts by purpose.
#[derive(Debug, PartialEq, Eq)]
struct Calls {
    /// Calls that move or sync bytes.
    work: u64,
    /// Calls in [`HAND_OVERS`].
    hand_overs: u64,
}

/// Counts the system calls of `pids` while `batches` batches are produced.
fn traced(pids: &[u32], dir: &Path, options: &str, batches: usize) -> Result<Calls, Failure> {
    let failed = |error| Failure::Start("strace".into(), error);
    let summary = dir.join("strace.txt");
    let mut strace = Command::new("strace")
        .args(["-f", "-c", "-U", "calls,name", "-o"])
        .arg(&summary)
        .args(pids.iter().map(|pid| format!("--attach={pid}")))
        .stderr(Stdio::piped())
        .spawn()
        .map_err(failed)?;
    let attached = wait_until_attached(&mut strace, pids.len());
    let written = attached.and_then(|()| write(options, batches));
    // On SIGINT, strace detaches and writes its summary.
    process::run(Command::new("kill").args(["-INT", &strace.id().to_string()]))?;
    strace.wait().map_err(failed)?;
    written?;
    let text = fs::read_to_string(&summary).map_err(failed)?;
    calls(&text).ok_or_else(|| Failure::Found(format!("failed to parse strace's summary: {text}")))
}

/// Waits for strace to report on standard error that it has attached to `count` processes.
fn wait_until_attached(strace: &mut Child, count: usize) -> Result<(), Failure> {
    let mut output = String::new();
    if let Some(stderr) = strace.stderr.take() {
        let mut lines = BufReader::new(stderr);
        while lines.read_line(&mut output).is_ok_and(|read| read > 0) {
            if output.matches(" attached").count() >= count {
                // Keep the pipe open. The remaining output is short, so it need not be read.
                strace.stderr = Some(lines.into_inner());
                return Ok(());
            }
        }
    }
    let output = output.trim().to_owned();
    Err(Failure::Start("strace".into(), io::Error::other(output)))
}

/// Parses strace's summary table, which ends with a `total` line.
fn calls(summary: &str) -> Option<Calls> {
    let mut calls = Calls {
        work: 0,
        hand_overs: 0,
    };
    for line in summary.lines() {
        let mut words = line.split_whitespace();
        let (Some(count), Some(name)) = (words.next(), words.next()) else {
            continue;
        };
        match count.parse::<u64>() {
            Ok(_) if name == "total" => return Some(calls),
            Ok(count) if HAND_OVERS.contains(&name) => calls.hand_overs += count,
            Ok(count) => calls.work += count,
            Err(_) => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_separates_io_calls_from_scheduling_calls() {
        let summary = "    calls syscall\n--------- ----------------\n      500 fdatasync\n      \
                       900 futex\n      501 writev\n       99 write\n---------\n     2000 total\n";
        let expected = Calls {
            work: 1001,
            hand_overs: 999,
        };
        assert_eq!(calls(summary), Some(expected));
        assert_eq!(calls("nothing was traced\n"), None);
    }
}
