//! Decides when a leader deletes an object that its manifest does not name.
//!
//! | the object | is deleted |
//! | --- | --- |
//! | is of no session that the ledger records | never |
//! | is from before tiered storage was disabled | at once |
//! | starts in a gap of the log | never |
//! | starts below the log start offset, and no truncation has removed it | at once |
//! | otherwise: a failed upload, or truncated records | after this leader has seen it for the delay |

use alloc::{collections::BTreeMap, string::String, vec::Vec};

use super::{Entry, Manifest, entry::EVERYTHING, names};
use crate::{
    limits::{REMOTE_DELETE_DELAY, REMOTE_SWEEP_INTERVAL_MAX},
    marks,
    time::{Duration, Instant},
};

#[derive(Debug)]
pub(super) struct Sweep {
    /// `ottla.remote.delete.delay.ms`.
    pub(super) delay: Duration,
    /// The first pause between listings. It doubles, because a listing may lack recent objects.
    interval_min: Duration,
    interval: Duration,
    due: Instant,
    /// When each unreferenced object may be deleted.
    waiting: BTreeMap<String, Instant>,
}

impl Sweep {
    pub(super) fn new(interval_min: Duration) -> Self {
        Self {
            delay: REMOTE_DELETE_DELAY,
            interval_min,
            interval: interval_min,
            due: Instant::default(),
            waiting: BTreeMap::new(),
        }
    }

    /// Whether a listing starts now.
    pub(super) fn starts(&mut self, now: Instant) -> bool {
        let is_due = now >= self.due;
        if is_due {
            self.due = now.after(self.interval);
            self.interval = self
                .interval
                .saturating_mul(2)
                .min(REMOTE_SWEEP_INTERVAL_MAX);
        }
        is_due
    }

    /// An object may have been left behind.
    pub(super) fn hasten(&mut self, now: Instant) {
        self.due = self.due.min(now.after(self.interval_min));
        self.interval = self.interval_min;
    }

    /// Makes a listing due now.
    pub(super) fn restart(&mut self) {
        (self.due, self.interval) = (Instant::default(), self.interval_min);
    }

    /// The listed objects to delete now.
    pub(super) fn select(
        &mut self,
        now: Instant,
        mut listed: Vec<String>,
        (manifest, entry): (&Manifest, &Entry),
    ) -> Vec<String> {
        let previous = core::mem::take(&mut self.waiting);
        let gaps: Vec<_> = manifest.gaps(entry.local_start).collect();
        // A later session may still commit its objects.
        let sessions = entry.sessions.0..=entry.sessions.1;
        listed.retain(|name| {
            let Some((start, id)) = names::parse_segment(name).filter(|&(start, id)| {
                sessions.contains(&id.session) && !manifest.contains(start, id)
            }) else {
                return false;
            };
            marks::REMOTE_ORPHAN_FOUND.reach();
            match entry.valid_end(id.session) {
                EVERYTHING => true,
                _ if gaps.iter().any(|it| it.contains(&start)) => false,
                valid_end if start < manifest.log_start.min(valid_end) => true,
                _ => {
                    let due = previous.get(name).map_or(now.after(self.delay), |it| *it);
                    self.waiting.insert(name.clone(), due);
                    if now < due {
                        self.due = self.due.min(due);
                    }
                    now >= due
                }
            }
        });
        listed
    }
}
