//! Compares a recovered log's leader epochs and producer state with batches that recovery has not
//! read. The cost depends on the number of epochs, and not on the size of the log.
//!
//! | reads | if a batch disagrees |
//! | --- | --- |
//! | the first batch, and those on both sides of each epoch's start | all headers are read, and give the epochs |
//! | the last batches of the snapshot's most recent producers | the snapshots after it are removed, and the log is recovered again |
//!
//! Epochs never decrease, and recovery has checked the last batch. The first row therefore proves
//! the epoch of every batch.

use alloc::{string::ToString as _, vec::Vec};

use bytes::Bytes;

use super::{
    Effect, FileName, HeaderWalk, Log, Request, derived,
    epochs::{EpochEntry, LeaderEpochs},
};
use crate::batch::BatchHeader;

/// The producers whose last batch is looked up. A snapshot of another log fails on its first.
const PRODUCERS_MAX: usize = 4;

/// An audit in progress.
///
/// Call contract: as for [`HeaderWalk`], and then call [`Audit::finish`].
#[doc(hidden)]
#[derive(Debug)]
pub struct Audit {
    /// The remaining checks, last first.
    checks: Vec<(Check, HeaderWalk)>,
    /// The epochs of the headers, once the checkpoint has proved wrong.
    rebuilt: Option<LeaderEpochs>,
    /// The offset of a batch that disproves the producer state.
    disproved_at: Option<i64>,
}

#[derive(Clone, Copy, Debug)]
enum Check {
    Epochs,
    Rebuild,
    Producer { id: i64, offset: i64 },
}

impl Audit {
    /// Plans the checks. Only a replicated log's epochs can decide a truncation.
    #[must_use]
    pub fn new(log: &Log, is_replicated: bool) -> Self {
        let snapshot = log.snapshots.last().copied().unwrap_or(0);
        let last_batches = log
            .producers
            .iter()
            .filter_map(|(id, it)| Some((it.last_batch()?.last_offset, id)));
        let mut last_batches: Vec<_> = last_batches
            .filter(|it| (log.log_start..snapshot).contains(&it.0))
            .collect();
        last_batches.sort_unstable();
        // Recovery has compared the batch before the snapshot.
        last_batches.pop_if(|it| it.0 + 1 == snapshot);
        let recent = last_batches.into_iter().rev().take(PRODUCERS_MAX);
        let check = |(offset, id)| {
            (
                Check::Producer { id, offset },
                HeaderWalk::new(log, offset, offset),
            )
        };
        let mut checks: Vec<_> = recent.map(check).collect();
        let starts = log
            .epochs
            .entries()
            .iter()
            .filter(|it| it.epoch > 0 || it.start_offset > log.log_start);
        for start in starts.filter(|_| is_replicated).map(|it| it.start_offset) {
            checks.push((Check::Epochs, HeaderWalk::new(log, start - 1, start)));
        }
        Self {
            checks,
            rebuilt: None,
            disproved_at: None,
        }
    }

    /// Returns the next read, or `None` at the end.
    pub fn step(&mut self, log: &Log, mut read: Option<Bytes>) -> Option<Request> {
        loop {
            let (check, walk) = self.checks.last_mut()?;
            let mut is_epoch_wrong = false;
            let request = walk.step(log, read.take(), |header| match *check {
                Check::Epochs => {
                    is_epoch_wrong |= !derived::epochs_match(&log.epochs, log.log_start, header)
                }
                Check::Rebuild => assign(self.rebuilt.get_or_insert_default(), header),
                Check::Producer { id, offset } => {
                    let has_offset = (header.base_offset..=header.last_offset()).contains(&offset);
                    if has_offset && header.producer_id != id {
                        self.disproved_at.get_or_insert(offset);
                    }
                }
            });
            if is_epoch_wrong {
                self.checks.retain(|it| !matches!(it.0, Check::Epochs));
                self.checks.push((
                    Check::Rebuild,
                    HeaderWalk::new(log, log.log_start, i64::MAX),
                ));
            } else if request.is_some() {
                return request;
            } else if let Some((Check::Rebuild, walk)) = self.checks.pop() {
                // The mismatch may be damage too, which fetches report.
                self.rebuilt.take_if(|_| walk.has_skipped);
            }
        }
    }

    /// Pushes the repairs. Returns false if the log must be recovered again after them.
    pub fn finish(self, log: &mut Log, out: &mut Vec<Effect>) -> bool {
        // No checksum covers a batch's epoch. Recovery has confirmed the latest one.
        let latest = |epochs: &LeaderEpochs| epochs.latest().map(|it| it.epoch);
        if let Some(epochs) = self.rebuilt.filter(|it| latest(it) <= latest(&log.epochs)) {
            log.epochs = epochs;
            log.epochs.truncate_from_start(log.log_start);
            out.push(log.epochs_effect());
        }
        if let Some(offset) = self.disproved_at {
            let later = log.snapshots.range(offset + 1..);
            let names = later.map(|it| FileName::ProducerSnapshot(*it).to_string());
            out.extend([Effect::Remove(names.collect()), Effect::SyncDir]);
        }
        self.disproved_at.is_none()
    }
}

fn assign(epochs: &mut LeaderEpochs, header: &BatchHeader) {
    let (epoch, start_offset) = (header.partition_leader_epoch, header.base_offset);
    if epochs.latest().is_none_or(|it| it.epoch < epoch) {
        epochs.assign(EpochEntry {
            epoch,
            start_offset,
        });
    }
}
