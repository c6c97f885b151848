//! The production backend: tokio's multi-thread runtime and the operating system's files, TCP and
//! clocks.
//!
//! All production I/O goes through [`RealIo`]. Calls that may block on a device (syncs, cold reads,
//! directory operations) run on the runtime's blocking threads. Calls that the page cache can serve
//! run inline, because a switch to another thread (about 30 us) costs more than the call.
//!
//! The broker and the client never use tokio's runtime directly. A program's `main` calls [`run`],
//! and receives termination signals through [`RealIo::termination`].

mod direct;
mod disk;
mod durable;
mod file;
mod net;
mod os;
mod page_cache_cost;
mod removal;
mod sync;
mod termination;
mod write_back;

use std::{
    future::Future,
    io,
    pin::{Pin, pin},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use futures_util::future::BoxFuture;
use ottla_core::{
    expiry::ExpiryClock,
    limits::BLOCKING_THREADS_MAX,
    time::{Instant, Now, Timestamp},
};
use ring::rand::{SecureRandom, SystemRandom};
use tokio::runtime::{Builder, Handle};

pub use self::{
    disk::{DirectIo, RealDisk, RealLock},
    file::RealFile,
    net::{RealListener, RealNet, RealStream},
    os::use_portable_calls,
    termination::Termination,
};
use crate::{Clock, Io, Random, Spawn};

/// The [`Io`] backend for the host machine. Clones share the same state.
#[derive(Clone, Debug)]
pub struct RealIo {
    node: Arc<Node>,
}

#[derive(Debug)]
struct Node {
    runtime: Handle,
    /// The origin of the monotonic clock.
    started: std::time::Instant,
    expiry: ExpiryClock,
    disk: RealDisk,
    net: RealNet,
}

impl RealIo {
    /// Creates a backend on `runtime`. The caller must keep the runtime alive, with its I/O and
    /// time drivers enabled.
    #[must_use]
    pub fn new(runtime: Handle) -> Self {
        let disk = RealDisk::new(runtime.clone());
        let started = std::time::Instant::now();
        Self {
            node: Arc::new(Node {
                runtime,
                started,
                expiry: ExpiryClock::new(read_clocks(started)),
                disk,
                net: RealNet,
            }),
        }
    }

    /// Sets the direct I/O mode. Files that are already open are not reconfigured.
    pub fn use_direct_io(&self, direct: DirectIo) {
        self.node.disk.use_direct_io(direct);
    }

    /// Installs handlers for SIGTERM and SIGINT. Call this once per process, before starting work
    /// that a signal must not interrupt.
    ///
    /// # Errors
    /// Fails if the operating system rejects a handler.
    pub fn termination(&self) -> io::Result<Termination> {
        Termination::new(&self.node.runtime)
    }
}

/// Stack size of each thread. Unoptimized builds keep a copy of a future on the stack for each
/// level of nesting.
pub(crate) const STACK_BYTES: usize = if cfg!(debug_assertions) { 16 } else { 2 } << 20;

/// When an idle blocking thread ends. Idle threads get work in turn, so a trickle of calls keeps
/// as many alive as there are calls in this time, each with its stack and allocator cache.
const THREAD_IDLE_MAX: Duration = Duration::from_millis(100);

/// How long an exiting program waits for its threads. A thread may be stuck in a system call.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(200);

/// Builds a runtime with one worker per core and runs `program` to completion. Then shuts the
/// runtime down, waiting only briefly for blocking calls in flight.
///
/// # Errors
/// Fails if the runtime cannot create its threads or descriptors.
pub fn run<P, F>(program: P) -> io::Result<F::Output>
where
    P: FnOnce(RealIo) -> F,
    F: Future,
{
    raise_open_file_limit();
    let runtime = Builder::new_multi_thread()
        .enable_all()
        .thread_name("ottla")
        .thread_stack_size(STACK_BYTES)
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .thread_keep_alive(THREAD_IDLE_MAX)
        .build()?;
    let io = RealIo::new(runtime.handle().clone());
    let output = {
        // Erase the type. The compiler would otherwise copy the whole program into each codegen
        // unit that has a part of `block_on`.
        let program: Pin<&mut dyn Future<Output = F::Output>> = pin!(program(io));
        runtime.block_on(program)
    };
    // Join the threads. Detaching a thread while it exits has crashed the process (in
    // `pthread_detach` of glibc 2.36).
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    Ok(output)
}

/// A limit on open files that every version of macOS accepts.
const MACOS_OPEN_MAX: u64 = 10_240;

/// Raises the soft limit on open files to the hard limit. Shells usually set the soft limit to
/// 1,024.
fn raise_open_file_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raise_to = |current| setrlimit(Resource::Nofile, Rlimit { current, maximum });
    // macOS has no hard limit, but rejects a soft limit that is unlimited.
    let fallback = current.map(|current| current.max(MACOS_OPEN_MAX));
    if let Err(error) = raise_to(maximum).or_else(|_| raise_to(fallback)) {
        tracing::warn!(current, maximum, %error, "failed to raise the open file limit");
    }
}

#[inline]
fn read_clocks(started: std::time::Instant) -> Now {
    let since_start = started.elapsed();
    // A clock set before 1970 reads as 1970.
    let since_epoch = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    Now {
        monotonic: Instant(u64::try_from(since_start.as_nanos()).unwrap_or(u64::MAX)),
        wall: Timestamp(i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX)),
    }
}

impl Clock for RealIo {
    fn now(&self) -> Now {
        read_clocks(self.node.started)
    }

    fn expiry_clock(&self) -> Option<&ExpiryClock> {
        Some(&self.node.expiry)
    }

    fn synchronization_check(&self) -> Option<fn() -> bool> {
        Some(|| os::os().is_clock_synchronized())
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + Send + 'static {
        let wake_at = self
            .node
            .started
            .checked_add(Duration::from_nanos(deadline.0));
        async move {
            match wake_at {
                // tokio's timer has millisecond resolution, and its first poll is pending even if
                // the deadline has passed.
                Some(wake_at) if wake_at <= std::time::Instant::now() => {}
                Some(wake_at) => tokio::time::sleep_until(wake_at.into()).await,
                // The deadline exceeds the range of the operating system's clock.
                None => std::future::pending().await,
            }
        }
    }
}

impl Random for RealIo {
    fn fill_random(&self, bytes: &mut [u8]) {
        // It blocks until the entropy pool is initialized, and retries after a signal.
        let filled = SystemRandom::new().fill(bytes);
        assert!(filled.is_ok(), "the operating system has no random source");
    }
}

impl Spawn for RealIo {
    fn spawn_detached(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        tracing::trace!(task = name, "started");
        drop(self.node.runtime.spawn(future));
    }

    fn spawn_at_disk_detached(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        self.spawn_disk_task_detached(name, future);
    }

    fn spawn_disk_task_detached(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        tracing::trace!(task = name, "started on a dedicated thread");
        let runtime = self.node.runtime.clone();
        drop(self.node.runtime.spawn_blocking(move || {
            let _guard = disk::BlockingGuard::enter();
            runtime.block_on(future);
        }));
    }
}

impl Io for RealIo {
    type Disk = RealDisk;
    type Net = RealNet;

    fn disk(&self) -> &RealDisk {
        &self.node.disk
    }

    fn net(&self) -> &RealNet {
        &self.node.net
    }
}
