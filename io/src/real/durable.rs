//! Runs a file's durable writes on a thread of its own.
//!
//! Producers wait for these writes, so they must not queue behind reads for a pooled thread. The
//! thread reports a result through the runtime's poller: waking the task directly would wake a
//! second worker too.

use std::{
    io::{Error, Result},
    os::fd::OwnedFd,
    sync::{
        Arc, Mutex,
        mpsc::{Receiver, Sender, TryRecvError, channel},
    },
    thread,
};

use tokio::{
    io::{Interest, unix::AsyncFd},
    runtime::Handle,
};

use super::{
    disk::{blocking, with_plain_kind},
    os::os,
};
use crate::lock;

type Call = Box<dyn FnOnce() -> Result<()> + Send>;

/// A file's thread, while no call uses it. It starts with the first call, and ends with this.
#[derive(Debug, Default)]
pub(super) struct DurableWrites(Mutex<Option<Writer>>);

impl DurableWrites {
    /// Runs `call`. If no thread can start, the runtime's blocking threads do.
    pub(super) async fn run(
        &self,
        runtime: &Handle,
        call: impl FnOnce() -> Result<()> + Send + 'static,
    ) -> Result<()> {
        // A cancelled call drops its writer, so no later call can take that result for its own.
        let idle = lock(&self.0).take();
        let Some(mut writer) = idle.or_else(|| Writer::start(runtime)) else {
            return blocking(runtime, call).await;
        };
        let result = writer.run(Box::new(call)).await?;
        *lock(&self.0) = Some(writer);
        result.map_err(with_plain_kind)
    }
}

#[derive(Debug)]
struct Writer {
    calls: Sender<Call>,
    results: Receiver<Result<()>>,
    event: AsyncFd<Arc<OwnedFd>>,
}

/// The thread's side of an event. It also signals when it is dropped, as in a panic.
struct Signal(Arc<OwnedFd>);

impl Signal {
    fn send(&self) {
        // This fails only if the counter would overflow.
        _ = rustix::io::write(&self.0, &1_u64.to_ne_bytes());
    }
}

impl Drop for Signal {
    fn drop(&mut self) {
        self.send();
    }
}

impl Writer {
    fn start(runtime: &Handle) -> Option<Self> {
        let descriptor = Arc::new(os().create_event()?);
        let signal = Signal(Arc::clone(&descriptor));
        let _context = runtime.enter();
        // SAFETY: the `Arc` keeps the descriptor open and unchanged.
        let event = unsafe { AsyncFd::register_with_interest(descriptor, Interest::READABLE) };
        let event = event.ok()?;
        let ((calls, queue), (sender, results)) = (channel::<Call>(), channel());
        let work = move || {
            // Dropped in reverse order: the last signal finds the channel closed.
            let signal = signal;
            let sender = sender;
            for call in queue {
                _ = sender.send(call());
                signal.send();
            }
        };
        let thread = thread::Builder::new().name("ottla-durable".into());
        thread.spawn(work).ok()?;
        Some(Self {
            calls,
            results,
            event,
        })
    }

    /// The outer error means that the thread or the runtime has ended.
    async fn run(&mut self, call: Call) -> Result<Result<()>> {
        let ended = || Error::other("the thread for durable writes has ended");
        self.calls.send(call).map_err(|_| ended())?;
        loop {
            // The poller reports each signal, so the counter need not be read.
            self.event.readable().await?.clear_ready();
            match self.results.try_recv() {
                Err(TryRecvError::Empty) => {}
                result => return result.map_err(|_| ended()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use futures_util::FutureExt as _;

    use super::*;
    use crate::real::run;

    fn fail(kind: ErrorKind) -> impl FnOnce() -> Result<()> {
        move || Err(kind.into())
    }

    #[test]
    fn each_call_gets_its_own_result() {
        run(|_| async {
            let (writes, runtime) = (DurableWrites::default(), Handle::current());
            for _ in 0..2_000 {
                writes.run(&runtime, || Ok(())).await.unwrap();
                let full = writes.run(&runtime, fail(ErrorKind::QuotaExceeded)).await;
                assert_eq!(full.unwrap_err().kind(), ErrorKind::StorageFull);
            }
        })
        .unwrap();
    }

    #[test]
    fn success_of_a_cancelled_call_does_not_complete_the_next() {
        run(|_| async {
            let (writes, runtime) = (DurableWrites::default(), Handle::current());
            let (release, released) = channel::<()>();
            let stalled = move || released.recv().map_err(Error::other);
            assert!(writes.run(&runtime, stalled).now_or_never().is_none());
            release.send(()).unwrap();
            let next = writes.run(&runtime, fail(ErrorKind::InvalidData)).await;
            assert_eq!(next.unwrap_err().kind(), ErrorKind::InvalidData);
        })
        .unwrap();
    }

    #[test]
    fn panic_fails_its_call_only() {
        run(|_| async {
            let (writes, runtime) = (DurableWrites::default(), Handle::current());
            assert!(writes.run(&runtime, || panic!("expected")).await.is_err());
            writes.run(&runtime, || Ok(())).await.unwrap();
        })
        .unwrap();
    }
}
