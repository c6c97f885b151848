//! Makes a stopped node's log directory independent of its journal.
//!
//! | a partition | without `--accept-loss` | with it |
//! |---|---|---|
//! | has all entries | is restored | the same |
//! | has a defect that is no loss | is restored | is restored, and its recovery point is lowered |
//! | has lost entries | stays, and so does the journal | is restored, and its recovery point is lowered |
//! | is checkpointed, but has no directory | the journal stays | is given up |
//! | is checkpointed without a topic id | is restored; the file stays if it has unclaimed entries | is restored |
//!
//! Tokens go only after the next start is certain to recover the logs from valid recovery points.

use alloc::{
    collections::BTreeSet,
    format,
    string::{String, ToString as _},
    vec::Vec,
};

use super::{
    Contents, JOURNAL_FILE, Token,
    recovery::{self, FileOp, Replayer},
};
use crate::{ids::TopicPartition, log::checkpoint::Offsets};

/// The result of an [`OfflineReplay`].
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct JournalRecovery {
    /// The number of partitions that no longer depend on the journal.
    pub restored: usize,
    /// One line for each partition that may have lost records, and for a file that was kept.
    pub warnings: Vec<String>,
    /// Whether the journal stays, because a loss was not accepted.
    pub is_incomplete: bool,
}

/// A durable change of the log directory.
#[derive(Debug)]
pub enum OfflineStep {
    /// Remove the marker of a clean shutdown.
    MarkUnclean,
    /// Replace the checkpoint of the recovery points.
    WritePoints(Offsets),
    /// Change the partition directory with this name.
    Partition(String, FileOp),
    /// Remove the journal's file.
    RemoveJournal,
    /// Remove the journal's guard.
    RemoveGuard,
}

/// How the partition directories compare with the checkpoints.
#[derive(Debug, Default)]
pub struct Presence {
    /// The checkpointed partitions that have no directory, or only an earlier topic's.
    pub absent: Vec<TopicPartition>,
    /// Whether a checkpoint entry has no topic id, so that its directory may be an earlier topic's.
    pub lacks_ids: bool,
}

/// The replay of all partitions of a log directory. The driver stops at the first error.
#[derive(Debug, Default)]
pub struct OfflineReplay {
    contents: Contents,
    points: Offsets,
    accepts_loss: bool,
    removals: Vec<OfflineStep>,
    claimed: BTreeSet<Token>,
    result: JournalRecovery,
}

impl OfflineReplay {
    /// `points` are the checkpointed recovery points.
    #[must_use]
    pub fn new(contents: Contents, points: Offsets, accepts_loss: bool) -> Self {
        Self {
            contents,
            points,
            accepts_loss,
            ..Self::default()
        }
    }

    /// The operations that restore the partition in the directory `dir`.
    pub fn restore(
        &mut self,
        name: &TopicPartition,
        dir: &str,
        mut replayer: Replayer<'_>,
    ) -> Vec<FileOp> {
        if let Some(defect) = replayer.defect(&self.contents) {
            self.result.warnings.push(format!("{name}: {defect}"));
            if self.accepts_loss {
                let point = self.points.entry((name.topic.to_string(), name.partition));
                point.and_modify(|it| _ = replayer.accept_loss(it));
            } else if defect.is_loss() {
                self.result.is_incomplete = true;
                return Vec::new();
            }
        }
        let all = recovery::all_tokens(replayer.files);
        if !all.is_empty() {
            let ops = recovery::remove(&all, false);
            self.removals
                .extend(ops.map(|op| OfflineStep::Partition(dir.into(), op)));
        }
        self.claimed.extend(all);
        self.result.restored += usize::from(replayer.has_tokens());
        replayer.restore(&self.contents)
    }

    /// The remaining steps.
    #[must_use]
    pub fn finish(
        self,
        has_guard_dir: bool,
        presence: &Presence,
    ) -> (Vec<OfflineStep>, JournalRecovery) {
        let (mut steps, mut result) = (Vec::new(), self.result);
        if result.restored > 0 || has_guard_dir {
            steps.push(OfflineStep::MarkUnclean);
        }
        if self.accepts_loss && !result.warnings.is_empty() {
            steps.push(OfflineStep::WritePoints(self.points));
        }
        steps.extend(self.removals);
        for name in &presence.absent {
            let why = "its directory is missing, and the journal may have records for it";
            result.warnings.push(format!("{name}: {why}"));
            result.is_incomplete |= !self.accepts_loss;
        }
        if !result.is_incomplete {
            let mut entries = self.contents.entries().iter();
            let has_unclaimed = entries.any(|it| !self.claimed.contains(&it.token));
            if presence.lacks_ids && has_unclaimed && !self.accepts_loss {
                result.warnings.push(format!(
                    "kept {JOURNAL_FILE}, because the checkpoints lack topic ids; it is needed only if a partition's directory was replaced"
                ));
            } else {
                steps.push(OfflineStep::RemoveJournal);
            }
            steps.push(OfflineStep::RemoveGuard);
        }
        (steps, result)
    }
}
