//! Decides when a fetch completes, and what wakes it until then (Kafka's `DelayedFetch`).

#[cfg(test)]
mod tests;

use alloc::vec::Vec;
use core::time::Duration;

use crate::{
    partition::{Isolation, Offsets},
    time::Instant,
};

/// The limits of a whole fetch request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchLimits {
    /// The record bytes that the fetcher waits for.
    pub min_bytes: usize,
    /// Soft limit on the record bytes of the response.
    pub max_bytes: usize,
    /// How long the fetcher waits for `min_bytes`.
    pub max_wait: Duration,
}

/// A fetch that waits for records.
///
/// The driver calls [`Self::start`] once. It then calls [`Self::try_complete`] at once, and again
/// after each [`Wakeup`], until the fetch completes or [`Self::deadline`] passes. The first row
/// that matches applies. The rows about a partition apply to each partition in request order.
///
/// | call | condition | result |
/// | --- | --- | --- |
/// | `start` | `max_wait` or `min_bytes` is zero | [`FetchStart::Poll`] |
/// | `start` | there are no partitions, or the consumer is redirected | [`FetchStart::Complete`] |
/// | `start` | otherwise | [`FetchStart::Delay`] |
/// | `try_complete` | the deadline has passed | [`CompletionReason::Expired`] |
/// | `try_complete` | a partition has an error | [`CompletionReason::Error`] |
/// | `try_complete` | the fetcher's log diverges from a partition | [`CompletionReason::Diverged`] |
/// | `try_complete` | a follower has a stale high watermark | [`CompletionReason::HighWatermark`] |
/// | `try_complete` | the partitions so far have `min_bytes` | [`CompletionReason::MinBytes`] |
/// | `try_complete` | a partition returns records of a sealed segment | [`CompletionReason::SealedSegment`] |
/// | `try_complete` | otherwise | [`Completion::Wait`] |
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DelayedFetch {
    min_bytes: usize,
    deadline: Instant,
}

/// Whether a new fetch waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchStart {
    /// The fetcher polls instead of waiting. The driver requests the syncs that a waiting fetch
    /// would cause, and reads immediately.
    Poll,
    /// Waiting cannot change the response.
    Complete,
    /// The fetch may have to wait.
    Delay(DelayedFetch),
}

/// What a read of one partition would return now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionStatus {
    /// The requested offset. For a follower, this is its log end offset.
    pub fetch_offset: i64,
    /// The follower's high watermark, or `i64::MAX` if the request has none.
    pub fetcher_high_watermark: i64,
    /// [`Isolation::LogEnd`] for a follower, and otherwise the consumer's isolation level.
    pub isolation: Isolation,
    /// Whether a follower serves this consumer (KIP-392).
    pub is_served_by_follower: bool,
    /// The partition's offsets.
    pub offsets: Offsets,
    /// The end offset that is visible to the fetcher.
    pub visible_end: i64,
    /// Whether the fetcher's log diverges from the partition's.
    pub is_diverging: bool,
    /// The estimated size of the records; `None` if the read returns none.
    pub record_bytes: Option<usize>,
}

/// The result of [`DelayedFetch::try_complete`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Completion {
    /// The driver reads the partitions and responds.
    Complete(CompletionReason),
    /// The driver tries again after any of these wake-ups, or after an error of a partition.
    Wait(Vec<Wakeup>),
}

/// Why a delayed fetch completes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CompletionReason {
    /// `max_wait` has passed.
    Expired,
    /// A partition has an error.
    Error,
    /// The fetcher must truncate its log.
    Diverged,
    /// A follower can advance its high watermark (KIP-1166).
    HighWatermark,
    /// Enough records are available.
    MinBytes,
    /// A read ends with its segment, so waiting would not yield more from a sealed one.
    SealedSegment,
}

/// Occurs when the end offset of `isolation` exceeds `beyond`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wakeup {
    /// The partition's position in the request.
    pub index: usize,
    /// The offset to exceed.
    pub beyond: i64,
    /// Selects the end offset.
    pub isolation: Isolation,
}

impl DelayedFetch {
    /// Starts a fetch of `partitions` partitions. `is_redirected` is set if any of them has a
    /// preferred read replica (KIP-392).
    #[must_use]
    pub fn start(
        now: Instant,
        limits: FetchLimits,
        partitions: usize,
        is_redirected: bool,
    ) -> FetchStart {
        if limits.max_wait.is_zero() || limits.min_bytes == 0 {
            return FetchStart::Poll;
        }
        if partitions == 0 || is_redirected {
            return FetchStart::Complete;
        }
        FetchStart::Delay(Self {
            // Do not wait for more than the response can hold.
            min_bytes: limits.min_bytes.min(limits.max_bytes.max(1)),
            deadline: now.after(limits.max_wait),
        })
    }

    /// When the fetch completes regardless of its partitions.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Decides whether the fetch completes. `partitions` yields `None` for a partition with an
    /// error. `is_sealed` returns whether the fetch offset of the partition at an index is below
    /// the active segment. Both lock a partition, so they are evaluated only as far as needed.
    pub fn try_complete(
        &self,
        now: Instant,
        partitions: impl ExactSizeIterator<Item = Option<PartitionStatus>>,
        mut is_sealed: impl FnMut(usize) -> bool,
    ) -> Completion {
        // The driver has a timer, but continuous wake-ups could hide it.
        if now >= self.deadline {
            return Completion::Complete(CompletionReason::Expired);
        }
        let mut available = 0_usize;
        let mut wakeups = Vec::with_capacity(2 * partitions.len());
        for (index, status) in partitions.enumerate() {
            let Some(status) = status else {
                return Completion::Complete(CompletionReason::Error);
            };
            available = available.saturating_add(status.record_bytes.unwrap_or(0));
            let reason = if status.is_diverging {
                CompletionReason::Diverged
            } else if status.has_stale_high_watermark() {
                CompletionReason::HighWatermark
            } else if available >= self.min_bytes {
                CompletionReason::MinBytes
            } else if status.record_bytes.is_some() && is_sealed(index) {
                CompletionReason::SealedSegment
            } else {
                wakeups.extend(status.wakeups(index));
                continue;
            };
            return Completion::Complete(reason);
        }
        debug_assert!(!wakeups.is_empty(), "a delayed fetch has a partition");
        Completion::Wait(wakeups)
    }
}

impl PartitionStatus {
    /// Whether the fetcher is a follower with a stale high watermark.
    #[must_use]
    pub fn has_stale_high_watermark(&self) -> bool {
        let (end, known) = (self.fetch_offset, self.fetcher_high_watermark);
        self.isolation == Isolation::LogEnd
            && self.offsets.follower_needs_high_watermark(end, known)
    }

    /// The wake-ups for more records, and for a high watermark that the follower can use.
    fn wakeups(&self, index: usize) -> impl Iterator<Item = Wakeup> {
        // On a follower, consumers can read more when the local high watermark advances.
        let more = match self.is_served_by_follower {
            true => (self.offsets.high_watermark, Isolation::Settled),
            false => (self.visible_end, self.isolation),
        };
        let known = self.fetcher_high_watermark;
        let awaits_high_watermark =
            self.isolation == Isolation::LogEnd && known < self.fetch_offset;
        let committed = awaits_high_watermark.then_some((known, Isolation::Settled));
        let targets = [Some(more), committed].into_iter().flatten();
        targets.map(move |(beyond, isolation)| Wakeup {
            index,
            beyond,
            isolation,
        })
    }
}
