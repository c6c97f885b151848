//! Deprecated names of `quorum`.

use crate::quorum::{ElectionResponse, VoterHistory};

#[deprecated(note = "use `ElectionResponse`")]
#[doc(hidden)]
pub type Answer = ElectionResponse;

impl<V> VoterHistory<V> {
    #[deprecated(note = "use `truncate`")]
    #[doc(hidden)]
    pub fn cut(&mut self, offset: i64) {
        self.truncate(offset);
    }

    #[deprecated(note = "use `apply_snapshot`")]
    #[doc(hidden)]
    pub fn begin_at(&mut self, offset: i64, voters: Option<V>) {
        self.apply_snapshot(offset, voters);
    }

    #[deprecated(note = "use `last_record_offset`")]
    #[doc(hidden)]
    #[must_use]
    pub fn newest(&self, log_end: i64) -> Option<i64> {
        self.last_record_offset(log_end)
    }
}
