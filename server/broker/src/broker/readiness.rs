//! Whether a node can serve: the check behind `/ready` and the service manager's notification.

use std::{sync::atomic::Ordering, time::Duration};

use ottla_io::Io;

use super::Broker;

/// How often [`Broker::wait_until_ready`] checks.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Why a node is not ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotReady {
    /// [`Broker::start`] has not returned. Only its caller can report this.
    #[error("recovering the logs and loading the metadata")]
    Recovering,
    /// The node knows no leader of the metadata quorum.
    #[error("no active controller is known")]
    NoController,
    /// The node lacks metadata that was committed before it started.
    #[error("catching up with the metadata log")]
    CatchingUp,
    /// The metadata has no registration of this broker process.
    #[error("not registered with the controller")]
    Unregistered,
    /// The broker has not opened its partitions in their current roles.
    #[error("opening the partitions")]
    OpeningPartitions,
    /// The controller has fenced the broker, or has not unfenced it yet.
    #[error("fenced by the controller")]
    Fenced,
    /// The node is stopping, on request or after a fatal error.
    #[error("shutting down")]
    ShuttingDown,
}

impl<I: Io> Broker<I> {
    /// Checks that the node is ready. A broker must be registered and unfenced, with its partitions
    /// open. It stays ready without an active controller, because it still serves clients. A node
    /// that is only a controller must know the active one, and must have caught up with it.
    ///
    /// # Errors
    /// The first condition that does not hold.
    pub fn readiness(&self) -> Result<(), NotReady> {
        let require = |holds: bool, otherwise| holds.then_some(()).ok_or(otherwise);
        let (metadata, status) = (&self.metadata, &self.metadata.status);
        let is_stopping = self.is_stopping.load(Ordering::Relaxed);
        require(
            !is_stopping && status.failed().borrow().is_none(),
            NotReady::ShuttingDown,
        )?;
        let (Some(quorum), Some(cluster)) =
            (metadata.raft.quorum(), &self.settings.metadata.cluster)
        else {
            return Ok(());
        };
        let (is_broker, is_live) = (cluster.roles.broker, metadata.cache.is_live());
        if !(is_broker && is_live) {
            require(
                quorum.leader().borrow().id.is_some(),
                NotReady::NoController,
            )?;
            require(metadata.is_loaded(), NotReady::CatchingUp)?;
        }
        if !is_broker {
            return Ok(());
        }
        let image = metadata.cache.image();
        require(status.is_registered(&image), NotReady::Unregistered)?;
        require(is_live, NotReady::OpeningPartitions)?;
        require(
            status.is_visible(&image) && status.is_unfenced(),
            NotReady::Fenced,
        )
    }

    /// Completes when [`Broker::readiness`] first succeeds.
    pub async fn wait_until_ready(&self) {
        while self.readiness().is_err() {
            self.io.sleep(POLL_INTERVAL).await;
        }
    }
}
