//! The objects beyond the end of a manifest. A restored ledger does not know how far the original
//! has uploaded, so only they reveal that the manifest is outdated or that a lost one was longer.

use alloc::vec::Vec;

use super::SegmentId;

/// The objects with their first offsets, newest last.
#[derive(Debug, Default)]
pub(super) struct Tail(Vec<(SegmentId, i64)>);

impl Tail {
    /// `objects` are sorted. Those of a session before `session` may have been given up.
    pub(super) fn new(objects: &[(SegmentId, i64)], session: u32) -> Self {
        let mut tail = Self(objects.into());
        tail.follow(session);
        tail
    }

    /// The log continues with an object of this session, which has replaced the earlier ones.
    pub(super) fn follow(&mut self, session: u32) {
        self.0.retain(|it| it.0.session >= session);
    }

    /// Removes the newest object that starts at `end`.
    pub(super) fn take_next(&mut self, end: i64) -> Option<(SegmentId, i64)> {
        let next = self.0.iter().rposition(|it| it.1 == end)?;
        Some(self.0.remove(next))
    }

    /// The first offset of the objects that start at `offset` or later.
    pub(super) fn first_from(&self, offset: i64) -> Option<i64> {
        self.0
            .iter()
            .map(|it| it.1)
            .filter(|it| *it >= offset)
            .min()
    }

    pub(super) fn last_start(&self) -> Option<i64> {
        self.0.iter().map(|it| it.1).max()
    }

    pub(super) fn last_session(&self) -> u32 {
        self.0.last().map_or(0, |it| it.0.session)
    }
}
