//! Checkpoints and indexes that are wrong although they are well-formed.

use super::*;

#[test]
fn wrong_log_start_checkpoint_neither_deletes_nor_restores_records() {
    run(|io, dir| async move {
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let partition = storage
            .create(name(), TOPIC, PartitionConfig::default(), 0)
            .await
            .unwrap();
        for value in ["a", "b", "c"] {
            append(&partition, value).await;
        }
        assert_eq!(partition.delete_records(1).await, Ok(1));
        storage.shutdown().await;
        for (file, contents) in [
            ("log-start-offset-checkpoint", "0\n1\norders 0 2\n"),
            ("log-start-offset-checkpoint", "0\n1\norders 0 90\n"),
            ("log-start-offset-checkpoint", ""),
            ("ottla-offsets", ""),
        ] {
            io.disk()
                .replace(&dir.join("data").join(file), contents.into())
                .await
                .unwrap();
            let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
            let partition = storage.get(&name()).unwrap();
            assert_eq!(values(&partition, Isolation::LogEnd).await, ["b", "c"]);
            storage.shutdown().await;
        }
    });
}

#[test]
fn wrong_offset_index_entry_skips_no_record_and_is_rebuilt() {
    run(|io, dir| async move {
        let mut settings = settings(&dir);
        settings.default_config.log.segment_bytes = 400;
        settings.default_config.log.index_interval_bytes = 1;
        let storage = Storage::open(io.clone(), settings.clone()).await.unwrap();
        let partition = storage
            .create(name(), TOPIC, settings.default_config.clone(), 0)
            .await
            .unwrap();
        for _ in 0..8 {
            append(&partition, "a").await;
        }
        storage.shutdown().await;
        let path = dir.join("data/orders-0/00000000000000000000.index");
        let intact = io.disk().read(&path).await.unwrap();
        let mut wrong = intact.to_vec();
        // Offset 1 gets the position of offset 2.
        wrong.copy_within(12..16, 4);
        io.disk().replace(&path, wrong.into()).await.unwrap();
        for _ in 0..2 {
            let storage = Storage::open(io.clone(), settings.clone()).await.unwrap();
            let partition = storage.get(&name()).unwrap();
            let read = partition.read_from(1, 1, Isolation::LogEnd).await.unwrap();
            assert_eq!(batches(read).next().unwrap().unwrap().base_offset(), 1);
            storage.shutdown().await;
        }
        assert_eq!(io.disk().read(&path).await.unwrap(), intact);
    });
}

#[test]
fn high_watermark_in_a_cluster_is_checkpointed_at_its_own_interval() {
    run(|io, dir| async move {
        let settings = StorageSettings {
            is_shared: true,
            checkpoint_interval: Duration::from_hours(1),
            high_watermark_interval: Duration::from_millis(1),
            ..settings(&dir)
        };
        let storage = Storage::open(io.clone(), settings).await.unwrap();
        let partition = storage
            .create(name(), TOPIC, PartitionConfig::default(), 0)
            .await
            .unwrap();
        append(&partition, "a").await;
        let path = dir.join("data/replication-offset-checkpoint");
        let read = async || io.disk().read(&path).await.unwrap_or_default();
        let written = async { while read().await != "0\n1\norders 0 1\n" {} };
        let timeout = pin!(io.sleep(Duration::from_mins(1)));
        assert!(matches!(
            select(pin!(written), timeout).await,
            Either::Left(_)
        ));
    });
}

#[test]
fn empty_producer_snapshot_of_another_log_lets_no_retry_be_stored_twice() {
    retry_after_foreign_snapshot(true);
    retry_after_foreign_snapshot(false);
}

fn retry_after_foreign_snapshot(has_fingerprints: bool) {
    run(move |io, dir| async move {
        let mut builder = BatchBuilder::new().producer(7, 0, 0);
        builder
            .push(io.now().wall.0, None, Some("a".as_bytes()))
            .unwrap();
        let retried = builder.build();
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let created = storage.create(name(), TOPIC, PartitionConfig::default(), 0);
        let partition = created.await.unwrap();
        let appended = partition.append(retried.clone(), Acks::All, Origin::Client);
        appended.await.unwrap();
        append(&partition, "b").await;
        storage.shutdown().await;
        let path = dir.join("data/orders-0/00000000000000000002.snapshot");
        let empty = ottla_core::log::snapshot::format(std::iter::empty());
        io.disk().replace(&path, empty).await.unwrap();
        if !has_fingerprints {
            let path = path.with_file_name("ottla-producers");
            io.disk().remove_file(&path).await.unwrap();
        }
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let partition = storage.get(&name()).unwrap();
        storage.set_leader(&name(), 1);
        let appended = partition.append(retried, Acks::All, Origin::Client);
        assert_eq!(appended.await.unwrap().base_offset, 0);
    });
}

#[test]
fn changed_topic_id_opens_only_for_the_topic_that_it_names() {
    run(|io, dir| async move {
        let other = Uuid::from_parts(8, 8);
        let start = || async { Storage::open(io.clone(), settings(&dir)).await.unwrap() };
        let (config, role) = (PartitionConfig::default, || Leadership::alone(0));
        let storage = start().await;
        append(
            &storage.create(name(), TOPIC, config(), 0).await.unwrap(),
            "a",
        )
        .await;
        storage.shutdown().await;
        // A directory of Kafka gets its marker at the first start.
        let marker = |id| {
            dir.join("data/orders-0")
                .join(ottla_core::log::ownership::marker(id, "orders-0"))
        };
        io.disk().remove_file(&marker(TOPIC)).await.unwrap();
        start().await.shutdown().await;
        let file = dir.join("data/orders-0/partition.metadata");
        let contents = format!("version: 0\ntopic_id: {other}");
        io.disk().replace(&file, contents.into()).await.unwrap();
        let storage = start().await;
        let refused = storage.open_replica(name(), TOPIC, config(), role()).await;
        assert!(matches!(refused, Err(CreateError::Lost { .. })));
        storage.shutdown().await;
        let storage = start().await;
        let assigned = storage.open_replica(name(), other, config(), role()).await;
        assert_eq!(values(&assigned.unwrap(), Isolation::LogEnd).await, ["a"]);
        assert!(marker(other).exists() && !marker(TOPIC).exists());
    });
}

#[test]
fn follower_keeps_the_files_of_another_partition_as_stray_and_starts_empty() {
    run(|io, dir| async move {
        let (config, renamed) = (PartitionConfig::default, TopicPartition::new("orders", 1));
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        append(
            &storage.create(name(), TOPIC, config(), 0).await.unwrap(),
            "a",
        )
        .await;
        storage.shutdown().await;
        let [from, to] = ["data/orders-0", "data/orders-1"].map(|it| dir.join(it));
        io.disk().rename(&from, &to).await.unwrap();
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let open = |role| storage.open_replica(renamed.clone(), TOPIC, config(), role);
        assert!(matches!(
            open(Leadership::alone(0)).await,
            Err(CreateError::Lost { .. })
        ));

        let role = Leadership::Elsewhere {
            epoch: 1,
            leader: 2,
        };
        let follower = open(role).await.unwrap();
        assert_eq!((follower.is_online(), follower.log_end()), (true, 0));
        let entries = io.disk().list(&dir.join("data")).await.unwrap();
        assert!(entries.iter().any(|it| it.name.ends_with("-stray")));
    });
}

#[test]
fn directory_of_an_earlier_topic_does_not_hide_that_the_replica_is_missing() {
    let deleted = "orders-0.0123456789abcdef0123456789abcdef-delete";
    for (in_place, is_recreated, has_ids) in [
        ("orders-0", false, true),
        (deleted, false, true),
        ("orders-0", true, true),
        (deleted, true, true),
        ("orders-0", false, false),
        (deleted, false, false),
    ] {
        run(move |io, dir| async move {
            let start = |dir: &Path| Storage::open(io.clone(), settings(dir));
            let (config, role) = (PartitionConfig::default, || Leadership::alone(0));
            for (dir, id) in [
                (dir.join("earlier"), Uuid::from_parts(8, 8)),
                (dir.clone(), TOPIC),
            ] {
                let storage = start(&dir).await.unwrap();
                append(&storage.create(name(), id, config(), 0).await.unwrap(), "a").await;
                storage.shutdown().await;
            }
            io.disk()
                .remove_dir_all(&dir.join("data/orders-0"))
                .await
                .unwrap();
            io.disk()
                .rename(
                    &dir.join("earlier/data/orders-0"),
                    &dir.join("data").join(in_place),
                )
                .await
                .unwrap();
            if !has_ids {
                io.disk()
                    .remove_file(&dir.join("data/ottla-topics"))
                    .await
                    .unwrap();
            }
            let id = if is_recreated {
                Uuid::from_parts(9, 9)
            } else {
                TOPIC
            };
            for _ in 0..2 {
                let storage = start(&dir).await.unwrap();
                match storage.open_replica(name(), id, config(), role()).await {
                    Err(CreateError::Lost { .. }) => assert!(!is_recreated),
                    opened => assert!(is_recreated && opened.unwrap().log_end() == 0),
                }
                storage.shutdown().await;
            }
        });
    }
}

#[test]
fn lookup_by_time_fails_at_a_corrupt_batch_instead_of_returning_another_offset() {
    use ottla_core::partition::OffsetSpec;
    run(|io, dir| async move {
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        let partition = storage
            .create(name(), TOPIC, PartitionConfig::default(), 0)
            .await
            .unwrap();
        for value in ["a", "b"] {
            append(&partition, value).await;
        }
        let path = dir.join("data/orders-0/00000000000000000000.log");
        let intact = io.disk().read(&path).await.unwrap();
        let file = io
            .disk()
            .open(&path, ottla_io::OpenMode::ReadWrite)
            .await
            .unwrap();
        let lookup = || partition.list_offset(OffsetSpec::Timestamp(0), Isolation::LogEnd, None);
        assert_eq!(lookup().await.unwrap().offset, 0);
        // The checksum starts at byte 17.
        for at in 17..batch(&["a"]).len() {
            let mut bytes = intact.to_vec();
            bytes[at] ^= 0x80;
            ottla_io::File::write_at(&file, 0, vec![Bytes::from(bytes)])
                .await
                .unwrap();
            assert!(lookup().await.is_err(), "byte {at}");
        }
    });
}
