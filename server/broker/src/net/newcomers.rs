//! The connections of a listener for nodes that have not logged in and sent a request yet.
//!
//! Such a listener never waits for a file descriptor, because that could isolate a node. A node
//! sends its first request at once, so a shortage closes the oldest of these instead.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use ottla_io::lock;
use tokio::sync::watch;

/// The newcomers that stay during a shortage. They fit the backend's reserve of descriptors.
const KEPT: usize = 32;

/// By connection id, so the oldest is first.
#[derive(Default)]
pub(super) struct Newcomers(Mutex<BTreeMap<u64, watch::Sender<bool>>>);

/// Keeps a connection among the [`Newcomers`] until it is dropped.
pub(super) struct Newcomer {
    all: Arc<Newcomers>,
    id: u64,
    is_evicted: watch::Receiver<bool>,
}

impl Newcomers {
    pub(super) fn add(self: &Arc<Self>, id: u64) -> Newcomer {
        let (sender, is_evicted) = watch::channel(false);
        lock(&self.0).insert(id, sender);
        Newcomer {
            all: Arc::clone(self),
            id,
            is_evicted,
        }
    }

    /// Closes the oldest if there are too many, and waits until it has ended.
    pub(super) async fn evict_oldest(&self) {
        let oldest = {
            let mut all = lock(&self.0);
            (all.len() >= KEPT).then(|| all.pop_first()).flatten()
        };
        if let Some((_, sender)) = oldest {
            sender.send_replace(true);
            sender.closed().await;
        }
    }
}

/// Completes when the connection must close. Never completes for `None`.
pub(super) async fn evicted(newcomer: &mut Option<Newcomer>) {
    match newcomer {
        Some(it) => _ = it.is_evicted.wait_for(|it| *it).await,
        None => std::future::pending().await,
    }
}

impl Drop for Newcomer {
    fn drop(&mut self) {
        lock(&self.all.0).remove(&self.id);
    }
}
