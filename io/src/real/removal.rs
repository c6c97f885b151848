//! Removes large files in steps while producers write.
//!
//! A file system that discards freed blocks occupies the device for a quarter of a second to free a
//! gigabyte, and each durable write waits for that.

use std::{
    fs::{self, File, OpenOptions},
    io::Result,
    os::unix::fs::MetadataExt as _,
    path::Path,
    thread,
    time::Duration,
};

use super::{os::os, sync::Activity};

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

/// Like [`fs::remove_file`]. It blocks.
pub(super) fn remove_file(path: &Path, activity: &Activity) -> Result<()> {
    if !activity.is_busy() {
        return fs::remove_file(path);
    }
    remove_in_steps(path, |_| {
        thread::sleep(PAUSE);
        activity.is_busy()
    })
}

/// Like [`fs::remove_dir_all`], which does not follow a symbolic link either. It blocks.
pub(super) fn remove_dir_all(dir: &Path, activity: &Activity) -> Result<()> {
    if activity.is_busy() && fs::symlink_metadata(dir)?.is_dir() {
        for entry in fs::read_dir(dir)?.flatten() {
            if entry.metadata().is_ok_and(|it| it.len() > step_bytes()) {
                // The call below reports an error that persists.
                _ = remove_file(&entry.path(), activity);
            }
        }
    }
    fs::remove_dir_all(dir)
}

/// `pause` runs before each step, and returns whether to continue in steps.
fn remove_in_steps(path: &Path, mut pause: impl FnMut(&File) -> bool) -> Result<()> {
    let step = step_bytes();
    let found = fs::symlink_metadata(path).ok();
    let large = found.filter(|it| it.is_file() && it.len() > step);
    let file = large.and_then(|_| OpenOptions::new().write(true).open(path).ok());
    fs::remove_file(path)?;
    // Closing the file frees whatever is left.
    while let Some(file) = &file
        && pause(file)
        && let Some(len) = unreachable_len(file).filter(|len| *len > step)
        && file.set_len((len - 1) / step * step).is_ok()
    {}
    Ok(())
}

/// The length of a file that has no name and no other handle, so that nothing can read it.
fn unreachable_len(file: &File) -> Option<u64> {
    let metadata = file.metadata().ok()?;
    (metadata.nlink() == 0 && os().is_only_handle(file)).then_some(metadata.len())
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    fn large_file(dir: &Path) -> (PathBuf, u64) {
        let (path, len) = (dir.join("segment"), 3 * step_bytes() + 7);
        File::create(&path).unwrap().set_len(len).unwrap();
        (path, len)
    }

    /// Removes a file. Returns its length before each step.
    fn lengths(path: &Path) -> Vec<u64> {
        let mut lengths = Vec::new();
        let pause = |file: &File| {
            lengths.push(file.metadata().unwrap().len());
            true
        };
        remove_in_steps(path, pause).unwrap();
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
        activity.on_append();
        remove_dir_all(&link, &activity).unwrap();
        assert_eq!(fs::metadata(path).unwrap().len(), len);
        remove_dir_all(&dir, &activity).unwrap();
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
    }

    #[test]
    fn missing_file_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let error = remove_in_steps(&dir.path().join("absent"), |_| true).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::NotFound);
    }
}
