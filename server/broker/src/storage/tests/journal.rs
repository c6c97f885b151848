//! The journal on a real disk. A power loss is a copy of the files in which a segment lacks its
//! tail.

use ottla_core::journal::{GUARD_DIR, JOURNAL_FILE, Token};

use super::*;

const VALUES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

async fn open(io: &RealIo, dir: &Path) -> Storage<RealIo> {
    let mut settings = settings(dir);
    settings.journal_bytes = 1 << 20;
    Storage::open(io.clone(), settings).await.unwrap()
}

/// Returns the storage with [`VALUES`], of which the journal has at least the last two.
async fn fill(io: &RealIo, dir: &Path) -> Storage<RealIo> {
    let storage = open(io, dir).await;
    let created = storage.create(name(), TOPIC, PartitionConfig::default(), 0);
    let partition = created.await.unwrap();
    for value in VALUES {
        append(&partition, value).await;
    }
    storage
}

/// Fills a storage, and copies its files to `dir` while it runs. Dropping the storage would not
/// do, because its tasks then release the journal.
async fn fill_and_crash(io: &RealIo, dir: &Path) {
    let (disk, running) = (io.disk(), dir.join("running"));
    let _storage = fill(io, &running).await;
    for inner in ["data", "data/orders-0"] {
        let (from, to) = (running.join(inner), dir.join(inner));
        disk.create_dir_all(&to).await.unwrap();
        for entry in disk.list(&from).await.unwrap() {
            // Skip directories, and temporary files that are gone by now.
            if let Ok(bytes) = disk.read(&from.join(&entry.name)).await {
                disk.replace(&to.join(&entry.name), bytes).await.unwrap();
            }
        }
    }
}

async fn token_files(io: &RealIo, dir: &Path) -> Vec<PathBuf> {
    let dir = dir.join("data/orders-0");
    let files = io.disk().list(&dir).await.unwrap().into_iter();
    let tokens = files.filter(|it| Token::of_file(&it.name).is_some());
    tokens.map(|it| dir.join(it.name)).collect()
}

/// Removes the last two records from the segment, and returns the values after a restart.
async fn restart_without_tail(io: &RealIo, dir: &Path) -> Vec<String> {
    let log = dir.join("data/orders-0/00000000000000000000.log");
    let file = io.disk().open(&log, ottla_io::OpenMode::ReadWrite).await;
    let len = 4 * batch(&["a"]).len() as u64;
    ottla_io::File::truncate(&file.unwrap(), len).await.unwrap();
    let storage = open(io, dir).await;
    values(&storage.get(&name()).unwrap(), Isolation::LogEnd).await
}

#[test]
fn recovery_restores_acknowledged_records_from_the_journal() {
    run(|io, dir| async move {
        fill_and_crash(&io, &dir).await;
        assert_eq!(restart_without_tail(&io, &dir).await, VALUES);
        assert!(token_files(&io, &dir).await.is_empty());
    });
}

#[test]
fn removed_token_voids_its_entries_only_if_kafka_can_have_loaded_the_log() {
    for (is_guarded, is_offline) in [(true, false), (true, true), (false, false), (false, true)] {
        run(move |io, dir| async move {
            fill_and_crash(&io, &dir).await;
            let (disk, data) = (io.disk(), dir.join("data"));
            let tokens = token_files(&io, &dir).await;
            assert_eq!(tokens.len(), 1);
            disk.remove_file(&tokens[0]).await.unwrap();
            if is_guarded {
                disk.create_dir_all(&data.join(GUARD_DIR)).await.unwrap();
            }
            if is_offline {
                let result = recover_journal(&io, &data, false).await.unwrap();
                assert_eq!(result.restored, usize::from(is_guarded));
                let files = disk.list(&data.join("orders-0")).await.unwrap();
                assert_eq!(Token::all(files.iter().map(|it| &*it.name), true), []);
            }
            let kept = if is_guarded && !is_offline { 6 } else { 4 };
            assert_eq!(restart_without_tail(&io, &dir).await, VALUES[..kept]);
            let files = disk.list(&data.join("orders-0")).await.unwrap();
            assert_eq!(Token::all(files.iter().map(|it| &*it.name), true), []);
        });
    }
}

#[test]
fn clean_shutdown_leaves_no_journal_and_no_token() {
    run(|io, dir| async move {
        let (storage, journal) = (fill(&io, &dir).await, dir.join("data").join(JOURNAL_FILE));
        assert!(io.disk().metadata(&journal).await.is_ok());
        let [guard, properties, marker] =
            [GUARD_DIR, META_PROPERTIES, CLEAN_SHUTDOWN].map(|it| dir.join("data").join(it));
        let guarded = io.disk().read(&properties).await.unwrap();
        assert!(guard.is_dir());
        storage.shutdown().await;
        assert!(!guard.exists() && marker.exists());
        let plain = io.disk().read(&properties).await.unwrap();
        let line = b"warning ottla-journal-needed (run ottla storage recover)\n";
        assert_eq!(guarded, [&plain[..], line].concat());
        assert!(io.disk().metadata(&journal).await.is_err());
        assert!(token_files(&io, &dir).await.is_empty());
    });
}

/// Crashes with a recovery point of 6, tears the fifth record, and takes the journal away.
async fn crash_and_lose_journal(io: &RealIo, dir: &Path) -> Bytes {
    fill_and_crash(io, dir).await;
    let (disk, data) = (io.disk(), dir.join("data"));
    let log = data.join("orders-0/00000000000000000000.log");
    let mut bytes = disk.read(&log).await.unwrap().to_vec();
    bytes[4 * batch(&["a"]).len() + 30..].fill(0);
    disk.replace(&log, bytes.into()).await.unwrap();
    let points = data.join(checkpoints::RECOVERY_POINT);
    disk.replace(&points, "0\n1\norders 0 6\n".into())
        .await
        .unwrap();
    let journal = disk.read(&data.join(JOURNAL_FILE)).await.unwrap();
    disk.remove_file(&data.join(JOURNAL_FILE)).await.unwrap();
    journal
}

#[test]
fn replica_without_its_journal_is_offline_until_that_is_put_back() {
    for is_shared in [false, true] {
        run(move |io, dir| async move {
            let journal = crash_and_lose_journal(&io, &dir).await;
            let settings = StorageSettings {
                is_shared,
                ..settings(&dir)
            };
            for _ in 0..2 {
                let storage = Storage::open(io.clone(), settings.clone()).await.unwrap();
                let partition = storage.get(&name()).unwrap();
                assert!(partition.fault().is_some());
                assert_eq!(partition.first_lost_offset(), Some(4));
                storage.shutdown().await;
            }
            let path = dir.join("data").join(JOURNAL_FILE);
            io.disk().replace(&path, journal).await.unwrap();
            let storage = Storage::open(io.clone(), settings).await.unwrap();
            let partition = storage.get(&name()).unwrap();
            assert!(partition.fault().is_none());
            assert_eq!(values(&partition, Isolation::LogEnd).await, VALUES);
        });
    }
}

#[test]
fn offline_recovery_gives_up_records_only_with_consent() {
    run(|io, dir| async move {
        crash_and_lose_journal(&io, &dir).await;
        for accepts_loss in [false, true] {
            assert_eq!(token_files(&io, &dir).await.len(), 1);
            let result = recover_journal(&io, &dir.join("data"), accepts_loss)
                .await
                .unwrap();
            assert_eq!(
                (result.is_incomplete, result.warnings.len()),
                (!accepts_loss, 1)
            );
        }
        let storage = open(&io, &dir).await;
        let partition = storage.get(&name()).unwrap();
        assert_eq!(values(&partition, Isolation::LogEnd).await, VALUES[..4]);
    });
}

#[test]
fn log_below_its_recovery_point_is_offline_until_that_loss_is_accepted() {
    run(|io, dir| async move {
        crash_and_lose_journal(&io, &dir).await;
        let token = token_files(&io, &dir).await.remove(0);
        io.disk().remove_file(&token).await.unwrap();
        let (storage, log) = (open(&io, &dir).await, dir.join("data/orders-0"));
        assert!(storage.get(&name()).unwrap().fault().is_some());
        assert!(accept_lost_tail(&io, &log).await.is_err());
        storage.shutdown().await;
        assert_eq!(
            accept_lost_tail(&io, &dir.join("data")).await.unwrap(),
            None
        );
        assert_eq!(accept_lost_tail(&io, &log).await.unwrap(), Some(6));
        let storage = open(&io, &dir).await;
        let partition = storage.get(&name()).unwrap();
        assert_eq!(values(&partition, Isolation::LogEnd).await, VALUES[..4]);
    });
}

#[test]
fn replica_without_both_token_files_is_offline_until_one_is_put_back() {
    run(|io, dir| async move {
        fill_and_crash(&io, &dir).await;
        let (disk, data) = (io.disk(), dir.join("data"));
        disk.create_dir_all(&data.join(GUARD_DIR)).await.unwrap();
        let path = token_files(&io, &dir).await.remove(0);
        let token = Token::of_file(path.file_name().unwrap().to_str().unwrap()).unwrap();
        for file in [&path, &path.with_file_name(token.copy_name())] {
            disk.remove_file(file).await.unwrap();
        }
        let result = recover_journal(&io, &data, false).await.unwrap();
        assert!(result.is_incomplete && result.warnings[0].contains("token files"));
        for _ in 0..2 {
            let storage = open(&io, &dir).await;
            assert!(storage.get(&name()).unwrap().fault().is_some());
            storage.shutdown().await;
        }
        disk.replace(&path, Bytes::new()).await.unwrap();
        assert_eq!(restart_without_tail(&io, &dir).await, VALUES);
    });
}

#[test]
fn journal_stays_while_its_partition_is_in_another_log_directory() {
    run(|io, dir| async move {
        fill_and_crash(&io, &dir).await;
        let mut both = settings(&dir);
        let properties = io
            .disk()
            .read(&dir.join("data/meta.properties"))
            .await
            .unwrap();
        let cluster = ottla_core::log::checkpoint::parse_meta_properties(&properties)
            .unwrap()
            .cluster_id;
        crate::storage::format_directory(&io, &dir.join("other"), &both, &cluster)
            .await
            .unwrap();
        both.log_dirs.push(dir.join("other"));
        let [own, other] = ["data/orders-0", "other/orders-0"].map(|it| dir.join(it));
        io.disk().rename(&own, &other).await.unwrap();
        for _ in 0..2 {
            let storage = Storage::open(io.clone(), both.clone()).await.unwrap();
            assert_eq!(storage.replicas_without_files(), [name()]);
            _ = storage
                .open_replica(
                    name(),
                    TOPIC,
                    PartitionConfig::default(),
                    Leadership::alone(0),
                )
                .await;
            storage.shutdown().await;
        }
        io.disk().rename(&other, &own).await.unwrap();
        assert_eq!(restart_without_tail(&io, &dir).await, VALUES);
    });
}

#[test]
fn copy_from_before_a_crash_is_offline_in_any_log_directory_and_the_journal_stays() {
    for place in ["data/orders-0", "other/orders-0"] {
        run(move |io, dir| async move {
            let (disk, mut both) = (io.disk(), settings(&dir));
            both.log_dirs.push(dir.join("other"));
            fill(&io, &dir.join("earlier")).await.shutdown().await;
            fill_and_crash(&io, &dir).await;
            disk.create_dir_all(&dir.join("data").join(GUARD_DIR))
                .await
                .unwrap();
            let properties = disk.read(&dir.join("data/meta.properties")).await.unwrap();
            let identity = ottla_core::log::checkpoint::parse_meta_properties(&properties).unwrap();
            crate::storage::format_directory(&io, &dir.join("other"), &both, &identity.cluster_id)
                .await
                .unwrap();
            let rename = async |from: &str, to: &str| {
                disk.rename(&dir.join(from), &dir.join(to)).await.unwrap()
            };
            rename("earlier/data/ottla-topics", "data/ottla-topics").await;
            rename("data/orders-0", "current").await;
            rename("earlier/data/orders-0", place).await;
            for _ in 0..2 {
                let storage = Storage::open(io.clone(), both.clone()).await.unwrap();
                assert_eq!(storage.replicas_without_files(), [name()]);
                storage.shutdown().await;
            }
            rename(place, "outdated").await;
            rename("current", "data/orders-0").await;
            assert_eq!(restart_without_tail(&io, &dir).await, VALUES);
        });
    }
}

#[test]
fn directory_keeps_only_the_file_of_its_last_release() {
    run(|io, dir| async move {
        for _ in 0..3 {
            fill(&io, &dir).await.shutdown().await;
        }
        let files = io.disk().list(&dir.join("data/orders-0")).await.unwrap();
        assert_eq!(
            files
                .iter()
                .filter(|it| it.name.starts_with("ottla-released"))
                .count(),
            1
        );
    });
}

/// A crash of a release without `ottla-topics`, before any checkpoint had an offset above 0.
async fn crash_without_topic_ids(io: &RealIo, dir: &Path) {
    fill_and_crash(io, dir).await;
    _ = io.disk().remove_file(&dir.join("data/ottla-topics")).await;
    for file in ["recovery-point", "replication"] {
        let path = dir.join(format!("data/{file}-offset-checkpoint"));
        io.disk()
            .replace(&path, "0\n1\norders 0 0\n".into())
            .await
            .unwrap();
    }
}

#[test]
fn earlier_topic_neither_hides_a_crashed_replica_nor_releases_its_journal() {
    let deleted = "orders-0.0123456789abcdef0123456789abcdef-delete";
    for (place, is_recovered) in [("orders-0", false), ("orders-0", true), (deleted, true)] {
        run(move |io, dir| async move {
            let (disk, config) = (io.disk(), PartitionConfig::default);
            let earlier = open(&io, &dir.join("earlier")).await;
            earlier
                .create(name(), Uuid::from_parts(8, 8), config(), 0)
                .await
                .unwrap();
            earlier.shutdown().await;
            crash_without_topic_ids(&io, &dir).await;
            let [own, saved, other] =
                ["data/orders-0", "saved", "earlier/data/orders-0"].map(|it| dir.join(it));
            disk.rename(&own, &saved).await.unwrap();
            disk.rename(&other, &dir.join("data").join(place))
                .await
                .unwrap();
            if is_recovered {
                let result = recover_journal(&io, &dir.join("data"), false)
                    .await
                    .unwrap();
                assert_eq!(
                    (result.is_incomplete, result.warnings.len()),
                    (place == deleted, 1)
                );
            }
            for _ in 0..2 {
                let storage = open(&io, &dir).await;
                let opened = storage.open_replica(name(), TOPIC, config(), Leadership::alone(0));
                assert!(matches!(opened.await, Err(CreateError::Lost { .. })));
                storage.shutdown().await;
            }
            _ = disk.remove_dir_all(&own).await;
            disk.rename(&saved, &own).await.unwrap();
            assert_eq!(restart_without_tail(&io, &dir).await, VALUES);
        });
    }
}

#[test]
fn journal_of_an_earlier_release_is_removed_once_the_topic_id_is_confirmed() {
    run(|io, dir| async move {
        crash_without_topic_ids(&io, &dir).await;
        let (storage, config) = (open(&io, &dir).await, PartitionConfig::default());
        let opened = storage.open_replica(name(), TOPIC, config, Leadership::alone(0));
        assert_eq!(append(&opened.await.unwrap(), "g").await, 6);
        storage.shutdown().await;
        assert!(
            io.disk()
                .metadata(&dir.join("data").join(JOURNAL_FILE))
                .await
                .is_err()
        );
    });
}
