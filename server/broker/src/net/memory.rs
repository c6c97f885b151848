//! The memory budget for the requests of all connections.
//!
//! Waiters are served in FIFO order, and the first waiter accumulates released memory until it has
//! enough. A stalled large frame would thus block every other request, so small, moderate and large
//! requests have separate pools. A small request is charged only once it is complete.
//!
//! A partly received frame is charged for its buffer, which grows with the bytes received, and not
//! for its declared length. Many such frames could exhaust a pool and deadlock, so each pool has a
//! reserve for finishing. A frame acquires all of its remaining demand from that reserve in one
//! step, and never waits again.
//!
//! A delayed request is accounted separately, because it may be waiting for another request: a
//! group's last JoinGroup, or a Produce.
//!
//! Fetches and inter-node requests have their own pools unless they are large. A Produce waits for
//! follower fetches, so these must not wait for the memory that Produce requests hold.

use std::{future::Future, pin::Pin, sync::Arc};

use ottla_core::limits::{
    DECODED_GROWTH, FRAME_BYTES_MAX, FRAME_INITIAL_BYTES, MODERATE_FINISHING_BYTES_MAX,
    MODERATE_FRAME_BYTES, MODERATE_REQUEST_BYTES_MAX, REQUEST_BYTES_MAX, SMALL_REQUEST_BYTES_MAX,
    WAITING_REQUEST_BYTES_MAX,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Bytes per semaphore permit. A semaphore acquires at most `u32::MAX` permits.
const UNIT: usize = 1024;

/// The largest request that is charged only when complete. With its length prefix it fills the
/// initial frame buffer.
const SMALL_MAX: usize = FRAME_INITIAL_BYTES - size_of::<u32>();

/// Grants memory for requests in FIFO order. Clones share the budget.
#[derive(Clone, Debug)]
pub(crate) struct RequestMemory {
    clients: SizeClasses,
    nodes: SizeClasses,
    large: Pool,
    waiting: Arc<Semaphore>,
}

/// The pools for requests that are not large.
#[derive(Clone, Debug)]
struct SizeClasses {
    small: Arc<Semaphore>,
    moderate: Pool,
}

#[derive(Clone, Debug)]
struct Pool {
    growing: Arc<Semaphore>,
    finishing: Arc<Semaphore>,
}

/// The memory that a request needs once it is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryDemand {
    /// The frame's length.
    len: usize,
    /// Bytes for the frame and its decoded form.
    total: usize,
    /// Whether the request is, or may be, from another node.
    is_inter_node: bool,
}

impl MemoryDemand {
    /// The demand of a frame of records, which decoding does not copy.
    pub(crate) fn of_records(len: usize) -> Self {
        Self {
            len,
            total: len,
            is_inter_node: false,
        }
    }

    /// The demand of a frame that is decoded into structs, which are larger than their wire form.
    /// The growth of a small frame is negligible.
    pub(crate) fn of_fields(len: usize) -> Self {
        let total = match len {
            ..=SMALL_MAX => len,
            _ => len.saturating_mul(DECODED_GROWTH).min(FRAME_BYTES_MAX),
        };
        Self {
            len,
            total,
            is_inter_node: false,
        }
    }

    /// Marks the demand as that of an inter-node request.
    pub(crate) fn inter_node(self) -> Self {
        Self {
            is_inter_node: true,
            ..self
        }
    }

    pub(crate) fn total(self) -> usize {
        self.total
    }
}

/// Request memory that is held until the permit is dropped.
#[derive(Debug)]
pub(crate) struct RequestPermit {
    bytes: usize,
    growing: Option<OwnedSemaphorePermit>,
    finishing: Option<OwnedSemaphorePermit>,
}

impl RequestPermit {
    const NONE: Self = Self {
        bytes: 0,
        growing: None,
        finishing: None,
    };

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    fn grow(&mut self, bytes: usize, permit: OwnedSemaphorePermit) {
        self.bytes = bytes;
        match &mut self.growing {
            Some(growing) => growing.merge(permit),
            None => self.growing = Some(permit),
        }
    }

    fn finish(&mut self, bytes: usize, permit: OwnedSemaphorePermit) {
        self.bytes = bytes;
        self.finishing = Some(permit);
    }
}

/// A permit that is waiting for memory.
pub(crate) type PendingPermit = Pin<Box<dyn Future<Output = RequestPermit> + Send>>;

impl RequestMemory {
    pub(crate) fn new() -> Self {
        let of = |bytes| Arc::new(Semaphore::new(bytes / UNIT));
        let pool = |all: usize, finishing: usize| Pool {
            growing: of(all - finishing),
            finishing: of(finishing),
        };
        let classes = || SizeClasses {
            small: of(SMALL_REQUEST_BYTES_MAX),
            moderate: pool(MODERATE_REQUEST_BYTES_MAX, MODERATE_FINISHING_BYTES_MAX),
        };
        let large = REQUEST_BYTES_MAX - MODERATE_REQUEST_BYTES_MAX - SMALL_REQUEST_BYTES_MAX;
        Self {
            clients: classes(),
            nodes: classes(),
            large: pool(large, FRAME_BYTES_MAX),
            waiting: of(WAITING_REQUEST_BYTES_MAX),
        }
    }

    /// Moves a delayed request's permit to the delayed pool, if that has enough free memory.
    pub(crate) fn move_to_delayed_pool(&self, held: RequestPermit) -> RequestPermit {
        match Arc::clone(&self.waiting).try_acquire_many_owned(units(held.bytes)) {
            Ok(permit) => RequestPermit {
                bytes: held.bytes,
                growing: Some(permit),
                finishing: None,
            },
            Err(_) => held,
        }
    }

    /// Grows `held` to `bytes` of a request's demand. Returns a future instead if the memory is not
    /// free or other requests are queued for it.
    pub(crate) fn grow(
        &self,
        demand: MemoryDemand,
        held: Option<RequestPermit>,
        bytes: usize,
    ) -> Result<RequestPermit, PendingPermit> {
        let mut held = held.unwrap_or(RequestPermit::NONE);
        let more = units(bytes) - units(held.bytes);
        let (growing, finishing) = self.pools_for(demand);
        if let Ok(permit) = Arc::clone(growing).try_acquire_many_owned(more) {
            held.grow(bytes, permit);
            return Ok(held);
        }
        let growing = Arc::clone(growing).acquire_many_owned(more);
        let rest = units(demand.total) - units(held.bytes);
        let finishing = finishing.map(|pool| Arc::clone(pool).acquire_many_owned(rest));
        Err(Box::pin(async move {
            let finishing = async {
                match finishing {
                    Some(finishing) => finishing.await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                Ok(permit) = growing => held.grow(bytes, permit),
                Ok(permit) = finishing => held.finish(demand.total, permit),
                // The semaphores are never closed.
                else => std::future::pending().await,
            }
            held
        }))
    }

    fn pools_for(&self, demand: MemoryDemand) -> (&Arc<Semaphore>, Option<&Arc<Semaphore>>) {
        let classes = match demand.is_inter_node {
            true => &self.nodes,
            false => &self.clients,
        };
        if demand.len <= SMALL_MAX {
            return (&classes.small, None);
        }
        let pool = if demand.len <= MODERATE_FRAME_BYTES {
            &classes.moderate
        } else {
            &self.large
        };
        (&pool.growing, Some(&pool.finishing))
    }
}

fn units(len: usize) -> u32 {
    u32::try_from(len.div_ceil(UNIT)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn whole(memory: &RequestMemory, len: usize) -> Result<RequestPermit, PendingPermit> {
        memory.grow(MemoryDemand::of_records(len), None, len)
    }

    /// Acquires all of the memory for requests of `len` bytes.
    fn exhaust(memory: &RequestMemory, len: usize) -> Vec<RequestPermit> {
        let mut held = Vec::new();
        loop {
            match whole(memory, len).or_else(|waiting| waiting.now_or_never().ok_or(())) {
                Ok(permit) => held.push(permit),
                Err(()) => return held,
            }
        }
    }

    #[test]
    fn small_and_moderate_requests_do_not_wait_for_large_ones() {
        let memory = RequestMemory::new();
        let all_held = exhaust(&memory, MODERATE_FRAME_BYTES + 1);
        let mut waits = whole(&memory, FRAME_BYTES_MAX).unwrap_err();
        assert!(waits.as_mut().now_or_never().is_none());
        assert!(whole(&memory, MODERATE_FRAME_BYTES).is_ok());
        assert!(whole(&memory, SMALL_MAX).is_ok());
        drop(all_held);
        assert!(waits.now_or_never().is_some());
    }

    #[test]
    fn follower_fetch_does_not_wait_for_memory_held_by_produce_requests() {
        let memory = RequestMemory::new();
        for len in [SMALL_MAX, MODERATE_FRAME_BYTES] {
            let _held = exhaust(&memory, len);
            assert!(whole(&memory, len).is_err());
            let fetch = MemoryDemand::of_fields(len).inter_node();
            assert!(memory.grow(fetch, None, fetch.total()).is_ok());
        }
    }

    #[test]
    fn delayed_requests_free_their_pool_until_the_delayed_pool_is_full() {
        let memory = RequestMemory::new();
        let all_held = exhaust(&memory, SMALL_MAX);
        assert!(whole(&memory, SMALL_MAX).is_err());
        let delayed: Vec<_> = all_held
            .into_iter()
            .map(|it| memory.move_to_delayed_pool(it))
            .collect();
        assert!(whole(&memory, SMALL_MAX).is_ok());
        let mut all = delayed;
        while let Ok(held) = whole(&memory, SMALL_MAX) {
            all.push(memory.move_to_delayed_pool(held));
        }
        let taken: usize = all.iter().map(RequestPermit::bytes).sum();
        assert!(taken <= SMALL_REQUEST_BYTES_MAX + WAITING_REQUEST_BYTES_MAX);
    }

    #[test]
    fn memory_of_all_sizes_together_is_bounded() {
        let memory = RequestMemory::new();
        let mut held = Vec::new();
        for len in [SMALL_MAX, MODERATE_FRAME_BYTES, FRAME_BYTES_MAX] {
            held.extend(exhaust(&memory, len));
        }
        let taken: usize = held.iter().map(RequestPermit::bytes).sum();
        assert!(taken <= REQUEST_BYTES_MAX, "{taken}");
    }

    #[test]
    fn partial_frames_that_exhaust_the_pool_finish_without_deadlock() {
        let memory = RequestMemory::new();
        let demand = MemoryDemand::of_records(1 << 20);
        let mut half = Vec::new();
        while let Ok(held) = memory.grow(demand, None, 512 << 10) {
            half.push(held);
        }
        assert!(half.len() > 100, "{}", half.len());
        let mut waiting: Vec<PendingPermit> = half
            .into_iter()
            .map(|held| memory.grow(demand, Some(held), demand.total()).unwrap_err())
            .collect();
        while !waiting.is_empty() {
            let before = waiting.len();
            // Each request that gets its full demand completes and releases it.
            waiting.retain_mut(|held| match held.now_or_never() {
                Some(held) => {
                    assert_eq!(held.bytes(), demand.total());
                    false
                }
                None => true,
            });
            assert!(waiting.len() < before, "{before} frames are deadlocked");
        }
    }
}
