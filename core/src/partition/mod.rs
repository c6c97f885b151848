//! One partition: a log, a role in its replication, and the readers and writers that wait on it.
//!
//! [`Partition`] decides when an append is taken, when it is answered, what readers may see, and what
//! becomes of all of them when a disk fails. It performs nothing: it pushes [`Output`]s, and the
//! driver (`server::storage`) performs their effects in the order given and reports back.
//!
//! What an answer promises is reported done before the answer is pushed:
//! * acks = 1: the records are in the file (the page cache);
//! * acks = all: they are below the high watermark, which follows what the in-sync replicas have
//!   made durable ([`FlushPolicy`] says what durable means).
//!
//! Group commit: while one sync runs further writes go on; when it ends, the next covers all that
//! was written since.

mod append;
mod completion;
mod config;
mod deletion;
mod follower;
mod isr;
mod query;
#[cfg(test)]
mod tests;
mod types;

use alloc::{
    boxed::Box,
    collections::{BTreeMap, VecDeque},
    vec::Vec,
};

use bytes::Bytes;

pub use config::{FlushPolicy, PartitionConfig, TopicCompression};
use follower::Following;
pub use follower::{Found, LeaderLog, ReplicaFetch};
use isr::Isr;
pub use isr::{IsrAnswer, IsrChange};
pub use query::{FetchQuery, Fetched};
pub use types::{
    Acks, AppendError, AppendOptions, Appended, EffectId, EpochEnd, Isolation, ListedOffset,
    OffsetSpec, Offsets, ProducerView, Producers, QueryError, Ticket, TopicPartition,
};

pub use crate::batch::Origin;
use crate::{
    log::{Effect, Log},
    marks,
    replication::{Replication, TransitionError},
    time::{Instant, Now},
};

/// What happens to a partition.
#[derive(Debug)]
pub enum Input {
    /// Someone appends whole batches.
    Append {
        /// Who is answered, with [`Answer::Appended`].
        from: Ticket,
        /// The batches.
        records: Bytes,
        /// How.
        options: AppendOptions,
    },
    /// All changes up to this one are made (every effect but syncs).
    Changed {
        /// The last of them.
        through: EffectId,
    },
    /// A change failed, part of it may be made; nothing that was pushed after it is performed and no
    /// sync runs any more.
    ChangeFailed {
        /// Whether for want of space, so that it may work later.
        full: bool,
    },
    /// All syncs up to this one are made.
    Synced {
        /// The last of them.
        through: EffectId,
    },
    /// A sync failed. Nothing that was pushed is performed any more.
    SyncFailed,
    /// Someone waits until there is something to read.
    Await {
        /// Who is answered, with [`Answer::Ready`].
        from: Ticket,
        /// The end that is shown must be above this offset.
        beyond: i64,
        /// Which end.
        isolation: Isolation,
    },
    /// Someone waits no more.
    Cancel {
        /// Who.
        ticket: Ticket,
    },
    /// This node leads from now on, or the set of replicas changed.
    Lead {
        /// The leader's epoch.
        epoch: i32,
        /// The version of what is said of the replicas (Kafka's partition epoch).
        version: i32,
        /// All replicas, and whether each is in sync. Without any: this node alone.
        members: Vec<(i32, bool)>,
    },
    /// Another node leads from now on.
    Follow {
        /// The leader's epoch.
        epoch: i32,
        /// Who leads.
        leader: i32,
    },
    /// Nobody is known to lead under this epoch.
    Detach {
        /// The epoch.
        epoch: i32,
    },
    /// The leader has answered what [`Output::Fetch`] asked for.
    LeaderAnswered {
        /// What was asked.
        to: ReplicaFetch,
        /// What it says.
        leader: LeaderLog,
    },
    /// The configuration changed.
    Configure(Box<PartitionConfig>),
    /// A replica has fetched, and its log is the beginning of this one: it has made durable what lies below the
    /// offset that it fetched from.
    ReplicaFetched {
        /// Which.
        replica: i32,
        /// Below it everything is.
        durable_end: i64,
        /// The epoch of its last record, if it has one.
        last_epoch: Option<i32>,
        /// Where its log starts.
        log_start: i64,
        /// The epoch of its broker's registration; -1 if it did not say.
        broker_epoch: i64,
        /// A time after which it sent that: it may have been on its way for long.
        sent_after: Instant,
    },
    /// The controller has answered an [`Output::AlterIsr`].
    IsrAnswered {
        /// What was asked.
        to: IsrChange,
        /// What it says.
        answer: IsrAnswer,
    },
    /// Records below an offset are no longer wanted.
    DeleteRecords {
        /// Who is answered, with [`Answer::RecordsDeleted`].
        from: Ticket,
        /// The new start; -1 is the high watermark.
        before: i64,
    },
    /// The time of [`Partition::next_timer`] has come.
    Timer,
    /// The partition is to be closed in good order.
    Close {
        /// Who is answered, with [`Answer::Closed`].
        from: Ticket,
    },
    /// A producer appends a batch that [`validate`](crate::batch::validate) has accepted.
    Produce {
        /// Receives [`Answer::Appended`].
        from: Ticket,
        /// The validated batch.
        batch: crate::batch::Batches,
        /// When the append is acknowledged.
        acks: Acks,
    },
}

/// What must happen.
#[derive(Debug)]
pub enum Output {
    /// A change to the partition's folder, or a sync. Performed in the order of the ids; a sync may run
    /// beside later writes, but not beside any other later change (a new file among them).
    Effect {
        /// Stands for it.
        id: EffectId,
        /// What.
        effect: Effect,
    },
    /// Someone is answered. At once.
    Reply {
        /// Who.
        to: Ticket,
        /// What.
        answer: Answer,
    },
    /// What this node wants of the leader from now on, until it is told so anew; none: nothing. One whose leader cannot
    /// be reached, or says that it does not lead, is asked again and again.
    Fetch(Option<ReplicaFetch>),
    /// The controller is asked for this, again and again until it answers.
    AlterIsr(IsrChange),
    /// The files can no longer be trusted, or are not the leader's: the log is to be opened anew, and to end at
    /// `cut_to` if it is longer. Until then everything is refused. A recovery point that was written down is to be no
    /// higher than `cut_to` before that begins. One that led other replicas does not lead them under this epoch any
    /// more: they may hold what is cut.
    Reopen {
        /// What lies from here on is taken for lost, whatever the files show.
        cut_to: i64,
    },
}

/// An answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// To [`Input::Append`].
    Appended(Result<Appended, AppendError>),
    /// To [`Input::Await`].
    Ready(Result<(), QueryError>),
    /// To [`Input::DeleteRecords`]: the log's new start.
    RecordsDeleted(Result<i64, QueryError>),
    /// To [`Input::Close`]: whether everything is durable and in good order.
    Closed {
        /// Whether it is.
        clean: bool,
    },
}

/// Why a timer is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimerReason {
    /// When to look for segments to delete and producers to forget.
    Retention,
    /// When to sync what was written a while ago (`log.flush.interval.ms`).
    Flush,
    /// When to ask the leader again, after what it sent could not be written.
    Fetch,
    /// When to look which replicas lag behind.
    Replicas,
}

/// Whether the partition's files can be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Online,
    /// A sync failed, or a failed write could not be undone.
    Offline,
    /// Being closed: answered when all effects up to this one are done.
    Closing {
        ticket: Ticket,
        last: Option<EffectId>,
    },
    Closed,
}

/// A partition.
///
/// Call contract: one input at a time, its outputs carried out before or while the next is given.
/// Effects are reported in order: changes with `Changed`, syncs with `Synced`.
#[derive(Debug)]
pub struct Partition {
    log: Log,
    replication: Replication,
    config: PartitionConfig,
    me: i32,
    condition: Condition,
    next_effect: u64,
    /// Appends whose effects are not all made: last effect, log end after, bytes.
    unwritten: VecDeque<Unwritten>,
    unwritten_bytes: usize,
    /// The effects that take a failed append back, up to this one, are not all made.
    undoing: Option<EffectId>,
    /// The sync that runs for the group, and up to where it makes the log durable.
    committing: Option<(EffectId, i64)>,
    /// Effects in flight: the last change and the last sync asked for, and reported.
    last_change: [EffectId; 2],
    last_sync: [EffectId; 2],
    /// Below it everything is synced.
    synced_end: i64,
    /// Syncs of segments that were sealed and are not reported done, and where those segments end.
    sealing: VecDeque<(EffectId, i64)>,
    /// First offset of the segment that was written to when effects were last pushed.
    active_base: i64,
    /// Deletions of what retention let go, not reported done: they outlive a full disk.
    deleting: VecDeque<(EffectId, Effect)>,
    /// The last effects that were asked for of two kinds that a full disk must not lose either.
    last_dir_sync: EffectId,
    last_replace: EffectId,
    /// The leader epochs are to be written down with the next records: there was no room before, or no need.
    epochs_owed: bool,
    /// Retention sealed the active segment, to let go of it when that is done.
    retaining: bool,
    oldest_unsynced: Option<Instant>,
    /// Taken and waiting to be written (acks = 1), by log end.
    on_written: VecDeque<(i64, Ticket, Appended)>,
    /// Taken and waiting for the high watermark (acks = all), by log end.
    on_settled: VecDeque<(i64, Ticket, Appended)>,
    /// Not taken yet, for want of room.
    parked: VecDeque<(Ticket, append::Records, AppendOptions)>,
    readers: BTreeMap<Ticket, (i64, Isolation)>,
    /// Who had records deleted that another replica still has: the log's start, and whom to tell.
    on_deleted: Vec<(i64, Ticket)>,
    /// None until the configuration is known: what a topic keeps for ever must not be judged by the
    /// broker's defaults.
    retention_due: Option<Instant>,
    following: Following,
    isr: Isr,
    /// Effects of the current step.
    effects: Vec<Effect>,
}

#[derive(Clone, Copy, Debug)]
struct Unwritten {
    last: EffectId,
    log_end: i64,
    bytes: usize,
}

impl Partition {
    /// Takes a log that was just created or recovered, everything in which is durable. It has no
    /// leader yet, and retention waits for [`Input::Configure`]. `high_watermark` is the one that was
    /// written down.
    #[must_use]
    pub fn open(me: i32, log: Log, config: PartitionConfig, high_watermark: i64) -> Self {
        let high_watermark = high_watermark.clamp(log.log_start(), log.log_end());
        let none = EffectId(0);
        let mut partition = Self {
            me,
            replication: Replication::new(me, config.policy, -1, high_watermark),
            condition: Condition::Online,
            next_effect: 1,
            unwritten: VecDeque::new(),
            unwritten_bytes: 0,
            undoing: None,
            committing: None,
            last_change: [none; 2],
            last_sync: [none; 2],
            synced_end: log.log_end(),
            sealing: VecDeque::new(),
            active_base: log.active_base(),
            deleting: VecDeque::new(),
            last_dir_sync: none,
            last_replace: none,
            epochs_owed: false,
            retaining: false,
            oldest_unsynced: None,
            on_written: VecDeque::new(),
            on_settled: VecDeque::new(),
            parked: VecDeque::new(),
            readers: BTreeMap::new(),
            on_deleted: Vec::new(),
            retention_due: None,
            following: Following::Nobody,
            isr: Isr::default(),
            effects: Vec::new(),
            log,
            config,
        };
        partition.log.on_high_watermark(high_watermark);
        partition
    }

    /// When retention is looked at next.
    #[must_use]
    pub fn retention_due(&self) -> Option<Instant> {
        self.retention_due
    }

    /// A partition that is opened anew looks at retention when it would have done so without that.
    pub fn keep_retention_due(&mut self, due: Option<Instant>) {
        self.retention_due = due;
    }

    /// Takes one input and pushes what must happen.
    pub fn step(&mut self, now: Now, input: Input, out: &mut Vec<Output>) {
        match input {
            Input::Append {
                from,
                records,
                options,
            } => self.append(now, from, append::Records::Raw(records), options, out),
            Input::Produce { from, batch, acks } => self.produce(now, from, batch, acks, out),
            Input::Changed { through } => self.changed(now, through, out),
            Input::ChangeFailed { full } => self.change_failed(now, full, out),
            Input::Synced { through } => self.synced(now, through, out),
            Input::SyncFailed => self.sync_failed(out),
            Input::Await {
                from,
                beyond,
                isolation,
            } => self.wait(from, beyond, isolation, out),
            Input::Cancel { ticket } => {
                self.readers.remove(&ticket);
            }
            Input::Lead {
                epoch,
                version,
                members,
            } => self.lead(now, epoch, version, &members, out),
            Input::Follow { epoch, leader } => {
                let followed = self.replication.follow(epoch, leader);
                if self.does_not_lead(followed, out) {
                    self.begin_to_follow(now, out);
                }
            }
            Input::Detach { epoch } => {
                let detached = self.replication.detach(epoch);
                if self.does_not_lead(detached, out) {
                    self.stop_following(out);
                }
            }
            Input::LeaderAnswered { to, leader } => self.leader_answered(now, &to, leader, out),
            Input::Configure(config) => self.configure(now, *config, out),
            Input::ReplicaFetched {
                replica,
                durable_end,
                last_epoch,
                log_start,
                broker_epoch,
                sent_after,
            } => {
                if !self.begins_with(durable_end, last_epoch) {
                    // What it holds was taken back here since it was answered.
                    return;
                }
                self.replication
                    .reported(replica, log_start, broker_epoch, sent_after);
                self.tell_deleted(out);
                let log_end = self.log.log_end();
                if self
                    .replication
                    .made_durable(now.monotonic, replica, durable_end, log_end)
                    .is_some()
                {
                    self.settle(out);
                }
                self.review_isr(now, out);
            }
            Input::IsrAnswered { to, answer } => self.isr_answered(now, &to, answer, out),
            Input::DeleteRecords { from, before } => self.delete_records(from, before, out),
            Input::Timer => self.timer(now, out),
            Input::Close { from } => self.close(from, out),
        }
    }

    /// When [`Input::Timer`] is next wanted, and why.
    #[must_use]
    pub fn next_timer(&self) -> Option<(Instant, TimerReason)> {
        if self.condition != Condition::Online {
            return None;
        }
        let retention = self.retention_due.map(|at| (at, TimerReason::Retention));
        let flush = self.flush_due().map(|at| (at, TimerReason::Flush));
        let fetch = self.fetch_due().map(|at| (at, TimerReason::Fetch));
        let isr = self.isr_due().map(|at| (at, TimerReason::Replicas));
        [retention, flush, fetch, isr]
            .into_iter()
            .flatten()
            .min_by_key(|due| due.0)
    }

    /// Below it everything is synced: where the check after a crash begins. 0 for a log that has nothing, whose
    /// first batch may begin before its start (DeleteRecords).
    #[must_use]
    pub fn recovery_point(&self) -> i64 {
        if self.log.has_nothing() {
            0
        } else {
            self.synced_end
        }
    }

    /// What the check after a crash need not read, if it knows the recovery point: all below the newest snapshot
    /// of the producers there.
    #[must_use]
    pub fn recovery_anchor(&self) -> Option<i64> {
        self.log.newest_snapshot(self.synced_end)
    }

    /// The log.
    #[must_use]
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// Its configuration.
    #[must_use]
    pub fn config(&self) -> &PartitionConfig {
        &self.config
    }

    /// Its replication.
    #[must_use]
    pub fn replication(&self) -> &Replication {
        &self.replication
    }

    /// Whether its files can be used.
    #[must_use]
    pub fn is_online(&self) -> bool {
        self.condition == Condition::Online
    }

    /// Whether it was closed and has nothing left to do.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.condition == Condition::Closed
    }

    fn lead(
        &mut self,
        now: Now,
        epoch: i32,
        version: i32,
        members: &[(i32, bool)],
        out: &mut Vec<Output>,
    ) {
        let was = (self.replication.epoch(), self.replication.is_leader());
        if was == (epoch, true) && self.isr.is_known(version) {
            return;
        }
        let (durable, log_end) = (self.durable_end(), self.log.log_end());
        // Until it is known whether enough are in sync.
        self.replication.hold(true);
        if let Err(error) = self
            .replication
            .lead(now.monotonic, epoch, members, durable, log_end)
        {
            tracing::warn!(%error, "a change of leadership is not followed");
            return self.mind_min_isr(out);
        }
        self.stop_following(out);
        let replicas = self.replication.replicas().iter();
        let members = replicas
            .filter(|replica| replica.counts)
            .map(|replica| replica.id);
        self.isr = Isr::new(version, members.collect());
        self.mind_min_isr(out);
        if was != (epoch, true) && self.is_online() {
            // Written down with the first records under it: without any, nobody misses it, and a start with
            // ten thousand partitions writes no file for each.
            self.epochs_owed |= self.log.assign_epoch(epoch);
        }
        self.tell_deleted(out);
        self.settle(out);
    }

    /// Tells those who wait that this node does not lead, if the change of leadership is one.
    fn does_not_lead(
        &mut self,
        change: Result<(), TransitionError>,
        out: &mut Vec<Output>,
    ) -> bool {
        if let Err(error) = change {
            tracing::warn!(%error, "a change of leadership is not followed");
            return false;
        }
        let leader_epoch = self.replication.epoch();
        self.refuse_all(AppendError::NotLeader { leader_epoch }, out);
        self.wake_all(Err(QueryError::NotLeader { leader_epoch }), out);
        true
    }

    fn configure(&mut self, now: Now, config: PartitionConfig, out: &mut Vec<Output>) {
        self.log.set_config(config.log.clone());
        let due = now.monotonic.after(config.retention_check_interval);
        self.retention_due = Some(self.retention_due.map_or(due, |known| known.min(due)));
        self.config = config;
        self.mind_min_isr(out);
        if self.check_online().is_ok() {
            self.note_durable(now, out);
            self.commit(now, out);
        }
    }

    fn timer(&mut self, now: Now, out: &mut Vec<Output>) {
        if self.condition != Condition::Online {
            return;
        }
        if self.flush_due().is_some_and(|due| due <= now.monotonic) {
            marks::SYNC_IN_ROUND.reach();
            self.sync(out);
        }
        if self.fetch_due().is_some_and(|due| due <= now.monotonic) {
            self.following = Following::Settling;
            self.ask_leader(out);
        }
        if self.isr_due().is_some_and(|due| due <= now.monotonic) {
            self.review_isr(now, out);
        }
        if self.retention_due.is_some_and(|due| due <= now.monotonic) {
            self.retention_due = Some(now.monotonic.after(self.config.retention_check_interval));
            self.log.expire_producers(now.wall);
            self.retain(now, out);
        }
    }

    fn close(&mut self, from: Ticket, out: &mut Vec<Output>) {
        match self.condition {
            Condition::Online => {}
            _ => {
                let answer = Answer::Closed {
                    clean: self.condition == Condition::Closed,
                };
                out.push(Output::Reply { to: from, answer });
                self.condition = Condition::Closed;
                return;
            }
        }
        self.stop_following(out);
        self.condition = Condition::Closing {
            ticket: from,
            last: None,
        };
        self.finish_closing(out);
    }

    /// Gives effects their ids. The last of them.
    fn push_effects(&mut self, out: &mut Vec<Output>) -> Option<EffectId> {
        let writes = |effect: &Effect| matches!(effect, Effect::Write { .. });
        if self.epochs_owed && self.effects.iter().any(writes) {
            self.epochs_owed = false;
            self.effects.push(self.log.epochs_effect());
        }
        let mut last = None;
        for effect in self.effects.drain(..) {
            let id = EffectId(self.next_effect);
            self.next_effect += 1;
            match effect {
                Effect::Sync(_) => self.last_sync[0] = id,
                Effect::SyncDir => (self.last_sync[0], self.last_dir_sync) = (id, id),
                _ => {
                    self.last_change[0] = id;
                    last = Some(id);
                }
            }
            if matches!(effect, Effect::Replace { .. }) {
                self.last_replace = id;
            }
            out.push(Output::Effect { id, effect });
        }
        let active = self.log.active_base();
        if active > self.active_base {
            // A segment is synced when it is sealed.
            self.sealing.push_back((self.last_sync[0], active));
        }
        self.active_base = active;
        last
    }
}
