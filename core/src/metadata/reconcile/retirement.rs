//! What becomes of a replica that was reassigned to other brokers.
//!
//! A reassignment completes once the new replica has what the leader has. The leader may lack
//! committed records, for example after two disks were restored, and the removed replica may then
//! be their last copy. So it is deleted only after the leader has confirmed them. Until then its
//! directory has a stray name whose id is the end of those records, so that a restart continues
//! the check.
//!
//! | the image | the leader's end of the replica's last epoch | verdict |
//! | --- | --- | --- |
//! | lacks the partition | | wait for the topic's deletion |
//! | has a later unclean election, or allows them | | delete |
//! | has no leader | | wait |
//! | has a leader | not known yet | ask |
//! | has a leader | covers the committed records | delete |
//! | has a leader | does not | keep as stray |

use ottla_wire::Uuid;

use super::Reconciler;
use crate::partition::EpochEnd;

/// The first bytes of the id in a retired directory's name.
const MAGIC: u32 = 0x6f74_7472;

/// A replica that is no longer assigned to this broker, and has committed records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retired {
    /// The id of its topic.
    pub topic_id: Uuid,
    /// Its partition index.
    pub partition: i32,
    /// The end of its committed records, and the leader epoch of the last one.
    pub committed: EpochEnd,
}

/// The next step for a [`Retired`] replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Decide again later.
    Wait,
    /// Send OffsetForLeaderEpoch to the leader.
    Ask {
        /// The leader's node id.
        leader: i32,
        /// The current leader epoch.
        epoch: i32,
    },
    /// Delete the directory.
    Delete,
    /// Leave the directory to the operator.
    Keep,
}

/// The id in the name of a retired directory.
#[must_use]
pub fn directory_id(committed: EpochEnd) -> Uuid {
    let high = u64::from(MAGIC) << 32 | u64::from(committed.leader_epoch.cast_unsigned());
    Uuid::from_parts(high, committed.end_offset.cast_unsigned())
}

/// The inverse of [`directory_id`]. `None` for any other stray directory.
#[must_use]
pub fn committed_end(id: u128) -> Option<EpochEnd> {
    (id >> 96 == u128::from(MAGIC)).then_some(EpochEnd {
        leader_epoch: (id >> 64) as i32,
        end_offset: id as i64,
    })
}

impl Reconciler<'_> {
    /// Applies the module's table. `leader_end` is the leader's response for the epoch of
    /// [`Retired::committed`].
    #[must_use]
    pub fn verdict(&self, retired: &Retired, leader_end: Option<EpochEnd>) -> Verdict {
        let topic = self.image.topic_by_id(retired.topic_id);
        let partition = topic.and_then(|it| it.partition(retired.partition));
        let (Some(topic), Some(partition)) = (topic, partition) else {
            return Verdict::Wait;
        };
        let (config, own) = (self.config_of(topic), retired.committed);
        if config.consent.allows_unclean_elections
            || partition.unclean_epoch > Some(own.leader_epoch)
        {
            return Verdict::Delete;
        }
        // A leader that copied a compacted log does not know the epochs that were compacted away.
        // Its response is the same as for a diverging tail, so the replica is kept.
        let covers = |end: EpochEnd| {
            end.end_offset >= own.end_offset && end.leader_epoch == own.leader_epoch
        };
        match leader_end {
            Some(end) if covers(end) => Verdict::Delete,
            Some(_) => Verdict::Keep,
            None if partition.leader < 0 => Verdict::Wait,
            None => Verdict::Ask {
                leader: partition.leader,
                epoch: partition.leader_epoch,
            },
        }
    }
}
