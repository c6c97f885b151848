//! Enforces `max.connections` over all listeners.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ottla_core::{
    config::{Layers, connections::positive_limit},
    limits::CONNECTIONS_MAX,
    metadata::{ConfigResource, MetadataDelta, MetadataImage},
};
use ottla_io::Io;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

use crate::{broker::Broker, metadata::MetadataSettings};

/// The connection slots of all listeners. The limit may drop while slots are in use. Excess slots
/// are then retired as their connections close.
pub(super) struct ConnectionQuotas {
    free: Arc<Semaphore>,
    /// A cap on any configured limit.
    hard_limit: usize,
    size: Mutex<Size>,
}

struct Size {
    /// Slots that exist, free or in use.
    allocated: usize,
    limit: usize,
}

/// A slot in use, or an exemption from the limit.
pub(super) struct ConnectionSlot {
    quotas: Arc<ConnectionQuotas>,
    permit: Option<OwnedSemaphorePermit>,
}

impl ConnectionQuotas {
    /// Creates quotas that track the dynamic value of `max.connections`.
    pub(super) fn from_broker_config<I: Io>(broker: &Arc<Broker<I>>) -> Arc<Self> {
        let quotas = Self::new(0, CONNECTIONS_MAX);
        let listener_quotas = Arc::clone(&quotas);
        let settings = Arc::new(broker.settings.metadata.clone());
        broker.metadata.cache.add_listener(move |image, delta| {
            if changes_broker_config(&settings, delta) {
                listener_quotas.resize(max_connections(&settings, image));
            }
        });
        // Set the initial limit here: an image without configurations reports no change to the
        // listener.
        quotas.resize(max_connections(
            &broker.settings.metadata,
            &broker.metadata.cache.image(),
        ));
        quotas
    }

    fn new(size: usize, hard_limit: usize) -> Arc<Self> {
        let size = size.min(hard_limit);
        Arc::new(Self {
            hard_limit,
            free: Arc::new(Semaphore::new(size)),
            size: Mutex::new(Size {
                allocated: size,
                limit: size,
            }),
        })
    }

    fn size(&self) -> MutexGuard<'_, Size> {
        self.size.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn resize(&self, limit: usize) {
        let mut size = self.size();
        size.limit = limit.min(self.hard_limit);
        if size.allocated < size.limit {
            self.free.add_permits(size.limit - size.allocated);
            size.allocated = size.limit;
        } else {
            size.allocated -= self.free.forget_permits(size.allocated - size.limit);
        }
    }

    /// A slot that does not count against the limit, for dedicated inter-node listeners. The
    /// cluster depends on those connections.
    pub(super) fn exempt_slot(self: Arc<Self>) -> ConnectionSlot {
        ConnectionSlot {
            quotas: self,
            permit: None,
        }
    }

    /// Waits for a free slot.
    pub(super) async fn acquire(self: Arc<Self>) -> Result<ConnectionSlot, AcquireError> {
        let permit = Arc::clone(&self.free).acquire_owned().await?;
        Ok(ConnectionSlot {
            quotas: self,
            permit: Some(permit),
        })
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut size = self.quotas.size();
        if let Some(permit) = self.permit.take()
            && size.allocated > size.limit
        {
            permit.forget();
            size.allocated -= 1;
        }
    }
}

fn changes_broker_config(settings: &MetadataSettings, delta: &MetadataDelta) -> bool {
    delta
        .configs
        .contains(&ConfigResource::broker(settings.node_id))
        || delta.configs.contains(&ConfigResource::broker_default())
}

fn max_connections(settings: &MetadataSettings, image: &MetadataImage) -> usize {
    let layers = Layers {
        broker: image.configs(&ConfigResource::broker(settings.node_id)),
        cluster: image.configs(&ConfigResource::broker_default()),
        file: &settings.file,
    };
    positive_limit(&layers, "max.connections")
}

/// The value of `max.connection.creation.rate`.
pub(super) fn connections_per_second(layers: &Layers<'_>) -> u64 {
    positive_limit(layers, "max.connection.creation.rate") as u64
}

#[cfg(test)]
mod tests {
    use std::future::Future;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn acquire(quotas: &Arc<ConnectionQuotas>) -> Option<ConnectionSlot> {
        let mut acquiring = pin!(Arc::clone(quotas).acquire());
        match acquiring
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
        {
            Poll::Ready(slot) => slot.ok(),
            Poll::Pending => None,
        }
    }

    #[test]
    fn lowered_limit_admits_connections_only_after_enough_have_closed() {
        let quotas = ConnectionQuotas::new(2, 100);
        let (one, two) = (acquire(&quotas).unwrap(), acquire(&quotas).unwrap());
        assert!(acquire(&quotas).is_none());
        quotas.resize(3);
        let three = acquire(&quotas).unwrap();
        quotas.resize(1);
        drop(one);
        assert!(acquire(&quotas).is_none());
        drop(two);
        assert!(acquire(&quotas).is_none());
        drop(three);
        let four = acquire(&quotas).unwrap();
        assert!(acquire(&quotas).is_none());
        quotas.resize(2);
        let _five = acquire(&quotas).unwrap();
        drop(four);
    }
}
