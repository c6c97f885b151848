//! The leader's view of the replicas that fetch the metadata log: voters and observers.

use ottla_core::quorum::ReplicaKey;
use ottla_io::Io;

use super::Quorum;

/// The maximum number of tracked replicas. Voters are tracked beyond it.
const REPLICAS_MAX: usize = 10_000;

/// A replica that has not fetched for this long is not reported, as in Kafka.
const OBSERVER_EXPIRY_MS: i64 = 300_000;

/// The progress of one metadata log replica, as seen by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaProgress {
    /// The replica's node id and directory id.
    pub key: ReplicaKey,
    /// The replica's durable log end offset.
    pub log_end: i64,
    /// The wall-clock time of its last fetch, in milliseconds.
    pub at: i64,
    /// The wall-clock time at which it last fetched from the leader's log end, or -1.
    pub caught_up_at: i64,
    /// How often its directory id has changed. In a static quorum a voter keeps its identity on a
    /// new disk.
    pub replaced: i64,
}

impl ReplicaProgress {
    /// The value of [`ReplicaProgress::replaced`] after a fetch by `key`.
    fn replaced_by(&self, key: ReplicaKey) -> i64 {
        self.replaced + i64::from(self.key != key)
    }
}

impl<I: Io> Quorum<I> {
    /// Records a replica's fetch at offset `log_end`.
    pub(crate) fn fetched(&self, by: ReplicaKey, log_end: i64) -> ReplicaProgress {
        let at = self.shared.io.now().wall.0;
        let is_caught_up = log_end >= self.shared.log.log_end();
        // In a static quorum a voter keeps its identity on a new disk.
        let replica = self.voters().canonical_key(by);
        let mut state = self.state();
        let known = state.fetches.get(&replica);
        let before = known.map_or(-1, |known| known.caught_up_at);
        let replaced = known.map_or(0, |known| known.replaced_by(by));
        let fetched = ReplicaProgress {
            key: by,
            log_end,
            at,
            caught_up_at: if is_caught_up { at } else { before },
            replaced,
        };
        let is_known = known.is_some();
        if !is_known && state.fetches.len() >= REPLICAS_MAX {
            let oldest = at - OBSERVER_EXPIRY_MS;
            state.fetches.retain(|_, known| known.at >= oldest);
        }
        // A fetcher can claim any id, so the map must be bounded.
        if is_known || state.fetches.len() < REPLICAS_MAX || state.voters.has(by) {
            state.fetches.insert(replica, fetched);
        }
        drop(state);
        self.on_replica_contact(by);
        fetched
    }

    /// The replicas that fetched recently. Fetches from before this node became leader are not
    /// included.
    #[must_use]
    pub fn replicas(&self) -> Vec<ReplicaProgress> {
        let oldest = self.shared.io.now().wall.0 - OBSERVER_EXPIRY_MS;
        let state = self.state();
        let fetches = state.fetches.values().copied();
        fetches.filter(|fetched| fetched.at >= oldest).collect()
    }
}

#[cfg(test)]
mod tests {
    use ottla_wire::Uuid;

    use super::*;

    #[test]
    fn fetch_with_a_new_directory_id_counts_as_a_disk_replacement() {
        let key = |disk| ReplicaKey {
            id: 2,
            directory_id: Uuid::from_parts(0, disk),
        };
        let fetched = ReplicaProgress {
            key: key(1),
            log_end: 100,
            at: 0,
            caught_up_at: 0,
            replaced: 3,
        };
        assert_eq!([1, 2].map(|disk| fetched.replaced_by(key(disk))), [3, 4]);
    }
}
