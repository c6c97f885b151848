//! Tests the real backend's file lock against another process.
//!
//! This test has its own binary because it forks. The child briefly holds every descriptor of the
//! process, including the ports and locks that a concurrent test has just closed.

use std::{fs::File, io::ErrorKind, os::unix::process::CommandExt, process::Command};

use ottla_io::{Disk, Io, real};
use rustix::fs::{FlockOperation, fcntl_lock};

#[test]
fn lock_conflicts_with_a_record_lock_of_another_process() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(".lock");
    real::run(|io| async move {
        let _held = io.disk().lock(&path).await.unwrap();
        // Java's `FileChannel.tryLock` takes a record lock. The child tries one before it executes.
        let file = File::options().write(true).open(&path).unwrap();
        let lock = move || Ok(fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive)?);
        let mut child = Command::new("true");
        // SAFETY: the closure makes one system call and does not allocate.
        let error = unsafe { child.pre_exec(lock) }.status().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::WouldBlock);
    })
    .unwrap();
}
