//! The file `ottla-clock`: a recent [expiry time](ottla_core::expiry) of this node, against which
//! its next start checks the wall clock. Any earlier value is safe.
//!
//! Its fields are big-endian: a version (2 bytes), Unix milliseconds (8), and their CRC-32 (4).

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use ottla_core::{expiry::time_to_store, time::Timestamp};
use ottla_io::{Disk, Io};

use crate::{config, metadata::MetadataSettings, quorum::METADATA_PARTITION_DIR};

const FILE_NAME: &str = "ottla-clock";

/// Up to this much of a run looks like downtime to the next one.
const WRITE_INTERVAL: Duration = Duration::from_secs(300);

/// How often a node looks for evidence while its clock is in doubt.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);

fn encode(time: Timestamp) -> Vec<u8> {
    let mut bytes = [&1_u16.to_be_bytes()[..], &time.0.to_be_bytes()].concat();
    bytes.extend(crc32fast::hash(&bytes).to_be_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<Timestamp> {
    let time = Timestamp(i64::from_be_bytes(*bytes.get(2..)?.first_chunk()?));
    (encode(time) == bytes).then_some(time)
}

/// When Kafka or an earlier release last ran, which the files that they replace show.
async fn estimate_last_run<D: Disk>(disk: &D, log_dir: &Path) -> Option<Timestamp> {
    let dir = log_dir.join(METADATA_PARTITION_DIR);
    let mut born = 0;
    for path in [
        dir.join("quorum-state"),
        log_dir.join("replication-offset-checkpoint"),
    ] {
        born = born.max(disk.identity(&path).await.unwrap_or(0) >> 64);
    }
    let millis = i64::try_from(born / 1_000_000).ok()?;
    (millis > 0).then_some(Timestamp(millis))
}

/// Carries the expiry time from one run of a node to the next.
pub(crate) struct ClockFile<I> {
    io: I,
    path: PathBuf,
    is_synchronized: fn() -> bool,
    last_run: Option<Timestamp>,
}

impl<I: Io> ClockFile<I> {
    /// Must precede the recovery of the logs, which expires producers. `None` if the backend trusts
    /// its clock.
    pub(crate) async fn open(io: &I, settings: &MetadataSettings) -> Option<Self> {
        let mut check = io.synchronization_check()?;
        if matches!(config::trusts_clock(&settings.file), Ok(true)) {
            check = || true;
        }
        Self::resume(io, &settings.metadata_log_dir, check).await
    }

    async fn resume(io: &I, log_dir: &Path, is_synchronized: fn() -> bool) -> Option<Self> {
        let clock = io.expiry_clock()?;
        let path = log_dir.join(METADATA_PARTITION_DIR).join(FILE_NAME);
        let stored = io.disk().read(&path).await.ok().and_then(|it| decode(&it));
        let last_run = match stored {
            Some(time) => Some(time),
            None => estimate_last_run(io.disk(), log_dir).await,
        };
        if let Some(last) = last_run {
            clock.resume(io.now(), last);
            clock.review(io.now(), is_synchronized);
        }
        Some(Self {
            io: io.clone(),
            path,
            is_synchronized,
            last_run,
        })
    }

    fn is_in_doubt(&self) -> bool {
        let clock = self.io.expiry_clock();
        clock.is_some_and(|it| it.review(self.io.now(), self.is_synchronized))
    }

    /// Stores the expiry time. The caller holds the directory's lock. A new node has no metadata
    /// directory yet, and relies on its other files until the next write.
    pub(crate) async fn write(&self) {
        let time = self.io.expiry_now().wall;
        if self.is_in_doubt() {
            tracing::warn!(
                seconds = self.io.now().wall.0.saturating_sub(time.0) / 1000,
                "this node was down for long, or its clock is ahead; that time does not count towards \
                 retention until a time service or most nodes confirm the clock. If it is right, you \
                 can also restart with ottla.clock.trusted=true"
            );
        }
        let time = time_to_store(time, self.last_run, self.is_synchronized);
        if let Err(error) = self
            .io
            .disk()
            .replace(&self.path, encode(time).into())
            .await
        {
            tracing::debug!(%error, "cannot record the expiry time");
        }
    }

    /// Keeps the file current, and looks for evidence while the clock is in doubt.
    pub(crate) async fn run(self, is_running: impl Fn() -> bool + Send) {
        loop {
            let due = self.io.now().monotonic.after(WRITE_INTERVAL);
            if !self.is_in_doubt() {
                self.io.sleep_until(due).await;
            }
            while self.io.now().monotonic < due {
                self.io.sleep(REVIEW_INTERVAL).await;
                if !self.is_in_doubt() {
                    tracing::info!("the wall clock is confirmed, and retention follows it again");
                    break;
                }
            }
            if !is_running() {
                return;
            }
            self.write().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use ottla_io::{Clock as _, real};

    use super::*;

    #[test]
    fn clock_file_has_its_golden_bytes_and_rejects_damage() {
        let golden = [0, 1, 0, 0, 0, 0, 0, 0, 1, 2, 3, 228, 44, 88];
        assert_eq!(encode(Timestamp(258)), golden);
        assert_eq!(decode(&golden), Some(Timestamp(258)));
        for at in 0..golden.len() {
            let mut flipped = golden;
            flipped[at] ^= 1;
            assert_eq!((decode(&flipped), decode(&golden[..at])), (None, None));
        }
    }

    #[test]
    fn only_a_confirmed_clock_moves_the_stored_time_back() {
        let root = tempfile::tempdir().unwrap();
        let log_dir = root.path().to_owned();
        let test = |io: real::RealIo| async move {
            let (disk, dir) = (io.disk(), log_dir.join(METADATA_PARTITION_DIR));
            let tomorrow = Timestamp(io.now().wall.0 + 86_400_000);
            disk.create_dir_all(&dir).await.unwrap();
            disk.replace(&dir.join(FILE_NAME), encode(tomorrow).into())
                .await
                .unwrap();
            let checks: [fn() -> bool; 2] = [|| false, || true];
            for check in checks {
                let file = ClockFile::resume(&io, &log_dir, check).await.unwrap();
                file.write().await;
                let stored = disk.read(&dir.join(FILE_NAME)).await.unwrap();
                assert_eq!(decode(&stored).unwrap() < tomorrow, check());
            }
        };
        real::run(test).unwrap();
    }

    #[test]
    fn doubt_outlasts_restarts_and_so_does_a_confirmation() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join(METADATA_PARTITION_DIR);
        let prepare = |io: real::RealIo| async move {
            let yesterday = encode(Timestamp(io.now().wall.0 - 86_400_000));
            io.disk().create_dir_all(&dir).await.unwrap();
            io.disk()
                .replace(&dir.join(FILE_NAME), yesterday.into())
                .await
                .unwrap();
        };
        real::run(prepare).unwrap();
        let checks: [fn() -> bool; 4] = [|| false, || false, || true, || false];
        let doubts = checks.map(|check| {
            let log_dir = root.path().to_owned();
            let start = move |io: real::RealIo| async move {
                let file = ClockFile::resume(&io, &log_dir, check).await.unwrap();
                file.write().await;
                file.is_in_doubt()
            };
            real::run(start).unwrap()
        });
        assert_eq!(doubts, [true, true, false, false]);
    }
}
