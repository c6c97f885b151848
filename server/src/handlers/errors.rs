//! What the storage says, as Kafka's error codes.

use ottla_core::log::{self, ProducerError};
use ottla_wire::ErrorCode;

use crate::storage::{AppendError, MoveError, QueryError, ReadError};

/// The code of an append that was refused or not acknowledged.
pub(super) fn of_append(error: &AppendError) -> ErrorCode {
    match error {
        AppendError::NotLeader { .. } | AppendError::Closed => ErrorCode::NotLeaderOrFollower,
        AppendError::WrongLeaderEpoch { expected, current } if expected > current => {
            ErrorCode::UnknownLeaderEpoch
        }
        AppendError::WrongLeaderEpoch { .. } => ErrorCode::FencedLeaderEpoch,
        AppendError::Gone => ErrorCode::UnknownTopicOrPartition,
        AppendError::Storage | AppendError::Full => ErrorCode::KafkaStorageError,
        AppendError::NotEnoughReplicas { .. } => ErrorCode::NotEnoughReplicas,
        AppendError::Batch(error) => error.code(),
        AppendError::Log(error) => of_log(error),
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

/// The code of a question that was refused.
pub(super) fn of_query(error: &QueryError) -> ErrorCode {
    match error {
        QueryError::NotLeader { .. } => ErrorCode::NotLeaderOrFollower,
        QueryError::FencedLeaderEpoch { .. } => ErrorCode::FencedLeaderEpoch,
        QueryError::UnknownLeaderEpoch { .. } => ErrorCode::UnknownLeaderEpoch,
        QueryError::OffsetOutOfRange { .. } => ErrorCode::OffsetOutOfRange,
        QueryError::EndUnknown => ErrorCode::OffsetNotAvailable,
        QueryError::Offline => ErrorCode::KafkaStorageError,
        QueryError::Gone => ErrorCode::UnknownTopicOrPartition,
        QueryError::Corrupt { .. } => ErrorCode::CorruptMessage,
    }
}

/// The code of a read that failed.
pub(super) fn of_read(error: &ReadError) -> ErrorCode {
    match error {
        ReadError::Query(error) => of_query(error),
        ReadError::Io(_) => ErrorCode::KafkaStorageError,
        ReadError::Damaged(_) => ErrorCode::CorruptMessage,
    }
}

/// The code as clients know it that fetch in this version. Kafka's consumer throws at one that came after it, as 2.2 does at
/// `OFFSET_NOT_AVAILABLE`; told that this node does not lead, every consumer asks who does, and tries again.
pub(super) fn in_fetch(version: i16, code: i16) -> i16 {
    let known_from = match ErrorCode::from(code) {
        ErrorCode::KafkaStorageError => 6,
        ErrorCode::OffsetNotAvailable => 11,
        _ => 0,
    };
    match version < known_from {
        true => ErrorCode::NotLeaderOrFollower as i16,
        false => code,
    }
}

/// The code of a partition that is not moved to another log directory.
pub(super) fn of_move(error: MoveError) -> ErrorCode {
    match error {
        MoveError::NoSuchDirectory => ErrorCode::LogDirNotFound,
        MoveError::Offline => ErrorCode::KafkaStorageError,
        MoveError::NotHere => ErrorCode::ReplicaNotAvailable,
        MoveError::NameTooLong => ErrorCode::InvalidTopicException,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_fetches_in_an_old_version_is_told_no_code_that_came_later() {
        let told = |version, code: ErrorCode| ErrorCode::from(in_fetch(version, code as i16));
        for (code, known_from) in [
            (ErrorCode::KafkaStorageError, 6),
            (ErrorCode::OffsetNotAvailable, 11),
        ] {
            assert_eq!(told(known_from - 1, code), ErrorCode::NotLeaderOrFollower);
            assert_eq!(told(known_from, code), code);
        }
        assert_eq!(told(4, ErrorCode::None), ErrorCode::None);
    }
}
