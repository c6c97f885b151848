//! Checks which data survives kills and power losses, and that every possible image occurs.

use std::{collections::BTreeSet, io::ErrorKind, path::Path};

use bytes::Bytes;
use madsim::runtime::Runtime;
use ottla_io::{Disk, File, OpenMode};

use super::{DiskDevice, DiskFaults, SimDisk};
use crate::{
    clock::SimClock,
    event::{NodeId, Recorder},
    process::Process,
    random::SimRandom,
};

const MIB: u64 = 1024 * 1024;

pub(super) fn run<F: Future>(test: impl FnOnce(TestDisk) -> F) -> F::Output {
    seeded(1, test)
}

pub(super) fn seeded<F: Future>(seed: u64, test: impl FnOnce(TestDisk) -> F) -> F::Output {
    Runtime::with_seed_and_config(seed, madsim::Config::default()).block_on(async {
        let recorder = Recorder::new(SimClock::current(), false);
        let random = SimRandom::new(seed, "disk");
        let device = DiskDevice::new(NodeId(1), MIB, random, recorder);
        test(TestDisk {
            device,
            process_count: 0,
        })
        .await
    })
}

/// One node's disk and its processes.
pub(super) struct TestDisk {
    pub(super) device: DiskDevice,
    process_count: u32,
}

impl TestDisk {
    pub(super) fn start(&mut self) -> (SimDisk, Process) {
        self.process_count += 1;
        let process = Process::new(NodeId(1), self.process_count);
        (self.device.mount(process.clone()), process)
    }

    fn kill(&mut self, process: &Process) -> SimDisk {
        process.end();
        self.device.process_ended();
        self.start().0
    }

    pub(super) fn lose_power(&mut self, process: &Process) -> SimDisk {
        process.end();
        self.device.power_lost();
        self.start().0
    }
}

pub(super) async fn put(disk: &SimDisk, path: &str, contents: &'static [u8]) {
    let file = disk.open(Path::new(path), OpenMode::Create).await.unwrap();
    file.write_at(0, vec![Bytes::from_static(contents)])
        .await
        .unwrap();
}

#[test]
fn kill_keeps_unsynced_writes_and_releases_locks() {
    run(|mut fixture| async move {
        let (disk, process) = fixture.start();
        put(&disk, "/log", b"unsynced").await;
        let _lock = disk.lock(Path::new("/.lock")).await.unwrap();
        let again = disk.lock(Path::new("/.lock")).await;
        assert_eq!(again.unwrap_err().kind(), ErrorKind::WouldBlock);
        let disk = fixture.kill(&process);
        assert_eq!(disk.read(Path::new("/log")).await.unwrap(), "unsynced");
        disk.lock(Path::new("/.lock")).await.unwrap();
    });
}

#[test]
fn concurrent_syncs_cover_other_files_unless_syncfs_is_disabled() {
    for syncfs_disabled in [false, true] {
        run(|mut fixture| async move {
            if syncfs_disabled {
                fixture.device.disable_syncfs();
            }
            let (disk, _process) = fixture.start();
            put(&disk, "/forgotten", b"unsynced").await;
            let root = Path::new("/");
            let syncs = (0..8).map(|_| disk.sync_dir(root));
            futures_util::future::try_join_all(syncs).await.unwrap();
            let unsynced = fixture.device.lock().unsynced_files();
            assert_eq!(unsynced.len(), usize::from(syncfs_disabled));
        });
    }
}

#[test]
fn dead_process_cannot_access_the_disk() {
    run(|mut fixture| async move {
        let (disk, process) = fixture.start();
        put(&disk, "/log", b"old").await;
        let new = fixture.kill(&process);
        let late = async { put(&disk, "/log", b"new").await };
        let clock = SimClock::current();
        futures_util::future::select(
            std::pin::pin!(late),
            clock.sleep(std::time::Duration::from_secs(60)),
        )
        .await;
        assert_eq!(new.read(Path::new("/log")).await.unwrap(), "old");
    });
}

#[test]
fn synced_file_in_synced_directory_survives_power_loss() {
    for seed in 0..200 {
        seeded(seed, |mut fixture| async move {
            let (disk, process) = fixture.start();
            disk.create_dir_all(Path::new("/a/b")).await.unwrap();
            disk.sync_dir(Path::new("/")).await.unwrap();
            disk.sync_dir(Path::new("/a")).await.unwrap();
            let file = disk
                .open(Path::new("/a/b/f"), OpenMode::CreateNew)
                .await
                .unwrap();
            file.write_at(0, vec![Bytes::from_static(b"durable")])
                .await
                .unwrap();
            file.sync_data().await.unwrap();
            disk.sync_dir(Path::new("/a/b")).await.unwrap();
            file.write_at(7, vec![Bytes::from_static(b" and not")])
                .await
                .unwrap();
            let disk = fixture.lose_power(&process);
            let found = disk.read(Path::new("/a/b/f")).await.unwrap();
            assert!(found.starts_with(b"durable"), "seed {seed}: {found:?}");
        });
    }
}

#[test]
fn header_split_across_sectors_is_reported_until_synced() {
    run(|mut fixture| async move {
        let (disk, _process) = fixture.start();
        let file = disk
            .open(Path::new("/log"), OpenMode::Create)
            .await
            .unwrap();
        let mut is_split = Vec::new();
        for (at, len) in [(0, 100), (100, 500), (500, 12), (500, 100)] {
            file.write_at(at, vec![vec![7; len].into()]).await.unwrap();
            is_split.push(fixture.device.has_unsynced_split_header());
        }
        file.sync_data().await.unwrap();
        is_split.push(fixture.device.has_unsynced_split_header());
        assert_eq!(is_split, [false, false, false, true, false]);
    });
}

#[test]
fn power_loss_keeps_loses_or_tears_unsynced_changes() {
    let mut images = BTreeSet::new();
    for seed in 0..400 {
        images.insert(seeded(seed, |mut fixture| async move {
            let (disk, process) = fixture.start();
            let file = disk.open(Path::new("/f"), OpenMode::Create).await.unwrap();
            file.write_at(0, vec![Bytes::from(vec![1; 600])])
                .await
                .unwrap();
            file.sync_data().await.unwrap();
            disk.sync_dir(Path::new("/")).await.unwrap();
            file.write_at(600, vec![Bytes::from(vec![2; 1000])])
                .await
                .unwrap();
            file.truncate(500).await.unwrap();
            let disk = fixture.lose_power(&process);
            disk.read(Path::new("/f")).await.unwrap().to_vec()
        }));
    }
    let lens: BTreeSet<usize> = images.iter().map(Vec::len).collect();
    for expected in [500, 600, 1024, 1600] {
        assert!(
            lens.contains(&expected),
            "no image of {expected} bytes: {lens:?}"
        );
    }
    // A sector in the middle of the write was lost, and its neighbors were kept.
    assert!(
        images
            .iter()
            .any(|image| image.len() == 1600 && image[1200] == 0 && image[1590] == 2)
    );
    // The length was persisted without the data.
    assert!(
        images
            .iter()
            .any(|image| image.len() == 1600 && image[600..].iter().all(|b| *b == 0))
    );
}

#[test]
fn power_loss_can_lose_only_the_first_sector_of_a_write() {
    let images: BTreeSet<Vec<u8>> = (0..40)
        .map(|seed| {
            seeded(seed, |mut fixture| async move {
                let (disk, process) = fixture.start();
                let path = Path::new("/f");
                let file = disk.open(path, OpenMode::Create).await.unwrap();
                let before = Bytes::from(vec![1; 504]);
                file.write_at(0, vec![before]).await.unwrap();
                file.sync_data().await.unwrap();
                disk.sync_dir(Path::new("/")).await.unwrap();
                let write = Bytes::from(vec![2; 1000]);
                file.write_at(504, vec![write]).await.unwrap();
                let disk = fixture.lose_power(&process);
                disk.read(path).await.unwrap().to_vec()
            })
        })
        .collect();
    let torn = [vec![1; 504], vec![0; 8], vec![2; 992]].concat();
    assert!(images.contains(&torn));
}

#[test]
fn only_first_read_after_power_loss_hits_the_device() {
    run(|mut fixture| async move {
        let (disk, process) = fixture.start();
        put(&disk, "/f", &[7; 1000]).await;
        let path = Path::new("/f");
        let file = disk.open(path, OpenMode::ReadWrite).await.unwrap();
        file.sync_data().await.unwrap();
        disk.sync_dir(Path::new("/")).await.unwrap();
        let disk = fixture.lose_power(&process);
        let file = disk.open(path, OpenMode::Read).await.unwrap();
        let clock = SimClock::current();
        let mut hit_device = Vec::new();
        for (at, len) in [(0, 400), (0, 400), (300, 200), (500, 900), (0, 1000)] {
            let start_time = clock.now();
            file.read_at(at, len).await.unwrap();
            hit_device.push(clock.now() - start_time >= 100_000);
        }
        assert_eq!(hit_device, [true, false, true, true, false]);
    });
}

#[test]
fn failed_sync_can_lose_a_truncation_unless_it_is_repeated() {
    let lens = |again: bool| -> BTreeSet<usize> {
        let lens = (0..40).map(|seed| {
            seeded(seed, |mut fixture| async move {
                let (disk, process) = fixture.start();
                put(&disk, "/f", &[7; 1000]).await;
                let path = Path::new("/f");
                let file = disk.open(path, OpenMode::ReadWrite).await.unwrap();
                file.sync_data().await.unwrap();
                disk.sync_dir(Path::new("/")).await.unwrap();
                file.truncate(400).await.unwrap();
                fixture.device.set_faults(DiskFaults {
                    sync_errors: 10_000,
                    ..DiskFaults::default()
                });
                file.sync_data().await.unwrap_err();
                fixture.device.set_faults(DiskFaults::default());
                if again {
                    file.truncate(401).await.unwrap();
                    file.truncate(400).await.unwrap();
                }
                file.sync_data().await.unwrap();
                let disk = fixture.lose_power(&process);
                disk.read(path).await.unwrap().len()
            })
        });
        lens.collect()
    };
    assert_eq!(lens(false), BTreeSet::from([400, 1000]));
    assert_eq!(lens(true), BTreeSet::from([400]));
}

#[test]
fn unsynced_directory_changes_are_kept_or_lost_and_rename_is_atomic() {
    let mut outcomes = BTreeSet::new();
    for seed in 0..200 {
        outcomes.insert(seeded(seed, |mut fixture| async move {
            let (disk, process) = fixture.start();
            for (name, contents) in [("/old", &b"1"[..]), ("/gone", b"2")] {
                put(&disk, name, contents).await;
                let file = disk
                    .open(Path::new(name), OpenMode::ReadWrite)
                    .await
                    .unwrap();
                file.sync_data().await.unwrap();
            }
            disk.sync_dir(Path::new("/")).await.unwrap();
            disk.rename(Path::new("/old"), Path::new("/new"))
                .await
                .unwrap();
            disk.remove_file(Path::new("/gone")).await.unwrap();
            disk.open(Path::new("/made"), OpenMode::Create)
                .await
                .unwrap();
            let disk = fixture.lose_power(&process);
            let names = disk.list(Path::new("/")).await.unwrap();
            let names: Vec<String> = names.into_iter().map(|entry| entry.name).collect();
            let has = |name: &str| names.contains(&name.to_owned());
            assert!(has("old") ^ has("new"), "seed {seed}: {names:?}");
            if has("gone") {
                assert_eq!(disk.read(Path::new("/gone")).await.unwrap(), "2");
            }
            (has("new"), has("gone"), has("made"))
        }));
    }
    assert_eq!(outcomes.len(), 8, "{outcomes:?}");
}

#[test]
fn later_sync_does_not_recover_data_lost_by_failed_sync() {
    let mut lost = 0;
    for seed in 0..40 {
        lost += seeded(seed, |mut fixture| async move {
            let (disk, process) = fixture.start();
            let file = disk.open(Path::new("/f"), OpenMode::Create).await.unwrap();
            disk.sync_dir(Path::new("/")).await.unwrap();
            file.write_at(0, vec![Bytes::from_static(b"x")])
                .await
                .unwrap();
            fixture.device.set_faults(DiskFaults {
                sync_errors: 10_000,
                ..DiskFaults::default()
            });
            file.sync_data().await.unwrap_err();
            fixture.device.set_faults(DiskFaults::default());
            file.sync_data().await.unwrap();
            let disk = fixture.lose_power(&process);
            u32::from(disk.read(Path::new("/f")).await.unwrap().is_empty())
        });
    }
    assert!((1..40).contains(&lost), "{lost} of 40");
}

#[test]
fn full_disk_rejects_writes_until_space_is_freed() {
    run(|mut fixture| async move {
        let (disk, _process) = fixture.start();
        put(&disk, "/f", b"first").await;
        let full = DiskFaults {
            limit_bytes: Some(fixture.device.used_bytes() + 3),
            ..DiskFaults::default()
        };
        fixture.device.set_faults(full);
        let file = disk
            .open(Path::new("/f"), OpenMode::ReadWrite)
            .await
            .unwrap();
        let rejected = file.write_at(5, vec![Bytes::from_static(b"second")]).await;
        assert_eq!(rejected.unwrap_err().kind(), ErrorKind::StorageFull);
        assert!(file.len().await.unwrap() <= 8);
        assert!(disk.free_space(Path::new("/")).await.unwrap() <= 3);
        file.write_at(0, vec![Bytes::from_static(b"FIRST")])
            .await
            .unwrap();
        fixture.device.set_faults(DiskFaults::default());
        file.write_at(5, vec![Bytes::from_static(b"second")])
            .await
            .unwrap();
        assert_eq!(disk.read(Path::new("/f")).await.unwrap(), "FIRSTsecond");
    });
}

#[test]
fn unlinked_file_stays_readable_and_frees_space_on_close() {
    run(|mut fixture| async move {
        let (disk, _process) = fixture.start();
        put(&disk, "/f", b"bytes").await;
        let file = disk.open(Path::new("/f"), OpenMode::Read).await.unwrap();
        let before = disk.free_space(Path::new("/")).await.unwrap();
        disk.remove_file(Path::new("/f")).await.unwrap();
        assert_eq!(file.read_at(0, 10).await.unwrap(), "bytes");
        assert_eq!(disk.free_space(Path::new("/")).await.unwrap(), before);
        drop(file);
        assert_eq!(disk.free_space(Path::new("/")).await.unwrap(), before + 5);
    });
}

#[test]
fn visit_segments_starts_at_the_segment_containing_the_offset() {
    run(|mut fixture| async move {
        let (disk, _process) = fixture.start();
        disk.create_dir_all(Path::new("/data/t-0")).await.unwrap();
        for (base, contents) in [(0, &b"old"[..]), (5, b"holds it"), (9, b"new")] {
            put(&disk, &format!("/data/t-0/{base:020}.log"), contents).await;
        }
        put(&disk, "/data/t-0/quorum-state", b"none").await;
        let mut seen = Vec::new();
        let device = &fixture.device;
        device.visit_segments("t-0", 7, |segment| seen.push(segment.to_vec()));
        assert_eq!(seen, [&b"holds it"[..], b"new"]);
        device.visit_segments("t-1", 0, |_| panic!("there is no such log"));
    });
}
