//! What the user allows a log to lose.

/// The losses of committed records that the user has accepted for a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LossConsent {
    /// `unclean.leader.election.enable`.
    pub(crate) allows_unclean_elections: bool,
    /// The leader epoch of the last unclean election.
    pub(crate) unclean_epoch: Option<i32>,
    /// That election is the last one, and chose this replica.
    pub(crate) is_unclean_leader: bool,
    /// A snapshot may hide an unclean election up to this leader epoch. That accepts no loss.
    pub(crate) unseen_epoch: Option<i32>,
    /// This replica is in neither the ISR nor the ELR.
    pub(crate) is_out_of_sync: bool,
    /// The leader may remove tombstones that a copying follower has yet to fetch.
    pub(crate) has_kafka_leader: bool,
    pub(crate) is_only_replica: bool,
}

impl LossConsent {
    /// Whether an unclean election explains that a leader lacks remote records of this epoch.
    pub(crate) fn accepts_loss_of(self, epoch: Option<i32>) -> bool {
        self.unclean_epoch > epoch || self.allows_unclean_elections && !self.is_only_replica
    }

    /// Whether a replica whose directory is missing may be created again, empty. Until then the
    /// operator can put the directory back.
    #[must_use]
    pub fn allows_empty_replica(self, is_follower: bool) -> bool {
        is_follower || self.is_unclean_leader
    }
}
