//! Decides where a follower with an empty log starts, and with which producer state.
//!
//! | event | [`RestoreStep`] |
//! | --- | --- |
//! | the manifest is of an earlier leader, which may have had other records | `Stale` |
//! | it is older than the ledger, or the store is not this cluster's | `Stale` |
//! | the offset would leave a gap after the remote log | `Done` before that gap, without producers |
//! | no segment from the offset on has a snapshot | `Replay` |
//! | otherwise | `Read` the first such snapshot |
//! | the snapshot is intact | `Done` at the end of its segment |
//! | it is missing or damaged | `Read` the next one; `Replay` after the last |
//! | the store has failed | the same, but `Retry` after the last |

use alloc::boxed::Box;

use bytes::Bytes;

use super::{Corrupt, Found, Manifest, RemoteSegment, claim::Access};

/// The producer snapshots that a follower tries before it loads the manifest again.
const RESTART_POINTS_MAX: usize = 16;

/// What the driver does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RestoreStep {
    /// Read the segment's producer snapshot, and call [`Restore::on_read`].
    Read(RemoteSegment),
    /// Start the log at its offset, with the result of a [`Replay`](super::Replay).
    Replay(Box<Manifest>),
    /// Start the log at this offset, with this producer snapshot.
    Done(i64, Option<Bytes>),
    /// The leader has not committed a manifest to this store. Load it again later.
    Stale,
    /// The store has failed. Load the manifest again later.
    Retry,
}

/// One attempt to restore from a manifest.
#[derive(Debug)]
pub struct Restore {
    manifest: Option<Manifest>,
    step: RestoreStep,
    reads: usize,
}

impl Restore {
    /// For a follower in `epoch`, whose empty log is at `offset`.
    #[must_use]
    pub fn new(found: Found, epoch: i32, offset: i64) -> Self {
        let step = match found.for_follower(epoch) {
            None => {
                crate::marks::REMOTE_MANIFEST_STALE.reach();
                RestoreStep::Stale
            }
            Some((_, start_max)) if offset > start_max => RestoreStep::Done(start_max, None),
            Some((manifest, _)) => match manifest.restart_point(offset) {
                Some(segment) => RestoreStep::Read(*segment),
                None => RestoreStep::Replay(Box::new(manifest.clone())),
            },
        };
        Self {
            manifest: found.manifest,
            step,
            reads: 0,
        }
    }

    /// The current step.
    #[must_use]
    pub fn step(&self) -> RestoreStep {
        self.step.clone()
    }

    /// Takes the snapshot, unless the read has failed. That of a missing object is empty. Returns
    /// its damage, for the driver's log.
    pub fn on_read(&mut self, snapshot: Option<Bytes>) -> Option<Corrupt> {
        let (RestoreStep::Read(segment), Some(manifest)) = (&self.step, &self.manifest) else {
            return None;
        };
        let checked = snapshot.as_ref().map(RemoteSegment::check_snapshot);
        self.reads += 1;
        self.step = match manifest.restart_point(segment.end + 1) {
            _ if checked == Some(Ok(())) => RestoreStep::Done(segment.end, snapshot),
            Some(later) if self.reads < RESTART_POINTS_MAX => RestoreStep::Read(*later),
            _ if checked.is_some() => RestoreStep::Replay(Box::new(manifest.clone())),
            _ => RestoreStep::Retry,
        };
        checked?.err()
    }
}

impl Found {
    /// For a follower in `epoch`: the leader's manifest, and the highest offset at which its log
    /// may start without a gap. `None` until the leader has committed one to this store.
    fn for_follower(&self, epoch: i32) -> Option<(&Manifest, i64)> {
        let manifest = self.manifest.as_ref();
        let manifest = manifest.filter(|it| it.leader_epoch >= epoch)?;
        if !manifest.has_recorded_session() {
            return Some((manifest, i64::MAX));
        }
        let is_current = manifest.sessions == self.entry.sessions
            && manifest.end() >= self.entry.end
            && matches!(self.access, Access::Owned(_));
        is_current.then(|| (manifest, manifest.end().max(self.entry.local_start)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::log::{
        remote::{Entry, SegmentId, claim::Claim},
        snapshot,
    };

    /// Segments of ten offsets. A snapshot is absent (0), unreadable (1), damaged (2) or intact.
    fn found(snapshots: &[u32]) -> Found {
        let mut manifest = Manifest::new(0, 0);
        manifest.leader_epoch = 1;
        manifest.revise(0, true);
        for (start, &snapshot_bytes) in (0..).step_by(10).zip(snapshots) {
            manifest.segments.push(RemoteSegment {
                id: SegmentId {
                    session: 0,
                    sequence: 0,
                },
                start,
                end: start + 10,
                max_timestamp: 0,
                retained_since: 0,
                record_bytes: 0,
                chunks: 0,
                index_bytes: 0,
                snapshot_bytes,
            });
        }
        Found {
            access: Access::Owned(Claim::default()),
            manifest: Some(manifest),
            entry: Entry::default(),
        }
    }

    #[test]
    fn local_retention_stops_at_the_last_offset_with_producers() {
        for (snapshots, expected) in [
            ([0, 0, 0], 0),
            ([1, 0, 0], 10),
            ([0, 1, 0], 20),
            ([1, 0, 1], 30),
        ] {
            let manifest = found(&snapshots).manifest.unwrap();
            assert_eq!(manifest.last_restart_offset(), expected);
            assert!(
                (1..=30)
                    .all(|offset| manifest.restart_point(offset).is_some() == (offset <= expected))
            );
        }
    }

    proptest! {
        #[test]
        fn follower_starts_at_the_first_intact_snapshot_of_a_current_manifest(
            snapshots in prop::collection::vec(0..4_u32, 0..RESTART_POINTS_MAX),
            offset in 1..100_i64,
            flaw in 0..12,
        ) {
            let (mut found, mut epoch, end) = (found(&snapshots), 1, 10 * snapshots.len() as i64);
            match flaw {
                0 => epoch = 2,
                1 => found.entry.sessions.1 = 1,
                2 => found.entry.end = end + 1,
                3 => found.access = Access::Unclaimed,
                4 => found.manifest = None,
                _ => {}
            }
            let intact = snapshot::format(core::iter::empty());
            let objects = [None, None, Some(intact.slice(1..)), Some(intact.clone())];
            let mut restore = Restore::new(found, epoch, offset);
            while let RestoreStep::Read(it) = restore.step() {
                let damage = restore.on_read(objects[it.snapshot_bytes as usize].clone());
                prop_assert_eq!(damage.is_some(), it.snapshot_bytes == 2);
            }
            let mut later = (10..).step_by(10).zip(snapshots).filter(|it| it.0 >= offset);
            let last_read = later.clone().map(|it| it.1).filter(|it| *it > 0).last();
            let first = later.find(|it| it.1 == 3);
            let expected = match first {
                _ if flaw < 5 => RestoreStep::Stale,
                Some((start, _)) => RestoreStep::Done(start, Some(intact)),
                None if last_read == Some(1) => RestoreStep::Retry,
                None if offset > end => RestoreStep::Done(end, None),
                None => RestoreStep::Replay(Box::new(restore.manifest.clone().unwrap())),
            };
            prop_assert_eq!(restore.step(), expected);
        }
    }
}
