//! The processes of an application ([`crate::app`]), as the harness runs them.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use tokio::sync::watch;

use crate::io::SimIo;

/// The entry point of an application process.
pub(crate) type Main = Arc<dyn Fn(ProcessContext) -> BoxFuture<'static, ()> + Send + Sync>;

/// The time that processes get to finish their work after faults stop.
pub(super) const DRAIN_TIME: Duration = Duration::from_secs(60);

/// The environment of an application process.
#[derive(Debug)]
pub struct ProcessContext {
    /// Clock, disk, network, tasks and randomness.
    pub io: SimIo,
    /// The value for a client's `bootstrap.servers`.
    pub bootstrap: String,
    pub(crate) draining: watch::Receiver<bool>,
    pub(crate) over: watch::Receiver<bool>,
}

impl ProcessContext {
    /// Whether faults have stopped. The process should finish pending work and start nothing new.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        *self.draining.borrow()
    }

    /// Whether the process must exit now. It may also exit earlier.
    #[must_use]
    pub fn should_stop(&self) -> bool {
        *self.over.borrow()
    }
}
