//! The store's server-side state. It never loses data and outlives its clients, so a request may
//! take effect after its sender has crashed.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use ottla_client::load::{Decision, decision_name};
use ottla_core::time::Instant;
use ottla_sim::random::SimRandom;

use super::{
    faults::{Outage, RequestFault},
    layout::is_format_1,
};
use crate::{marks, setting::TOPIC};

/// A mutation request.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Create(String),
    PutNew(String, Bytes),
    Replace(String, Bytes),
    Rename(String, String),
    Remove(String),
}

impl Change {
    /// The path that is created or removed.
    pub(super) fn name(&self) -> &str {
        match self {
            Self::Create(name) | Self::PutNew(name, _) | Self::Replace(name, _) => name,
            Self::Rename(_, name) | Self::Remove(name) => name,
        }
    }

    pub(super) fn commits(&self) -> Option<Commit> {
        match self {
            Self::PutNew(name, _) => Commit::of(name),
            _ => None,
        }
    }
}

/// The kind of commit that a put-if-absent represents.
#[derive(Clone, Copy, Debug)]
pub(super) enum Commit {
    /// The commit of a range.
    Decision,
    /// The commit of a table version.
    State,
}

impl Commit {
    fn of(name: &str) -> Option<Self> {
        if name.ends_with(".metadata.json") {
            return Some(Self::State);
        }
        let is_decision = name.contains("/_ottla/decided/") && !name.ends_with("/origin");
        is_decision.then_some(Self::Decision)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct File {
    pub(crate) contents: Vec<u8>,
    /// Whether the writer closed it.
    pub(super) is_closed: bool,
    /// Whether the store closed it because the writer's lease expired.
    pub(super) lease_expired: bool,
    /// The process that wrote it.
    owner: u64,
    /// When it got its current name.
    named: Instant,
}

/// The lease duration. It is a minute in HDFS; here it is short enough for some pauses to exceed
/// it.
pub(super) const LEASE: Duration = Duration::from_secs(3);

/// Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct Backend(Arc<Mutex<StoreState>>);

#[derive(Default)]
pub(crate) struct StoreState {
    pub(crate) files: BTreeMap<String, File>,
    /// When fault injection ends.
    pub(crate) faults_end: Option<Instant>,
    /// The first invariant violation.
    pub(crate) violation: Option<String>,
    outage: Option<Outage>,
    /// The lease expiry of each open file, as in HDFS.
    leases: BTreeMap<String, Instant>,
    /// The removal time of each removed name.
    removed: BTreeMap<String, Instant>,
    /// Delayed requests and their senders, by arrival time.
    late: BTreeMap<(Instant, u64), (Change, u64)>,
    sent: u64,
}

impl Backend {
    /// Advances the state to `now`: applies delayed requests and expires leases.
    pub(crate) fn at(&self, now: Instant) -> MutexGuard<'_, StoreState> {
        let mut stored = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        stored.receive(now);
        stored.end_leases(now);
        stored
    }
}

impl StoreState {
    pub(crate) fn report_violation(&mut self, violation: String) {
        self.violation.get_or_insert(violation);
    }

    pub(super) fn is_fault_free(&self, now: Instant) -> bool {
        self.faults_end.is_some_and(|faults_end| now >= faults_end)
    }

    pub(super) fn fault(&mut self, now: Instant, random: &mut SimRandom) -> RequestFault {
        match self.is_fault_free(now) {
            true => RequestFault::Good,
            false => RequestFault::generate(&mut self.outage, now, random),
        }
    }

    /// Schedules a delayed request.
    pub(super) fn send(&mut self, arrives: Instant, change: Change, owner: u64) {
        self.sent += 1;
        self.late.insert((arrives, self.sent), (change, owner));
    }

    fn receive(&mut self, now: Instant) {
        while let Some(&next) = self.late.keys().next() {
            if next.0 > now {
                return;
            }
            let Some((change, owner)) = self.late.remove(&next) else {
                return;
            };
            let done = self.apply(&change, owner, next.0);
            match (change.commits(), done) {
                (Some(Commit::Decision), true) => marks::LATE_COUNTS.reach(),
                (Some(Commit::Decision), false) => marks::LATE_REFUSED.reach(),
                (Some(Commit::State), true) => marks::STATE_LATE.reach(),
                _ => {}
            }
        }
    }

    pub(super) fn renew_lease(&mut self, name: &str, now: Instant) {
        if let Some(until) = self.leases.get_mut(name) {
            *until = now.after(LEASE);
        }
    }

    /// Releases the lease of a closed file.
    pub(super) fn end_lease(&mut self, name: &str) {
        self.leases.remove(name);
    }

    /// Closes files whose leases have expired. They look like other files, but are incomplete.
    fn end_leases(&mut self, now: Instant) {
        let ended = self.leases.extract_if(.., |_, until| *until <= now);
        for (name, _) in ended {
            if let Some(file) = self.files.get_mut(&name) {
                file.lease_expired = true;
                marks::LEASE_ENDED.reach();
            }
        }
    }

    /// Applies a request. Returns false if the target already exists or the source is missing.
    pub(super) fn apply(&mut self, change: &Change, owner: u64, now: Instant) -> bool {
        let file = |contents, is_closed| File {
            contents,
            is_closed,
            lease_expired: false,
            owner,
            named: now,
        };
        match change {
            Change::Create(name) => {
                // In HDFS, the creator's lease excludes other writers even after the creator has
                // crashed.
                let before = self.files.insert(name.clone(), file(Vec::new(), false));
                if before.is_some() {
                    self.report_violation(format!("{name} was created twice"));
                }
                self.leases.insert(name.clone(), now.after(LEASE));
                true
            }
            Change::PutNew(name, contents) => {
                if let Some(existing) = self.files.get(name) {
                    let is_others = existing.owner != owner;
                    match Commit::of(name) {
                        Some(Commit::Decision) if is_others => marks::RACE.reach(),
                        Some(Commit::State) if is_others => marks::STATE_RACE.reach(),
                        Some(Commit::State) if existing.contents == contents[..] => {
                            marks::STATE_TWICE.reach();
                        }
                        _ => {}
                    }
                    return false;
                }
                let file = file(contents.to_vec(), true);
                self.files.insert(name.clone(), file);
                true
            }
            Change::Replace(name, contents) => {
                let file = file(contents.to_vec(), true);
                self.files.insert(name.clone(), file);
                true
            }
            Change::Rename(from, to) => self.rename(from, to, owner, now),
            Change::Remove(name) => {
                if name.ends_with(".parquet") && is_format_1(self) {
                    self.report_violation(format!("{name} is removed while old loaders can start"));
                }
                if let Some(file) = self.files.remove(name) {
                    self.removed.insert(name.clone(), now);
                    if !file.is_closed {
                        marks::INCOMPLETE_UPLOAD.reach();
                    }
                }
                true
            }
        }
    }

    fn rename(&mut self, from: &str, to: &str, owner: u64, now: Instant) -> bool {
        // The marks are about data files, not about the migration.
        let is_data = !to.contains("/_dead/");
        let Some(file) = self.files.remove(from) else {
            let exists = self.files.contains_key(to);
            if exists && is_data {
                marks::PUBLISHED_TWICE.reach();
            }
            return exists;
        };
        if !file.is_closed {
            self.report_violation(format!("{from} was renamed to {to} before it was closed"));
        }
        if file.owner != owner && is_data {
            marks::PUBLISHED_BY_ANOTHER.reach();
        }
        self.removed.insert(from.to_owned(), now);
        let file = File { named: now, ..file };
        if self.files.insert(to.to_owned(), file).is_some() {
            self.report_violation(format!("{to} was overwritten"));
        }
        true
    }

    /// Lists a directory recursively, without the changes of the last `lag`.
    pub(super) fn list(&self, directory: &str, now: Instant, lag: Duration) -> Vec<String> {
        let is_new = |since: Instant| now.since(since) < lag && !self.is_fault_free(now);
        let below = |name: &String| {
            let name = name.strip_prefix(directory)?.strip_prefix('/')?;
            Some(name.to_owned())
        };
        let mut names = BTreeSet::new();
        for (name, file) in &self.files {
            match below(name) {
                found if !is_new(file.named) => names.extend(found),
                None => {}
                Some(_) => match Commit::of(name) {
                    Some(Commit::Decision) => marks::LIST_LAGS.reach(),
                    Some(Commit::State) => marks::STATES_LAG.reach(),
                    None => {}
                },
            }
        }
        let removed = self.removed.iter().filter(|(_, since)| is_new(**since));
        names.extend(removed.filter_map(|(name, _)| below(name)));
        names.into_iter().collect()
    }

    /// A partition's decisions, starting at the origin.
    pub(crate) fn chain(&self, partition: i32) -> Result<Vec<Decision>, String> {
        let mut chain = Vec::new();
        let mut next = Decision::ORIGIN;
        loop {
            let name = format!("{TOPIC}/{}", decision_name(partition, next));
            let Some(file) = self.files.get(&name) else {
                return Ok(chain);
            };
            let decision = Decision::parse(&String::from_utf8_lossy(&file.contents));
            let decision = decision.map_err(|error| format!("{name}: {error}"))?;
            if decision.start != next || decision.end <= next {
                return Err(format!(
                    "{name} is not a range that starts at this offset: {decision:?}"
                ));
            }
            next = decision.end;
            chain.push(decision);
        }
    }

    /// The loaded offset of a partition.
    pub(crate) fn loaded(&self, partition: i32) -> i64 {
        let chain = self.chain(partition).unwrap_or_default();
        chain.last().map_or(0, |last| last.end)
    }
}
