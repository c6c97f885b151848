//! Reports the log's voter records and the replicas' fetches to [`Membership`], and reads it.
//!
//! [`Membership`]: ottla_core::quorum::Membership

use std::sync::Arc;

use ottla_core::quorum::{Input, ReplicaKey, ReplicaProgress};
use ottla_io::Io;
use ottla_wire::raft::VotersRecord;

use super::{Quorum, Voter, Voters, voter_entry};

/// Why a node without the controller role does not run as a voter.
pub(crate) const VOTER_WITHOUT_ROLE: &str = "this node is a voter of the metadata quorum, but \
    process.roles lacks controller: restore that role, and drop it only after \
    `ottla cluster remove-controller`";

impl<I: Io> Quorum<I> {
    /// Stops a voter that lacks the controller role. The log must have caught up, because the node
    /// may have been removed while it was down.
    pub(super) fn check_role(&self) {
        if !self.shared.local.is_controller && self.is_voter() {
            self.shared
                .failed
                .send_replace(Some(VOTER_WITHOUT_ROLE.into()));
        }
    }

    /// Whether this node is in the current voter set.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        self.voters().has(self.shared.settings.me)
    }

    /// The voter set in effect at the local log end, committed or not.
    #[must_use]
    pub fn voters(&self) -> Arc<Voters> {
        match self.shared.log.offsets_if_open() {
            Some(offsets) => self.voters_at(offsets.log_end),
            None => Arc::clone(self.state().members.voters()),
        }
    }

    /// The voter set in effect when the log ends at `log_end`.
    pub(crate) fn voters_at(&self, log_end: i64) -> Arc<Voters> {
        Arc::clone(self.state().members.history().at(log_end))
    }

    /// The offset of the latest VotersRecord; `None` if the log has none.
    pub(super) fn voters_record_offset(&self) -> Option<i64> {
        let log_end = self.shared.log.log_end();
        self.state().members.history().last_record_offset(log_end)
    }

    /// Updates the voter history for an append at `offset`, finished or about to start.
    /// `voter_records` are the VotersRecords in that append.
    pub(crate) fn on_records_appended(&self, offset: i64, voter_records: Vec<(i64, VotersRecord)>) {
        let listener = &self.shared.settings.endpoint.name;
        let mut state = self.state();
        let history = state.members.history_mut();
        history.truncate(offset);
        let is_change = !voter_records.is_empty();
        for (at, record) in voter_records {
            tracing::info!(
                offset = at,
                voters = record.voters.len(),
                "the quorum voter set changed"
            );
            history.add(at, Arc::new(Voters::from_record(record, listener)));
        }
        drop(state);
        if is_change {
            // Apply the new voter set now if the log already has the records. The old voters may be
            // dead.
            self.step(Input::Timer);
        }
    }

    /// Drops the voter sets from `offset` on, unless the log has those records.
    pub(super) fn on_records_dropped(&self, offset: i64) {
        if self.shared.log.log_end() <= offset {
            self.state().members.history_mut().truncate(offset);
        }
    }

    /// Resets the voter history: the log is about to restart at the end of a snapshot with these
    /// voters.
    pub(super) fn on_log_reset(&self, offset: i64, voters: Option<VotersRecord>) {
        let listener = &self.shared.settings.endpoint.name;
        let voters = voters.map(|record| Arc::new(Voters::from_record(record, listener)));
        let mut state = self.state();
        state.members.history_mut().apply_snapshot(offset, voters);
    }

    /// Records a replica's fetch at `offset`. Returns `None` if it must not advance the high
    /// watermark, and otherwise the value that takes the place of a broker epoch.
    pub(crate) fn on_replica_fetch(&self, by: ReplicaKey, offset: i64) -> Option<i64> {
        let (now, log_end) = (self.shared.io.now().wall, self.shared.log.log_end());
        let generation = self.state().members.on_fetch(now, by, offset, log_end);
        self.on_replica_contact(by);
        generation
    }

    /// Learns the epoch from a voter's fetch, until this node first leads or reaches a leader.
    pub(crate) fn on_fetch_epoch(&self, by: ReplicaKey, epoch: i32) {
        let own_epoch = self.shared.leader.borrow().epoch;
        let is_later = self.voters().member(by).is_some()
            && (self.state().first_election.as_mut())
                .is_some_and(|first| first.on_fetch(by.id, epoch, own_epoch));
        if is_later {
            let leader = None;
            self.step(Input::HeardOf { epoch, leader });
        }
    }

    /// Counts a request from a replica as a sign of life.
    pub(crate) fn on_replica_contact(&self, by: ReplicaKey) {
        if let Some(by) = self.voters().member(by) {
            self.step(Input::Fetched { by });
        }
    }

    /// The replicas that fetched recently. Fetches from before this node became leader are not
    /// included.
    #[must_use]
    pub fn replica_progress(&self) -> Vec<ReplicaProgress> {
        let now = self.shared.io.now().wall;
        self.state().members.replicas(now).collect()
    }

    /// Builds the first VotersRecord of a static quorum. Returns `None` while any voter is not
    /// fetching.
    pub(crate) fn initial_voters_record(&self) -> Option<VotersRecord> {
        let (now, voters) = (self.shared.io.now().wall, self.voters());
        let state = self.state();
        let entry = |voter: &Voter| {
            let key = state.members.full_key(now, voter.key.id)?;
            Some(voter_entry(key, std::slice::from_ref(&voter.endpoint)))
        };
        Some(VotersRecord {
            voters: voters.iter().map(entry).collect::<Option<_>>()?,
            ..Default::default()
        })
    }
}
