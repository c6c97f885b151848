//! A backend on the real disk in which chosen syncs never complete, and timers can be held.

use std::{
    io::Result,
    sync::{Arc, Mutex},
};

use futures_util::future::BoxFuture;
use ottla_core::time::{Instant, Now};
use ottla_io::{
    File, OpenMode, Random,
    disk::Entry,
    lock,
    real::{RealDisk, RealFile, RealLock, RealNet},
};
use tokio::sync::watch;

use super::*;

type PathFilter = fn(&Path) -> bool;

#[derive(Default)]
pub(super) struct Stalls {
    /// Selects the paths whose syncs stall.
    pub(super) is_stalled: Mutex<Option<PathFilter>>,
    /// While this is set, no timer fires.
    pub(super) holds_timers: watch::Sender<bool>,
    /// The paths that have a stalled sync.
    pub(super) stalled: watch::Sender<Vec<PathBuf>>,
    /// The syncs that began before [`Disk::expect_appends`], which may become a `syncfs`. `None`
    /// after that call.
    pub(super) unannounced: Mutex<Option<Vec<PathBuf>>>,
    /// What `unannounced` had at that call.
    pub(super) combinable: Mutex<Vec<PathBuf>>,
}

impl Stalls {
    async fn before_sync(&self, path: &Path) {
        if let Some(paths) = &mut *lock(&self.unannounced) {
            paths.push(path.to_owned());
        }
        let is_stalled = lock(&self.is_stalled).is_some_and(|it| it(path));
        if is_stalled {
            self.stalled.send_modify(|it| it.push(path.to_owned()));
            std::future::pending().await
        }
    }
}

#[derive(Clone)]
pub(super) struct StalledIo(RealIo, StalledDisk);

#[derive(Clone)]
pub(super) struct StalledDisk(RealDisk, Arc<Stalls>);

#[derive(Clone)]
pub(super) struct StalledFile(RealFile, Arc<Stalls>, PathBuf);

impl StalledIo {
    pub(super) fn new(io: RealIo, stalls: &Arc<Stalls>) -> Self {
        let disk = StalledDisk(io.disk().clone(), Arc::clone(stalls));
        Self(io, disk)
    }
}

macro_rules! forward {
    ($(fn $name:ident($($argument:ident: $type:ty),*) -> $output:ty;)*) => {$(
        async fn $name(&self, $($argument: $type),*) -> Result<$output> {
            self.0.$name($($argument),*).await
        }
    )*};
}

impl Disk for StalledDisk {
    type File = StalledFile;
    type Lock = RealLock;

    forward! {
        fn create_dir_all(path: &Path) -> ();
        fn rename(from: &Path, to: &Path) -> ();
        fn remove_file(path: &Path) -> ();
        fn remove_dir_all(path: &Path) -> ();
        fn list(path: &Path) -> Vec<Entry>;
        fn metadata(path: &Path) -> Entry;
        fn free_space(path: &Path) -> u64;
        fn total_space(path: &Path) -> u64;
        fn lock(path: &Path) -> RealLock;
    }

    async fn open(&self, path: &Path, mode: OpenMode) -> Result<StalledFile> {
        let file = self.0.open(path, mode).await?;
        Ok(StalledFile(file, Arc::clone(&self.1), path.to_owned()))
    }

    async fn sync_dir(&self, path: &Path) -> Result<()> {
        self.1.before_sync(path).await;
        self.0.sync_dir(path).await
    }

    fn expect_appends(&self) {
        lock(&self.1.combinable).extend(lock(&self.1.unannounced).take().unwrap_or_default());
    }
}

impl File for StalledFile {
    forward! {
        fn read_at(at: u64, len: usize) -> Bytes;
        fn write_at(at: u64, pieces: Vec<Bytes>) -> ();
        fn truncate(len: u64) -> ();
        fn len() -> u64;
    }

    /// Succeeds on every operating system.
    async fn allocate(&self, at: u64, len: u64) -> Result<()> {
        drop(self.0.allocate(at, len).await);
        Ok(())
    }

    async fn sync_data(&self) -> Result<()> {
        self.1.before_sync(&self.2).await;
        self.0.sync_data().await
    }
}

impl Clock for StalledIo {
    fn now(&self) -> Now {
        self.0.now()
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + Send + 'static {
        let (sleep, mut is_held) = (
            self.0.sleep_until(deadline),
            self.1.1.holds_timers.subscribe(),
        );
        async move {
            sleep.await;
            drop(is_held.wait_for(|it| !it).await);
        }
    }
}

impl Random for StalledIo {
    fn fill_random(&self, bytes: &mut [u8]) {
        self.0.fill_random(bytes);
    }
}

impl Spawn for StalledIo {
    fn spawn_detached(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        self.0.spawn_detached(name, future);
    }
}

impl Io for StalledIo {
    type Disk = StalledDisk;
    type Net = RealNet;

    fn disk(&self) -> &StalledDisk {
        &self.1
    }

    fn net(&self) -> &RealNet {
        self.0.net()
    }
}
