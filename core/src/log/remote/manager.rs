//! The leader's state machine for one partition: uploads, commits, retention and cleanup.

pub(crate) mod probe;

use alloc::{boxed::Box, collections::BTreeMap, string::String, sync::Arc, vec::Vec};
use core::ops::RangeInclusive;

use super::{
    Entry, Found, Inspected, Inspection, Manifest, RemoteMode, RemoteSegment, SegmentId, Stop,
    Upload,
    claim::Access,
    compare::{Compared, Likeness, Overlap},
    session::{Start, Verdict},
    sweep::Sweep,
};
use crate::{
    limits::{REMOTE_DELETES_PER_ROUND, REMOTE_UPLOAD_BYTES_PER_ROUND, REMOTE_UPLOADS_PER_ROUND},
    log::{Log, Segment, consent::LossConsent, epochs::EpochEntry},
    marks,
    random::SplitMix,
    time::{Duration, Instant, Now},
};

/// The leader's log, as the manager sees it.
#[derive(Clone, Copy, Debug)]
pub struct LocalLog<'a> {
    pub(crate) log: &'a Log,
    pub(crate) mode: RemoteMode,
    pub(crate) copy_lag: super::config::CopyLag,
    pub(crate) period: Option<i64>,
    pub(crate) consent: LossConsent,
    pub(crate) high_watermark: i64,
    /// Everything below this offset is synced, committed and in no open transaction.
    pub(crate) stable_end: i64,
    /// The highest offset of a pending `DeleteRecords` request.
    pub(crate) delete_before: i64,
}

/// What the driver does next. It reports the result with an [`Input`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Action {
    /// Read the manifest, and remember its version.
    Load,
    /// Replace the manifest if it still has that version, and remember the new one.
    Commit(Arc<Manifest>),
    /// Start to upload these segments, in any order. The result is always [`Input::Uploaded`].
    Upload(Vec<Upload>),
    /// Delete these objects of the partition's directory.
    Delete(Vec<String>),
    /// List the partition's directory.
    List,
    /// Ask again later. There is no result.
    Wait,
    /// Replace the partition's entry in the ledger.
    Record(Entry),
    /// Read this object.
    Inspect(Box<Inspection>),
    /// Report this, serve those records, and ask again later. There is no result.
    Stop(Stop, Option<Arc<Manifest>>),
    /// Have the controller raise the leader epoch to this one. There is no result.
    RaiseEpoch(i32),
    /// Restart the local log at the second offset, if it still ends at the first. There is no
    /// result.
    Advance(i64, i64),
    /// Compare these local and remote records.
    Compare(Box<Overlap>),
    /// Run a [survey](super::Replay::survey) at this offset.
    Survey(Box<Manifest>, i64),
}

/// The result of an [`Action`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Input {
    /// The manifest, or `None` if the store has none, from a driver that keeps no ledger.
    Loaded(Option<Manifest>),
    /// The commit has succeeded.
    Committed,
    /// The segments of the first uploads, up to the first one that failed.
    Uploaded(Vec<RemoteSegment>),
    /// The objects are gone.
    Deleted,
    /// Names in the directory. The list may lack recent objects, and have deleted ones.
    Listed(Vec<String>),
    /// The action has failed, but may have taken effect, or may still do so.
    Failed,
    /// The result of [`Action::Load`].
    Found(Box<Found>),
    /// The ledger has the entry.
    Recorded,
    /// The object's contents, or `None` if it is missing or incomplete.
    Inspected(Option<Inspected>),
    /// The result of [`Action::Compare`].
    Compared(Box<Overlap>, Likeness),
    /// The objects that the survey has skipped.
    Surveyed(Option<RangeInclusive<SegmentId>>),
}

#[derive(Debug)]
enum State {
    Unloaded,
    Loaded(Box<Found>),
    Starting(Box<Start>),
    /// A take-over looks for lost objects. These offsets remain.
    Surveying(Manifest, Vec<i64>),
    /// The new session is being recorded.
    Announcing(Manifest),
    Announced(Manifest),
    Committing(Arc<Manifest>),
    /// The store has this manifest, but the ledger may lack its range.
    Committed(Arc<Manifest>),
    Owner(Arc<Manifest>),
}

/// The remote log of one partition, in one leader epoch.
///
/// Call contract: the driver performs one action at a time, and backs off after a failure. Only
/// uploads go on during later actions; their result comes between two of those.
///
/// | state | event | next state |
/// | --- | --- | --- |
/// | Unloaded | `Found` | Starting, which may list, inspect and compare objects (`session.rs`) |
/// | Starting | tiering must stop | Unloaded |
/// | Starting | a session can start | Surveying if it accepts losses, Announcing, Committing |
/// | Owner | there are uploaded or expired segments | Committing |
/// | Committing | `Committed` | Committed, then Owner once the ledger has the range |
/// | Owner | tiered storage was disabled | Unloaded |
/// | any but Owner | `Failed` | Unloaded. The next session's commit voids a delayed one. |
#[derive(Debug)]
pub struct RemoteLogManager {
    leader_epoch: i32,
    random: SplitMix,
    state: State,
    next_sequence: u32,
    is_uploading: bool,
    /// The epochs of each upload in flight. Empty if their results are void.
    uploading: Vec<Vec<EpochEntry>>,
    uploaded: Vec<(RemoteSegment, Vec<EpochEntry>)>,
    /// The objects to delete as the owner.
    garbage: Vec<String>,
    sweep: Sweep,
    /// The entry that this leader has last sent to the ledger.
    entry: Entry,
    has_ledger: bool,
    /// Whether the claim is provisional, so that tiering stops where it would delete.
    is_provisional: bool,
    /// The log end offset, if it was below the remote one when the session started.
    lagging_end: Option<i64>,
    /// See [`RemoteLogManager::take_stored_end`].
    stored_end: Option<i64>,
    /// Objects are read once, however often the start of a session is repeated.
    inspected: BTreeMap<SegmentId, Inspected>,
    compared: Compared,
}

impl RemoteLogManager {
    /// `seed` must differ between managers.
    #[must_use]
    pub fn new(leader_epoch: i32, seed: u64, sweep_interval_min: Duration) -> Self {
        Self {
            leader_epoch,
            random: SplitMix(seed),
            state: State::Unloaded,
            next_sequence: 0,
            is_uploading: false,
            uploading: Vec::new(),
            uploaded: Vec::new(),
            garbage: Vec::new(),
            sweep: Sweep::new(sweep_interval_min),
            entry: Entry::default(),
            has_ledger: false,
            is_provisional: false,
            lagging_end: None,
            stored_end: None,
            inspected: BTreeMap::new(),
            compared: Compared::default(),
        }
    }

    /// Sets `ottla.remote.delete.delay.ms`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_delete_delay(mut self, delay: Duration) -> Self {
        self.sweep.delay = delay;
        self
    }

    /// The manifest that this leader has committed, unless a commit is in doubt.
    #[must_use]
    pub fn manifest(&self) -> Option<&Arc<Manifest>> {
        match &self.state {
            State::Owner(manifest) => Some(manifest),
            _ => None,
        }
    }

    /// Whether the last action looks for objects that the stored manifest lacks. The driver then
    /// suspends local retention first, because the session uploads again what it does not find.
    #[doc(hidden)]
    #[must_use]
    pub fn is_rebuilding(&self) -> bool {
        matches!(self.state, State::Starting(_) | State::Surveying(..))
    }

    /// The records that the leader may serve although its session is not recorded yet.
    #[doc(hidden)]
    #[must_use]
    pub fn announced(&self, local: &LocalLog<'_>) -> Option<Arc<Manifest>> {
        let State::Announcing(next) = &self.state else {
            return None;
        };
        (self.lagging_end.is_none() && local.delete_before == 0).then(|| Arc::new(next.clone()))
    }

    /// Where the remote log ends, once after each comparison that has shown it. The driver passes
    /// it to the partition before it performs the action.
    #[doc(hidden)]
    pub fn take_stored_end(&mut self) -> Option<i64> {
        self.stored_end.take()
    }

    /// Decides what to do next.
    pub fn next_action(&mut self, now: Now, local: &LocalLog<'_>) -> Action {
        loop {
            if cfg!(debug_assertions) {
                self.assert_invariants();
            }
            match probe::MACHINE.observe((self, "NextAction"), probe::state, |it| {
                it.advance(now, local)
            }) {
                Some(Action::Record(_)) if !self.has_ledger => {
                    self.step(now.monotonic, Input::Recorded)
                }
                Some(Action::Stop(..)) if !self.has_ledger => return Action::Wait,
                Some(action) => return action,
                None => {}
            }
        }
    }

    /// Returns `None` if only the state has changed.
    fn advance(&mut self, now: Now, local: &LocalLog<'_>) -> Option<Action> {
        let is_deleting = local.mode == RemoteMode::Deleting;
        let (state, action) = match core::mem::replace(&mut self.state, State::Unloaded) {
            State::Unloaded => return Some(Action::Load),
            State::Loaded(it) if is_deleting && it.manifest.is_none() && it.entry.version == 0 => {
                (State::Loaded(it), Some(Action::Wait))
            }
            State::Loaded(mut found) => {
                self.is_provisional = found.access == Access::Inherited
                    || found.access.claim().is_some_and(|it| it.is_provisional());
                if self.is_provisional && !may_continue(now, &found, local) {
                    found.access = Access::Refused(Stop::CopiedCluster);
                }
                let start = Start::new(*found, local, self.leader_epoch, self.random.next_u64());
                (State::Starting(Box::new(start)), None)
            }
            State::Starting(start) => return Some(self.start_session(start, local)),
            State::Surveying(next, offsets) => return Some(self.survey_or_announce(next, offsets)),
            State::Announced(next) => return Some(self.commit(next, &[])),
            State::Committed(it)
                if (it.log_start, it.end()) != (self.entry.log_start, self.entry.end) =>
            {
                self.entry.version += 1;
                self.entry.fingerprint = it.fingerprint(it.end());
                (self.entry.log_start, self.entry.end) = (it.log_start, it.end());
                (
                    State::Committed(it),
                    Some(Action::Record(self.entry.clone())),
                )
            }
            State::Committed(it) => {
                return self.lagging_end.map(|end| Action::Advance(end, it.end()));
            }
            State::Owner(it)
                if it.period != local.period.unwrap_or(0)
                    || is_deleting && !it.segments.is_empty()
                    || self.is_provisional && would_delete(now, &it, local) =>
            {
                self.sweep.restart();
                return None;
            }
            State::Owner(it) => {
                self.state = State::Owner(Arc::clone(&it));
                return Some(self.maintain(now, &it, local));
            }
            state @ (State::Announcing(_) | State::Committing(_)) => (state, Some(Action::Wait)),
        };
        self.state = state;
        action
    }

    fn maintain(&mut self, now: Now, manifest: &Manifest, local: &LocalLog<'_>) -> Action {
        if !self.uploaded.is_empty() {
            let mut next = manifest.clone();
            (self.uploaded.drain(..)).for_each(|(segment, epochs)| next.push(segment, &epochs));
            // DeleteRecords may have overtaken the uploads.
            let removed = next.advance_log_start(next.log_start);
            return self.commit(next, &removed);
        }
        let log_start = retained_from(now, manifest, local);
        if log_start > manifest.log_start {
            let mut next = manifest.clone();
            let removed = next.advance_log_start(log_start);
            return self.commit(next, &removed);
        }
        if !self.garbage.is_empty() {
            let kept = self.garbage.len().saturating_sub(REMOTE_DELETES_PER_ROUND);
            return Action::Delete(self.garbage.split_off(kept));
        }
        if self.is_uploading {
            return Action::Wait;
        }
        if !self.is_provisional && self.sweep.starts(now.monotonic) {
            return Action::List;
        }
        match self.plan_uploads(now, manifest, local) {
            uploads if uploads.is_empty() => Action::Wait,
            uploads => Action::Upload(uploads),
        }
    }

    /// Handles the result of the last action.
    pub fn step(&mut self, now: Instant, input: Input) {
        probe::MACHINE.observe((self, probe::kind(&input)), probe::state, |it| {
            it.handle(now, input)
        });
    }

    fn handle(&mut self, now: Instant, input: Input) {
        match (core::mem::replace(&mut self.state, State::Unloaded), input) {
            (state, Input::Uploaded(segments)) => {
                (self.state, self.is_uploading) = (state, false);
                if segments.len() != self.uploading.len() {
                    self.sweep.hasten(now);
                }
                let epochs = core::mem::take(&mut self.uploading);
                self.uploaded.extend(segments.into_iter().zip(epochs));
            }
            (_, Input::Found(found)) => {
                (self.state, self.has_ledger) = (State::Loaded(found), true)
            }
            (_, Input::Loaded(manifest)) => {
                let (access, entry) = (Access::Unclaimed, self.entry.clone());
                self.state = State::Loaded(Box::new(Found {
                    access,
                    manifest,
                    entry,
                }));
            }
            (State::Starting(mut start), Input::Listed(names)) => {
                start.on_listed(&names);
                self.state = State::Starting(start);
            }
            (State::Starting(mut start), Input::Inspected(object)) => {
                if let Some(object) = object {
                    start.adopt(&object);
                    self.inspected.insert(object.0.id, object);
                }
                self.state = State::Starting(start);
            }
            (state @ State::Starting(_), Input::Compared(overlap, likeness)) => {
                self.compared.insert(&overlap, likeness);
                self.state = state;
            }
            (state @ State::Surveying(..), Input::Surveyed(lost)) => {
                self.entry.given_up.extend(lost);
                self.state = state;
            }
            (State::Announcing(next), Input::Recorded) => self.state = State::Announced(next),
            (State::Committing(it), Input::Committed) | (State::Committed(it), Input::Recorded) => {
                (self.inspected, self.compared) = Default::default();
                if !self.has_ledger {
                    self.entry.fingerprint = None;
                    (self.entry.log_start, self.entry.end) = (it.log_start, it.end());
                }
                let is_recorded =
                    (it.log_start, it.end()) == (self.entry.log_start, self.entry.end);
                self.state = match is_recorded && self.lagging_end.is_none() {
                    true => State::Owner(it),
                    false => State::Committed(it),
                };
            }
            (State::Owner(manifest), input) => {
                self.on_swept(now, &manifest, input);
                self.state = State::Owner(manifest);
            }
            (state, _) => {
                if matches!(state, State::Committing(_)) {
                    marks::REMOTE_COMMIT_IN_DOUBT.reach();
                }
                self.sweep.hasten(now);
            }
        }
    }

    fn on_swept(&mut self, now: Instant, manifest: &Manifest, input: Input) {
        match input {
            Input::Listed(names) => {
                self.garbage = self.sweep.select(now, names, (manifest, &self.entry));
            }
            Input::Failed => {
                // The next listing finds them again, so they do not block uploads.
                self.garbage.clear();
                self.sweep.hasten(now);
            }
            _ => {}
        }
    }

    fn assert_invariants(&self) {
        assert!(self.is_uploading || self.uploading.is_empty());
        if let State::Committing(it) | State::Committed(it) | State::Owner(it) = &self.state {
            assert_eq!(it.leader_epoch, self.leader_epoch);
            assert_eq!(it.sessions, self.entry.sessions, "an unrecorded session");
        }
        // An owner deletes local segments and objects, so the ledger must have its range.
        if let State::Owner(it) = &self.state {
            assert_eq!(it.log_start..it.end(), self.entry.log_start..self.entry.end);
            assert_eq!(self.lagging_end, None);
        }
    }

    fn start_session(&mut self, mut start: Box<Start>, local: &LocalLog<'_>) -> Action {
        if start.needs_listing() {
            self.state = State::Starting(start);
            return Action::List;
        }
        while let Some((id, offset)) = start.next_candidate() {
            let Some(known) = self.inspected.get(&id).filter(|it| it.0.start == offset) else {
                self.state = State::Starting(start);
                return Action::Inspect(Box::new(Inspection::new(offset, id)));
            };
            start.adopt(known);
        }
        if start.starts_lineage(local) {
            self.state = State::Starting(start);
            return Action::List;
        }
        if let Some(overlap) = start.next_overlap(&self.compared, local.log) {
            self.state = State::Starting(start);
            return Action::Compare(Box::new(overlap));
        }
        self.compared.forget_unreadable();
        match start.finish(local) {
            Verdict::Stop {
                stop,
                readable,
                stored_end,
            } => {
                self.stored_end = stored_end;
                Action::Stop(stop, readable)
            }
            Verdict::RaiseEpoch(epoch) => Action::RaiseEpoch(epoch),
            Verdict::Start(surveys, entry, next) => {
                self.stored_end = Some(next.end());
                self.uploading.clear();
                self.uploaded.clear();
                (self.next_sequence, self.garbage) = (0, Vec::new());
                self.lagging_end = Some(local.log.log_end()).filter(|end| *end < next.end());
                self.entry = entry;
                self.survey_or_announce(next, surveys)
            }
        }
    }

    fn survey_or_announce(&mut self, next: Manifest, mut offsets: Vec<i64>) -> Action {
        let Some(offset) = offsets.pop() else {
            self.state = State::Announcing(next);
            return Action::Record(self.entry.clone());
        };
        self.state = State::Surveying(next.clone(), offsets);
        Action::Survey(Box::new(next), offset)
    }

    fn commit(&mut self, mut next: Manifest, removed: &[RemoteSegment]) -> Action {
        debug_assert!(next.segments.is_sorted_by(|a, b| a.end <= b.start));
        debug_assert!(removed.iter().all(|it| it.end <= next.log_start));
        next.revise(self.random.next_u64(), self.has_ledger);
        next.segments.shrink_to_fit();
        let next = Arc::new(next);
        // If the commit fails, the next session forgets them.
        self.garbage.extend(removed.iter().map(RemoteSegment::name));
        self.state = State::Committing(Arc::clone(&next));
        Action::Commit(next)
    }

    fn plan_uploads(&mut self, now: Now, manifest: &Manifest, local: &LocalLog<'_>) -> Vec<Upload> {
        let (log, mut uploads, mut bytes) = (local.log, Vec::new(), 0);
        let from = manifest.end().max(log.log_start());
        let first = log.segment_at(from);
        for (segment, next) in log.segments().zip(log.segments().skip(1)).skip(first) {
            let is_round_full =
                uploads.len() == REMOTE_UPLOADS_PER_ROUND || bytes >= REMOTE_UPLOAD_BYTES_PER_ROUND;
            if local.mode != RemoteMode::Copying || next.base > local.stable_end || is_round_full {
                break;
            }
            if !local
                .copy_lag
                .has_passed(age_ms(now, segment), || bytes_after(log, segment))
            {
                break;
            }
            if segment.base < from {
                marks::REMOTE_UPLOAD_WITHIN_SEGMENT.reach();
            }
            let offsets = from.max(segment.base)..next.base;
            let mut epochs = log.epochs().clone();
            epochs.truncate_from_end(offsets.end);
            epochs.truncate_from_start(offsets.start);
            self.next_sequence += 1;
            bytes += segment.size;
            uploads.push(Upload {
                id: SegmentId {
                    session: manifest.sessions.1,
                    sequence: self.next_sequence,
                },
                base: segment.base,
                size: segment.size,
                epochs: epochs.entries().to_vec(),
                aborted: log.plan_aborted(offsets.start),
                offsets,
            });
        }
        self.is_uploading = !uploads.is_empty();
        self.uploading = uploads.iter().map(|it| it.epochs.clone()).collect();
        uploads
    }
}

fn age_ms(now: Now, segment: &Segment) -> i64 {
    now.wall.0.saturating_sub(segment.largest_timestamp())
}

fn bytes_after(log: &Log, segment: &Segment) -> u64 {
    let later = log.segments().filter(|it| it.base > segment.base);
    later.map(Segment::size).sum()
}

/// Whether a copy of a cluster may write a manifest that its original may still use: only in order
/// to upload, and not if the store has later records.
fn may_continue(now: Now, found: &Found, local: &LocalLog<'_>) -> bool {
    let sealed_end = local.log.segments().last().map_or(0, |it| it.base);
    found.manifest.as_ref().is_none_or(|it| {
        (found.entry.version > 0 || sealed_end > it.end()) && !would_delete(now, it, local)
    })
}

/// Whether the topic's settings or a request give up records of `manifest`.
fn would_delete(now: Now, manifest: &Manifest, local: &LocalLog<'_>) -> bool {
    !manifest.segments.is_empty()
        && (local.mode == RemoteMode::Deleting
            || local.period > Some(0)
            || retained_from(now, manifest, local) > manifest.log_start)
}

/// The log start offset after retention and `DeleteRecords`.
fn retained_from(now: Now, manifest: &Manifest, local: &LocalLog<'_>) -> i64 {
    let (log, end) = (local.log, manifest.end());
    let config = log.config();
    // A local segment that the store has a part of is left out, so that no byte counts twice.
    let uploaded = log.segments().take_while(|it| it.base < end);
    let uploaded: u64 = uploaded.map(Segment::size).sum();
    let remote = (0..manifest.segments.len()).map(|at| manifest.retained_size(at));
    let mut size = remote.sum::<u64>()
        + log
            .bytes_below(local.high_watermark)
            .saturating_sub(uploaded);
    let mut log_start = local.delete_before;
    if manifest.segments.is_empty() && local.mode != RemoteMode::Deleting {
        // Without uploads, retention applies to the local log alone.
        return log_start.max(log.log_start());
    }
    for (at, segment) in manifest
        .segments
        .iter()
        .enumerate()
        .filter(|_| config.delete)
    {
        size -= manifest.retained_size(at);
        let age = i128::from(now.wall.0) - i128::from(segment.retained_since);
        let is_old = config
            .retention_ms
            .is_some_and(|it| age > it.as_millis().cast_signed());
        if !is_old && config.retention_bytes.is_none_or(|kept| size < kept) {
            break;
        }
        marks::REMOTE_SEGMENT_EXPIRED.reach();
        // A gap expires with the segment before it.
        let next = manifest.segments.get(at + 1);
        log_start = log_start.max(next.map_or(segment.end, |it| it.start));
    }
    log_start
}
