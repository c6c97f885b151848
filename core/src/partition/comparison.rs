//! A follower that starts outside the ISR compares its last batch with the leader's.
//!
//! Controllers that were restored from a backup hand out leader epochs a second time. Two logs can
//! then have different records at the same offset and epoch.
//!
//! | state | fetch offset | response | result |
//! | --- | --- | --- | --- |
//! | `Locate` | [`BEYOND_ANY_LOG`] | the batch's epoch ends after it | `Compare` |
//! | `Locate` | the same | any other | `Skipped`: it fetches as usual, and compares after a truncation |
//! | `Compare` | the batch | other records in the same epoch | it keeps its log and raises an alert; after an unclean election it copies the leader's |
//! | `Compare` | the same | no records | it asks again, a few times |
//! | `Compare` | the same | any other | it fetches as usual |

use alloc::vec::Vec;

use super::{Found, LeaderLog, Output, Partition, rejoin::BEYOND_ANY_LOG};
use crate::{
    batch::{self, BatchHeader},
    time::Now,
};

/// A response is empty if others have used up its size or quota, but also after Kafka's cleaner has
/// removed the last batches.
const EMPTY_RESPONSES_MAX: u8 = 8;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Comparison {
    /// The last batch, until it needs no comparison.
    batch: Option<BatchHeader>,
    state: State,
    is_in_flight: bool,
}

#[derive(Clone, Copy, Debug, Default)]
enum State {
    #[default]
    Locate,
    Compare {
        empty_responses: u8,
    },
    Skipped,
}

impl Comparison {
    pub(super) fn on_new_leader(&mut self) {
        (self.state, self.is_in_flight) = (State::Locate, false);
    }

    pub(super) fn continue_from(&mut self, previous: &Self) {
        self.batch = previous.batch.and(self.batch);
    }
}

/// Whether two batches claim one offset in one epoch, and differ in what compaction preserves.
fn conflict(own: &BatchHeader, other: &BatchHeader) -> bool {
    // An emptied batch may have lost its producer.
    let have_records = own.records_count > 0 && other.records_count > 0;
    let identity = |it: &BatchHeader| {
        let producer = have_records.then_some((it.producer_id, it.base_sequence));
        (it.base_offset, it.last_offset_delta, producer)
    };
    let is_whole = |it: &BatchHeader| {
        it.records_count > it.last_offset_delta && !it.attributes.has_delete_horizon()
    };
    own.partition_leader_epoch == other.partition_leader_epoch
        && other.base_offset <= own.last_offset()
        && own.crc != other.crc
        && (identity(own) != identity(other) || is_whole(own) && is_whole(other))
}

impl Partition {
    /// Gives a newly opened partition the header of its last batch.
    #[doc(hidden)]
    pub fn compare_with_leader(&mut self, last_batch: Option<BatchHeader>) {
        self.rejoin.comparison.batch = last_batch.filter(|it| it.partition_leader_epoch >= 0);
    }

    /// Begins a fetch. Returns its offset, if it is for the comparison.
    pub(super) fn comparison_offset(&mut self) -> Option<i64> {
        let comparison = &mut self.rejoin.comparison;
        comparison.batch.take_if(|it| {
            !self.config.consent.is_out_of_sync
                || it.next_offset() != self.log.log_end()
                || it.base_offset < self.log.log_start()
        });
        let offset = comparison.batch.and_then(|batch| match comparison.state {
            State::Locate => Some(BEYOND_ANY_LOG),
            State::Compare { .. } => Some(batch.base_offset),
            State::Skipped => None,
        });
        comparison.is_in_flight = offset.is_some();
        offset
    }

    /// Applies the table above. Returns whether the response was for the comparison.
    pub(super) fn on_comparison(
        &mut self,
        now: Now,
        leader: &LeaderLog,
        out: &mut Vec<Output>,
    ) -> bool {
        let (comparison, consent) = (&mut self.rejoin.comparison, self.config.consent);
        let Some(own) = comparison
            .batch
            .filter(|_| core::mem::take(&mut comparison.is_in_flight))
        else {
            return false;
        };
        let epoch = own.partition_leader_epoch;
        match (&mut comparison.state, &leader.found) {
            (State::Locate, Found::Parted(end))
                if end.leader_epoch == epoch && end.end_offset > own.last_offset() =>
            {
                comparison.state = State::Compare { empty_responses: 0 };
            }
            (State::Locate, _) => comparison.state = State::Skipped,
            (State::Compare { empty_responses }, Found::Records(records))
                if records.is_empty() && *empty_responses < EMPTY_RESPONSES_MAX =>
            {
                *empty_responses += 1
            }
            (_, Found::Records(records))
                if batch::read_header(records).is_some_and(|it| conflict(&own, &it)) =>
            {
                comparison.state = State::Compare { empty_responses: 0 };
                self.is_keeping_committed =
                    !consent.allows_unclean_elections && consent.unclean_epoch <= Some(epoch);
                match self.is_keeping_committed {
                    true => self.fetch_loop.back_off(now),
                    false => self.truncate_fully_and_start_at(leader.log_start, out),
                }
            }
            _ => comparison.batch = None,
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use ottla_wire::records::BatchBuilder;

    use super::*;

    #[test]
    fn emptied_batch_without_its_producer_is_no_conflict() {
        let mut builder = BatchBuilder::new();
        builder.push(0, None, None).unwrap();
        let plain = batch::read_header(&builder.build()).unwrap();
        let (mut own, mut emptied) = (plain, plain);
        (own.producer_id, own.base_sequence, own.crc) = (7, 0, 1);
        emptied.records_count = 0;
        assert!(conflict(&own, &plain));
        assert!(!conflict(&own, &emptied) && !conflict(&emptied, &own));
    }
}
