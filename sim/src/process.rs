//! Simulated processes. A node runs a new process after every restart.
//!
//! A killed process must have no further effects. However, the executor drops its futures one by
//! one, and their destructors run. Every operation, including drops, therefore first checks that
//! the process is alive.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use crate::event::NodeId;

/// A handle to one process on a node. Clones refer to the same process.
#[derive(Clone, Debug)]
pub struct Process {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    node: NodeId,
    number: u32,
    alive: AtomicBool,
}

impl Process {
    /// Creates a live process. `number` counts the node's earlier processes.
    #[must_use]
    pub fn new(node: NodeId, number: u32) -> Self {
        Self {
            inner: Arc::new(Inner {
                node,
                number,
                alive: AtomicBool::new(true),
            }),
        }
    }

    /// The node on which the process runs.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.inner.node
    }

    /// How many processes the node had before this one.
    #[must_use]
    pub fn number(&self) -> u32 {
        self.inner.number
    }

    /// False once the process has been killed or has exited.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        self.inner.alive.load(Ordering::Relaxed)
    }

    /// Marks the process as dead. The caller must release its files and connections.
    pub fn end(&self) {
        self.inner.alive.store(false, Ordering::Relaxed);
    }

    /// Returns immediately if the process is alive, and never returns otherwise.
    pub async fn park_if_dead(&self) {
        if !self.is_alive() {
            pending::<()>().await;
        }
    }
}
