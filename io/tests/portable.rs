//! Runs the conformance suite on the real backend, with only the system calls that macOS has.

#![expect(clippy::unwrap_used, reason = "a test fails if its setup fails")]

mod loopback;

use std::future::Future;

use bytes::Bytes;
use ottla_io::{
    Disk, File, Io, OpenMode,
    conformance::TestEnv,
    real::{self, DirectIo, RealIo},
};

fn run<C, F>(case: C)
where
    C: FnOnce(TestEnv<RealIo>) -> F,
    F: Future<Output = ()> + Send + 'static,
{
    real::use_portable_calls();
    let dir = tempfile::tempdir().unwrap();
    real::run(|io| {
        // The fallback has no direct I/O, so this runs the paths that try it and go without.
        io.use_direct_io(DirectIo::Always);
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

#[test]
fn fallback_offers_no_cached_range() {
    run(|env: TestEnv<RealIo>| async move {
        let path = env.folder.join("file");
        let file = env.io.disk().open(&path, OpenMode::Create).await.unwrap();
        let data = Bytes::from(vec![7; 1 << 20]);
        file.write_at(0, vec![data]).await.unwrap();
        assert!(file.cached_range(0, 1 << 20).is_none());
    });
}
