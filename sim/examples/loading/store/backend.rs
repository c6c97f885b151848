//! What the store has. Nothing in it is ever lost, and it goes on when those who ask are dead: what they asked for may come after
//! them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use ottla_client::load::{Decision, decision_name};
use ottla_core::time::Instant;
use ottla_sim::random::SimRandom;

use super::faults::{RequestFault, Outage};
use crate::{marks, migration::is_format_1, world::TOPIC};

/// What somebody asks the store to change.
#[derive(Clone, Debug)]
pub(super) enum Change {
    Create(String),
    PutNew(String, Bytes),
    Replace(String, Bytes),
    Rename(String, String),
    Remove(String),
}

impl Change {
    /// The name that there is to be, or not any more.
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

/// What a small file settles for whoever puts it in place first.
#[derive(Clone, Copy, Debug)]
pub(super) enum Commit {
    /// What a range was loaded into.
    Decision,
    /// What is in the table.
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

/// A file.
#[derive(Clone, Debug)]
pub(crate) struct File {
    pub(crate) contents: Vec<u8>,
    /// Whether its writer has ended it.
    pub(super) is_closed: bool,
    /// Whether the store has, since its writer was not heard of any more.
    pub(super) lease_expired: bool,
    /// Who wrote it.
    owner: u64,
    /// When it got its name.
    named: Instant,
}

/// How long a writer may not be heard of: a minute in HDFS, and here as long as some loaders stand still.
pub(super) const LEASE: Duration = Duration::from_secs(3);

/// Clones are the same store.
#[derive(Clone, Default)]
pub(crate) struct Backend(Arc<Mutex<StoreState>>);

/// What it has at some time.
#[derive(Default)]
pub(crate) struct StoreState {
    pub(crate) files: BTreeMap<String, File>,
    /// From when on it does what it is asked for.
    pub(crate) faults_end: Option<Instant>,
    /// The first thing that must not be.
    pub(crate) violation: Option<String>,
    outage: Option<Outage>,
    /// The files that somebody writes, and until when nobody else may end them: the leases of HDFS.
    leases: BTreeMap<String, Instant>,
    /// Names that are gone, and since when.
    gone: BTreeMap<String, Instant>,
    /// What is on its way and by whom, by the time when it arrives.
    late: BTreeMap<(Instant, u64), (Change, u64)>,
    sent: u64,
}

impl Backend {
    /// As it is at a time: what was on its way has arrived.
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

    /// Takes what will arrive at a time.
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

    /// A file's writer is there.
    pub(super) fn renew_lease(&mut self, name: &str, now: Instant) {
        if let Some(until) = self.leases.get_mut(name) {
            *until = now.after(LEASE);
        }
    }

    /// A file's writer has ended it.
    pub(super) fn end_lease(&mut self, name: &str) {
        self.leases.remove(name);
    }

    /// Ends the files of writers that are not heard of. They look like others then, and are not whole.
    fn end_leases(&mut self, now: Instant) {
        let ended = self.leases.extract_if(.., |_, until| *until <= now);
        for (name, _) in ended {
            if let Some(file) = self.files.get_mut(&name) {
                file.lease_expired = true;
                marks::LEASE_ENDED.reach();
            }
        }
    }

    /// Does what was asked for. False if something is in the way, or not there.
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
                // In HDFS the lease of whoever began it keeps all others off it, also when that loader is dead.
                let before = self.files.insert(name.clone(), file(Vec::new(), false));
                if before.is_some() {
                    self.report_violation(format!("{name} was begun twice"));
                }
                self.leases.insert(name.clone(), now.after(LEASE));
                true
            }
            Change::PutNew(name, contents) => {
                if let Some(there) = self.files.get(name) {
                    let is_others = there.owner != owner;
                    match Commit::of(name) {
                        Some(Commit::Decision) if is_others => marks::RACE.reach(),
                        Some(Commit::State) if is_others => marks::STATE_RACE.reach(),
                        Some(Commit::State) if there.contents == contents[..] => {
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
                    self.gone.insert(name.clone(), now);
                    if !file.is_closed {
                        marks::CUT_UPLOAD.reach();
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
            let is_there = self.files.contains_key(to);
            if is_there && is_data {
                marks::NAMED_TWICE.reach();
            }
            return is_there;
        };
        if !file.is_closed {
            self.report_violation(format!("{from} got the name {to} before it was whole"));
        }
        if file.owner != owner && is_data {
            marks::NAMED_BY_ANOTHER.reach();
        }
        self.gone.insert(from.to_owned(), now);
        let file = File { named: now, ..file };
        if self.files.insert(to.to_owned(), file).is_some() {
            self.report_violation(format!("{to} was there, and was overwritten"));
        }
        true
    }

    /// The names in a folder and below it. What has changed within the last `lag` is not seen.
    pub(super) fn list(&self, folder: &str, now: Instant, lag: Duration) -> Vec<String> {
        let is_new = |since: Instant| now.since(since) < lag && !self.is_fault_free(now);
        let below = |name: &String| {
            let name = name.strip_prefix(folder)?.strip_prefix('/')?;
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
        let gone = self.gone.iter().filter(|(_, since)| is_new(**since));
        names.extend(gone.filter_map(|(name, _)| below(name)));
        names.into_iter().collect()
    }

    /// The decisions about a partition, from the load's beginning on.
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
                    "{name} is no range that begins there: {decision:?}"
                ));
            }
            next = decision.end;
            chain.push(decision);
        }
    }

    /// Up to which offset a partition is loaded.
    pub(crate) fn loaded(&self, partition: i32) -> i64 {
        let chain = self.chain(partition).unwrap_or_default();
        chain.last().map_or(0, |last| last.end)
    }
}
