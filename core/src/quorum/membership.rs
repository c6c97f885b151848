//! Which voter set is in effect on this node, and which fetches count towards the majority.

use alloc::{collections::BTreeMap, sync::Arc, vec::Vec};

use super::{Input, ReplicaKey, VoterHistory, VoterSet};
use crate::{
    limits::{QUORUM_CAUGHT_UP_MS, QUORUM_OBSERVER_EXPIRY_MS, QUORUM_REPLICAS_MAX},
    time::Timestamp,
};

/// The progress of one metadata log replica, as seen by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaProgress {
    /// The replica's node id and directory id.
    pub key: ReplicaKey,
    /// The replica's durable log end offset.
    pub log_end: i64,
    /// The wall-clock time of its last fetch, in milliseconds.
    pub last_fetch_ms: i64,
    /// The wall-clock time at which it last fetched from the leader's log end, or -1.
    pub last_caught_up_ms: i64,
    /// How often its directory id has changed. In a static quorum a voter keeps its identity on a
    /// new disk, but the progress of its old disk must not count.
    pub disk_generation: i64,
}

/// This node's view of the quorum's members. `V` is a [`VoterSet`] with the driver's addresses.
///
/// The driver reports changes of the log in [`Membership::history_mut`], and calls
/// [`Membership::update`] before each step of the election.
///
/// | last VotersRecord in the log | this node's status | may be a candidate | counts as leader |
/// | --- | --- | --- | --- |
/// | lists this node, committed or not | voter | yes | yes |
/// | removes this node, and may be uncommitted | leaving | yes: it may have the longest log | no |
/// | removes this node and is committed, or never listed it | observer | no | no |
///
/// A truncation restores the previous record's status.
#[derive(Debug)]
pub struct Membership<V> {
    me: ReplicaKey,
    history: VoterHistory<Arc<V>>,
    /// The voter set that the election uses.
    voters: Arc<V>,
    /// The number of voter set changes, used as the metadata partition's partition epoch.
    changes: i32,
    is_leaving: bool,
    /// The replicas that fetch from this node, by canonical key. Two may share a node id.
    replicas: BTreeMap<ReplicaKey, ReplicaProgress>,
}

impl<V: AsRef<VoterSet>> Membership<V> {
    /// Starts with the last voter set of `history`.
    #[must_use]
    pub fn new(me: ReplicaKey, history: VoterHistory<Arc<V>>) -> Self {
        Self {
            me,
            voters: Arc::clone(history.at(i64::MAX)),
            history,
            changes: 0,
            is_leaving: false,
            replicas: BTreeMap::new(),
        }
    }

    /// The voter set as of the last [`Membership::update`].
    #[must_use]
    pub fn voters(&self) -> &Arc<V> {
        &self.voters
    }

    /// The voter sets in the log.
    #[must_use]
    pub fn history(&self) -> &VoterHistory<Arc<V>> {
        &self.history
    }

    /// For reporting appends, truncations and snapshots.
    pub fn history_mut(&mut self) -> &mut VoterHistory<Arc<V>> {
        &mut self.history
    }

    fn set_at(&self, log_end: i64) -> &VoterSet {
        V::as_ref(self.history.at(log_end))
    }

    /// Switches to the voter set in effect at `log_end`. Records below `committed` are known to be
    /// committed. Returns the input for the election if this node's view has changed.
    pub fn update(&mut self, committed: i64, log_end: i64) -> Option<Input> {
        let last_record = self.history.last_record_offset(log_end);
        let uncommitted = last_record.filter(|at| *at >= committed);
        let had_me = uncommitted.is_some_and(|at| self.set_at(at).has(self.me));
        let is_leaving = had_me && !self.set_at(log_end).has(self.me);
        let was_leaving = core::mem::replace(&mut self.is_leaving, is_leaving);
        if !Arc::ptr_eq(self.history.at(log_end), &self.voters) {
            self.voters = Arc::clone(self.history.at(log_end));
            self.changes += 1;
            let voters = V::as_ref(&self.voters);
            let replicas = core::mem::take(&mut self.replicas).into_values();
            let rekeyed = replicas.map(|replica| (voters.canonical_key(replica.key), replica));
            self.replicas = rekeyed.collect();
        } else if is_leaving == was_leaving {
            return None;
        }
        let voters = V::as_ref(&self.voters);
        Some(Input::Voters {
            me: voters.canonical_key(self.me),
            voters: voters.keys().to_vec(),
            is_leaving,
        })
    }

    /// The metadata partition's partition epoch. It increases with each change of the voter set.
    #[must_use]
    pub fn partition_epoch(&self) -> i32 {
        self.changes
    }

    /// The metadata partition's replicas while this node is leader, each with whether it counts
    /// towards the majority. A leader that is being removed leads until the removal is committed,
    /// but does not count.
    #[must_use]
    pub fn partition_replicas(&self) -> Vec<(i32, bool)> {
        let voters = V::as_ref(&self.voters);
        let mut replicas: Vec<_> = voters.keys().iter().map(|key| (key.id, true)).collect();
        if !voters.has(self.me) {
            replicas.push((self.me.id, false));
        }
        replicas
    }

    /// Records a fetch at `offset`, while the leader's log ends at `log_end`. Returns the replica's
    /// [`ReplicaProgress::disk_generation`] if the fetch counts towards the high watermark, and
    /// `None` for an observer.
    pub fn on_fetch(
        &mut self,
        now: Timestamp,
        by: ReplicaKey,
        offset: i64,
        log_end: i64,
    ) -> Option<i64> {
        let voter = self.set_at(log_end).member(by);
        let key = voter.unwrap_or(by);
        let known = self.replicas.get(&key).copied();
        let progress = ReplicaProgress {
            key: by,
            log_end: offset,
            last_fetch_ms: now.0,
            last_caught_up_ms: match offset >= log_end {
                true => now.0,
                false => known.map_or(-1, |known| known.last_caught_up_ms),
            },
            disk_generation: known.map_or(0, |known| {
                known.disk_generation + i64::from(known.key != by)
            }),
        };
        if known.is_none() && self.replicas.len() >= QUORUM_REPLICAS_MAX {
            self.replicas.retain(|_, known| is_recent(known, now));
        }
        if known.is_some() || voter.is_some() || self.replicas.len() < QUORUM_REPLICAS_MAX {
            self.replicas.insert(key, progress);
        }
        voter.map(|_| progress.disk_generation)
    }

    /// Forgets all progress, which is valid only for one leader in one epoch.
    pub fn on_leader_change(&mut self) {
        self.replicas.clear();
    }

    /// The replicas that fetched recently.
    pub fn replicas(&self, now: Timestamp) -> impl Iterator<Item = ReplicaProgress> {
        let replicas = self.replicas.values().copied();
        replicas.filter(move |replica| is_recent(replica, now))
    }

    /// Whether a replica has stored the log up to `offset`. A new voter that lags would delay
    /// commits.
    #[must_use]
    pub fn has_reached(&self, now: Timestamp, replica: ReplicaKey, offset: i64) -> bool {
        self.replicas(now)
            .any(|known| known.key == replica && known.log_end >= offset)
    }

    /// Whether a replica was recently at the log end. This applies to a new voter that cannot fetch
    /// while it waits for its AddRaftVoter response.
    #[must_use]
    pub fn was_caught_up(&self, now: Timestamp, replica: ReplicaKey) -> bool {
        let oldest = now.0 - QUORUM_CAUGHT_UP_MS;
        self.replicas(now)
            .any(|known| known.key == replica && known.last_caught_up_ms >= oldest)
    }

    /// The key of a static voter with its directory id, which only its fetches reveal.
    #[must_use]
    pub fn full_key(&self, now: Timestamp, id: i32) -> Option<ReplicaKey> {
        let mut known = self.replicas(now).map(|it| it.key).chain([self.me]);
        known.find(|key| key.id == id && !key.directory_id.is_zero())
    }
}

fn is_recent(replica: &ReplicaProgress, now: Timestamp) -> bool {
    replica.last_fetch_ms >= now.0 - QUORUM_OBSERVER_EXPIRY_MS
}
