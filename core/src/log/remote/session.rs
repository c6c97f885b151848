//! How a leader starts its session: it compares the manifest with the ledger and with its own log.
//!
//! | finding | without a take-over | with one |
//! | --- | --- | --- |
//! | the cluster does not own the store | stop | |
//! | the manifest has a session that the ledger lacks, or a later leader epoch | stop | raise the leader epoch, and continue |
//! | records that have left the disk were uploaded under another manifest | | stop, except with or after `--keep-store` |
//! | tiered storage was disabled since | give up all remote records | the same; those of another copy only with `--accept-loss` |
//! | the manifest is missing or outdated | adopt the objects that it lacks | the same, and those beyond the ledger's end |
//! | a store that had no owner has nothing of the partition | | stop, except with `--accept-loss` |
//! | uploaded records are in no object | stop | with `--accept-loss`, continue with a gap |
//! | the ledger does not know the manifest, or the remote log is longer | | compare the records (`compare.rs`) |
//! | the last uploaded segment differs, and no local record confirms the store | stop | stop, except with or after `--keep-store` |
//! | that segment is missing, and no local record confirms the store | stop | stop, except with `--accept-loss` |
//! | a comparison finds a missing or damaged object | | stop, except with an option |
//! | the leader's log is a prefix of the remote one | continue after the remote records | the same |
//! | the leader has other records than the store | stop, except after an unclean election | with `--accept-loss`, truncate the remote log; with `--keep-store`, continue after it |
//! | an earlier truncation has removed the records before its local log | restore their objects (`lineage.rs`) | |

use alloc::{string::String, sync::Arc, vec::Vec};
use core::ops::Range;

use super::{
    Entry, Inspected, LocalLog, Manifest, RemoteMode, SegmentId, Stop,
    claim::{Access, Terms},
    compare::{Compared, Overlap, Shared},
    entry::EVERYTHING,
    lineage::Lineage,
    names,
    tail::Tail,
};
use crate::{log::Log, marks};

/// A log that starts again in an empty store skips this many sessions. The manifest of its earlier
/// store is then recognised, although that may have later sessions than the ledger had.
const NEW_STORE_SESSIONS: u32 = 1 << 20;

/// What a replica has read about its partition.
#[derive(Clone, Debug)]
pub struct Found {
    /// What the cluster may do with the store.
    pub access: Access,
    /// The manifest in the store.
    pub manifest: Option<Manifest>,
    /// The entry in the ledger, read after the manifest.
    pub entry: Entry,
}

/// The result of the comparison.
pub(super) enum Verdict {
    Stop {
        stop: Stop,
        /// The remote records that the leader may serve meanwhile, if they are known.
        readable: Option<Arc<Manifest>>,
        /// The end of all remote records, if it is known.
        stored_end: Option<i64>,
    },
    RaiseEpoch(i32),
    /// Give up the lost objects that a log at one of these offsets needs, record the entry, and
    /// then commit the manifest.
    Start(Vec<i64>, Entry, Manifest),
}

/// A comparison in progress.
#[derive(Debug)]
pub(super) struct Start {
    access: Access,
    entry: Entry,
    manifest: Manifest,
    leader_epoch: i32,
    is_foreign: bool,
    is_disabled: bool,
    /// Whether the store has no manifest.
    is_absent: bool,
    /// Whether the stored manifest has segments.
    has_records: bool,
    /// Whether the entry describes this manifest. Release cb0bf6a7 recorded none.
    is_recorded: bool,
    /// Whether the entry describes another manifest, with records that have left the disk.
    is_replaced: bool,
    /// Neither the ledger nor the store knows a log that has already left the disk.
    is_unknown: bool,
    /// The stored manifest is missing or outdated, so it does not show where the remote log ends.
    is_incomplete: bool,
    /// The log start offset, if it does not come from the manifest's writer.
    own_start: i64,
    /// The offsets that were uploaded, and that the manifest lacks.
    expected: Range<i64>,
    /// The store needs the records below this offset.
    needed_end: i64,
    gaps: Vec<Range<i64>>,
    /// The objects that may fill a gap, newest last. `None` before the listing.
    candidates: Option<Vec<(SegmentId, i64)>>,
    tail: Tail,
    /// The end of the manifest before the first object of the tail was adopted.
    tail_start: Option<i64>,
    /// The last session that has an object in the tail.
    tail_session: u32,
    /// The search for truncated records, which follows that for missing ones.
    lineage: Option<Lineage>,
    /// The result of comparing the records, if that was necessary.
    shared: Option<Shared>,
    /// Why the store may have another cluster's records below the ledger's end.
    doubt: Option<Stop>,
}

impl Start {
    pub(super) fn new(found: Found, local: &LocalLog<'_>, leader_epoch: i32, random: u64) -> Self {
        let (log, mut entry, is_absent) = (local.log, found.entry, found.manifest.is_none());
        let mut manifest = found.manifest.unwrap_or_else(|| match entry.version {
            0 if local.period.is_some() => Manifest::new(log.log_start(), (random >> 33) as u32),
            0 => Manifest::new(0, (random >> 33) as u32),
            _ => Manifest::new(entry.log_start, entry.sessions.0),
        });
        manifest.period = local.period.unwrap_or(0);
        let is_recorded = entry.version > 0 && entry.sessions.0 == manifest.sessions.0;
        let is_foreign = manifest.has_recorded_session()
            && !(is_recorded && manifest.sessions.1 <= entry.sessions.1);
        // A leader of release cb0bf6a7 has handled the change of the period by itself.
        let is_later = !is_recorded || manifest.sessions.1 > entry.sessions.1;
        let is_disabled = local.mode == RemoteMode::Deleting
            || entry.period != manifest.period && (is_foreign || !is_later);
        let is_replaced = !is_recorded && entry.log_start < entry.end.min(log.log_start());
        if !is_recorded {
            entry = Entry {
                version: entry.version,
                generation: entry.generation,
                sessions: manifest.sessions,
                end: if is_absent { log.log_start() } else { 0 },
                ..Entry::default()
            };
        }
        let (valid_end, log_start) = match is_disabled {
            true => (EVERYTHING, log.log_start()),
            false => (entry.valid_end(manifest.sessions.1), entry.log_start),
        };
        let has_records = !manifest.segments.is_empty();
        truncate_outdated(&mut manifest, &entry, valid_end);
        let stored_start = manifest.log_start;
        manifest.advance_log_start(log_start);
        if !matches!(found.access, Access::Refused(_)) && !is_foreign {
            manifest.advance_log_start(local.delete_before);
        }
        // Local retention may go on until the listing, up to the end of the recorded range.
        let needed_end = match is_disabled {
            true => log.log_start(),
            false => log.log_start().max(entry.end),
        };
        Self {
            access: found.access,
            leader_epoch,
            is_foreign,
            is_disabled,
            has_records,
            is_recorded,
            is_replaced,
            is_unknown: is_absent && !is_recorded,
            is_incomplete: is_recorded && (is_absent || manifest.end() < entry.end && !is_later),
            own_start: match is_absent || manifest.log_start > stored_start {
                true => manifest.log_start.min(log.log_end()),
                false => 0,
            },
            expected: manifest.end()..entry.end,
            needed_end,
            gaps: manifest.gaps(needed_end).collect(),
            candidates: None,
            tail: Tail::default(),
            tail_start: None,
            tail_session: 0,
            lineage: None,
            shared: None,
            doubt: None,
            is_absent,
            entry,
            manifest,
        }
    }

    /// Starts the search for the leader's truncated records, if it needs them and all other objects
    /// have been inspected. Returns whether that needs a listing.
    pub(super) fn starts_lineage(&mut self, local: &LocalLog<'_>) -> bool {
        if self.lineage.is_some() || self.is_take_over() || self.refusal().is_some() {
            return false;
        }
        self.lineage = Lineage::new(local, &self.manifest, &self.entry);
        self.lineage.is_some()
    }

    fn is_take_over(&self) -> bool {
        matches!(self.access, Access::Owned(claim) if claim.generation > self.entry.generation)
    }

    fn takes_over_on(&self, terms: impl Fn(Terms) -> bool) -> bool {
        self.is_take_over() && self.access.claim().is_some_and(|it| terms(it.terms))
    }

    fn refusal(&self) -> Option<Stop> {
        let is_ahead = self.is_foreign || self.manifest.leader_epoch > self.leader_epoch;
        match self.access {
            Access::Refused(stop) => Some(stop),
            _ if !self.is_take_over() => is_ahead.then_some(Stop::OtherCopy),
            _ if self.is_replaced && !self.takes_over_on(Terms::accepts_other_store) => {
                Some(Stop::OtherStore)
            }
            _ if self.takes_over_on(Terms::accepts_loss) => None,
            _ => {
                (self.is_foreign && self.is_disabled && self.has_records).then_some(Stop::Disabled)
            }
        }
    }

    /// Whether the store may have uploads that neither the ledger nor the manifest knows.
    fn may_have_tail(&self) -> bool {
        !self.is_disabled
            && (self.is_take_over() || self.access == Access::Refused(Stop::CopiedCluster))
    }

    /// Whether a take-over has found no trace of this cluster or of the partition's recorded log.
    fn is_empty_store(&self) -> bool {
        self.is_take_over()
            && self.access.claim().is_some_and(|it| it.is_unproven())
            && self.is_recorded
            && self.is_absent
            && !self.is_disabled
            && self.manifest.segments.is_empty()
    }

    pub(super) fn needs_listing(&self) -> bool {
        self.candidates.is_none()
            && (self.may_have_tail() || !self.gaps.is_empty() && self.refusal().is_none())
    }

    pub(super) fn on_listed(&mut self, names: &[String]) {
        let objects = names.iter().filter_map(|it| names::parse_segment(it));
        let mut objects: Vec<_> = objects.map(|(start, id)| (id, start)).collect();
        objects.sort_unstable();
        if let Some(lineage) = &mut self.lineage {
            return lineage.on_listed(&objects, &self.entry);
        }
        if let Some((id, _)) = objects.first().filter(|_| self.is_unknown) {
            let log_start = objects.iter().map(|it| it.1).min().unwrap_or(0);
            self.manifest
                .advance_log_start(log_start.min(self.needed_end));
            self.manifest.sessions = (id.session, id.session);
            self.entry.sessions = self.manifest.sessions;
            self.gaps = self.manifest.gaps(self.needed_end).collect();
        }
        let (first, last) = self.entry.sessions;
        if self.may_have_tail() {
            self.tail = Tail::new(&objects, last.max(self.manifest.sessions.1));
            self.tail_session = self.tail.last_session();
        }
        objects.retain(|(id, _)| id.session >= first && (id.session <= last || !self.is_recorded));
        // The new session must not use the name of any of them.
        self.entry.sessions.1 = objects.last().map_or(last, |it| it.0.session.max(last));
        objects.retain(|(id, start)| {
            *start < self.entry.valid_end(id.session) && !self.manifest.contains(*start, *id)
        });
        self.candidates = Some(objects);
    }

    fn gap_at(&self, start: i64) -> Option<Range<i64>> {
        let offset = start.max(self.manifest.log_start);
        self.gaps.iter().find(|it| it.contains(&offset)).cloned()
    }

    /// The next object to inspect. A later session has continued where the log really ended, so
    /// its objects come first.
    pub(super) fn next_candidate(&mut self) -> Option<(SegmentId, i64)> {
        if let Some(lineage) = &mut self.lineage {
            return lineage.next_candidate();
        }
        loop {
            let Some(candidate) = self.candidates.as_mut()?.pop() else {
                return self.tail.take_next(self.manifest.end());
            };
            if self.gap_at(candidate.1).is_some() {
                return Some(candidate);
            }
        }
    }

    pub(super) fn adopt(&mut self, object @ (segment, epochs): &Inspected) {
        if let Some(lineage) = &mut self.lineage {
            return lineage.on_inspected(object, &self.entry);
        }
        let valid_end = self.entry.valid_end(segment.id.session);
        let gap = self.gap_at(segment.start);
        if gap.is_none() && segment.start == self.manifest.end() {
            self.tail_start.get_or_insert(segment.start);
            self.tail.follow(segment.id.session);
        } else if gap.is_none_or(|it| it.start >= segment.end.min(valid_end)) {
            return;
        }
        self.manifest.insert(*segment, epochs, valid_end);
        self.gaps = self.manifest.gaps(self.needed_end).collect();
    }

    /// Checks the last uploaded segment. Two copies of a store can have the same id and sessions.
    fn find_doubt(&self) -> Option<Stop> {
        let (own, end) = (self.entry.fingerprint?, self.entry.end);
        if self
            .manifest
            .segments
            .first()?
            .start
            .max(self.manifest.log_start)
            >= end
        {
            return None;
        }
        match self.manifest.fingerprint(end) {
            Some(stored) => (stored != own).then_some(Stop::OtherStore),
            None => self
                .gap_at(end - 1)
                .map(|it| Stop::Missing(it.start, it.end)),
        }
    }

    /// The doubt, if it concerns records that have left the disk, and neither an equal local record
    /// nor the operator has confirmed the store.
    fn unsettled_doubt(&self, log: &Log) -> Option<Stop> {
        let is_accepted = match self.doubt? {
            Stop::OtherStore => self.takes_over_on(Terms::accepts_other_store),
            _ => self.takes_over_on(Terms::accepts_loss),
        };
        let is_confirmed = self
            .shared
            .as_ref()
            .is_some_and(|it| it.end > log.log_start());
        self.doubt
            .filter(|_| self.manifest.log_start < log.log_start() && !is_confirmed && !is_accepted)
    }

    /// The next records to compare, once all objects are adopted.
    pub(super) fn next_overlap(&mut self, compared: &Compared, log: &Log) -> Option<Overlap> {
        self.doubt = self.find_doubt();
        let is_needed = match self.is_recorded {
            true if self.doubt.is_some() => self.refusal().is_none(),
            true => {
                self.takes_over_on(|it| it == Terms::Plain) && log.log_end() < self.manifest.end()
            }
            false => self.is_take_over(),
        };
        match is_needed.then(|| compared.shared(&self.manifest, log))? {
            Ok(shared) => self.shared = Some(shared),
            Err(overlap) => return Some(overlap),
        }
        None
    }

    /// The leader may have the only intact copy of these records.
    fn unreadable(&self) -> Option<Stop> {
        let offsets = self.shared.as_ref()?.unreadable.as_ref()?;
        self.takes_over_on(|it| it == Terms::Plain)
            .then_some(Stop::Unreadable(offsets.start, offsets.end))
    }

    /// Keeps the tail only if the leader lacks its records. Otherwise it consists of uncommitted
    /// uploads, which their writer may be deleting.
    fn keep_tail_if_needed(&mut self, log: &Log) {
        let Some(start) = self.tail_start else { return };
        match self.shared_end(log) < self.manifest.end() {
            true => self.is_foreign |= self.tail_session > self.entry.sessions.1,
            false => self.manifest.truncate(start),
        }
    }

    /// The offset from which the leader's records may differ from the store's.
    fn shared_end(&self, log: &Log) -> i64 {
        if let Some(junction) = self.lineage.as_ref().and_then(Lineage::junction) {
            return junction;
        }
        // Two copies of a cluster use the same epochs for different records.
        let mut epochs = log
            .epochs()
            .entries()
            .iter()
            .filter(|_| self.is_take_over());
        let own = epochs.find(|it| it.epoch > self.entry.leader_epoch);
        let mut end = self.manifest.divergence(log);
        if let (Some(_), Some(shared)) = (self.doubt, &self.shared)
            && shared.unreadable.is_none()
        {
            end = end.min(shared.end);
        }
        let compared = self.shared.as_ref().filter(|_| !self.is_recorded);
        let own = compared.map(|it| it.end).or(own.map(|it| it.start_offset));
        own.map_or(end, |it| it.min(end)).max(self.own_start)
    }

    /// Uploads start again at the first missing object whose records are still on the disk.
    fn refill_from(&mut self, local_start: i64) {
        let is_local = |it: &&Range<i64>| it.start >= self.expected.start && it.end > local_start;
        if let Some(gap) = self.gaps.iter().find(is_local) {
            self.manifest.truncate(gap.start);
            self.gaps = self.manifest.gaps(local_start).collect();
        }
    }

    /// The first uploaded records that no object has, unless the operator has accepted that.
    fn missing(&self, log_end: i64) -> Option<Stop> {
        let (Range { start, end }, stored_end) = (self.expected.clone(), self.manifest.end());
        let mut gaps = self.gaps.iter().cloned();
        let gap = gaps.find(|it| it.start.max(start) < it.end.min(end));
        let gap =
            gap.or_else(|| Some(stored_end..self.tail.first_from(log_end.max(stored_end + 1))?));
        let stop = gap.map(|it| Stop::Missing(it.start, it.end));
        stop.or(self.is_empty_store().then_some(Stop::EmptyStore))
            .filter(|_| !self.takes_over_on(Terms::accepts_loss))
    }

    fn stop(mut self, stop: Stop, shared_end: i64, log: &Log) -> Verdict {
        let end = shared_end.min(log.log_start());
        let is_doubted = self.unsettled_doubt(log).is_some();
        let is_wrong_store = matches!(
            stop,
            Stop::WrongStore | Stop::OtherCluster | Stop::OtherStore
        );
        let last = self.tail.last_start().map_or(0, |it| it + 1);
        let is_known = match is_wrong_store {
            // A backup from before the first claim does not recognise its original's store.
            true => !self.is_absent && !self.is_recorded && log.log_end() < self.manifest.end(),
            false => !self.is_incomplete,
        };
        let stored_end = is_known.then(|| self.manifest.end().max(last));
        let mut segments = self.manifest.segments.iter().filter(|_| self.is_foreign);
        let foreign = segments.find(|it| it.id.session > self.entry.sessions.1);
        let end = foreign.map_or(end, |it| it.start.min(end));
        self.manifest.truncate(end);
        self.manifest.leader_epoch = self.leader_epoch;
        let is_unknown = is_wrong_store || self.is_unknown && self.manifest.segments.is_empty();
        Verdict::Stop {
            stop,
            readable: (!is_unknown && !is_doubted).then(|| Arc::new(self.manifest)),
            stored_end,
        }
    }

    pub(super) fn finish(mut self, local: &LocalLog<'_>) -> Verdict {
        let (log, is_take_over) = (local.log, self.is_take_over());
        self.keep_tail_if_needed(log);
        if log.log_end() >= self.entry.end {
            self.refill_from(log.log_start());
        }
        let shared_end = self.shared_end(log);
        let stop = self.refusal().or_else(|| self.missing(log.log_end()));
        if let Some(stop) = stop.or(self.unreadable()).or(self.unsettled_doubt(log)) {
            return self.stop(stop, shared_end, log);
        }
        // Clients may have seen the other copy's epochs.
        let least_epoch = self
            .manifest
            .leader_epoch
            .saturating_add(self.is_foreign.into());
        if is_take_over && self.leader_epoch < least_epoch {
            return Verdict::RaiseEpoch(self.manifest.leader_epoch.saturating_add(1));
        }
        let accepts_loss = self.takes_over_on(Terms::accepts_loss);
        // A leader that skips ahead loses its leadership, so its successors must do the same.
        let is_skipped = self
            .manifest
            .segments
            .last()
            .is_some_and(|it| it.snapshot_bytes == 0);
        let keeps_store = (is_take_over || is_skipped)
            && self
                .access
                .claim()
                .is_some_and(|it| it.terms == Terms::KeepStore);
        let is_prefix = shared_end == log.log_end() && !self.is_earlier_store();
        self.entry.sessions.1 = self.next_session();
        let (manifest, entry) = (&mut self.manifest, &mut self.entry);
        let is_prefix = (is_prefix || keeps_store)
            && log.log_end() < manifest.end()
            && self.gaps.iter().all(|it| it.end <= log.log_start());
        if is_prefix {
            entry.truncate(manifest.end());
        } else if shared_end < manifest.end() {
            let epoch = manifest.epochs.epoch_for_offset(manifest.end() - 1);
            // A difference that only the comparison has found may be damage in the local log.
            let needs_operator = self.is_foreign || self.doubt.is_some();
            if !accepts_loss && (needs_operator || !local.consent.accepts_loss_of(epoch)) {
                return self.stop(Stop::Diverged(shared_end), shared_end, log);
            }
            marks::REMOTE_LOG_TRUNCATED.reach();
            tracing::warn!(
                offset = shared_end,
                end = manifest.end(),
                "truncating the remote log, because the leader has other records; \
                 the objects stay for ottla.remote.delete.delay.ms"
            );
            manifest.truncate(shared_end);
            entry.truncate(shared_end);
        }
        self.begin(log.log_start())
    }

    /// Whether the log has continued in another store since this manifest was written.
    fn is_earlier_store(&self) -> bool {
        let later_sessions = self
            .entry
            .sessions
            .1
            .saturating_sub(self.manifest.sessions.1);
        self.is_take_over() && !self.is_absent && later_sessions > NEW_STORE_SESSIONS / 2
    }

    fn next_session(&self) -> u32 {
        let last = self.entry.sessions.1.max(self.manifest.sessions.1);
        let step = if self.is_empty_store() {
            NEW_STORE_SESSIONS
        } else {
            1
        };
        last.max(self.tail_session).saturating_add(step)
    }

    fn begin(self, local_start: i64) -> Verdict {
        let is_take_over = self.is_take_over();
        let accepts_loss = self.takes_over_on(Terms::accepts_loss);
        let (mut manifest, mut entry) = (self.manifest, self.entry);
        if let Some(lineage) = self.lineage {
            lineage.restore(&mut manifest, &mut entry);
        }
        // Where the log was cut, the transactional producers no longer apply (`replay.rs`). The
        // ledger knows these places, so a rebuilt manifest has them too.
        for segment in &mut manifest.segments {
            if segment.end == entry.valid_end(segment.id.session) {
                segment.snapshot_bytes = 0;
            }
        }
        if is_take_over {
            entry.given_up.clear();
        }
        if self.is_disabled {
            entry.truncate(EVERYTHING);
        } else if manifest.segments.is_empty() && manifest.log_start < local_start {
            // Objects that turn up in between must not pass for expired ones.
            entry.truncate(manifest.log_start);
            manifest.advance_log_start(local_start);
        }
        if let Access::Owned(claim) = self.access {
            entry.generation = claim.generation;
        }
        (manifest.leader_epoch, manifest.sessions) = (self.leader_epoch, entry.sessions);
        let entry = Entry {
            version: entry.version + 1,
            period: manifest.period,
            leader_epoch: self.leader_epoch,
            log_start: manifest.log_start,
            end: manifest.end(),
            fingerprint: manifest.fingerprint(manifest.end()),
            local_start,
            ..entry
        };
        // An empty follower starts at the first offset, and an empty leader at the second.
        let mut surveys = Vec::from([local_start, manifest.end()]);
        surveys.dedup();
        surveys.retain(|_| accepts_loss);
        Verdict::Start(surveys, entry, manifest)
    }
}

/// Applies the truncations of later sessions. If one of them has restored the rest of the last
/// object, that object is left out, so that the listing adopts all of it.
fn truncate_outdated(manifest: &mut Manifest, entry: &Entry, valid_end: i64) {
    manifest.truncate(valid_end);
    if let Some(last) = manifest.segments.last()
        && entry.valid_end(last.id.session) > valid_end
    {
        manifest.truncate(last.start.max(manifest.log_start));
    }
}
