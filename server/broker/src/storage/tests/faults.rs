//! Tests with failed disks, and with directories and files that changed while the broker was down.

use futures_util::FutureExt;
use ottla_core::{
    log::FileName,
    replica::{CheckpointedState, Replica, Start},
};
use ottla_io::{File, OpenMode};

use super::*;

fn two_directories(dir: &Path) -> StorageSettings {
    StorageSettings {
        log_dirs: vec![dir.join("one"), dir.join("two")],
        ..settings(dir)
    }
}

/// The number of stray directories in the log directory.
async fn strays(io: &RealIo, dir: &Path) -> usize {
    let entries = io.disk().list(&dir.join("data")).await.unwrap();
    let names = entries.iter().map(|entry| entry.name.as_str());
    names.filter(|name| name.ends_with("-stray")).count()
}

#[test]
fn read_that_finishes_after_a_reopen_does_not_cache_its_position() {
    run(|io, dir| async move {
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let config = PartitionConfig::default();
        let partition = storage.create(name(), TOPIC, config, 0).await.unwrap();
        for i in 0..3 {
            append(&partition, &format!("{i}")).await;
        }
        let query = FetchQuery {
            offset: 0,
            max_bytes: 1000,
            at_least_one: true,
            isolation: Isolation::LogEnd,
            current_leader_epoch: None,
            last_fetched_epoch: None,
            anywhere: false,
        };
        for fails in [false, true] {
            let plan = partition.plan_fetch(query).unwrap();
            if fails {
                partition.hosted.send(Input::SyncFailed);
            }
            assert!(!partition.read(&plan).await.unwrap().is_empty());
            let cached = partition.hosted.state().take_read_position(3, 0);
            assert_eq!(cached.is_some(), !fails);
        }
    });
}

#[test]
fn recreated_topic_ignores_the_old_topics_checkpoints_after_a_kill() {
    run(|io, dir| async move {
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let config = PartitionConfig::default;
        let partition = storage.create(name(), TOPIC, config(), 0).await.unwrap();
        for i in 0..10 {
            append(&partition, &format!("old {i}")).await;
        }
        // This writes the checkpoints.
        assert_eq!(partition.delete_records(8).await, Ok(8));
        assert!(storage.delete(&name()).await.unwrap());
        let other = Uuid::from_parts(8, 8);
        let partition = storage.create(name(), other, config(), 0).await.unwrap();
        append(&partition, "new").await;
        drop(partition);
        abandon(&io, storage).await;
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let partition = storage.get(&name()).unwrap();
        assert!(partition.is_online());
        assert_eq!(values(&partition, Isolation::LogEnd).await, ["new"]);
    });
}

#[test]
fn deleted_partition_stays_stale_until_the_checkpoint_write_completes() {
    run(|io, dir| async move {
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let config = PartitionConfig::default();
        storage.create(name(), TOPIC, config, 0).await.unwrap();
        assert!(storage.remove_partition(&name()).await.is_some());
        let directory = &storage.shared.directories[0];
        let is_stale = || directory.stale().contains(&name());
        let hosted_partitions = || {
            // Recreating the partition must wait: after a kill it would get the old one's offsets.
            assert!(is_stale());
            Some(Vec::new())
        };
        directory
            .write_checkpoints(&io, CheckpointFiles::All, hosted_partitions)
            .await
            .unwrap();
        assert!(!is_stale());
    });
}

#[test]
fn request_to_an_offline_partition_does_not_trigger_a_reopen() {
    run(|io, dir| async move {
        let storage = Storage::open(io, settings(&dir)).await.unwrap();
        let location = storage.shared.location(&name(), 0);
        let (config, log_state) = (PartitionConfig::default(), CheckpointedState::default());
        let replica = Replica::new(Start::Corrupt, config, log_state);
        let hosted = HostedPartition::new(name(), StoredTopicId::Missing, location, replica, 1);
        let (_, reply) = hosted.request(|from| Input::Close { from });
        assert!(reply.await.is_err());
        assert!(hosted.wakeup.notified().now_or_never().is_none());
    });
}

#[test]
fn missing_log_directory_is_reported_and_not_formatted() {
    run(|io, dir| async move {
        let open = || Storage::open(io.clone(), two_directories(&dir));
        open().await.unwrap().shutdown().await;
        let offline = dir.join("two");
        for emptied in [true, false] {
            io.disk().remove_dir_all(&offline).await.unwrap();
            if emptied {
                io.disk().create_dir_all(&offline).await.unwrap();
            }
            let rejected = open().await.err().unwrap();
            assert!(
                matches!(&rejected, OpenError::Missing { path, .. } if *path == offline),
                "{rejected}"
            );
            assert_eq!(offline.exists(), emptied);
            assert!(!offline.join("meta.properties").exists());
            io.disk().create_dir_all(&offline).await.unwrap();
        }
    });
}

#[test]
fn interrupted_format_resumes_at_the_next_start() {
    run(|io, dir| async move {
        let first = StorageSettings {
            log_dirs: vec![dir.join("one")],
            ..settings(&dir)
        };
        let storage = Storage::open(io.clone(), first).await.unwrap();
        storage.shutdown().await;
        // Leave only the file that formatting creates.
        let one = dir.join("one");
        for entry in io.disk().list(&one).await.unwrap() {
            if entry.name != "meta.properties" {
                io.disk().remove_file(&one.join(entry.name)).await.unwrap();
            }
        }
        let storage = Storage::open(io.clone(), two_directories(&dir)).await;
        assert_eq!(storage.unwrap().directories().len(), 2);
    });
}

#[test]
fn misplaced_metadata_log_is_reported_and_nothing_is_written() {
    run(|io, dir| async move {
        let storage = Storage::open(io.clone(), two_directories(&dir)).await;
        let storage = storage.unwrap();
        let metadata = TopicPartition::new(partition_dirs::METADATA_TOPIC, 0);
        let config = PartitionConfig::default();
        let created = storage.create(metadata, Uuid::METADATA_TOPIC, config, 0);
        created.await.unwrap();
        storage.shutdown().await;
        let mut reordered = two_directories(&dir);
        reordered.log_dirs.reverse();
        let rejected = Storage::open(io.clone(), reordered).await.err().unwrap();
        let (one, two) = (dir.join("one"), dir.join("two"));
        assert!(
            matches!(
                &rejected,
                OpenError::MetadataElsewhere { path, expected } if (path, expected) == (&one, &two)
            ),
            "{rejected}"
        );
        assert!(one.join(".kafka_cleanshutdown").exists());
    });
}

#[test]
fn directory_with_a_missing_or_different_topic_id_is_renamed_as_stray() {
    run(|io, dir| async move {
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let config = PartitionConfig::default;
        let partition = storage.create(name(), TOPIC, config(), 0).await.unwrap();
        append(&partition, "whose?").await;
        drop(partition);
        abandon(&io, storage).await;
        let metadata = dir.join("data/orders-0/partition.metadata");
        io.disk().remove_file(&metadata).await.unwrap();
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        for (stray_count, topic) in [(1, TOPIC), (2, Uuid::from_parts(8, 8))] {
            let partition = storage.create(name(), topic, config(), 0).await.unwrap();
            assert_eq!((partition.topic_id(), partition.log_end()), (topic, 0));
            assert_eq!(append(&partition, "ours").await, 0);
            assert_eq!(strays(&io, &dir).await, stray_count);
        }
        assert!(storage.rename_as_stray(&name()).await.unwrap());
        assert!(storage.get(&name()).is_none());
        assert_eq!(strays(&io, &dir).await, 3);
    });
}

#[test]
fn directory_with_corrupt_partition_metadata_stays_untouched_and_offline() {
    run(|io, dir| async move {
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let config = PartitionConfig::default;
        let partition = storage.create(name(), TOPIC, config(), 0).await.unwrap();
        append(&partition, "kept").await;
        assert!(!storage.directories()[0].has_failed());
        drop(partition);
        abandon(&io, storage).await;
        let metadata = dir.join("data/orders-0/partition.metadata");
        let corrupt = Bytes::from_static(b"version: 0\ntopic_id: x\0\n");
        io.disk().replace(&metadata, corrupt).await.unwrap();
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        assert!(!storage.get(&name()).unwrap().is_online());
        assert!(storage.directories()[0].has_failed());
        let rejected = storage.create(name(), TOPIC, config(), 0).await;
        assert!(matches!(rejected, Err(CreateError::Unidentified { .. })));
        assert!(storage.loss_alerts().contains_key(&name()));
        assert_eq!(strays(&io, &dir).await, 0);
    });
}

#[test]
fn read_of_a_missing_or_corrupt_segment_returns_an_error() {
    run(|io, dir| async move {
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let config = PartitionConfig::default();
        let partition = storage.create(name(), TOPIC, config, 0).await.unwrap();
        append(&partition, "a").await;
        append(&partition, "b").await;
        let path = partition.hosted.location().path(FileName::Log(0));
        let file = io.disk().open(&path, OpenMode::ReadWrite).await.unwrap();
        let intact = file.read_at(0, 8).await.unwrap();
        let read = async || {
            let read = partition.read_from(0, 1000, Isolation::ReadUncommitted);
            read.await
        };
        // Corrupt the first batch's base offset, which no checksum covers.
        for corrupt in [1_i64 << 40, 2] {
            let bytes = corrupt.to_be_bytes().to_vec();
            file.write_at(0, vec![bytes.into()]).await.unwrap();
            let rejected = read().await;
            assert!(
                matches!(rejected, Err(ReadError::Damaged(_))),
                "{rejected:?}"
            );
        }
        file.write_at(0, vec![intact]).await.unwrap();
        assert!(!read().await.unwrap().is_empty());
        let location = partition.hosted.location();
        location.files.forget_all(location.number);
        io.disk().remove_file(&path).await.unwrap();
        let rejected = read().await;
        assert!(matches!(rejected, Err(ReadError::Io(_))), "{rejected:?}");
    });
}

#[test]
fn log_start_offset_survives_a_temporary_duplicate_partition_directory() {
    run(|io, dir| async move {
        let open = async || {
            let storage = Storage::open(io.clone(), two_directories(&dir)).await;
            storage.unwrap()
        };
        let storage = open().await;
        let config = PartitionConfig::default();
        let partition = storage.create(name(), TOPIC, config, 0).await.unwrap();
        for value in ["a", "b", "c"] {
            append(&partition, value).await;
        }
        assert_eq!(partition.delete_records(2).await, Ok(2));
        let own = partition.hosted.location().directory;
        storage.shutdown().await;
        let paths = two_directories(&dir).log_dirs;
        let second = paths[1 - own].join("orders-0");
        io.disk().create_dir_all(&second).await.unwrap();
        for (is_killed, is_marked) in [(false, true), (true, true), (false, false)] {
            let storage = open().await;
            assert!(storage.get(&name()).is_none());
            if is_killed {
                abandon(&io, storage).await;
            } else {
                storage.shutdown().await;
                // After the kill, the log has not been recovered.
                let marker = paths[own].join(".kafka_cleanshutdown");
                assert_eq!(marker.exists(), is_marked);
            }
        }
        io.disk().remove_dir_all(&second).await.unwrap();
        let storage = open().await;
        let partition = storage.get(&name()).unwrap();
        assert_eq!(partition.log_start(), 2);
        assert_eq!(values(&partition, Isolation::LogEnd).await, ["c"]);
    });
}

#[test]
fn topic_recreated_while_a_log_directory_was_offline_survives_its_return() {
    run(|io, dir| async move {
        let both = two_directories(&dir);
        let [one, two] = [0, 1].map(|index| both.log_dirs[index].join("orders-0"));
        // New partitions go to the directory that is not cordoned.
        let open = async |cordoned: usize| {
            let cordoned_log_dirs = vec![both.log_dirs[cordoned].clone()];
            let settings = StorageSettings {
                cordoned_log_dirs,
                ..both.clone()
            };
            Storage::open(io.clone(), settings).await.unwrap()
        };
        let away = dir.join("away");
        for (cordoned, topic) in [(1, TOPIC), (0, Uuid::from_parts(8, 8))] {
            let storage = open(cordoned).await;
            let config = PartitionConfig::default();
            let partition = storage.create(name(), topic, config, 0).await.unwrap();
            append(&partition, &topic.to_string()).await;
            storage.shutdown().await;
            if cordoned == 1 {
                io.disk().rename(&one, &away).await.unwrap();
            }
        }
        io.disk().rename(&away, &one).await.unwrap();
        let storage = open(0).await;
        assert!(storage.get(&name()).is_none());
        let (topic, config) = (Uuid::from_parts(8, 8), PartitionConfig::default());
        let partition = storage.create(name(), topic, config, 1).await.unwrap();
        let values = values(&partition, Isolation::LogEnd).await;
        assert_eq!(values, [topic.to_string()]);
        assert!(two.exists() && !one.exists());
    });
}

#[test]
fn duplicate_partition_is_removed_from_both_log_directories() {
    run(|io, dir| async move {
        let open = async || {
            let storage = Storage::open(io.clone(), two_directories(&dir)).await;
            storage.unwrap()
        };
        let dirs = two_directories(&dir).log_dirs;
        let [one, two] = [0, 1].map(|index| dirs[index].join("orders-0"));
        for is_deleted in [true, false] {
            let storage = open().await;
            let config = PartitionConfig::default;
            let partition = storage.create(name(), TOPIC, config(), 0).await.unwrap();
            append(&partition, "a").await;
            storage.shutdown().await;
            let (here, there) = match one.exists() {
                true => (&one, &two),
                false => (&two, &one),
            };
            io.disk().create_dir_all(there).await.unwrap();
            for file in [FileName::PartitionMetadata, FileName::Log(0)] {
                let file = file.to_string();
                let contents = io.disk().read(&here.join(&file)).await.unwrap();
                let copied = io.disk().replace(&there.join(&file), contents).await;
                copied.unwrap();
            }
            let storage = open().await;
            let rejected = storage.create(name(), TOPIC, config(), 1).await;
            assert!(matches!(rejected, Err(CreateError::Lost { .. })));
            let is_gone = match is_deleted {
                true => storage.delete(&name()).await,
                false => storage.rename_as_stray(&name()).await,
            };
            assert!(is_gone.unwrap() && !one.exists() && !two.exists());
            let created = storage.create(name(), TOPIC, config(), 2).await;
            assert!(created.is_ok());
            assert!(storage.delete(&name()).await.unwrap());
            storage.shutdown().await;
        }
    });
}

#[test]
fn creation_skips_a_failed_disk_and_ignores_its_partial_directory() {
    run(|io, dir| async move {
        let open = async || {
            let storage = Storage::open(io.clone(), two_directories(&dir)).await;
            storage.unwrap()
        };
        let storage = open().await;
        // Not even root can list a plain file as a directory.
        let (one, away) = (dir.join("one"), dir.join("away"));
        io.disk().rename(&one, &away).await.unwrap();
        io.disk().replace(&one, Bytes::new()).await.unwrap();
        for index in 0..4 {
            let name = TopicPartition::new("orders", index);
            let config = PartitionConfig::default();
            let partition = storage.create(name, TOPIC, config, 0).await.unwrap();
            append(&partition, "a").await;
        }
        assert_eq!(storage.directories()[1].partitions.len(), 4);
        abandon(&io, storage).await;
        io.disk().remove_file(&one).await.unwrap();
        io.disk().rename(&away, &one).await.unwrap();
        let partial = one.join("orders-0");
        let id_file = FileName::PartitionMetadata.to_string();
        let created = dir.join("two/orders-0").join(&id_file);
        let contents = io.disk().read(&created).await.unwrap();
        io.disk().create_dir_all(&partial).await.unwrap();
        let leftover = partial.join(&id_file);
        io.disk().replace(&leftover, contents).await.unwrap();
        let storage = open().await;
        let config = PartitionConfig::default();
        let partition = storage.create(name(), TOPIC, config, 1).await.unwrap();
        assert_eq!(values(&partition, Isolation::LogEnd).await, ["a"]);
    });
}

#[test]
fn lowering_the_checkpoint_fails_after_the_storage_closes() {
    run(|io, dir| async move {
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let config = PartitionConfig::default();
        let partition = storage.create(name(), TOPIC, config, 0).await.unwrap();
        append(&partition, "a").await;
        let hosted = Arc::clone(&partition.hosted);
        let shared = Arc::downgrade(&storage.shared);
        storage.shared.closed.store(true, Ordering::Release);
        let closing = std::mem::take(&mut *storage.shared.partitions());
        assert!(!driver::lower_checkpoint(&hosted, &shared).await);
        drop((storage, partition, closing));
        assert!(!driver::lower_checkpoint(&hosted, &shared).await);
    });
}

#[test]
fn reopening_a_partition_does_not_postpone_retention() {
    run(|io, dir| async move {
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let config = PartitionConfig::default();
        let partition = storage.create(name(), TOPIC, config, 0).await.unwrap();
        let hosted = Arc::clone(&partition.hosted);
        let due = || hosted.state().partition().unwrap().retention_due();
        let scheduled = due();
        assert!(scheduled.is_some());
        hosted.send(Input::SyncFailed);
        while !partition.is_online() {
            io.sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(due(), scheduled);
    });
}

#[test]
fn shutdown_without_registration_keeps_the_markers_broker_epoch() {
    run(|io, dir| async move {
        let settings = StorageSettings {
            is_shared: true,
            ..settings(&dir)
        };
        let open = async || Storage::open(io.clone(), settings.clone()).await.unwrap();
        open().await.shutdown_as(17).await;
        open().await.shutdown().await;
        let storage = open().await;
        assert_eq!(storage.clean_epoch(), 17);
        abandon(&io, storage).await;
        open().await.shutdown().await;
        assert_eq!(open().await.clean_epoch(), -1);
    });
}

#[test]
fn failed_start_keeps_the_clean_shutdown_markers() {
    run(|io, dir| async move {
        let open = || Storage::open(io.clone(), two_directories(&dir));
        open().await.unwrap().shutdown().await;
        let properties = dir.join("two/meta.properties");
        let intact = io.disk().read(&properties).await.unwrap();
        let corrupt = Bytes::from_static(b"version=7\n");
        io.disk().replace(&properties, corrupt).await.unwrap();
        assert!(open().await.is_err());
        io.disk().replace(&properties, intact).await.unwrap();
        let storage = open().await.unwrap();
        let mut directories = storage.shared.directories.iter();
        assert!(directories.all(|directory| directory.was_clean));
    });
}

#[test]
fn unreadable_checkpoint_takes_only_its_log_directory_offline() {
    run(|io, dir| async move {
        let open = || Storage::open(io.clone(), two_directories(&dir));
        open().await.unwrap().shutdown().await;
        let offline = dir.join("two");
        let checkpoint = offline.join("recovery-point-offset-checkpoint");
        io.disk().remove_file(&checkpoint).await.unwrap();
        io.disk().create_dir_all(&checkpoint).await.unwrap();
        let storage = open().await.unwrap();
        assert_eq!(storage.offline_directories(), [offline]);
        assert_eq!(storage.directories().len(), 1);
    });
}

#[test]
fn failed_metadata_log_creation_keeps_the_formatted_files() {
    run(|io, dir| async move {
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        // A directory blocks the creation of this file.
        let obstacle = dir.join("data/__cluster_metadata-0/partition.metadata");
        io.disk().create_dir_all(&obstacle).await.unwrap();
        let metadata = TopicPartition::new(partition_dirs::METADATA_TOPIC, 0);
        let config = PartitionConfig::default();
        let created = storage.create(metadata, Uuid::METADATA_TOPIC, config, 0);
        assert!(matches!(created.await, Err(CreateError::Io { .. })));
        assert!(obstacle.exists());
    });
}

#[test]
fn disk_low_on_space_at_startup_serves_reads_and_accepts_only_metadata() {
    run(|io, dir| async move {
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let config = PartitionConfig::default;
        let partition = storage.create(name(), TOPIC, config(), 0).await.unwrap();
        append(&partition, "a").await;
        storage.shutdown().await;
        // No disk has this much space.
        let short = StorageSettings {
            reserve_bytes: u64::MAX,
            ..settings(&dir)
        };
        let storage = Storage::open(io.clone(), short).await.unwrap();
        let partition = storage.get(&name()).unwrap();
        storage.set_leader(&name(), 1);
        let rejected = partition.append(batch(&["b"]), Acks::All, Origin::Client);
        assert_eq!(rejected.await, Err(AppendError::Full));
        assert_eq!(values(&partition, Isolation::LogEnd).await, ["a"]);
        let other = TopicPartition::new("payments", 0);
        let rejected = storage.create(other, Uuid::from_parts(8, 8), config(), 0);
        let full = |source: &io::Error| source.kind() == io::ErrorKind::StorageFull;
        assert!(matches!(rejected.await, Err(CreateError::Io { source, .. }) if full(&source)));
        let metadata = TopicPartition::new(partition_dirs::METADATA_TOPIC, 0);
        let metadata = storage.create(metadata, Uuid::METADATA_TOPIC, config(), 0);
        assert_eq!(append(&metadata.await.unwrap(), "deletion").await, 0);
        assert!(!storage.can_metadata_grow().await);
        assert!(storage.delete(&name()).await.unwrap());
    });
}

#[test]
fn reserve_is_released_for_metadata_and_recreated_before_other_writes() {
    run(|io, dir| async move {
        let reserves = Reserves::new([dir.as_path()].into_iter(), 0, 100_000);
        let path = dir.join("ottla-reserve");
        let held = async || io.disk().metadata(&path).await.ok().map(|file| file.len);
        assert!(!reserves.release_for_metadata(&io).await);
        for _ in 0..2 {
            assert!(reserves.allows_write(0, &io).await);
            assert_eq!(held().await, Some(100_000));
            assert!(reserves.release_for_metadata(&io).await);
            assert_eq!(held().await, None);
        }
    });
}

#[test]
fn a_partition_knows_whether_it_had_records_when_a_sync_failed() {
    run(|io, dir| async move {
        let storage = Storage::open(io, settings(&dir)).await.unwrap();
        for has_records in [false, true] {
            let name = TopicPartition::new("orders", i32::from(has_records));
            let config = PartitionConfig::default();
            let partition = storage.create(name, TOPIC, config, 0).await.unwrap();
            if has_records {
                append(&partition, "acknowledged").await;
            }
            assert!(!partition.status().had_records);
            partition.hosted.send(Input::SyncFailed);
            assert_eq!(partition.status().had_records, has_records);
        }
    });
}

#[test]
fn repeated_read_errors_at_one_offset_mark_the_replica_unreadable() {
    run(|io, dir| async move {
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let config = PartitionConfig::default();
        let partition = storage.create(name(), TOPIC, config, 0).await.unwrap();
        // A failure at another offset does not count towards this one.
        for (offset, is_first) in [(5, true), (5, false), (7, false)] {
            assert_eq!(partition.on_read_error(offset), is_first);
            assert_eq!(partition.fault(), None);
        }
        assert!(!partition.on_read_error(5));
        assert_eq!(partition.fault(), Some(ReplicaFault::Unreadable));
        let dirty = storage.outbox().placing.next().now_or_never();
        assert!(dirty.flatten().is_some_and(|dirty| dirty.contains(&name())));
    });
}

#[test]
fn new_partitions_avoid_cordoned_directories_unless_all_are_cordoned() {
    run(|io, dir| async move {
        let settings = two_directories(&dir);
        let held = |storage: &Storage<RealIo>| {
            let directories = storage.directories().into_iter();
            directories
                .map(|directory| directory.partitions.len())
                .collect::<Vec<_>>()
        };
        let one = vec![settings.log_dirs[0].clone()];
        for (cordoned, partitions, expected) in [
            (one, 0..3, [0, 3]),
            (settings.log_dirs.clone(), 3..5, [2, 3]),
        ] {
            let settings = StorageSettings {
                cordoned_log_dirs: cordoned,
                ..settings.clone()
            };
            let storage = Storage::open(io.clone(), settings).await.unwrap();
            for partition in partitions {
                let name = TopicPartition::new("orders", partition);
                let config = PartitionConfig::default();
                storage.create(name, TOPIC, config, 0).await.unwrap();
            }
            assert_eq!(held(&storage), expected);
            storage.shutdown().await;
        }
    });
}

#[test]
fn replica_whose_records_are_in_a_stray_directory_does_not_lead_until_they_are_back() {
    run(|io, dir| async move {
        let open = async |topic| {
            let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
            let (config, role) = (PartitionConfig::default(), Leadership::alone(0));
            let opened = storage.open_replica(name(), topic, config, role).await;
            (storage, opened)
        };
        // The stray directory of another topic with this name does not count.
        for (topic, value) in [(Uuid::from_parts(8, 8), "other"), (TOPIC, "a")] {
            let (storage, opened) = open(topic).await;
            append(&opened.unwrap(), value).await;
            assert!(storage.rename_as_stray(&name()).await.unwrap());
            storage.shutdown().await;
        }
        for _ in 0..2 {
            let (storage, opened) = open(TOPIC).await;
            assert!(matches!(opened, Err(CreateError::Lost { .. })));
            assert!(storage.loss_alerts().contains_key(&name()));
            storage.shutdown().await;
        }
        let data = dir.join("data");
        for entry in io.disk().list(&data).await.unwrap() {
            let path = data.join(&entry.name);
            if entry.is_dir
                && recovery::identity_in(&io, &path).await == StoredTopicId::Topic(TOPIC)
            {
                io.disk()
                    .rename(&path, &data.join("orders-0"))
                    .await
                    .unwrap();
            }
        }
        let (_storage, opened) = open(TOPIC).await;
        assert_eq!(
            values(&opened.unwrap(), Isolation::ReadUncommitted).await,
            ["a"]
        );
    });
}

#[test]
fn stray_directory_without_a_readable_topic_id_blocks_an_empty_leader_until_it_is_removed() {
    for (contents, is_removed) in [("", false), ("topic_id: x", false), ("", true)] {
        run(move |io, dir| async move {
            let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
            let (config, role) = (PartitionConfig::default, Leadership::alone(0));
            append(
                &storage.create(name(), TOPIC, config(), 0).await.unwrap(),
                "a",
            )
            .await;
            assert!(storage.rename_as_stray(&name()).await.unwrap());
            storage.shutdown().await;
            let entries = io.disk().list(&dir.join("data")).await.unwrap();
            let stray = entries.iter().find(|it| it.name.ends_with("-stray"));
            let stray = dir.join("data").join(&stray.unwrap().name);
            let file = stray.join("partition.metadata");
            io.disk().replace(&file, contents.into()).await.unwrap();
            let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
            if is_removed {
                io.disk().rename(&stray, &dir.join("away")).await.unwrap();
            }
            match storage.open_replica(name(), TOPIC, config(), role).await {
                Err(CreateError::Lost { .. }) => assert!(!is_removed),
                opened => assert!(is_removed && opened.is_ok()),
            }
        });
    }
}
