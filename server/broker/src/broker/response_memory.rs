//! The memory budget for records in fetch responses, from before the read until the socket write.
//!
//! A client that fetches much and does not read holds its memory, so each grant depends on the free
//! memory. Small responses have their own pool. A fetch that does not fit the large pool gets a
//! small response, so no fetch waits for large ones.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use ottla_core::limits::{RESPONSE_BYTES_MAX, RESPONSE_BYTES_SMALL, SMALL_RESPONSE_BYTES_MAX};
use ottla_io::Io;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Bytes per semaphore permit. A semaphore acquires at most `u32::MAX` permits.
const UNIT: usize = 1024;

/// Grants memory for fetch responses. Clones share the budget.
#[derive(Clone, Debug)]
pub(crate) struct ResponseMemory {
    small: Arc<Semaphore>,
    large: Arc<Semaphore>,
}

/// Memory for the records of one response. Dropping it releases the unused part.
#[derive(Debug)]
pub(crate) struct ResponsePermit {
    permit: OwnedSemaphorePermit,
    /// The pool to acquire more from.
    pool: Arc<Semaphore>,
}

/// Records that hold their memory until they are sent.
struct ChargedRecords {
    records: Bytes,
    _share: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for ChargedRecords {
    fn as_ref(&self) -> &[u8] {
        &self.records
    }
}

impl ResponseMemory {
    pub(crate) fn new() -> Self {
        let of = |bytes| Arc::new(Semaphore::new(bytes / UNIT));
        Self {
            small: of(SMALL_RESPONSE_BYTES_MAX),
            large: of(RESPONSE_BYTES_MAX - SMALL_RESPONSE_BYTES_MAX),
        }
    }

    /// Acquires `requested` bytes, or a small grant if that much is not free. Returns `None` if
    /// even a small grant is not available within `timeout`.
    pub(crate) async fn acquire<I: Io>(
        &self,
        io: &I,
        requested: usize,
        timeout: Duration,
    ) -> Option<ResponsePermit> {
        if requested > RESPONSE_BYTES_SMALL
            && let Some(grant) = ResponsePermit::try_acquire(&self.large, requested)
        {
            return Some(grant);
        }
        let requested = requested.min(RESPONSE_BYTES_SMALL);
        if let Some(grant) = ResponsePermit::try_acquire(&self.small, requested) {
            return Some(grant);
        }
        let waiting = Arc::clone(&self.small).acquire_many_owned(units(requested));
        // The semaphore is never closed.
        let permit = io.timeout(timeout, waiting).await?.ok()?;
        let pool = Arc::clone(&self.small);
        Some(ResponsePermit { permit, pool })
    }

    /// Whether memory is so low that clients with unread responses should be disconnected.
    pub(crate) fn is_low(&self) -> bool {
        let is_pool_low = |pool: &Semaphore, all: usize| pool.available_permits() < all / UNIT / 4;
        is_pool_low(&self.small, SMALL_RESPONSE_BYTES_MAX)
            || is_pool_low(&self.large, RESPONSE_BYTES_MAX - SMALL_RESPONSE_BYTES_MAX)
    }
}

impl ResponsePermit {
    fn try_acquire(pool: &Arc<Semaphore>, bytes: usize) -> Option<Self> {
        let permit = Arc::clone(pool).try_acquire_many_owned(units(bytes)).ok()?;
        let pool = Arc::clone(pool);
        Some(Self { permit, pool })
    }

    /// The bytes that this permit still covers.
    pub(crate) fn bytes(&self) -> usize {
        self.permit.num_permits() * UNIT
    }

    /// Moves a part of the permit to `records`, until their last slice is dropped.
    pub(crate) fn attach(&mut self, records: Bytes) -> Bytes {
        if records.is_empty() {
            return records;
        }
        match self.split(records.len()) {
            Some(_share) => Bytes::from_owner(ChargedRecords { records, _share }),
            None => records,
        }
    }

    /// Takes the part of the permit that covers `bytes`.
    pub(crate) fn split(&mut self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let requested = bytes.div_ceil(UNIT);
        let missing = requested.saturating_sub(self.permit.num_permits());
        let missing = missing.min(self.pool.available_permits());
        if missing > 0
            && let Some(more) = Self::try_acquire(&self.pool, missing * UNIT)
        {
            self.permit.merge(more.permit);
        }
        // The first batch must be returned even if it exceeds the permit (KIP-74).
        let share = self.permit.num_permits().min(requested);
        self.permit.split(share)
    }
}

fn units(bytes: usize) -> u32 {
    u32::try_from(bytes.div_ceil(UNIT)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_release_their_memory_when_the_last_slice_is_dropped() {
        let memory = ResponseMemory::new();
        let all = memory.large.available_permits();
        let mut grant = ResponsePermit::try_acquire(&memory.large, 3 << 20).unwrap();
        let records = grant.attach(Bytes::from(vec![1; 2 << 20]));
        let rest = grant.bytes();
        assert_eq!(rest, 1 << 20);
        drop(grant);
        assert_eq!(memory.large.available_permits(), all - (2 << 10));
        let slice = records.slice(10..20);
        drop(records);
        assert_eq!(memory.large.available_permits(), all - (2 << 10));
        drop(slice);
        assert_eq!(memory.large.available_permits(), all);
    }

    #[test]
    fn oversized_first_batch_is_charged_up_to_the_free_memory() {
        let memory = ResponseMemory::new();
        let mut grant = ResponsePermit::try_acquire(&memory.small, 1 << 20).unwrap();
        let _rest =
            ResponsePermit::try_acquire(&memory.small, SMALL_RESPONSE_BYTES_MAX - (2 << 20))
                .unwrap();
        let held = grant.attach(Bytes::from(vec![1; 3 << 20]));
        assert_eq!(held.len(), 3 << 20);
        assert!(memory.is_low());
        assert_eq!(memory.small.available_permits(), 0);
        drop((held, grant));
        assert_eq!(memory.small.available_permits(), 2 << 10);
    }
}
