//! The conformance suite on the real backend, and what only the real one does.

#![expect(
    clippy::unwrap_used,
    reason = "a test that cannot make its ground fails"
)]

use std::{future::Future, net::Ipv4Addr};

use ottla_io::{
    Io,
    conformance::Ground,
    real::{self, DirectIo, RealIo},
};

fn run<C, F>(case: C)
where
    C: FnOnce(Ground<RealIo>) -> F,
    F: Future<Output = ()> + Send + 'static,
{
    run_with(DirectIo::default(), case);
}

fn run_with<C, F>(direct: DirectIo, case: C)
where
    C: FnOnce(Ground<RealIo>) -> F,
    F: Future<Output = ()> + Send + 'static,
{
    let folder = tempfile::tempdir().unwrap();
    real::run(|io| {
        io.use_direct_io(direct);
        case(Ground {
            peer: io.clone(),
            io,
            folder: folder.path().to_owned(),
            address: Ipv4Addr::LOCALHOST.into(),
        })
    })
    .unwrap();
}

ottla_io::conformance_suite!(run);

/// The same on a machine where the page cache is dear.
mod past_the_page_cache {
    use super::*;

    fn run<C, F>(case: C)
    where
        C: FnOnce(Ground<RealIo>) -> F,
        F: Future<Output = ()> + Send + 'static,
    {
        run_with(DirectIo::Always, case);
    }

    ottla_io::conformance_suite!(run);
}

#[test]
fn lock_is_met_by_another_process_with_a_record_lock() {
    run(|ground: Ground<RealIo>| async move {
        use std::os::unix::process::CommandExt;

        use ottla_io::Disk;
        use rustix::fs::{FlockOperation, fcntl_lock};

        let path = ground.folder.join(".lock");
        let _held = ground.io.disk().lock(&path).await.unwrap();
        // Java's `FileChannel.tryLock` takes a record lock. The child tries one before it executes.
        let file = std::fs::File::options().write(true).open(&path).unwrap();
        let lock = move || Ok(fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive)?);
        let mut child = std::process::Command::new("true");
        // SAFETY: the closure makes one system call and does not allocate.
        let error = unsafe { child.pre_exec(lock) }.status().unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::WouldBlock);
    });
}

#[test]
fn file_system_that_reports_no_size_is_not_full() {
    run(|ground: Ground<RealIo>| async move {
        use ottla_io::Disk;

        let (disk, path) = (ground.io.disk(), std::path::Path::new("/proc"));
        assert_eq!(disk.free_space(path).await.unwrap(), u64::MAX);
        assert_eq!(disk.total_space(path).await.unwrap(), u64::MAX);
    });
}
