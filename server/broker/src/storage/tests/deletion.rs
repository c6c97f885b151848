//! Tests of partitions that are removed while the checkpoints cannot be written.

use super::*;

const LATER_TOPIC: Uuid = Uuid([8; 16]);

/// Opens a storage with one checkpointed record. Writes of `file` fail until the returned
/// directory is removed.
async fn with_unwritable(io: &RealIo, dir: &Path, file: &str) -> (Storage<RealIo>, PathBuf) {
    let storage = Storage::open(io.clone(), settings(dir)).await.unwrap();
    let created = storage.create(name(), TOPIC, PartitionConfig::default(), 0);
    append(&created.await.unwrap(), "old").await;
    storage.shutdown().await;
    abandon(io, storage).await;
    let storage = Storage::open(io.clone(), settings(dir)).await.unwrap();
    let obstacle = dir.join(format!("data/{file}.tmp"));
    // A checkpoint that is being written has a file of this name.
    while io.disk().create_dir_all(&obstacle).await.is_err() {}
    (storage, obstacle)
}

/// The number of files in the deleted directory, if it exists.
async fn deleted_files(io: &RealIo, dir: &Path) -> Option<usize> {
    let root = dir.join("data");
    let entries = io.disk().list(&root).await.unwrap();
    let deleted = entries.iter().find(|it| it.name.ends_with("-delete"))?;
    Some(io.disk().list(&root.join(&deleted.name)).await.ok()?.len())
}

async fn assert_later_topic_is_writable(storage: &Storage<RealIo>) {
    let created = storage.create(name(), LATER_TOPIC, PartitionConfig::default(), 0);
    let partition = created.await.unwrap();
    append(&partition, "new").await;
    assert_eq!(values(&partition, Isolation::LogEnd).await, ["new"]);
}

#[test]
fn deletion_without_a_checkpoint_frees_the_space_and_the_name() {
    for file in ["ottla-topics", "replication-offset-checkpoint"] {
        run(move |io, dir| async move {
            let (mut storage, obstacle) = with_unwritable(&io, &dir, file).await;
            assert!(storage.delete(&name()).await.unwrap());
            while deleted_files(&io, &dir).await > Some(0) {
                io.sleep(Duration::from_millis(5)).await;
            }
            for _ in 0..2 {
                abandon(&io, storage).await;
                storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
                assert_eq!(deleted_files(&io, &dir).await, Some(0), "{file}");
            }
            io.disk().remove_dir_all(&obstacle).await.unwrap();
            assert_later_topic_is_writable(&storage).await;
            while deleted_files(&io, &dir).await.is_some() {
                io.sleep(Duration::from_millis(5)).await;
            }
        });
    }
}

#[test]
fn partition_is_not_renamed_as_stray_while_a_checkpoint_lists_it() {
    run(|io, dir| async move {
        let (storage, obstacle) = with_unwritable(&io, &dir, "ottla-topics").await;
        assert!(storage.rename_as_stray(&name()).await.is_err());
        abandon(&io, storage).await;
        io.disk().remove_dir_all(&obstacle).await.unwrap();
        let storage = Storage::open(io.clone(), settings(&dir)).await.unwrap();
        assert_later_topic_is_writable(&storage).await;
    });
}
