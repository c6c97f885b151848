//! Whether a leader's metadata log continues the local one (ADR 0030).
//!
//! Raft compares logs by epoch and offset. That holds only within one history: a controller that
//! starts on an empty or restored disk uses the same epochs and offsets again, under the same
//! cluster id. A follower therefore asks each leader for batches that it already has.
//!
//! | the last local batch | the last committed batch | [`Verdict`] |
//! | --- | --- | --- |
//! | `Same` | not requested | `Continues` |
//! | `Missing` | `Same` | `Continues`: Raft truncates the rest |
//! | `Rewritten` | `Same` | `DropLastBatch` |
//! | not `Same` | `Missing` or `Rewritten` | `Foreign` |
//! | not `Same` | `Unknown` | none: [`Lineage`](super::lineage::Lineage) decides |

use alloc::collections::BTreeSet;

use ottla_wire::records::BatchHeader;

use super::{LogEnd, ReplicaKey, Request};

/// What a leader has in place of a local batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// The same batch.
    Same,
    /// Nothing of that epoch.
    Missing,
    /// Other records of the same epoch, which Raft would take for equal.
    Rewritten,
    /// One of the logs has no batch there, because it is empty or starts later.
    Unknown,
}

impl Comparison {
    /// Compares a local batch with the leader's at its offset. The checksum covers the timestamps.
    #[must_use]
    pub fn of(own: &BatchHeader, leaders: &BatchHeader) -> Self {
        if own.partition_leader_epoch != leaders.partition_leader_epoch {
            Self::Missing
        } else if (own.base_offset, own.crc) == (leaders.base_offset, leaders.crc) {
            Self::Same
        } else {
            Self::Rewritten
        }
    }
}

/// What a follower does about a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Replicate from it.
    Continues,
    /// Truncate one uncommitted batch, and compare again. An epoch has had two leaders, because a
    /// voter forgot its vote.
    DropLastBatch,
    /// Take nothing from it.
    Foreign,
}

impl Verdict {
    /// Applies the module's table.
    #[must_use]
    pub fn of(last: Comparison, committed: Comparison) -> Option<Self> {
        match (last, committed) {
            (Comparison::Same, _) => Some(Self::Continues),
            (_, Comparison::Unknown) => None,
            _ => Some(Self::given(last, committed == Comparison::Same)),
        }
    }

    /// The verdict once it is known whether the leader has the committed records.
    #[must_use]
    pub fn given(last: Comparison, has_committed: bool) -> Self {
        match (has_committed, last) {
            (false, _) => Self::Foreign,
            (true, Comparison::Rewritten) => Self::DropLastBatch,
            (true, _) => Self::Continues,
        }
    }
}

/// Whether `voters` can elect a leader without the node `id`.
#[must_use]
pub fn has_majority_without(voters: &[ReplicaKey], id: i32) -> bool {
    voters.iter().filter(|voter| voter.id != id).count() > voters.len() / 2
}

/// Whether the sole voter `me`, which `leads` in that epoch if at all, has split from a quorum that
/// has a leader in `epoch`, and `entry` for this node id. A node that has not led yet follows that
/// leader if it is the same voter.
#[must_use]
pub fn has_split(me: ReplicaKey, leads: Option<i32>, entry: ReplicaKey, epoch: i32) -> bool {
    entry != me || leads.is_some_and(|own| epoch >= own)
}

/// Whether a request belongs to the first election of a new cluster. A node that stores partitions
/// knows that its cluster is not new.
#[must_use]
pub fn founds_cluster(request: &Request) -> bool {
    matches!(request, Request::Vote { log, .. } if *log == LogEnd::default())
}

/// The voters that follow a leader of an epoch before the last local record's. Such a leader is
/// never followed, so its log is never compared.
#[derive(Debug, Default)]
pub struct EarlierEpochs {
    log_epoch: i32,
    voters: BTreeSet<i32>,
}

impl EarlierEpochs {
    /// Records the epoch of the leader that `voter` names, if any. `log_epoch` is from before the
    /// request. Returns whether the quorum is foreign: a majority has voted in `log_epoch`, so all
    /// voters cannot be in earlier ones.
    pub fn on_response(
        &mut self,
        voters: &[ReplicaKey],
        voter: i32,
        leader_epoch: Option<i32>,
        log_epoch: i32,
    ) -> bool {
        let is_earlier = leader_epoch.is_some_and(|epoch| epoch < log_epoch);
        if core::mem::replace(&mut self.log_epoch, log_epoch) != log_epoch || !is_earlier {
            self.voters.clear();
        }
        self.voters.extend(is_earlier.then_some(voter));
        is_earlier && voters.iter().all(|voter| self.voters.contains(&voter.id))
    }
}
