//! Runs the conformance suite on the real backend, and tests behaviour specific to that backend.
//! No test here may start a process: see `record_lock.rs`.

#![expect(clippy::unwrap_used, reason = "a test fails if its setup fails")]

mod loopback;

use std::future::Future;

use ottla_io::{
    Io,
    conformance::TestEnv,
    real::{self, DirectIo, RealIo},
};

fn run<C, F>(case: C)
where
    C: FnOnce(TestEnv<RealIo>) -> F,
    F: Future<Output = ()> + Send + 'static,
{
    run_with(DirectIo::default(), case);
}

fn run_with<C, F>(direct: DirectIo, case: C)
where
    C: FnOnce(TestEnv<RealIo>) -> F,
    F: Future<Output = ()> + Send + 'static,
{
    let dir = tempfile::tempdir().unwrap();
    real::run(|io| {
        io.use_direct_io(direct);
        case(TestEnv {
            peer: io.clone(),
            io,
            folder: dir.path().to_owned(),
            address: loopback::unique_address(),
        })
    })
    .unwrap();
}

ottla_io::conformance_suite!(run);

/// Runs the suite again with direct I/O forced on.
mod direct_io {
    use super::*;

    fn run<C, F>(case: C)
    where
        C: FnOnce(TestEnv<RealIo>) -> F,
        F: Future<Output = ()> + Send + 'static,
    {
        run_with(DirectIo::Always, case);
    }

    ottla_io::conformance_suite!(run);
}

#[test]
#[cfg(target_os = "linux")]
fn file_system_that_reports_no_size_is_not_full() {
    run(|env: TestEnv<RealIo>| async move {
        use ottla_io::Disk;

        let (disk, path) = (env.io.disk(), std::path::Path::new("/proc"));
        assert_eq!(disk.free_space(path).await.unwrap(), u64::MAX);
        assert_eq!(disk.total_space(path).await.unwrap(), u64::MAX);
    });
}
