//! Opens and closes the listeners that the broker's dynamic configuration adds.

use std::{sync::Arc, time::Duration};

use ottla_core::{config::Entries, limits::KEYSTORE_CHECK_INTERVAL};
use ottla_io::Io;
use tokio::sync::{mpsc, watch};
use tracing::{info, warn};

use super::{Phase, Shared, accept, bind};
use crate::security::{AddedListener, Listeners};

/// How soon a listener that could not be opened is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

struct Open {
    added: AddedListener,
    security: Listeners,
    phase: watch::Sender<Phase>,
}

struct Added<I: Io> {
    shared: Arc<Shared<I>>,
    alive: mpsc::Sender<()>,
    open: Vec<Open>,
    /// Why some listeners are not open. Each cause is logged once.
    problems: Vec<String>,
    outdated: Option<String>,
}

/// Follows the dynamic configuration, and then passes the phases of the shutdown on.
pub(super) async fn follow<I: Io>(
    shared: Arc<Shared<I>>,
    mut phase: watch::Receiver<Phase>,
    alive: mpsc::Sender<()>,
) {
    let mut added = Added {
        shared,
        alive,
        open: Vec::new(),
        problems: Vec::new(),
        outdated: None,
    };
    tokio::select! {
        biased;
        _ = phase.wait_for(|phase| *phase != Phase::Serving) => {}
        () = added.run() => {}
    }
    let phases = Vec::from_iter(added.open.drain(..).map(|it| it.phase));
    drop(added);
    while !phases.is_empty() {
        let now = *phase.borrow_and_update();
        for listener in &phases {
            listener.send_replace(now);
        }
        if phase.changed().await.is_err() {
            return;
        }
    }
}

impl<I: Io> Added<I> {
    async fn run(&mut self) {
        let broker = Arc::clone(&self.shared.broker);
        let (metadata, mut image) = (&broker.metadata, broker.metadata.cache.watch_image());
        if metadata.raft.quorum().is_some() {
            // Older metadata could bring back a listener that was removed.
            super::wait_until_visible(metadata).await;
        }
        loop {
            let applied = metadata.own_configs();
            self.apply(&applied).await;
            let changed = async {
                while metadata.own_configs() == applied {
                    if image.changed().await.is_err() {
                        std::future::pending::<()>().await;
                    }
                }
            };
            if !self.problems.is_empty() {
                broker.io.timeout(RETRY_INTERVAL, changed).await;
            } else if self.open.iter().any(|it| it.security.has_tls()) {
                broker.io.timeout(KEYSTORE_CHECK_INTERVAL, changed).await;
            } else {
                changed.await;
            }
        }
    }

    async fn apply(&mut self, dynamic: &Entries) {
        let (broker, mut problems) = (Arc::clone(&self.shared.broker), Vec::new());
        let all = AddedListener::all(&broker.settings, dynamic);
        let (wanted, outdated) = all.unwrap_or_else(|cause| {
            problems.push(cause);
            Default::default()
        });
        if outdated.is_some() && outdated != self.outdated {
            warn!(
                listener = outdated,
                "the dynamic value of listeners differs from the file, which applies to this listener; update or delete that value"
            );
        }
        self.outdated = outdated;
        let is_gone = |open: &mut Open| !wanted.iter().any(|it| open.added.is_like(it));
        for gone in Vec::from_iter(self.open.extract_if(.., is_gone)) {
            info!(listener = gone.added.listener.name, "closed the listener");
            gone.phase.send_replace(Phase::Ended);
            // The address is free once its tasks have ended.
            broker.io.timeout(RETRY_INTERVAL, gone.phase.closed()).await;
        }
        for added in wanted {
            match self.open.iter().find(|it| it.added.is_like(&added)) {
                Some(open) => added.reload(&broker.io, &open.security).await,
                None => problems.extend(self.open(added).await.err()),
            }
        }
        for cause in problems.iter().filter(|it| !self.problems.contains(it)) {
            warn!("the dynamic listeners cannot all be opened: {cause}");
        }
        self.problems = problems;
    }

    async fn open(&mut self, added: AddedListener) -> Result<(), String> {
        let (io, net) = (&self.shared.broker.io, added.net().clone());
        let security = added.secure(io).await?;
        let (listener, address) = bind(io, &net).await.map_err(|it| it.to_string())?;
        info!(listener = &*net.name, %address, "listening");
        let (phase, watched) = watch::channel(Phase::Serving);
        let (shared, own) = (Arc::clone(&self.shared), security.get(&net.name));
        let accepting = accept(shared, (net, own), listener, watched, self.alive.clone());
        io.spawn_detached("listener", Box::pin(accepting));
        self.open.push(Open {
            added,
            security,
            phase,
        });
        Ok(())
    }
}
