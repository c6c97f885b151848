//! Checks a node's log directories: their identity, file system, free space and sync latency.

use std::{collections::BTreeMap, io, os::unix::fs::MetadataExt as _, path::Path, time::Duration};

use bytes::Bytes;
use ottla::{BrokerSettings, config::BrokerConfig, format};
use ottla_io::{Clock as _, Disk as _, File as _, Io as _, OpenMode, Random as _, real::RealIo};

use super::findings::Findings;
use crate::{storage, units};

/// The measurement ends after this many appends, or after this long.
const SYNCS: u64 = 50;
const MEASUREMENT_TIME_MAX: Duration = Duration::from_secs(2);

/// A write with acks=all waits for a sync. An SSD takes about 1 ms, and a hard disk about 10 ms.
const SYNC_MEDIAN_MAX: Duration = Duration::from_millis(15);

/// A quarter of the time after which the metadata quorum elects another leader.
const SYNC_WORST_MAX: Duration = Duration::from_millis(500);

/// A disk is nearly full when less than this share of it is free.
const FREE_PERCENT_MIN: u64 = 10;

pub(super) async fn check(io: &RealIo, config: &BrokerConfig, findings: &mut Findings) {
    let settings = BrokerSettings::new(config);
    if let Err(error) = format::check_levels(io, &settings).await {
        let remedy = "run this node with Kafka, or with a release of Ottla that has this level";
        findings.error("disk", error.to_string(), remedy);
    }
    let problem = match format::inspect(io, &settings).await {
        Ok(found) => storage::problem(&found, config.node_id),
        Err(error) => Some(error.to_string()),
    };
    if let Some(problem) = problem {
        let remedy =
            "check log.dirs, node.id and the mounts; `ottla storage format` prepares a new disk";
        findings.error("disk", problem, remedy);
    }
    let mut dirs: Vec<&Path> = config.log_dirs.iter().map(AsRef::as_ref).collect();
    if !config.log_dirs.contains(&config.metadata_log_dir) {
        dirs.push(&config.metadata_log_dir);
    }
    let mut devices = BTreeMap::new();
    for (index, dir) in dirs.into_iter().enumerate() {
        // A directory that does not exist yet will be on the file system of its nearest ancestor.
        let existing = dir
            .ancestors()
            .find(|it| it.exists())
            .unwrap_or(Path::new("."));
        let (name, is_log_dir) = (dir.display().to_string(), index < config.log_dirs.len());
        if let Ok(metadata) = existing.metadata()
            && is_log_dir
            && let Some(other) = devices.insert(metadata.dev(), name.clone())
        {
            findings.warning(
                "disk",
                format!(
                    "{other} and {name} are on one file system, so they fill and fail together"
                ),
                "check that every disk is mounted, or list one directory for each disk in log.dirs",
            );
        }
        if dir.starts_with("/tmp") || dir.starts_with("/var/tmp") {
            let message =
                format!("the system may delete {name}, because it is a temporary directory");
            findings.warning(
                "disk",
                message,
                "set log.dirs to a path such as /var/lib/ottla",
            );
        }
        #[cfg(target_os = "linux")]
        check_file_system(existing, &name, findings);
        let space = (
            io.disk().free_space(existing).await,
            io.disk().total_space(existing).await,
        );
        if let (Ok(free), Ok(total)) = space {
            check_space(&name, (free, total), config.reserve_bytes, findings);
        }
        match measure_syncs(io, existing).await {
            Ok(times) => check_syncs(&name, times, findings),
            Err(error) => findings.error(
                "disk",
                format!("cannot write to {name}: {error}"),
                "run this as the node's user, and give that user a writable directory",
            ),
        }
    }
}

#[cfg(target_os = "linux")]
fn check_file_system(path: &Path, name: &str, findings: &mut Findings) {
    // The magic numbers are those of statfs(2).
    let risk = match rustix::fs::statfs(path).map(|it| it.f_type as u32) {
        Ok(0x0102_1994 | 0x8584_58f6) => "in memory, and is lost at a reboot",
        Ok(0x794c_7630) => "in a container's overlay, and is lost with the container",
        Ok(0x6969 | 0xff53_4d42 | 0xfe53_4d42) => {
            "on a network file system, where locks and syncs are unreliable"
        }
        _ => return,
    };
    let remedy = "put the directory on a local volume with ext4 or XFS";
    findings.warning("disk", format!("{name} is {risk}"), remedy);
}

pub(super) fn check_space(
    name: &str,
    (free, total): (u64, u64),
    reserve: u64,
    findings: &mut Findings,
) {
    let message = format!(
        "{name} has {} free of {}",
        units::bytes(free),
        units::bytes(total)
    );
    let remedy = "add space, lower retention.ms or retention.bytes, or move partitions away";
    if free <= reserve.saturating_mul(2) {
        findings.error("disk", message, remedy);
    } else if free < total / 100 * FREE_PERCENT_MIN {
        findings.warning("disk", message, remedy);
    } else {
        findings.ok("disk", message);
    }
}

/// Times small appends with a sync, as a broker does them. The file is unlinked at once, so that an
/// interruption leaves nothing behind.
async fn measure_syncs(io: &RealIo, dir: &Path) -> io::Result<Vec<Duration>> {
    let path = dir.join(format!(".ottla-doctor-{:x}", io.random_u64()));
    let file = io.disk().open(&path, OpenMode::CreateNew).await?;
    io.disk().remove_file(&path).await?;
    let (block, start) = (Bytes::from(vec![0x5a; 4096]), io.now().monotonic);
    let mut times = Vec::new();
    for index in 0..SYNCS {
        let before = io.now().monotonic;
        file.write_at(index * block.len() as u64, vec![block.clone()])
            .await?;
        file.sync_data().await?;
        times.push(io.now().monotonic.since(before));
        if io.now().monotonic.since(start) >= MEASUREMENT_TIME_MAX {
            break;
        }
    }
    Ok(times)
}

fn check_syncs(name: &str, mut times: Vec<Duration>, findings: &mut Findings) {
    times.sort_unstable();
    let (median, worst) = (times[times.len() / 2], times[times.len() - 1]);
    let message = format!("a sync in {name} takes {median:.1?}, and at worst {worst:.1?}");
    if median > SYNC_MEDIAN_MAX || worst > SYNC_WORST_MAX {
        let remedy =
            "use an SSD that other programs do not saturate; writes with acks=all wait for a sync";
        findings.warning("sync", message, remedy);
    } else {
        findings.ok("sync", message);
    }
}

#[cfg(test)]
mod tests {
    use super::{super::findings::Level, *};

    #[test]
    fn slow_syncs_and_low_space_are_reported() {
        let mut findings = Findings::default();
        for millis in [[1, 2, 40], [1, 20, 30], [1, 1, 900]] {
            check_syncs("d", millis.map(Duration::from_millis).into(), &mut findings);
        }
        for free in [500, 99, 16] {
            check_space("d", (free, 1_000), 8, &mut findings);
        }
        let levels: Vec<Level> = findings.0.iter().map(|it| it.level).collect();
        use Level::{Error, Ok, Warning};
        assert_eq!(levels, [Ok, Warning, Warning, Ok, Warning, Error]);
    }
}
