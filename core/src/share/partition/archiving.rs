//! The records of a [`SharePartition`] that wait for their dead letters.
//!
//! The order of the three writes makes a failover safe at every point:
//!
//! 1. The coordinator stores the record as archiving. No later leader delivers it, so a record with
//!    a dead letter is never accepted.
//! 2. The dead letter is committed.
//! 3. The coordinator stores the record as archived. Until then a new leader repeats step 2.

use alloc::vec::Vec;
use core::ops::Range;

use super::{Ranges, RecordState, ShareConfig, SharePartition};
use crate::share::dead_letters::{Scope, Undeliverable};

impl SharePartition {
    pub(super) fn note_rejected(&mut self, range: Range<i64>) {
        let limit = self.config.delivery_limit;
        for (last, ()) in self
            .records
            .select(range, |it| (it.count >= limit).then_some(()))
        {
            self.rejected_last.set(last, ());
        }
    }

    /// The records whose dead letters are due, in the order of their offsets.
    #[doc(hidden)]
    #[must_use]
    pub fn undeliverable(&self) -> Vec<Undeliverable> {
        let mut due = Ranges::default();
        let all = self.records.iter();
        for (range, it) in all.filter(|(_, it)| it.state == RecordState::Archiving) {
            due.set(
                range.clone(),
                (it.count, it.count < self.config.delivery_limit),
            );
            for (rejected, ()) in self.rejected_last.within(range) {
                due.set(rejected, (it.count, true));
            }
        }
        if due.iter().next().is_some() {
            let in_flight = self.writing.iter().flat_map(|(_, records)| records.iter());
            for (unstored, ()) in self.unwritten.iter().chain(in_flight) {
                due.remove(unstored);
            }
        }
        let runs = due.iter();
        runs.map(|(offsets, &(delivery_count, is_rejected))| Undeliverable {
            offsets,
            delivery_count,
            is_rejected,
        })
        .collect()
    }

    /// Archives the records whose dead letters are committed.
    #[doc(hidden)]
    pub fn on_dead_letters_committed(&mut self, written: &[Range<i64>]) {
        for range in written {
            self.rejected_last.remove(range.clone());
            self.change(range.clone(), |it| {
                (it.state == RecordState::Archiving).then(|| it.ended(RecordState::Archived))
            });
        }
        self.advance();
    }

    /// Applies the group's settings. Without a dead-letter topic, no record waits for one.
    pub(in crate::share) fn configure(&mut self, config: ShareConfig) {
        self.config = config;
        if config.dead_letters == Scope::None {
            self.on_dead_letters_committed(core::slice::from_ref(&self.window.clone()));
        }
    }
}
