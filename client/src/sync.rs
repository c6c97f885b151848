//! A lock helper that ignores poisoning, and an awaitable flag.

// Poisoning is ignored: no code here panics half-way through a change.
pub(crate) use ottla_io::lock;
use tokio::sync::watch;

/// A one-shot event that many tasks can await.
#[derive(Debug)]
pub(crate) struct Flag(watch::Sender<bool>);

impl Default for Flag {
    fn default() -> Self {
        Self(watch::Sender::new(false))
    }
}

impl Flag {
    pub(crate) fn set(&self) {
        self.0.send_replace(true);
    }

    pub(crate) fn is_set(&self) -> bool {
        *self.0.borrow()
    }

    pub(crate) async fn wait(&self) {
        // The sender lives as long as `self`, so this cannot fail.
        let _ = self.0.subscribe().wait_for(|set| *set).await;
    }
}

/// A zero-copy slice of `whole`. An empty slice does not keep the buffer alive.
pub(crate) fn slice_of(whole: &bytes::Bytes, part: &[u8]) -> bytes::Bytes {
    if part.is_empty() {
        bytes::Bytes::new()
    } else {
        whole.slice_ref(part)
    }
}
