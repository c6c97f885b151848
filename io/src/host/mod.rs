//! The backend of the `ottla` binary: the host machine, or a sandbox on it.
//!
//! A production node passes every call to [`RealIo`]. A node of `ottla dev` runs in a [`Sandbox`]:
//! its disk is in memory, its connections pass a [`Router`], its wall clock has an offset, and its
//! tasks belong to a [`Process`] that can be paused and killed. Both are one type, so the binary
//! holds one copy of the broker, and tests run the machine code that production runs.

mod disk;
mod memory;
mod process;

use std::{
    future::Future,
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
};

use futures_util::future::BoxFuture;
use ottla_core::{
    expiry::ExpiryClock,
    time::{Instant, Now},
};
use tokio::io::AsyncWriteExt;

pub use self::{
    disk::{HostDisk, HostFile, HostLock},
    memory::MemoryDisk,
    process::Process,
};
use crate::{
    Clock, Io, Net, Random, Spawn,
    real::{RealIo, RealListener, RealNet, RealStream},
};

/// Controls the outbound connections of a sandboxed node.
pub trait Router: Send + Sync + 'static {
    /// Returns the bytes that identify this node at the start of a connection to `to`.
    ///
    /// # Errors
    /// The error with which the connection attempt fails.
    fn preamble(&self, to: SocketAddr) -> io::Result<Vec<u8>>;
}

/// The parts of a sandboxed node that outlive its processes.
#[derive(Clone)]
pub struct Sandbox {
    disk: MemoryDisk,
    router: Arc<dyn Router>,
    clock_offset_ms: Arc<AtomicI64>,
}

impl Sandbox {
    /// A sandbox whose wall clock is correct.
    pub fn new(disk: MemoryDisk, router: impl Router) -> Self {
        Self {
            disk,
            router: Arc::new(router),
            clock_offset_ms: Arc::default(),
        }
    }

    /// The node's disk.
    #[must_use]
    pub fn disk(&self) -> &MemoryDisk {
        &self.disk
    }

    /// Sets how far the wall clock is ahead of the host's. The monotonic clock is not affected.
    pub fn set_clock_offset(&self, millis: i64) {
        self.clock_offset_ms.store(millis, Ordering::Relaxed);
    }
}

/// The [`Io`] backend of the `ottla` binary. Clones share the same state.
#[derive(Clone)]
pub struct HostIo(Arc<Backend>);

struct Backend {
    real: RealIo,
    disk: HostDisk,
    net: HostNet,
    /// `None` outside a sandbox.
    clock_offset_ms: Option<Arc<AtomicI64>>,
}

impl HostIo {
    /// A backend that passes every call to `real`.
    #[must_use]
    pub fn new(real: RealIo) -> Self {
        Self(Arc::new(Backend {
            disk: HostDisk::real(real.disk().clone()),
            net: HostNet { router: None },
            clock_offset_ms: None,
            real,
        }))
    }

    /// A backend in `sandbox`. `real` is the backend that a [`Process`] gives to its program.
    #[must_use]
    pub fn sandboxed(real: RealIo, sandbox: Sandbox) -> Self {
        Self(Arc::new(Backend {
            disk: HostDisk::memory(sandbox.disk),
            net: HostNet {
                router: Some(sandbox.router),
            },
            clock_offset_ms: Some(sandbox.clock_offset_ms),
            real,
        }))
    }
}

impl Clock for HostIo {
    fn now(&self) -> Now {
        let mut now = self.0.real.now();
        if let Some(offset) = &self.0.clock_offset_ms {
            let offset = offset.load(Ordering::Relaxed);
            now.wall.0 = now.wall.0.saturating_add(offset).max(0);
        }
        now
    }

    fn expiry_clock(&self) -> Option<&ExpiryClock> {
        // The clock of a sandbox jumps because its user wants records to expire.
        self.0
            .real
            .expiry_clock()
            .filter(|_| self.0.clock_offset_ms.is_none())
    }

    fn synchronization_check(&self) -> Option<fn() -> bool> {
        self.0.real.synchronization_check()
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + Send + 'static {
        self.0.real.sleep_until(deadline)
    }
}

impl Random for HostIo {
    fn fill_random(&self, bytes: &mut [u8]) {
        self.0.real.fill_random(bytes);
    }
}

impl Spawn for HostIo {
    fn spawn_detached(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        self.0.real.spawn_detached(name, future);
    }

    fn spawn_at_disk_detached(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        self.spawn_disk_task_detached(name, future);
    }

    fn spawn_disk_task_detached(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        match self.0.disk.is_in_memory() {
            // A task on another thread would escape a pause or a kill of its process.
            true => self.0.real.spawn_detached(name, future),
            false => self.0.real.spawn_disk_task_detached(name, future),
        }
    }
}

impl Io for HostIo {
    type Disk = HostDisk;
    type Net = HostNet;

    fn disk(&self) -> &HostDisk {
        &self.0.disk
    }

    fn net(&self) -> &HostNet {
        &self.0.net
    }
}

/// The operating system's TCP, with a [`Router`] in a sandbox.
#[derive(Clone)]
pub struct HostNet {
    router: Option<Arc<dyn Router>>,
}

impl Net for HostNet {
    type Listener = RealListener;
    type Stream = RealStream;

    async fn listen(&self, address: SocketAddr) -> io::Result<RealListener> {
        RealNet.listen(address).await
    }

    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        RealNet.resolve(host, port).await
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<RealStream> {
        let Some(router) = &self.router else {
            return RealNet.connect(to).await;
        };
        let preamble = router.preamble(to)?;
        let mut stream = RealNet.connect(to).await?;
        stream.write_all(&preamble).await?;
        Ok(stream)
    }

    fn room(&self) -> usize {
        self.available_connections()
    }

    fn available_connections(&self) -> usize {
        RealNet.available_connections()
    }
}
