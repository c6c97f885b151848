//! Deprecated names in [`crate::partition`] that have been renamed.

use alloc::vec::Vec;

use crate::{
    partition::{Offsets, Partition, QueryError},
    time::Instant,
};

impl Offsets {
    #[deprecated(note = "use `follower_needs_high_watermark`")]
    #[doc(hidden)]
    #[must_use]
    pub fn is_news_to(&self, end: i64, known: i64) -> bool {
        self.follower_needs_high_watermark(end, known)
    }
}

impl Partition {
    #[deprecated(note = "use `has_pending_isr_change`")]
    #[doc(hidden)]
    #[must_use]
    pub fn may_have_handed_over(&self) -> bool {
        self.has_pending_isr_change()
    }

    #[deprecated(note = "use `maximal_isr`")]
    #[doc(hidden)]
    #[must_use]
    pub fn counted(&self) -> Option<(i32, i32, Vec<i32>)> {
        self.maximal_isr()
    }

    #[deprecated(note = "use `read_replica_candidates`")]
    #[doc(hidden)]
    #[must_use]
    pub fn others_with(&self, offset: i64) -> Vec<(i32, i64)> {
        self.read_replica_candidates(offset)
    }

    #[deprecated(note = "use `check_high_watermark_known`")]
    #[doc(hidden)]
    pub fn check_end(&self) -> Result<(), QueryError> {
        self.check_high_watermark_known()
    }

    #[deprecated(note = "use `is_leadership_confirmed_since`")]
    #[doc(hidden)]
    pub fn is_followed_since(&self, then: Instant) -> Result<bool, QueryError> {
        self.is_leadership_confirmed_since(then)
    }
}
