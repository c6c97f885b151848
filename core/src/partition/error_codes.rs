//! Kafka's error code for each failure of an append.

use ottla_wire::ErrorCode;

use super::AppendError;
use crate::log::{self, ProducerError};

impl AppendError {
    /// The code in the latest Produce version.
    #[must_use]
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::NotLeader { .. } | Self::Closed => ErrorCode::NotLeaderOrFollower,
            Self::WrongLeaderEpoch { expected, current } if expected > current => {
                ErrorCode::UnknownLeaderEpoch
            }
            Self::WrongLeaderEpoch { .. } => ErrorCode::FencedLeaderEpoch,
            Self::Gone => ErrorCode::UnknownTopicOrPartition,
            Self::Storage | Self::Full => ErrorCode::KafkaStorageError,
            Self::NotEnoughReplicas { .. } => ErrorCode::NotEnoughReplicas,
            Self::Batch(error) => error.code(),
            Self::Log(error) => of_log(error),
            Self::Unverified(error) => error.code(),
        }
    }
}

fn of_log(error: &log::AppendError) -> ErrorCode {
    match error {
        log::AppendError::Producer(error) => of_producer(error),
        log::AppendError::InvalidTimestamp { .. } => ErrorCode::InvalidTimestamp,
        log::AppendError::TooLarge { .. } => ErrorCode::RecordListTooLarge,
        log::AppendError::OffsetNotRising { .. } | log::AppendError::OffsetsExhausted { .. } => {
            ErrorCode::UnknownServerError
        }
    }
}

fn of_producer(error: &ProducerError) -> ErrorCode {
    match error {
        ProducerError::InvalidProducerEpoch { .. } => ErrorCode::InvalidProducerEpoch,
        ProducerError::OutOfOrderSequence { .. } => ErrorCode::OutOfOrderSequenceNumber,
        ProducerError::InvalidTxnState { .. } => ErrorCode::InvalidTxnState,
        ProducerError::TransactionCoordinatorFenced { .. } => {
            ErrorCode::TransactionCoordinatorFenced
        }
    }
}
