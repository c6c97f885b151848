//! Repeats a transient error for the batch that a producer sent behind the rejected one.
//!
//! If the cause of the error has ended in between, that batch is out of sequence. librdkafka takes
//! `OUT_OF_ORDER_SEQUENCE_NUMBER` as a reason to bump its epoch, and sends all unacknowledged
//! batches again as new ones. Those that were appended before their error are then stored twice.
//!
//! | a batch's result | it follows the last rejected batch | response | last rejected batch |
//! |---|---|---|---|
//! | any, after a later batch was rejected | any | unchanged | unchanged |
//! | a transient error | any | unchanged | this one |
//! | out of sequence | yes | that batch's error | this one |
//! | out of sequence | no | unchanged | none |
//! | any other | any | unchanged | none |
//!
//! A retry never follows the last rejected batch again, so a real gap shows at the next attempt.

use alloc::collections::BTreeMap;

use ottla_wire::{
    ErrorCode,
    records::{BatchHeader, increment_sequence},
};

/// The partitions that one connection remembers, at about 70 bytes each.
const PARTITIONS_MAX: usize = 4096;

/// A hash of a topic's name or id, and a partition index.
pub type PartitionKey = (u64, i32);

/// A producer's id and epoch, and a sequence number.
type Position = (i64, i16, i32);

/// A batch's place in the order of its connection. An appended batch may get its result after later
/// ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Arrival(u64);

/// The last rejected batch of each partition of a connection.
#[derive(Debug, Default)]
pub struct RejectedSequences {
    last: Arrival,
    /// When it arrived, where it ends, and its error.
    batches: BTreeMap<PartitionKey, (Arrival, Position, ErrorCode)>,
}

impl RejectedSequences {
    /// Numbers the next idempotent batch.
    pub fn on_arrival(&mut self) -> Arrival {
        self.last.0 += 1;
        self.last
    }

    /// Takes the result of an idempotent batch, and returns the code for its response.
    pub fn on_result(
        &mut self,
        partition: PartitionKey,
        (arrival, batch): (Arrival, &BatchHeader),
        result: ErrorCode,
    ) -> ErrorCode {
        let later = self.batches.get(&partition).filter(|it| it.0 > arrival);
        if later.is_some() {
            return result;
        }
        let at = |sequence| (batch.producer_id, batch.producer_epoch, sequence);
        let code = match (result, self.batches.remove(&partition)) {
            (ErrorCode::OutOfOrderSequenceNumber, Some((_, end, code)))
                if end == at(batch.base_sequence) =>
            {
                code
            }
            _ => result,
        };
        if is_transient(code) && batch.base_sequence >= 0 && batch.last_offset_delta >= 0 {
            if self.batches.len() == PARTITIONS_MAX {
                self.batches.pop_first();
            }
            let end = at(increment_sequence(batch.last_sequence(), 1));
            self.batches.insert(partition, (arrival, end, code));
        }
        code
    }
}

/// The errors that concern the partition and not the batch, and that every client retries.
fn is_transient(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NotLeaderOrFollower
            | ErrorCode::NotEnoughReplicas
            | ErrorCode::KafkaStorageError
            | ErrorCode::UnknownTopicOrPartition
    )
}

#[cfg(test)]
mod tests {
    use ErrorCode::{
        CorruptMessage, NotEnoughReplicas, NotLeaderOrFollower, OutOfOrderSequenceNumber as Gap,
    };
    use ottla_wire::records::HEADER_LEN;
    use proptest::prelude::*;

    use super::*;

    /// A batch of two records.
    fn batch(producer_epoch: i16, base_sequence: i32) -> BatchHeader {
        BatchHeader {
            producer_id: 7,
            producer_epoch,
            base_sequence,
            last_offset_delta: 1,
            ..BatchHeader::read(&[0; HEADER_LEN])
        }
    }

    impl RejectedSequences {
        fn send(&mut self, to: PartitionKey, batch: BatchHeader, result: ErrorCode) -> ErrorCode {
            let arrival = self.on_arrival();
            self.on_result(to, (arrival, &batch), result)
        }
    }

    #[test]
    fn late_result_of_an_appended_batch_does_not_hide_a_rejection() {
        for late in [ErrorCode::None, NotLeaderOrFollower] {
            let mut rejected = RejectedSequences::default();
            let appended = (rejected.on_arrival(), &batch(0, 0));
            rejected.send((0, 0), batch(0, 2), NotEnoughReplicas);
            assert_eq!(rejected.on_result((0, 0), appended, late), late);
            assert_eq!(rejected.send((0, 0), batch(0, 4), Gap), NotEnoughReplicas);
        }
    }

    #[test]
    fn only_the_batches_behind_a_rejected_one_get_its_error() {
        let mut rejected = RejectedSequences::default();
        for (partition, epoch, sequence, result, expected) in [
            (0, 0, i32::MAX - 1, NotEnoughReplicas, NotEnoughReplicas),
            (1, 0, 0, Gap, Gap),
            (0, 0, 0, Gap, NotEnoughReplicas),
            (0, 0, 2, Gap, NotEnoughReplicas),
            (0, 1, 4, Gap, Gap),
            (0, 0, 4, NotLeaderOrFollower, NotLeaderOrFollower),
            (0, 0, 6, ErrorCode::None, ErrorCode::None),
            (0, 0, 6, Gap, Gap),
            (0, 0, 8, CorruptMessage, CorruptMessage),
            (0, 0, 10, Gap, Gap),
            (0, 0, i32::MIN, NotEnoughReplicas, NotEnoughReplicas),
        ] {
            let code = rejected.send((0, partition), batch(epoch, sequence), result);
            assert_eq!(code, expected, "{sequence} of epoch {epoch}");
        }
    }

    #[test]
    fn memory_is_bounded() {
        let mut rejected = RejectedSequences::default();
        for topic in 0..2 * PARTITIONS_MAX as u64 {
            rejected.send((topic, 0), batch(0, 0), NotLeaderOrFollower);
        }
        assert_eq!(rejected.batches.len(), PARTITIONS_MAX);
    }

    proptest! {
        #[test]
        fn gap_shows_only_if_the_producer_does_not_retry_the_rejected_batch(
            rejections in prop::collection::vec(any::<bool>(), 1..6),
        ) {
            let mut rejected = RejectedSequences::default();
            let mut send = |number: usize, result| {
                rejected.send((0, 0), batch(0, 2 * number as i32), result)
            };
            send(0, NotLeaderOrFollower);
            for (number, is_rejected) in (1..).zip(rejections) {
                let result = if is_rejected { NotLeaderOrFollower } else { Gap };
                prop_assert_eq!(send(number, result), NotLeaderOrFollower);
            }
            prop_assert_eq!(send(1, Gap), Gap);
        }
    }
}
