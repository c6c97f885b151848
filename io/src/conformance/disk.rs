//! Conformance cases for files and directories.

use std::{io::ErrorKind, path::PathBuf};

use bytes::Bytes;
use futures_util::future::join_all;

use super::TestEnv;
#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::cases::disk::*;
use crate::{Disk, File, Io, OpenMode};

type FileOf<I> = <<I as Io>::Disk as Disk>::File;

/// Creates a file that holds `contents`.
async fn file_with<I: Io>(env: &TestEnv<I>, contents: &[u8]) -> (PathBuf, FileOf<I>) {
    let path = env.folder.join("file");
    let file = env
        .io
        .disk()
        .open(&path, OpenMode::CreateNew)
        .await
        .unwrap();
    file.write_at(0, vec![Bytes::copy_from_slice(contents)])
        .await
        .unwrap();
    (path, file)
}

fn pattern(len: usize) -> Bytes {
    (0..len).map(|at| (at * 31 % 251) as u8).collect()
}

fn kind<T>(result: std::io::Result<T>) -> ErrorKind {
    match result {
        Ok(_) => panic!("expected an error"),
        Err(error) => error.kind(),
    }
}

pub async fn read_returns_written_data<I: Io>(env: TestEnv<I>) {
    let (_, file) = file_with(&env, b"hello").await;
    assert_eq!(file.read_at(0, 5).await.unwrap(), "hello");
    assert_eq!(file.read_at(1, 3).await.unwrap(), "ell");
    assert_eq!(file.len().await.unwrap(), 5);
}

pub async fn vectored_write_is_contiguous<I: Io>(env: TestEnv<I>) {
    let (_, file) = file_with(&env, b"").await;
    let pieces = ["ab", "", "c", "def"].map(Bytes::from);
    file.write_at(0, pieces.into()).await.unwrap();
    assert_eq!(file.read_at(0, 10).await.unwrap(), "abcdef");
}

pub async fn vectored_write_above_iov_max_is_complete<I: Io>(env: TestEnv<I>) {
    let (_, file) = file_with(&env, b"").await;
    let whole = pattern(3 * 2500);
    let pieces = (0..2500)
        .map(|piece| whole.slice(piece * 3..piece * 3 + 3))
        .collect();
    file.write_at(0, pieces).await.unwrap();
    assert_eq!(file.read_at(0, whole.len() + 1).await.unwrap(), whole);
}

pub async fn write_in_the_middle_leaves_the_rest<I: Io>(env: TestEnv<I>) {
    let (_, file) = file_with(&env, b"abcdef").await;
    file.write_at(2, vec![Bytes::from_static(b"XY")])
        .await
        .unwrap();
    assert_eq!(file.read_at(0, 10).await.unwrap(), "abXYef");
}

pub async fn write_beyond_the_end_leaves_zeros<I: Io>(env: TestEnv<I>) {
    let (_, file) = file_with(&env, b"ab").await;
    file.write_at(5, vec![Bytes::from_static(b"z")])
        .await
        .unwrap();
    assert_eq!(file.read_at(0, 10).await.unwrap(), &b"ab\0\0\0z"[..]);
    assert_eq!(file.len().await.unwrap(), 6);
}

/// Large writes may use direct I/O while small writes use the page cache.
pub async fn reads_span_alternating_large_and_small_writes<I: Io>(env: TestEnv<I>) {
    let (_, file) = file_with(&env, b"").await;
    let whole = pattern(2_000_000);
    let mut at = 0;
    for len in [3, 100_000, 5_000, 4_096, 700_001, 65_536, 1, 300_000, 17] {
        let pieces = [at..at + len / 3, at + len / 3..at + len].map(|piece| whole.slice(piece));
        file.write_at(at as u64, pieces.into()).await.unwrap();
        at += len;
        assert_eq!(file.len().await.unwrap(), at as u64);
    }
    file.sync_data().await.unwrap();
    for (from, len) in [
        (0, at),
        (1, 5),
        (99_990, 6_000),
        (104_000, 900_000),
        (at - 20, 20),
    ] {
        let read = file.read_at(from as u64, len).await.unwrap();
        assert_eq!(read, whole.slice(from..from + len), "{len} bytes at {from}");
    }
    let read = file.read_at(at as u64 - 400_000, 500_000).await.unwrap();
    assert_eq!(read, whole.slice(at - 400_000..at));
}

pub async fn read_after_truncate_or_overwrite_returns_new_data<I: Io>(env: TestEnv<I>) {
    let (path, file) = file_with(&env, b"").await;
    let [old, new] = [1_u8, 2].map(|with| Bytes::from(vec![with; 300_000]));
    let write = |at: u64, bytes: &Bytes| file.write_at(at, vec![bytes.clone()]);
    write(0, &old).await.unwrap();
    write(300_000, &old).await.unwrap();
    file.truncate(350_000).await.unwrap();
    assert_eq!(file.read_at(349_995, 100).await.unwrap(), [1; 5][..]);
    write(350_000, &new).await.unwrap();
    write(100_000, &new.slice(..10)).await.unwrap();
    write(200_000, &new.slice(..100_000)).await.unwrap();
    let expected = [
        (100_000, 1),
        (10, 2),
        (99_990, 1),
        (100_000, 2),
        (50_000, 1),
        (300_000, 2),
    ];
    let expected: Vec<u8> = expected
        .into_iter()
        .flat_map(|(count, with)| std::iter::repeat_n(with, count))
        .collect();
    let other = env.io.disk().open(&path, OpenMode::Read).await.unwrap();
    for file in [&file, &other] {
        let read = file.read_at(0, 1_000_000).await.unwrap();
        assert!(read == expected, "{} bytes", read.len());
    }
}

pub async fn empty_write_changes_nothing<I: Io>(env: TestEnv<I>) {
    let (_, file) = file_with(&env, b"ab").await;
    file.write_at(1, vec![]).await.unwrap();
    file.write_at(100, vec![Bytes::new()]).await.unwrap();
    assert_eq!(file.read_at(0, 200).await.unwrap(), "ab");
}

pub async fn read_past_the_end_is_short<I: Io>(env: TestEnv<I>) {
    let (_, file) = file_with(&env, b"abc").await;
    assert_eq!(file.read_at(1, 100).await.unwrap(), "bc");
    assert_eq!(file.read_at(3, 100).await.unwrap(), "");
    assert_eq!(file.read_at(1_000_000, 100_000).await.unwrap(), "");
}

pub async fn read_of_nothing_is_empty<I: Io>(env: TestEnv<I>) {
    let (_, file) = file_with(&env, b"abc").await;
    assert_eq!(file.read_at(1, 0).await.unwrap(), "");
}

pub async fn large_read_is_whole<I: Io>(env: TestEnv<I>) {
    let whole = pattern(3 << 20);
    let (_, file) = file_with(&env, &whole).await;
    assert_eq!(file.read_at(0, whole.len()).await.unwrap(), whole);
    assert_eq!(
        file.read_at(1 << 20, whole.len()).await.unwrap(),
        whole.slice(1 << 20..)
    );
}

pub async fn read_ahead_never_returns_stale_data<I: Io>(env: TestEnv<I>) {
    const MIB: usize = 1 << 20;
    let (_, file) = file_with(&env, b"").await;
    let mut whole = Vec::new();
    // Write more data than a backend's write cache holds.
    for at in 0..20 {
        let piece = pattern(MIB);
        whole.extend_from_slice(&piece);
        file.write_at((at * MIB) as u64, vec![piece]).await.unwrap();
    }
    file.read_at(0, MIB).await.unwrap();
    for at in [MIB + 7, 2 * MIB, 3 * MIB, 3 * MIB + 500_000] {
        file.expect_read(at as u64, MIB);
        // These reads usually take long enough for the read-ahead to complete.
        for other in 10..14 {
            file.read_at((other * MIB) as u64, MIB).await.unwrap();
        }
        if at == 2 * MIB {
            whole[at + 5..at + 8].copy_from_slice(b"new");
            let new = vec![Bytes::from_static(b"new")];
            file.write_at(at as u64 + 5, new).await.unwrap();
        }
        if at == 3 * MIB {
            whole.truncate(at + 600_000);
            file.truncate(whole.len() as u64).await.unwrap();
        }
        let end = whole.len().min(at + MIB);
        let read = file.read_at(at as u64, MIB).await.unwrap();
        assert!(read == whole[at..end], "at {at}");
    }
}

pub async fn sync_of_an_untouched_file_succeeds<I: Io>(env: TestEnv<I>) {
    let (path, file) = file_with(&env, b"abc").await;
    file.sync_data().await.unwrap();
    file.sync_data().await.unwrap();
    let reader = env.io.disk().open(&path, OpenMode::Read).await.unwrap();
    reader.sync_data().await.unwrap();
}

pub async fn truncate_discards_the_tail<I: Io>(env: TestEnv<I>) {
    let (_, file) = file_with(&env, b"abcdef").await;
    file.truncate(2).await.unwrap();
    assert_eq!(file.len().await.unwrap(), 2);
    // Extending the file must not restore the truncated bytes.
    file.truncate(4).await.unwrap();
    assert_eq!(file.read_at(0, 10).await.unwrap(), &b"ab\0\0"[..]);
}

pub async fn truncate_extends_with_zeros<I: Io>(env: TestEnv<I>) {
    let (_, file) = file_with(&env, b"a").await;
    file.truncate(10_000).await.unwrap();
    assert_eq!(file.len().await.unwrap(), 10_000);
    let read = file.read_at(1, 20_000).await.unwrap();
    assert!(read.len() == 9_999 && read.iter().all(|byte| *byte == 0));
}

pub async fn extend_then_truncate_restores_the_file<I: Io>(env: TestEnv<I>) {
    let whole = pattern(5_000);
    let (_, file) = file_with(&env, &whole).await;
    file.truncate(5_001).await.unwrap();
    file.truncate(5_000).await.unwrap();
    file.sync_data().await.unwrap();
    assert_eq!(file.len().await.unwrap(), 5_000);
    assert_eq!(file.read_at(0, 6_000).await.unwrap(), &whole[..]);
}

pub async fn clones_share_one_file<I: Io>(env: TestEnv<I>) {
    let (_, file) = file_with(&env, b"").await;
    let clone = file.clone();
    file.write_at(0, vec![Bytes::from_static(b"one")])
        .await
        .unwrap();
    clone
        .write_at(3, vec![Bytes::from_static(b"two")])
        .await
        .unwrap();
    drop(file);
    assert_eq!(clone.read_at(0, 10).await.unwrap(), "onetwo");
}

pub async fn two_handles_see_one_file<I: Io>(env: TestEnv<I>) {
    let (path, file) = file_with(&env, b"one").await;
    let other = env
        .io
        .disk()
        .open(&path, OpenMode::ReadWrite)
        .await
        .unwrap();
    other
        .write_at(3, vec![Bytes::from_static(b"two")])
        .await
        .unwrap();
    assert_eq!(file.read_at(0, 10).await.unwrap(), "onetwo");
    file.truncate(1).await.unwrap();
    assert_eq!(other.len().await.unwrap(), 1);
}

pub async fn open_read_of_a_missing_file_fails<I: Io>(env: TestEnv<I>) {
    let path = env.folder.join("missing");
    assert_eq!(
        kind(env.io.disk().open(&path, OpenMode::Read).await),
        ErrorKind::NotFound
    );
}

pub async fn open_read_write_of_a_missing_file_fails<I: Io>(env: TestEnv<I>) {
    let path = env.folder.join("missing");
    let disk = env.io.disk();
    assert_eq!(
        kind(disk.open(&path, OpenMode::ReadWrite).await),
        ErrorKind::NotFound
    );
    assert!(disk.list(&env.folder).await.unwrap().is_empty());
}

pub async fn open_create_keeps_existing_contents<I: Io>(env: TestEnv<I>) {
    let (path, _) = file_with(&env, b"abc").await;
    let again = env.io.disk().open(&path, OpenMode::Create).await.unwrap();
    assert_eq!(again.read_at(0, 10).await.unwrap(), "abc");
}

pub async fn open_create_new_of_an_existing_file_fails<I: Io>(env: TestEnv<I>) {
    let (path, file) = file_with(&env, b"abc").await;
    let result = env.io.disk().open(&path, OpenMode::CreateNew).await;
    assert_eq!(kind(result), ErrorKind::AlreadyExists);
    assert_eq!(file.len().await.unwrap(), 3);
}

pub async fn open_in_a_missing_directory_fails<I: Io>(env: TestEnv<I>) {
    let path = env.folder.join("missing").join("file");
    assert_eq!(
        kind(env.io.disk().open(&path, OpenMode::Create).await),
        ErrorKind::NotFound
    );
}

pub async fn open_of_a_directory_fails<I: Io>(env: TestEnv<I>) {
    for mode in [OpenMode::Read, OpenMode::ReadWrite] {
        let result = env.io.disk().open(&env.folder, mode).await;
        assert_eq!(kind(result), ErrorKind::IsADirectory);
    }
}

pub async fn write_through_a_read_only_handle_fails<I: Io>(env: TestEnv<I>) {
    let (path, _) = file_with(&env, b"abc").await;
    let reader = env.io.disk().open(&path, OpenMode::Read).await.unwrap();
    assert!(
        reader
            .write_at(0, vec![Bytes::from_static(b"X")])
            .await
            .is_err()
    );
    assert!(reader.truncate(0).await.is_err());
    assert_eq!(reader.read_at(0, 10).await.unwrap(), "abc");
}

pub async fn rename_replaces<I: Io>(env: TestEnv<I>) {
    let (path, _) = file_with(&env, b"new").await;
    let disk = env.io.disk();
    let target = env.folder.join("target");
    let old = disk.open(&target, OpenMode::Create).await.unwrap();
    old.write_at(0, vec![Bytes::from_static(b"older")])
        .await
        .unwrap();
    disk.rename(&path, &target).await.unwrap();
    assert_eq!(disk.read(&target).await.unwrap(), "new");
    assert_eq!(kind(disk.metadata(&path).await), ErrorKind::NotFound);
    // An open handle still refers to the replaced file.
    assert_eq!(old.read_at(0, 10).await.unwrap(), "older");
}

pub async fn rename_of_a_missing_path_fails<I: Io>(env: TestEnv<I>) {
    let (from, to) = (env.folder.join("missing"), env.folder.join("to"));
    assert_eq!(
        kind(env.io.disk().rename(&from, &to).await),
        ErrorKind::NotFound
    );
}

pub async fn rename_moves_a_directory_with_its_contents<I: Io>(env: TestEnv<I>) {
    let disk = env.io.disk();
    let (from, to) = (env.folder.join("from"), env.folder.join("to"));
    disk.create_dir_all(&from.join("inner")).await.unwrap();
    let file = disk
        .open(&from.join("inner").join("file"), OpenMode::Create)
        .await
        .unwrap();
    file.write_at(0, vec![Bytes::from_static(b"abc")])
        .await
        .unwrap();
    disk.rename(&from, &to).await.unwrap();
    assert_eq!(
        disk.read(&to.join("inner").join("file")).await.unwrap(),
        "abc"
    );
    assert_eq!(kind(disk.metadata(&from).await), ErrorKind::NotFound);
}

pub async fn renamed_file_stays_writable_through_its_handle<I: Io>(env: TestEnv<I>) {
    let (path, file) = file_with(&env, b"abc").await;
    let to = env.folder.join("to");
    env.io.disk().rename(&path, &to).await.unwrap();
    file.write_at(3, vec![Bytes::from_static(b"def")])
        .await
        .unwrap();
    assert_eq!(env.io.disk().read(&to).await.unwrap(), "abcdef");
}

pub async fn removed_file_stays_readable_through_its_handle<I: Io>(env: TestEnv<I>) {
    let (path, file) = file_with(&env, b"abc").await;
    env.io.disk().remove_file(&path).await.unwrap();
    assert_eq!(
        kind(env.io.disk().metadata(&path).await),
        ErrorKind::NotFound
    );
    assert_eq!(file.read_at(0, 10).await.unwrap(), "abc");
    file.write_at(3, vec![Bytes::from_static(b"d")])
        .await
        .unwrap();
    assert_eq!(file.len().await.unwrap(), 4);
}

pub async fn removed_file_can_be_recreated<I: Io>(env: TestEnv<I>) {
    let (path, old) = file_with(&env, b"old").await;
    let disk = env.io.disk();
    disk.remove_file(&path).await.unwrap();
    let new = disk.open(&path, OpenMode::CreateNew).await.unwrap();
    assert_eq!(new.len().await.unwrap(), 0);
    new.write_at(0, vec![Bytes::from_static(b"newer")])
        .await
        .unwrap();
    assert_eq!(old.read_at(0, 10).await.unwrap(), "old");
}

pub async fn remove_of_a_missing_path_fails<I: Io>(env: TestEnv<I>) {
    let path = env.folder.join("missing");
    assert_eq!(
        kind(env.io.disk().remove_file(&path).await),
        ErrorKind::NotFound
    );
    assert_eq!(
        kind(env.io.disk().remove_dir_all(&path).await),
        ErrorKind::NotFound
    );
}

pub async fn remove_dir_all_is_recursive<I: Io>(env: TestEnv<I>) {
    let disk = env.io.disk();
    let dir = env.folder.join("folder");
    disk.create_dir_all(&dir.join("inner")).await.unwrap();
    disk.open(&dir.join("inner").join("file"), OpenMode::Create)
        .await
        .unwrap();
    disk.remove_dir_all(&dir).await.unwrap();
    assert!(disk.list(&env.folder).await.unwrap().is_empty());
}

pub async fn create_dir_all_makes_parents_and_may_be_repeated<I: Io>(env: TestEnv<I>) {
    let disk = env.io.disk();
    let dir = env.folder.join("one").join("two");
    disk.create_dir_all(&dir).await.unwrap();
    disk.create_dir_all(&dir).await.unwrap();
    assert!(disk.metadata(&dir).await.unwrap().is_dir);
}

pub async fn list_is_sorted_and_flags_directories<I: Io>(env: TestEnv<I>) {
    let disk = env.io.disk();
    for name in ["b", "a-1", "a", "B"] {
        disk.open(&env.folder.join(name), OpenMode::CreateNew)
            .await
            .unwrap();
    }
    disk.create_dir_all(&env.folder.join("aa")).await.unwrap();
    let entries = disk.list(&env.folder).await.unwrap();
    let listed: Vec<_> = entries
        .iter()
        .map(|entry| (entry.name.as_str(), entry.is_dir))
        .collect();
    assert_eq!(
        listed,
        [
            ("B", false),
            ("a", false),
            ("a-1", false),
            ("aa", true),
            ("b", false)
        ]
    );
}

pub async fn list_of_a_missing_directory_fails<I: Io>(env: TestEnv<I>) {
    let missing = env.folder.join("missing");
    assert_eq!(
        kind(env.io.disk().list(&missing).await),
        ErrorKind::NotFound
    );
}

pub async fn metadata_reports_length_and_kind<I: Io>(env: TestEnv<I>) {
    let (path, _) = file_with(&env, b"abc").await;
    let entry = env.io.disk().metadata(&path).await.unwrap();
    assert_eq!(
        (entry.name.as_str(), entry.is_dir, entry.len),
        ("file", false, 3)
    );
    let entry = env.io.disk().metadata(&env.folder).await.unwrap();
    assert_eq!((entry.is_dir, entry.len), (true, 0));
}

pub async fn metadata_of_a_missing_path_fails<I: Io>(env: TestEnv<I>) {
    let missing = env.folder.join("missing");
    assert_eq!(
        kind(env.io.disk().metadata(&missing).await),
        ErrorKind::NotFound
    );
}

pub async fn sync_dir_succeeds_only_on_a_directory<I: Io>(env: TestEnv<I>) {
    let (path, _) = file_with(&env, b"abc").await;
    let disk = env.io.disk();
    disk.sync_dir(&env.folder).await.unwrap();
    assert_eq!(kind(disk.sync_dir(&path).await), ErrorKind::NotADirectory);
    let missing = env.folder.join("missing");
    assert_eq!(kind(disk.sync_dir(&missing).await), ErrorKind::NotFound);
}

pub async fn free_and_total_space_are_reported<I: Io>(env: TestEnv<I>) {
    let disk = env.io.disk();
    let free = disk.free_space(&env.folder).await.unwrap();
    assert!(free > 0);
    assert!(disk.total_space(&env.folder).await.unwrap() >= free);
    let missing = env.folder.join("missing");
    assert_eq!(kind(disk.total_space(&missing).await), ErrorKind::NotFound);
}

pub async fn second_lock_on_a_file_fails<I: Io>(env: TestEnv<I>) {
    let path = env.folder.join(".lock");
    let _held = env.io.disk().lock(&path).await.unwrap();
    assert_eq!(kind(env.io.disk().lock(&path).await), ErrorKind::WouldBlock);
    let other = env.folder.join(".other");
    env.io.disk().lock(&other).await.unwrap();
}

pub async fn a_dropped_lock_may_be_taken<I: Io>(env: TestEnv<I>) {
    let path = env.folder.join(".lock");
    drop(env.io.disk().lock(&path).await.unwrap());
    let _held = env.io.disk().lock(&path).await.unwrap();
    assert!(!env.io.disk().metadata(&path).await.unwrap().is_dir);
}

pub async fn read_gives_the_whole_file<I: Io>(env: TestEnv<I>) {
    let whole = pattern(100_000);
    let (path, _) = file_with(&env, &whole).await;
    assert_eq!(env.io.disk().read(&path).await.unwrap(), whole);
    let missing = env.folder.join("missing");
    assert_eq!(
        kind(env.io.disk().read(&missing).await),
        ErrorKind::NotFound
    );
}

pub async fn replace_sets_the_contents_and_leaves_no_temporary_file<I: Io>(env: TestEnv<I>) {
    let disk = env.io.disk();
    let path = env.folder.join("checkpoint");
    for contents in ["first", "the second, which is longer", "third"] {
        disk.replace(&path, Bytes::from_static(contents.as_bytes()))
            .await
            .unwrap();
        assert_eq!(disk.read(&path).await.unwrap(), contents);
    }
    assert_eq!(disk.list(&env.folder).await.unwrap().len(), 1);
}

pub async fn replace_overwrites_a_stale_temporary_file<I: Io>(env: TestEnv<I>) {
    let disk = env.io.disk();
    let stale = disk
        .open(&env.folder.join("checkpoint.tmp"), OpenMode::Create)
        .await
        .unwrap();
    stale.write_at(0, vec![pattern(1000)]).await.unwrap();
    let path = env.folder.join("checkpoint");
    disk.replace(&path, Bytes::from_static(b"whole"))
        .await
        .unwrap();
    assert_eq!(disk.read(&path).await.unwrap(), "whole");
}

pub async fn concurrent_disjoint_writes_are_all_applied<I: Io>(env: TestEnv<I>) {
    let (_, file) = file_with(&env, b"").await;
    let whole = pattern(64 * 1000);
    let writes = (0..64).rev().map(|part| {
        let at = part * 1000;
        file.write_at(at as u64, vec![whole.slice(at..at + 1000)])
    });
    for written in join_all(writes).await {
        written.unwrap();
    }
    assert_eq!(file.read_at(0, whole.len()).await.unwrap(), whole);
}
