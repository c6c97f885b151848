//! Following: copying the leader's log (KIP-101, KIP-595).
//!
//! A follower asks for what comes behind its log once all of that is durable. So the offset that it asks from tells
//! the leader how much it holds for good, and what arrives while it syncs comes with the next answer, as in a
//! group commit. Until the answer is there its log does not change, so an answer fits the log or is not for it.
//!
//! Where the leader's log is another one, the files are opened anew, and cut: what is done after a failed write
//! serves here too. The records that go were never settled.

use alloc::vec::Vec;

use bytes::Bytes;

use super::{Acks, AppendOptions, Condition, EpochEnd, Origin, Output, Partition, append::Records};
use crate::{
    batch,
    limits::REPLICA_FETCH_BACKOFF,
    marks,
    replication::{Policy, Role},
    time::{Instant, Now},
};

/// What a follower asks its leader for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaFetch {
    /// Who leads.
    pub leader: i32,
    /// Under which epoch.
    pub epoch: i32,
    /// Where the follower's log ends, all of it durable.
    pub offset: i64,
    /// The epoch of its last record, if it has one.
    pub last_epoch: Option<i32>,
    /// Where its log starts.
    pub log_start: i64,
    /// How far it knows the log to be settled.
    pub high_watermark: i64,
}

/// What a leader answers to a [`ReplicaFetch`].
#[derive(Clone, Debug)]
pub struct LeaderLog {
    /// Where its log starts.
    pub log_start: i64,
    /// Its high watermark.
    pub high_watermark: i64,
    /// What it has for the follower.
    pub found: Found,
}

/// What a leader has behind the end of a follower's log.
#[derive(Clone, Debug)]
pub enum Found {
    /// These records. None, if there are no more yet.
    Records(Bytes),
    /// Other records before it: the logs part where this epoch ends, or earlier.
    Parted(EpochEnd),
    /// Nothing there: its log ends before (`OFFSET_OUT_OF_RANGE`), or starts later.
    OutOfRange {
        /// Its end.
        log_end: i64,
    },
    /// A snapshot, which this node has now, of all that lies before the leader's `log_start`.
    Snapshot,
}

/// How far a node is with copying.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Following {
    /// It copies nobody's log.
    Nobody,
    /// It asks as soon as all that it has is durable.
    Settling,
    /// It waits for the answer.
    Asked(ReplicaFetch),
    /// What it got could not be written: it asks again, but not at once.
    Resting(Instant),
}

impl Partition {
    /// Begins to copy the log of `leader`, or goes on with it.
    pub(super) fn begin_to_follow(&mut self, now: Now, out: &mut Vec<Output>) {
        self.following = Following::Settling;
        if self.is_online() {
            self.commit(now, out);
        }
        self.ask_leader(out);
    }

    /// Copies nobody's log any more.
    pub(super) fn stop_following(&mut self, out: &mut Vec<Output>) {
        if let Following::Asked(_) = core::mem::replace(&mut self.following, Following::Nobody) {
            out.push(Output::Fetch(None));
        }
    }

    /// Asks the leader for more, if all that it gave is durable.
    pub(super) fn ask_leader(&mut self, out: &mut Vec<Output>) {
        let Role::Follower { leader } = self.replication.role() else {
            return;
        };
        // Readers of an offset that retention has deleted here, and not there, would be sent here for ever.
        let start = self.log.log_start();
        if matches!(self.following, Following::Asked(asked) if asked.log_start != start) {
            self.following = Following::Settling;
        }
        let offset = self.log.log_end();
        let is_settled = self.undoing.is_none() && self.durable_end() >= offset;
        if self.following != Following::Settling || !is_settled || !self.is_online() {
            return;
        }
        let fetch = ReplicaFetch {
            leader,
            epoch: self.replication.epoch(),
            offset,
            last_epoch: self.log.epochs().epoch_for_offset(offset - 1),
            log_start: self.log.log_start(),
            high_watermark: self.replication.high_watermark(),
        };
        self.following = Following::Asked(fetch);
        out.push(Output::Fetch(Some(fetch)));
    }

    /// Asks again later.
    pub(super) fn rest(&mut self, now: Now) {
        if self.following != Following::Nobody {
            let due = now.monotonic.after(REPLICA_FETCH_BACKOFF);
            self.following = Following::Resting(due);
        }
    }

    pub(super) fn fetch_due(&self) -> Option<Instant> {
        match self.following {
            Following::Resting(due) => Some(due),
            _ => None,
        }
    }

    pub(super) fn leader_answered(
        &mut self,
        now: Now,
        to: &ReplicaFetch,
        leader: LeaderLog,
        out: &mut Vec<Output>,
    ) {
        if self.following != Following::Asked(*to) || self.condition != Condition::Online {
            return;
        }
        self.following = Following::Settling;
        match leader.found {
            Found::Records(records) => {
                let durable = self.durable_end();
                let settled = leader.high_watermark;
                if self.replication.leader_settled(settled, durable).is_some() {
                    self.settle(out);
                }
                self.note_log_start(leader.log_start, out);
                let records = up_to_epoch(&records, to.epoch);
                let was_another = self.ends_within(&records);
                if was_another && leader.log_start < to.offset {
                    // The leader has what is missing here, as after an unclean election.
                    self.begin_at(leader.log_start, out);
                } else if !records.is_empty() {
                    if was_another {
                        let end = self.log.log_end();
                        self.log.restart_at(end, now.wall, &mut self.effects);
                        self.push_effects(out);
                    }
                    self.copy(now, &records, out);
                }
            }
            Found::Parted(end) => {
                let own = self
                    .log
                    .epochs()
                    .end_offset_for(end.leader_epoch, to.offset);
                let own = own.map_or(self.log.log_start(), |own| own.end_offset);
                self.cut_to(now, own.min(end.end_offset), leader.log_start, out);
            }
            Found::OutOfRange { .. } if leader.log_start > to.offset => {
                self.begin_at(leader.log_start, out);
            }
            Found::Snapshot => self.begin_at(leader.log_start, out),
            Found::OutOfRange { log_end } => self.cut_to(now, log_end, leader.log_start, out),
        }
        self.ask_leader(out);
    }

    /// Whether this log ends within the first of these batches. It was another one then before the leader deleted what it had there,
    /// and nobody could tell: nothing of it is of use.
    fn ends_within(&self, records: &Bytes) -> bool {
        let first = batch::read_header(records);
        !self.log.has_nothing() && first.is_some_and(|first| first.base_offset < self.log.log_end())
    }

    fn copy(&mut self, now: Now, records: &Bytes, out: &mut Vec<Output>) {
        let options = AppendOptions {
            acks: Acks::None,
            origin: Origin::Replication,
            expected_leader_epoch: None,
        };
        match self.try_take(now, Records::Raw(records.clone()), &options, out) {
            // A log that has nothing may get a batch that begins before its end, and is not synced there.
            Ok(taken) => self.synced_end = self.synced_end.min(taken.base_offset),
            Err(error) => {
                let offset = self.log.log_end();
                tracing::error!(%error, offset, "what the leader sent does not fit");
                self.rest(now);
            }
        }
    }

    fn note_log_start(&mut self, log_start: i64, out: &mut Vec<Output>) {
        if !self.replication.shares_log_start() {
            return;
        }
        let settled = self.replication.high_watermark();
        // What is not settled here yet is deleted after a later answer.
        let moved = self
            .log
            .advance_log_start(log_start.min(settled), settled, &mut self.effects);
        if moved == Ok(true) {
            self.push_effects(out);
        }
    }

    /// All of the log goes, and what comes there instead may begin anywhere.
    fn begin_at(&mut self, log_start: i64, out: &mut Vec<Output>) {
        self.log.skip_to(log_start);
        self.reopen(0, out);
    }

    /// The leader's log, which starts at `log_start`, is another one from `offset` on, at the latest.
    fn cut_to(&mut self, now: Now, offset: i64, log_start: i64, out: &mut Vec<Output>) {
        if offset >= self.log.log_end() {
            // Nothing would go, and the same would be asked again.
            self.rest(now);
            return;
        }
        if offset < self.replication.high_watermark() {
            tracing::error!(offset, "the leader lacks records that were settled");
            if self.config.policy == Policy::Majority {
                // Nodes have gone by these records, and would go on so while the log says something else. Such a leader
                // was made of old or empty disks: it is for the owner to say which of them count.
                marks::SETTLED_METADATA_CUT.reach();
                self.rest(now);
                return;
            }
        }
        if offset < self.log.log_start() {
            // What the leader has from before is missing here.
            self.begin_at(log_start, out);
            return;
        }
        self.reopen(offset, out);
    }
}

/// The records that whoever led under `epoch` can have had. He may follow another by now, and a read that took long then gives
/// what that one wrote there: it does not go on where the reader's log ends (KAFKA-18723).
fn up_to_epoch(records: &Bytes, epoch: i32) -> Bytes {
    let mut end = 0;
    while let Some(header) = records.get(end..).and_then(batch::read_header) {
        if header.partition_leader_epoch > epoch {
            return records.slice(..end);
        }
        // What is no batch is refused when it is appended.
        let Some(size) = batch::size_of(&header) else {
            break;
        };
        end += size;
    }
    records.clone()
}
