//! Appends that are gathered in memory, on a real disk.

use std::sync::Arc;

use ottla_core::{
    journal::background::Work,
    limits::{GATHERING_PARTITIONS_MIN, TAIL_BYTES_MAX},
};

use super::{
    stalled_io::{StalledIo, Stalls},
    *,
};

struct Gathering {
    storage: Storage<StalledIo>,
    stalls: Arc<Stalls>,
    partition: PartitionHandle<StalledIo>,
    segment: PathBuf,
    expected: Vec<String>,
}

impl Gathering {
    /// Returns a partition whose last append is only in its tail.
    async fn start(io: RealIo, dir: &Path) -> Self {
        let stalls = Arc::<Stalls>::default();
        let storage = stalls::open(io, dir, &stalls, 16 << 20).await;
        stalls.holds_timers.send_replace(true);
        for index in 1..=GATHERING_PARTITIONS_MIN {
            let other = stalls::create(&storage, index as i32).await;
            for _ in 0..4 {
                append(&other, "other").await;
            }
        }
        let mut this = Self {
            partition: stalls::create(&storage, 0).await,
            segment: dir.join("data/orders-0/00000000000000000000.log"),
            storage,
            stalls,
            expected: Vec::new(),
        };
        for _ in 0..6 {
            this.append(Acks::All).await;
        }
        assert!(this.unwritten() > 0);
        this
    }

    async fn append(&mut self, acks: Acks) {
        let value = format!("{:0500}", self.expected.len());
        let appended = (self.partition).append(batch(&[&value]), acks, Origin::Client);
        appended.await.unwrap();
        self.expected.push(value);
    }

    /// The acknowledged bytes that the segment's file lacks.
    fn unwritten(&self) -> usize {
        let all = self.expected.len() * batch(&[&self.expected[0]]).len();
        all - std::fs::metadata(&self.segment).unwrap().len() as usize
    }
}

#[test]
fn tail_is_readable_and_is_written_in_large_pieces() {
    run(|io, dir| async move {
        let (mut it, mut writes) = (Gathering::start(io, &dir).await, 0);
        for _ in 0..300 {
            let before = it.unwritten();
            it.append(Acks::All).await;
            writes += usize::from(it.unwritten() <= before);
            assert!(it.unwritten() <= TAIL_BYTES_MAX);
        }
        assert_eq!(writes, 2);
        assert_eq!(
            values(&it.partition, Isolation::ReadUncommitted).await,
            it.expected
        );
    });
}

#[test]
fn append_with_acks_1_is_in_the_file_with_all_before_it_when_it_is_acknowledged() {
    run(|io, dir| async move {
        let mut it = Gathering::start(io, &dir).await;
        it.append(Acks::Leader).await;
        assert_eq!(it.unwritten(), 0);
    });
}

#[test]
fn tail_is_written_without_further_appends() {
    run(|io, dir| async move {
        let it = Gathering::start(io.clone(), &dir).await;
        it.stalls.holds_timers.send_replace(false);
        while it.unwritten() > 0 {
            io.sleep(Duration::from_millis(20)).await;
        }
        assert_eq!(
            values(&it.partition, Isolation::ReadUncommitted).await,
            it.expected
        );
    });
}

#[test]
fn restart_after_a_kill_restores_the_tail() {
    run(|io, dir| async move {
        let (running, killed) = (dir.join("running"), dir.join("killed"));
        let it = Gathering::start(io.clone(), &running).await;
        for inner in ["data", "data/orders-0"] {
            io.disk().create_dir_all(&killed.join(inner)).await.unwrap();
            for entry in std::fs::read_dir(running.join(inner)).unwrap().flatten() {
                // Skips directories, and temporary files that are gone by now.
                _ = std::fs::copy(entry.path(), killed.join(inner).join(entry.file_name()));
            }
        }
        assert!(it.unwritten() > 0);
        let storage = stalls::open(io, &killed, &Arc::default(), 16 << 20).await;
        let partition = storage.get(&name()).unwrap();
        assert_eq!(values(&partition, Isolation::LogEnd).await, it.expected);
    });
}

#[test]
fn background_work_is_delayed_after_a_journaled_append() {
    run(|io, dir| async move {
        let mut it = Gathering::start(io, &dir).await;
        let location = it.partition.hosted.location();
        // A pause of this process can make the journal look idle.
        let mut attempts = 0..100;
        while location.background_delay(Work::Upload, 1 << 40).is_zero() {
            assert!(attempts.next().is_some());
            it.append(Acks::All).await;
        }
    });
}

#[test]
fn clean_shutdown_writes_the_tail() {
    run(|io, dir| async move {
        let it = Gathering::start(io, &dir).await;
        it.storage.shutdown().await;
        assert_eq!(it.unwritten(), 0);
    });
}

#[cfg(target_os = "linux")]
#[test]
fn roll_frees_the_space_that_the_tail_has_not_used() {
    use std::os::unix::fs::MetadataExt;
    run(|io, dir| async move {
        let it = Gathering::start(io, &dir).await;
        let unused = || {
            let file = std::fs::metadata(&it.segment).unwrap();
            (file.blocks() * 512).saturating_sub(file.len())
        };
        assert!(unused() > 100_000);
        append(&it.partition, &"l".repeat(199_000)).await;
        assert!(unused() < 70_000 && it.unwritten() == 0);
    });
}
