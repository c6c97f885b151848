//! Removes large files in steps while producers write.
//!
//! A file system that discards freed blocks occupies the device for a quarter of a second to free a
//! gigabyte, and each durable write waits for that.

use std::{
    fs::{self, File, OpenOptions},
    io::Result,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use tokio::runtime::Handle;

use super::{disk::blocking, os::os, sync::Activity};

/// Freeing this much takes about a millisecond.
const STEP_BYTES_MIN: u64 = 4 << 20;

/// The time that other writes get between two steps.
const PAUSE: Duration = Duration::from_millis(1);

/// A step must end between two folios of the page cache. The kernel would zero the rest of one that
/// it cuts, also for a socket that has yet to deliver it. A folio has at most a huge page's size.
fn step_bytes() -> u64 {
    let page = rustix::param::page_size() as u64;
    STEP_BYTES_MIN.max(page * page / 8)
}

/// Like [`fs::remove_file`].
pub(super) async fn remove_file(
    runtime: &Handle,
    path: PathBuf,
    activity: &Activity,
) -> Result<()> {
    if !activity.is_busy() {
        return blocking(runtime, move || fs::remove_file(path)).await;
    }
    let mut left = blocking(runtime, move || unlink(&path)).await?;
    while let Some(file) = left {
        tokio::time::sleep(PAUSE).await;
        let is_busy = activity.is_busy();
        // Closing the file frees whatever is left.
        let step = move || Ok(Some(file).filter(|it| is_busy && shrink(it)));
        left = blocking(runtime, step).await?;
    }
    Ok(())
}

/// Like [`fs::remove_dir_all`].
pub(super) async fn remove_dir_all(
    runtime: &Handle,
    dir: PathBuf,
    activity: &Activity,
) -> Result<()> {
    if activity.is_busy() {
        let listed = dir.clone();
        for path in blocking(runtime, move || large_files(&listed)).await? {
            // The call below reports an error that persists.
            _ = remove_file(runtime, path, activity).await;
        }
    }
    blocking(runtime, move || fs::remove_dir_all(dir)).await
}

/// Like the removal of `dir`, this follows no symbolic link.
fn large_files(dir: &Path) -> Result<Vec<PathBuf>> {
    if !fs::symlink_metadata(dir)?.is_dir() {
        return Ok(Vec::new());
    }
    let paths = fs::read_dir(dir)?.flatten().map(|it| it.path());
    Ok(paths.filter(|it| is_large_file(it)).collect())
}

fn is_large_file(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|it| it.is_file() && it.len() > step_bytes())
}

/// Removes a file's name. Returns a handle that keeps its blocks, if it is large.
fn unlink(path: &Path) -> Result<Option<File>> {
    let open = || OpenOptions::new().write(true).open(path).ok();
    let file = is_large_file(path).then(open).flatten();
    fs::remove_file(path).map(|()| file)
}

/// Frees the last step of a file. Returns whether it could.
fn shrink(file: &File) -> bool {
    let step = step_bytes();
    let len = unreachable_len(file).filter(|len| *len > step);
    len.is_some_and(|len| file.set_len((len - 1) / step * step).is_ok())
}

/// The length of a file that has no name and no other handle, so that nothing can read it.
fn unreachable_len(file: &File) -> Option<u64> {
    let metadata = file.metadata().ok()?;
    (metadata.nlink() == 0 && os().is_only_handle(file)).then_some(metadata.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::real::run;

    fn large_file(dir: &Path) -> (PathBuf, u64) {
        let (path, len) = (dir.join("segment"), 3 * step_bytes() + 7);
        File::create(&path).unwrap().set_len(len).unwrap();
        (path, len)
    }

    /// Removes a file. Returns its length before each step.
    fn lengths(path: &Path) -> Vec<u64> {
        let mut lengths = Vec::new();
        let mut left = unlink(path).unwrap();
        while let Some(file) = left {
            lengths.push(file.metadata().unwrap().len());
            left = Some(file).filter(shrink);
        }
        assert!(fs::symlink_metadata(path).is_err());
        lengths
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn unreachable_file_shrinks_in_aligned_steps() {
        let dir = tempfile::tempdir().unwrap();
        let ((path, len), step) = (large_file(dir.path()), step_bytes());
        assert_eq!(lengths(&path), [len, 3 * step, 2 * step, step]);
    }

    #[test]
    fn file_that_is_open_stays_whole() {
        for is_writable in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let (path, len) = large_file(dir.path());
            let mut options = OpenOptions::new();
            let reader = options.read(true).write(is_writable).open(&path).unwrap();
            assert_eq!(lengths(&path), [len]);
            assert_eq!(reader.metadata().unwrap().len(), len);
        }
    }

    #[test]
    fn file_with_another_name_stays_whole() {
        let dir = tempfile::tempdir().unwrap();
        let (path, len) = large_file(dir.path());
        let (hard, symbolic) = (dir.path().join("backup"), dir.path().join("link"));
        fs::hard_link(&path, &hard).unwrap();
        std::os::unix::fs::symlink(&hard, &symbolic).unwrap();
        assert_eq!(lengths(&path), [len]);
        assert!(lengths(&symbolic).is_empty());
        assert_eq!(fs::metadata(hard).unwrap().len(), len);
    }

    #[test]
    fn directory_is_removed_but_not_the_target_of_a_link() {
        let (root, activity) = (tempfile::tempdir().unwrap(), Activity::default());
        let (dir, link) = (root.path().join("orders-0"), root.path().join("link"));
        fs::create_dir_all(dir.join("inner")).unwrap();
        let (path, len) = large_file(&dir);
        std::os::unix::fs::symlink(&dir, &link).unwrap();
        let remove = |dir| {
            let removed = run(|_| async {
                activity.on_append();
                remove_dir_all(&Handle::current(), dir, &activity).await
            });
            removed.unwrap().unwrap();
        };
        remove(link);
        assert_eq!(fs::metadata(path).unwrap().len(), len);
        remove(dir);
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
    }

    #[test]
    fn missing_file_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let error = unlink(&dir.path().join("absent")).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::NotFound);
    }
}
