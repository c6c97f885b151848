//! Tiered storage in a partition (KIP-405): what the leader serves below its local log, and how an
//! empty replica gets its producer state. See [`crate::log::remote`].

use alloc::{sync::Arc, vec::Vec};

use bytes::Bytes;

use super::{FetchQuery, Fetched, Isolation, LossAlert, Output, Partition, QueryError, Ticket};
use crate::{
    log::{
        LocalRetention,
        remote::{LocalLog, Manifest, RemoteConfig, RemoteMode, RemoteRead},
    },
    marks,
    replication::Role,
    time::Now,
};

/// The result of a [`RemoteTask`].
#[derive(Debug)]
#[non_exhaustive]
pub enum RemoteInput {
    /// This leader has committed the manifest.
    Committed(Arc<Manifest>),
    /// Completes [`RemoteTask::Restore`], or gives an empty leader its producers.
    Restored {
        /// The task, which may be outdated by now.
        task: RemoteTask,
        /// The offset at which the follower starts. It is below the task's if that leaves a gap.
        offset: i64,
        /// A valid producer snapshot at that offset, if the store has one.
        snapshot: Option<Bytes>,
    },
    /// The leader of this epoch has stopped tiering, and may serve these records meanwhile.
    Stopped(i32, Option<Arc<Manifest>>),
    /// The same while the controller has not recorded the session, which needs no operator.
    Unrecorded(Arc<Manifest>),
    /// The store continues the leader's log, which therefore restarts after the remote records.
    Advance {
        /// The leader epoch.
        epoch: i32,
        /// The log end offset that was compared with the store.
        from: i64,
        /// The end of the remote log.
        to: i64,
    },
    /// The stored manifest lacks uploaded records. The disk may have their only copy.
    Rebuilding,
    /// The leader has read where the remote log ends.
    Compared {
        /// The leader epoch.
        epoch: i32,
        /// The first offset that the store does not have.
        stored_end: i64,
    },
}

/// What a replica needs from the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RemoteTask {
    /// Run a [`RemoteLogManager`](crate::log::remote::RemoteLogManager) for this leader epoch.
    Lead(i32),
    /// Find the [restart point](Manifest::restart_point) in a manifest of at least this epoch.
    Restore {
        /// The current leader epoch.
        epoch: i32,
        /// The offset at which the empty log starts.
        offset: i64,
    },
}

#[derive(Debug, Default)]
pub(super) struct Remote {
    pub(super) manifest: Option<Arc<Manifest>>,
    /// `DeleteRecords` requests that wait for a commit, with their offsets.
    pub(super) deletions: Vec<(i64, Ticket)>,
    /// The leader epoch in which tiering has stopped. The manifest is then only for reads.
    stopped_in: Option<i32>,
    /// It resumes by itself once the controller records the session.
    awaits_controller: bool,
    /// The store may lack objects of the manifest, so local retention waits for the next one.
    is_rebuilding: bool,
    /// The leader epoch and the end of the last [`RemoteInput::Compared`].
    compared: Option<(i32, i64)>,
    /// Tiered storage was switched since the leader's task last reported.
    is_switched: bool,
    /// The last unclean election that this log has been checked for.
    unclean_epoch: Option<i32>,
    /// The log has no record whose epoch a leader could check, and has missed that election.
    is_unverified: bool,
}

impl Partition {
    /// The work for the driver, which abandons it when this changes.
    #[must_use]
    pub fn remote_task(&self) -> Option<RemoteTask> {
        let epoch = self.replication.epoch();
        match self.replication.role() {
            _ if self.config.remote.mode == RemoteMode::Disabled || !self.is_online() => None,
            Role::Leader { .. } => Some(RemoteTask::Lead(epoch)),
            Role::Follower { .. } if self.awaits_producer_state() => Some(RemoteTask::Restore {
                epoch,
                offset: self.log.log_start(),
            }),
            _ => None,
        }
    }

    /// Whether a client waits for the leader's task.
    #[must_use]
    pub fn is_remote_task_urgent(&self) -> bool {
        self.awaits_store() && !self.has_stopped_tiering()
            || self.remote.is_switched
            || !self.remote.deletions.is_empty()
    }

    fn awaits_store(&self) -> bool {
        self.awaits_manifest() || self.leader_awaits_producers()
    }

    fn has_stopped_tiering(&self) -> bool {
        let task = self.remote.stopped_in.map(RemoteTask::Lead);
        task.is_some() && task == self.remote_task()
    }

    /// The manifest, if deletions may rely on it.
    fn committed_manifest(&self) -> Option<&Arc<Manifest>> {
        self.manifest()
            .filter(|_| !self.has_stopped_tiering() && !self.remote.is_rebuilding)
    }

    /// The lost offsets below the local log.
    #[doc(hidden)]
    pub fn remote_gaps(&self) -> impl Iterator<Item = core::ops::Range<i64>> {
        let local = self.log.log_start();
        let manifest = self
            .manifest()
            .filter(|_| self.earliest_offset() < Some(local));
        let gaps = manifest.into_iter().flat_map(move |it| it.gaps(local));
        gaps.take_while(move |it| it.start < local)
    }

    pub(super) fn remote_alert(&self) -> Option<LossAlert> {
        match self.has_stopped_tiering() {
            true if !self.remote.awaits_controller => Some(LossAlert::TieringStopped),
            _ if self.remote_gaps().next().is_some() => Some(LossAlert::RemoteGap),
            true => Some(LossAlert::AwaitsController),
            false => self.awaits_store().then_some(LossAlert::AwaitsStore),
        }
    }

    pub(super) fn configure_remote(&mut self, previous: RemoteConfig) {
        let (config, remote) = (self.config.remote, &mut self.remote);
        if !config.is_readable() || config.period() != previous.period() {
            remote.is_switched |= remote.manifest.take().is_some();
        }
        let election = self.config.consent.unclean_epoch;
        remote.is_unverified |= core::mem::replace(&mut remote.unclean_epoch, election) < election;
        remote.is_unverified &= config.is_out_of_sync
            && config.is_readable()
            && self.log.log_start() == self.log.log_end()
            && self.log.log_start() > 0;
    }

    /// A reopened log stays checked for an unclean election. The leader may have proposed this
    /// follower for the ISR, so it must not discard its producer state to check it again.
    pub(super) fn keep_verification(&mut self, previous: &Self) {
        let (log, remote) = (&previous.log, &previous.remote);
        // Records from before the election postponed the check, and may be gone now.
        let has_followed = log.epochs().latest().map(|it| it.epoch) >= remote.unclean_epoch;
        if has_followed || log.log_start() == log.log_end() {
            self.remote.unclean_epoch = remote.unclean_epoch;
            self.remote.is_unverified = remote.is_unverified;
        }
    }

    /// Whether this replica leads a tiered partition, and has not committed a manifest yet.
    #[must_use]
    pub fn awaits_manifest(&self) -> bool {
        self.config.remote.is_readable()
            && self.replication.is_leader()
            && self.manifest().is_none()
    }

    /// Whether the store may have a record at the offset that this leader would assign next. One of
    /// the two records would have to be given up.
    #[doc(hidden)]
    #[must_use]
    pub fn may_reuse_remote_offset(&self) -> bool {
        let (config, log_end) = (&self.config.remote, self.log.log_end());
        match self.remote.compared {
            _ if !config.is_readable() || !self.replication.is_leader() => false,
            _ if log_end < config.uploaded_end && self.awaits_manifest() => true,
            Some((epoch, stored_end)) if epoch == self.replication.epoch() => log_end < stored_end,
            _ if self.committed_manifest().is_some() => false,
            _ => config.is_restored || log_end < config.uploaded_end,
        }
    }

    /// The log for the manager of `epoch`. `None` unless that task is still current.
    #[must_use]
    pub fn local_log(&self, epoch: i32) -> Option<LocalLog<'_>> {
        let offsets = self.offsets();
        let deletions = self.remote.deletions.iter();
        (self.remote_task() == Some(RemoteTask::Lead(epoch))).then(|| LocalLog {
            log: &self.log,
            mode: self.config.remote.mode,
            copy_lag: self.config.remote.copy_lag,
            period: self.config.remote.period,
            consent: self.config.consent,
            high_watermark: offsets.high_watermark,
            stable_end: offsets
                .last_stable
                .min(self.durability.sealed_end(&self.log)),
            delete_before: deletions.map(|it| it.0).max().unwrap_or(0),
        })
    }

    /// The remote log, if this replica is the leader and has committed a manifest in its epoch.
    #[must_use]
    pub fn manifest(&self) -> Option<&Arc<Manifest>> {
        let is_current = |it: &&Arc<Manifest>| {
            self.replication.is_leader() && it.leader_epoch() == self.replication.epoch()
        };
        let manifest = self.remote.manifest.as_ref().filter(is_current);
        manifest.filter(|_| self.config.remote.is_readable())
    }

    /// The log start offset across both tiers. `None` if it depends on an unknown manifest.
    #[must_use]
    pub fn earliest_offset(&self) -> Option<i64> {
        let local = self.log.log_start();
        match self.manifest() {
            Some(manifest) if manifest.segments().is_empty() && !self.has_stopped_tiering() => {
                Some(local)
            }
            Some(manifest) => Some(manifest.log_start().min(local)),
            None => (!self.config.remote.is_readable() || local == 0).then_some(local),
        }
    }

    /// The size of the sealed segments that await their upload. `None` unless this replica leads a
    /// tiered partition.
    #[must_use]
    pub fn upload_lag(&self) -> Option<u64> {
        let uploaded = match self.config.remote.mode {
            RemoteMode::Copying => self.manifest().map_or(0, |it| it.end()),
            _ => i64::MAX,
        };
        let is_tiered = self.replication.is_leader() && self.config.remote.is_readable();
        let sealed = self.log.segments().zip(self.log.segments().skip(1));
        let pending = sealed.filter(|(_, next)| next.base_offset() > uploaded);
        is_tiered.then(|| pending.map(|(segment, _)| segment.size()).sum())
    }

    /// A follower's log starts after the producers' earlier batches, so it needs their state before
    /// it appends. This depends only on the files, and so also holds after a crash.
    pub(super) fn awaits_producer_state(&self) -> bool {
        self.config.remote.is_readable()
            && (self.log.lacks_producer_state() || self.remote.is_unverified)
            && self.lost.is_none()
    }

    /// Whether this leader's empty log starts after remote records, without their producers. It
    /// would store a retried batch again.
    #[doc(hidden)]
    #[must_use]
    pub fn leader_awaits_producers(&self) -> bool {
        self.config.remote.is_readable()
            && self.replication.is_leader()
            && self.log.lacks_producer_state()
    }

    /// Whether this leader still needs the store to catch up with the uploads. A follower would
    /// discard its log in order to follow, and that may have the only copy of a lost object.
    pub(super) fn is_behind_uploads(&self) -> bool {
        self.leader_awaits_producers()
            || self.log.log_end() < self.config.remote.uploaded_end
                && self.may_reuse_remote_offset()
    }

    /// The retention of the local log, if it differs from the topic's. A follower deletes only what
    /// its leader has deleted.
    pub(super) fn local_retention(&self) -> Option<LocalRetention> {
        let remote = &self.config.remote;
        remote.is_readable().then(|| LocalRetention {
            time: remote.local_retention_ms,
            bytes: remote.local_retention_bytes,
            uploaded_end: match self.committed_manifest() {
                // Records that are never uploaded expire after the remote ones, to leave no gap.
                Some(it) if remote.mode == RemoteMode::ReadOnly && it.segments().is_empty() => {
                    i64::MAX
                }
                manifest => manifest.map_or(0, |it| it.last_restart_offset()),
            },
        })
    }

    /// Plans a fetch below the local log start offset. `empty` is its result without records.
    pub(super) fn fetch_remote(
        &self,
        query: &FetchQuery,
        empty: Fetched,
    ) -> Result<Fetched, QueryError> {
        if query.isolation == Isolation::LogEnd {
            return Err(QueryError::MovedToTieredStorage);
        }
        self.check_readable(None)?;
        let manifest = self.manifest().ok_or(QueryError::RemoteUnavailable)?;
        let (log_start, local_start) = (empty.offsets.log_start, self.log.log_start());
        if query.offset < log_start {
            return Err(QueryError::OffsetOutOfRange {
                offset: query.offset,
                log_start,
                log_end: empty.offsets.log_end,
            });
        }
        let segment = manifest.position_of(query.offset);
        if manifest
            .segments()
            .get(segment)
            .is_none_or(|it| it.offsets().start > query.offset)
        {
            let offset = query.offset;
            return Err(QueryError::Corrupt { offset });
        }
        let remote = RemoteRead {
            manifest: Arc::clone(manifest),
            segment,
            offsets: query.offset..empty.end,
            local_start,
            max_bytes: query.max_bytes,
            min_one: query.at_least_one,
            is_read_committed: query.isolation == Isolation::ReadCommitted,
        };
        Ok(Fetched {
            remote: Some(alloc::boxed::Box::new(remote)),
            ..empty
        })
    }

    pub(super) fn on_remote_input(&mut self, now: Now, input: RemoteInput, out: &mut Vec<Output>) {
        match input {
            RemoteInput::Committed(manifest) => self.on_manifest(now, manifest, out),
            RemoteInput::Rebuilding => self.remote.is_rebuilding = true,
            RemoteInput::Stopped(epoch, _)
            | RemoteInput::Advance { epoch, .. }
            | RemoteInput::Compared { epoch, .. }
                if self.remote_task() != Some(RemoteTask::Lead(epoch)) => {}
            RemoteInput::Compared { epoch, stored_end } => {
                self.remote.compared = Some((epoch, stored_end));
            }
            RemoteInput::Unrecorded(readable) => {
                let stopped = RemoteInput::Stopped(readable.leader_epoch(), Some(readable));
                self.on_remote_input(now, stopped, out);
                self.remote.awaits_controller = true;
            }
            RemoteInput::Stopped(epoch, readable) => {
                self.remote.awaits_controller = false;
                (self.remote.stopped_in, self.remote.is_switched) = (Some(epoch), false);
                let readable = readable.filter(|it| it.period == self.config.remote.period());
                self.remote.manifest = readable.or(self.remote.manifest.take());
            }
            RemoteInput::Advance { from, to, .. } => {
                if self.log.log_end() == from && self.config.remote.is_readable() {
                    self.truncate_fully_and_start_at(to, out);
                }
            }
            RemoteInput::Restored { task, .. } if self.remote_task() != Some(task) => {}
            RemoteInput::Restored { offset, .. }
                if self.replication.is_leader()
                    && !(self.leader_awaits_producers() && offset == self.log.log_start()) => {}
            RemoteInput::Restored { offset, .. }
                if offset > self.log.log_start()
                    || offset < self.log.log_start() && self.config.remote.is_out_of_sync
                    || !self.log.is_empty() =>
            {
                self.truncate_fully_and_start_at(offset, out);
            }
            RemoteInput::Restored { snapshot, .. } => {
                marks::PRODUCER_STATE_RESTORED.reach();
                self.remote.is_unverified = false;
                if snapshot.is_some() || self.log.lacks_producer_state() {
                    self.log
                        .restore_producers(now.wall, snapshot, &mut self.effects);
                }
                self.push_effects(out);
                self.maybe_fetch(out);
            }
        }
    }

    fn on_manifest(&mut self, now: Now, manifest: Arc<Manifest>, out: &mut Vec<Output>) {
        let is_current = self.remote_task() == Some(RemoteTask::Lead(manifest.leader_epoch()));
        if !is_current || manifest.period != self.config.remote.period() {
            return;
        }
        (self.remote.stopped_in, self.remote.is_switched) = (None, false);
        self.remote.is_rebuilding = false;
        if !self.config.remote.is_readable() {
            return;
        }
        let (high_watermark, log_start) = (self.replication.high_watermark(), manifest.log_start());
        let previous_end = self.manifest().map(|it| it.end());
        if previous_end.is_some_and(|end| end < manifest.end()) {
            self.retention_due = Some(now.monotonic);
        }
        self.remote.manifest = Some(manifest);
        // A new leader's high watermark may still be lower. The driver repeats this input.
        let start = log_start.min(high_watermark);
        if self
            .log
            .advance_log_start(start, high_watermark, &mut self.effects)
            == Ok(true)
        {
            self.push_effects(out);
            self.wake(out);
        }
        self.complete_remote_deletions(out);
    }

    /// Passes on the `DeleteRecords` requests whose records the store no longer has.
    pub(super) fn complete_remote_deletions(&mut self, out: &mut Vec<Output>) {
        let deleted = match self.config.remote.is_readable() {
            true => self.committed_manifest().map_or(0, |it| it.log_start()),
            false => i64::MAX,
        };
        let due: Vec<_> = self
            .remote
            .deletions
            .extract_if(.., |it| it.0 <= deleted)
            .collect();
        for (start, from) in due {
            self.delete_local_records(from, start, out);
        }
    }
}
