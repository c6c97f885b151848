//! Checks that each disk fault has its intended effect.

use std::{io::ErrorKind, path::Path, time::Duration};

use bytes::Bytes;
use futures_util::future::{Either, join, select};
use ottla_io::{Disk, File, OpenMode};

use super::{
    DiskFaults, SimFile,
    tests::{TestDisk, put, run, seeded},
};
use crate::clock::SimClock;

const EIO: i32 = 5;

fn faults_with(set: fn(&mut DiskFaults)) -> DiskFaults {
    let mut faults = DiskFaults::default();
    set(&mut faults);
    faults
}

async fn synced_file(fixture: &mut TestDisk, contents: Vec<u8>) -> (super::SimDisk, SimFile) {
    let (disk, _process) = fixture.start();
    let file = disk
        .open(Path::new("/f.log"), OpenMode::Create)
        .await
        .unwrap();
    file.write_at(0, vec![Bytes::from(contents)]).await.unwrap();
    file.sync_data().await.unwrap();
    disk.sync_dir(Path::new("/")).await.unwrap();
    (disk, file)
}

#[test]
fn reads_fail_only_while_read_errors_are_injected() {
    run(|mut fixture| async move {
        let (_disk, file) = synced_file(&mut fixture, vec![7; 10]).await;
        fixture
            .device
            .set_faults(faults_with(|faults| faults.read_errors = 10_000));
        let error = file.read_at(0, 10).await.unwrap_err();
        assert_eq!(error.raw_os_error(), Some(EIO));
        fixture.device.set_faults(DiskFaults::default());
        assert_eq!(file.read_at(0, 10).await.unwrap(), vec![7; 10]);
    });
}

#[test]
fn failed_write_stores_nothing_or_a_prefix() {
    let mut lens = std::collections::BTreeSet::new();
    for seed in 0..40 {
        lens.insert(seeded(seed, |mut fixture| async move {
            let (_disk, file) = synced_file(&mut fixture, Vec::new()).await;
            fixture
                .device
                .set_faults(faults_with(|faults| faults.write_errors = 10_000));
            let error = file.write_at(0, vec![Bytes::from(vec![1; 100])]).await;
            assert_eq!(error.unwrap_err().raw_os_error(), Some(EIO));
            file.len().await.unwrap()
        }));
    }
    assert!(lens.contains(&0) && lens.len() > 5, "{lens:?}");
}

#[test]
fn errors_occur_at_about_the_configured_rate() {
    run(|mut fixture| async move {
        let (_disk, file) = synced_file(&mut fixture, vec![7; 10]).await;
        fixture
            .device
            .set_faults(faults_with(|faults| faults.read_errors = 2_500));
        let mut failed = 0;
        for _ in 0..400 {
            failed += u32::from(file.read_at(0, 10).await.is_err());
        }
        assert!((60..140).contains(&failed), "{failed} of 400");
    });
}

#[test]
fn stalled_device_blocks_syncs_but_accepts_cached_writes() {
    run(|mut fixture| async move {
        let (_disk, file) = synced_file(&mut fixture, vec![7; 10]).await;
        fixture
            .device
            .set_faults(faults_with(|faults| faults.stalled = true));
        file.write_at(10, vec![Bytes::from_static(b"cached")])
            .await
            .unwrap();
        let clock = SimClock::current();
        let sync = Box::pin(file.sync_data());
        let Either::Right(((), sync)) = select(sync, clock.sleep(Duration::from_secs(60))).await
        else {
            panic!("the sync completed on a stalled device");
        };
        fixture.device.set_faults(DiskFaults::default());
        let Either::Left((result, _)) = select(sync, clock.sleep(Duration::from_secs(1))).await
        else {
            panic!("the sync did not complete");
        };
        result.unwrap();
    });
}

#[test]
fn slow_device_multiplies_latency() {
    run(|mut fixture| async move {
        let (_disk, file) = synced_file(&mut fixture, vec![7; 10]).await;
        let clock = SimClock::current();
        fixture
            .device
            .set_faults(faults_with(|faults| faults.slow = 1_000));
        let start_time = clock.now();
        file.sync_data().await.unwrap();
        assert!(clock.now() - start_time >= 100_000_000);
    });
}

#[test]
fn bit_rot_affects_only_durable_unmodified_bytes() {
    for seed in 0..50 {
        seeded(seed, |mut fixture| async move {
            let (disk, file) = synced_file(&mut fixture, vec![0; 64]).await;
            put(&disk, "/unsynced.log", b"never").await;
            put(&disk, "/other", b"never").await;
            file.write_at(60, vec![Bytes::from(vec![0; 10])])
                .await
                .unwrap();
            let flipped = fixture.device.rot(".log", 1);
            let [(path, bit)] = &flipped[..] else {
                panic!("{flipped:?}");
            };
            assert_eq!(path, "/f.log");
            assert!(*bit < 60 * 8, "{bit}");
            let read = file.read_at(0, 100).await.unwrap();
            let ones: Vec<usize> = (0..read.len() * 8)
                .filter(|bit| read[bit / 8] >> (bit % 8) & 1 == 1)
                .collect();
            assert_eq!(ones, [usize::try_from(*bit).unwrap()]);
        });
    }
}

#[test]
fn misdirected_write_is_at_the_wrong_position_after_power_loss() {
    run(|mut fixture| async move {
        let (disk, process) = fixture.start();
        for name in ["/a.log", "/b.log"] {
            let file = disk.open(Path::new(name), OpenMode::Create).await.unwrap();
            file.write_at(0, vec![Bytes::from(vec![1; 2_000])])
                .await
                .unwrap();
            file.sync_data().await.unwrap();
        }
        disk.sync_dir(Path::new("/")).await.unwrap();
        fixture.device.misdirect_next(".log");
        let file = disk
            .open(Path::new("/a.log"), OpenMode::ReadWrite)
            .await
            .unwrap();
        file.write_at(2_000, vec![Bytes::from(vec![9; 100])])
            .await
            .unwrap();
        assert_eq!(file.read_at(2_000, 100).await.unwrap(), vec![9; 100]);
        file.sync_data().await.unwrap();
        let disk = fixture.lose_power(&process);
        let (a, b) = (
            disk.read(Path::new("/a.log")),
            disk.read(Path::new("/b.log")),
        );
        let (a, b) = (a.await.unwrap(), b.await.unwrap());
        assert_eq!((a.len(), b.len()), (2_000, 2_000));
        let misplaced = a.iter().chain(b.iter()).filter(|byte| **byte == 9).count();
        assert_eq!(misplaced, 100);
    });
}

#[test]
fn delayed_read_sees_concurrent_write() {
    run(|mut fixture| async move {
        let (_disk, file) = synced_file(&mut fixture, vec![7; 10]).await;
        let late = faults_with(|faults| faults.reads_late = Duration::from_secs(2));
        fixture.device.set_faults(late);
        let clock = SimClock::current();
        let start_time = clock.now();
        let write = async {
            let others = vec![Bytes::from(vec![8; 10])];
            file.write_at(0, others).await.unwrap();
            Duration::from_nanos(clock.now() - start_time)
        };
        let (read, wrote_after) = join(file.read_at(0, 10), write).await;
        assert_eq!(read.unwrap(), vec![8; 10]);
        assert!(wrote_after < Duration::from_secs(1), "{wrote_after:?}");
        assert!(clock.now() - start_time >= 2_000_000_000);
    });
}

#[test]
fn replaced_disk_is_empty_and_writable() {
    run(|mut fixture| async move {
        let (_disk, file) = synced_file(&mut fixture, vec![7; 10]).await;
        drop(file);
        fixture.device.process_ended();
        fixture.device.wipe();
        let (disk, _process) = fixture.start();
        let gone = disk.read(Path::new("/f.log")).await.unwrap_err();
        assert_eq!(gone.kind(), ErrorKind::NotFound);
        assert_eq!(fixture.device.used_bytes(), 0);
        put(&disk, "/f.log", b"new").await;
        assert_eq!(disk.read(Path::new("/f.log")).await.unwrap(), "new");
    });
}

#[test]
fn overlapping_disk_faults_are_merged() {
    let slow = faults_with(|faults| faults.slow = 7);
    let full = faults_with(|faults| faults.limit_bytes = Some(5));
    let stalled = faults_with(|faults| (faults.stalled, faults.read_errors) = (true, 9_000));
    let all = slow.merge(full).merge(stalled).merge(stalled);
    let expected = DiskFaults {
        slow: 7,
        limit_bytes: Some(5),
        stalled: true,
        read_errors: 10_000,
        ..DiskFaults::default()
    };
    assert_eq!(all, expected);
}
