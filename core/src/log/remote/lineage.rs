//! Finds a leader's own earlier records among the objects that a truncation has given up.
//!
//! After two unclean elections, a leader's local log can continue a history that the first one
//! removed from the manifest. The search goes backwards from the local log start offset.
//!
//! | the object reaches the records found so far, and | result |
//! | --- | --- |
//! | has their leader epoch there, or is of their session | it is of the leader's history |
//! | also starts at or below the truncation of its session | it joins the remote log; the search ends |
//! | otherwise | it is passed over |

use alloc::vec::Vec;

use super::{Entry, Inspected, LocalLog, Manifest, SegmentId};

#[derive(Debug)]
pub(super) struct Lineage {
    /// The first offset of the records found so far, with its epoch and session.
    start: i64,
    epoch: i32,
    session: Option<u32>,
    /// The remote log start offset.
    floor: i64,
    /// The objects to inspect with their first offsets, highest last.
    candidates: Vec<(SegmentId, i64)>,
    /// The objects of the history, each with the offset at which the next one takes over.
    found: Vec<(Inspected, i64)>,
    junction: Option<i64>,
}

impl Lineage {
    /// `None` unless an unclean election may have removed the records before the local log.
    pub(super) fn new(local: &LocalLog<'_>, manifest: &Manifest, entry: &Entry) -> Option<Self> {
        let log = local.log;
        let (floor, start) = (manifest.log_start, log.log_start());
        let deleted = log.deleted_epoch().map(|it| it.epoch);
        let epoch = deleted.or(log.epochs().epoch_for_offset(start))?;
        let is_truncated = entry
            .truncations
            .iter()
            .any(|it| (0..start).contains(&it.1));
        let mut adjacent = start - 1..manifest.end().min(start + 1);
        let is_continued = floor >= start
            || adjacent.any(|it| manifest.epochs.epoch_for_offset(it) == Some(epoch));
        (is_truncated && !is_continued && local.consent.unclean_epoch > Some(epoch)).then_some(
            Self {
                start,
                epoch,
                session: None,
                floor,
                candidates: Vec::new(),
                found: Vec::new(),
                junction: None,
            },
        )
    }

    pub(super) fn on_listed(&mut self, objects: &[(SegmentId, i64)], entry: &Entry) {
        self.candidates = objects.into();
        self.candidates.retain(|(id, start)| {
            id.session >= entry.sessions.0
                && *start <= self.start
                && (0..self.start).contains(&entry.valid_end(id.session))
        });
        self.candidates
            .sort_unstable_by_key(|(id, start)| (*start, *id));
    }

    pub(super) fn next_candidate(&mut self) -> Option<(SegmentId, i64)> {
        self.candidates.pop().filter(|_| self.junction.is_none())
    }

    pub(super) fn on_inspected(&mut self, object: &Inspected, entry: &Entry) {
        let (segment, epochs) = object;
        let epoch_at = |at| Some(epochs.iter().rfind(|it| it.start_offset <= at)?.epoch);
        let session = segment.id.session;
        let valid_end = entry.valid_end(session).max(self.floor);
        let joins = segment.start <= valid_end;
        if joins {
            self.candidates.retain(|it| it.0.session != session);
        }
        let is_own = self.session == Some(session) || epoch_at(self.start) == Some(self.epoch);
        if !is_own || segment.end < self.start {
            return;
        }
        if segment.start < self.start {
            self.found.push((object.clone(), self.start));
        }
        self.junction = joins.then_some(valid_end.min(self.start));
        (self.start, self.session) = (segment.start, Some(session));
        self.epoch = epoch_at(segment.start).unwrap_or(self.epoch);
    }

    /// The offset from which the objects replace the remote log, if they reach back to it.
    pub(super) fn junction(&self) -> Option<i64> {
        self.junction
    }

    /// Adds the objects to the remote log, if that is truncated to the junction.
    pub(super) fn restore(&self, manifest: &mut Manifest, entry: &mut Entry) {
        if self.junction() != Some(manifest.end()) {
            return;
        }
        // The manifest may have the first part of the first object.
        manifest.truncate(self.start.max(self.floor));
        for ((segment, epochs), end) in self.found.iter().rev() {
            manifest.insert(*segment, epochs, *end);
            entry.restore(segment.id.session, *end);
        }
    }
}
