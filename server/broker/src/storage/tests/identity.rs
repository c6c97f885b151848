//! Partition directories that may not be the replica of their name.

use super::*;

const SEGMENT: &str = "data/orders-0/00000000000000000000.log";
const METADATA: &str = "data/orders-0/partition.metadata";

/// Starts and stops the storage. Returns the replica's values, or `None` if it is missing.
async fn lead(io: &RealIo, settings: StorageSettings) -> Option<Vec<String>> {
    let storage = Storage::open(io.clone(), settings).await.unwrap();
    let config = PartitionConfig::default();
    let found = match storage
        .open_replica(name(), TOPIC, config, Leadership::alone(1))
        .await
    {
        Err(CreateError::Lost { .. }) => None,
        opened => Some(values(&opened.unwrap(), Isolation::LogEnd).await),
    };
    storage.shutdown().await;
    found
}

/// Writes one record, and moves `partition.metadata` to `saved`.
async fn fill_without_id(io: &RealIo, settings: StorageSettings, dir: &Path) {
    let storage = Storage::open(io.clone(), settings).await.unwrap();
    let created = storage.create(name(), TOPIC, PartitionConfig::default(), 0);
    append(&created.await.unwrap(), "a").await;
    storage.shutdown().await;
    io.disk()
        .rename(&dir.join(METADATA), &dir.join("saved"))
        .await
        .unwrap();
}

#[test]
fn replica_without_an_id_does_not_start_empty_if_its_recovery_fails() {
    run(|io, dir| async move {
        fill_without_id(&io, settings(&dir), &dir).await;
        let (disk, segment) = (io.disk(), dir.join(SEGMENT));
        let intact = disk.read(&segment).await.unwrap();
        disk.replace(&segment, vec![0x55; intact.len()].into())
            .await
            .unwrap();
        for _ in 0..2 {
            assert_eq!(lead(&io, settings(&dir)).await, None);
        }
        disk.replace(&segment, intact).await.unwrap();
        disk.rename(&dir.join("saved"), &dir.join(METADATA))
            .await
            .unwrap();
        assert_eq!(lead(&io, settings(&dir)).await.unwrap(), ["a"]);
    });
}

#[test]
fn replica_without_an_id_does_not_yield_to_an_empty_duplicate() {
    for has_id in [false, true] {
        run(move |io, dir| async move {
            let (disk, mut both) = (io.disk(), settings(&dir));
            both.log_dirs.push(dir.join("other"));
            fill_without_id(&io, both.clone(), &dir).await;
            let (saved, duplicate) = (dir.join("saved"), dir.join("other/orders-0"));
            disk.create_dir_all(&duplicate).await.unwrap();
            if has_id {
                let id = disk.read(&saved).await.unwrap();
                disk.replace(&duplicate.join("partition.metadata"), id)
                    .await
                    .unwrap();
            }
            assert_eq!(lead(&io, both.clone()).await, None);
            disk.rename(&saved, &dir.join(METADATA)).await.unwrap();
            assert_eq!(lead(&io, both).await.unwrap(), ["a"]);
        });
    }
}

#[test]
fn stray_directory_of_an_interrupted_recovery_does_not_keep_a_new_replica_offline() {
    run(|io, dir| async move {
        Storage::open(io.clone(), settings(&dir))
            .await
            .unwrap()
            .shutdown()
            .await;
        let stray = dir.join("data/orders-0.0123456789abcdef0123456789abcdef-stray");
        io.disk().create_dir_all(&stray).await.unwrap();
        let segment = stray.join("00000000000000000000.log");
        for (len, expected) in [(70, None), (1, Some(Vec::new()))] {
            io.disk()
                .replace(&segment, vec![0; len].into())
                .await
                .unwrap();
            assert_eq!(lead(&io, settings(&dir)).await, expected);
        }
    });
}

#[test]
fn interrupted_creation_of_the_only_replica_completes_after_further_crashes() {
    run(|io, dir| async move {
        for _ in 0..3 {
            let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
            storage.shutdown().await;
            let (disk, marker) = (io.disk(), dir.join("data/.kafka_cleanshutdown"));
            disk.remove_file(&marker).await.unwrap();
            let created = disk.create_dir_all(&dir.join("data/orders-0")).await;
            created.unwrap();
        }
        assert_eq!(lead(&io, settings(&dir)).await, Some(Vec::new()));
    });
}

#[test]
fn shorter_copy_in_another_log_directory_does_not_lead() {
    for has_ids in [true, false] {
        run(move |io, dir| async move {
            let (disk, mut both) = (io.disk(), settings(&dir));
            both.log_dirs.push(dir.join("other"));
            fill_without_id(&io, both.clone(), &dir).await;
            disk.rename(&dir.join("saved"), &dir.join(METADATA))
                .await
                .unwrap();
            if !has_ids {
                disk.remove_file(&dir.join("data/ottla-topics"))
                    .await
                    .unwrap();
            }
            let (intact, moved) = (
                disk.read(&dir.join(SEGMENT)).await.unwrap(),
                dir.join("other/orders-0"),
            );
            disk.replace(&dir.join(SEGMENT), Vec::new().into())
                .await
                .unwrap();
            disk.rename(&dir.join("data/orders-0"), &moved)
                .await
                .unwrap();
            for _ in 0..2 {
                let storage = Storage::open(io.clone(), both.clone()).await.unwrap();
                assert!(storage.loss_alerts().contains_key(&name()));
                storage.shutdown().await;
            }
            disk.replace(&moved.join("00000000000000000000.log"), intact)
                .await
                .unwrap();
            assert_eq!(lead(&io, both).await.unwrap(), ["a"]);
        });
    }
}

#[test]
fn interrupted_creation_leaves_a_stray_directory_only_if_it_has_data() {
    for (file, contents, is_kept) in [
        ("partition.metadata.tmp", "version: 0", false),
        ("partition.metadata", "", false),
        ("00000000000000000000.log", "", false),
        ("00000000000000000007.log", "", true),
        ("notes", "text", true),
        ("saved/notes", "", true),
    ] {
        run(move |io, dir| async move {
            let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
            abandon(&io, storage).await;
            let path = dir.join("data/orders-0").join(file);
            io.disk()
                .create_dir_all(path.parent().unwrap())
                .await
                .unwrap();
            io.disk().replace(&path, contents.into()).await.unwrap();
            let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
            let created = storage.create(name(), TOPIC, PartitionConfig::default(), 0);
            assert_eq!(append(&created.await.unwrap(), "first").await, 0);
            let entries = io.disk().list(&dir.join("data")).await.unwrap();
            assert_eq!(
                entries.iter().any(|it| it.name.ends_with("-stray")),
                is_kept,
                "{file}"
            );
        });
    }
}
