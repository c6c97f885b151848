//! Maps storage and controller errors to Kafka's error codes.

use ottla_core::controller::{RequestError, Response};
use ottla_wire::{ErrorCode, Str};

use crate::storage::{MoveError, QueryError, ReadError};

pub(super) fn of_query(error: &QueryError) -> ErrorCode {
    match error {
        QueryError::NotLeader { .. } => ErrorCode::NotLeaderOrFollower,
        QueryError::FencedLeaderEpoch { .. } => ErrorCode::FencedLeaderEpoch,
        QueryError::UnknownLeaderEpoch { .. } => ErrorCode::UnknownLeaderEpoch,
        QueryError::OffsetOutOfRange { .. } => ErrorCode::OffsetOutOfRange,
        QueryError::EndUnknown => ErrorCode::OffsetNotAvailable,
        QueryError::MovedToTieredStorage => ErrorCode::OffsetMovedToTieredStorage,
        QueryError::Offline | QueryError::RemoteUnavailable => ErrorCode::KafkaStorageError,
        QueryError::Gone => ErrorCode::UnknownTopicOrPartition,
        QueryError::Corrupt { .. } => ErrorCode::CorruptMessage,
    }
}

pub(super) fn of_read(error: &ReadError) -> ErrorCode {
    match error {
        ReadError::Query(error) => of_query(error),
        ReadError::Io(_) => ErrorCode::KafkaStorageError,
        ReadError::Damaged(_) => ErrorCode::CorruptMessage,
    }
}

/// Replaces a code that is newer than the Fetch `version`. The Java consumer throws on an unknown
/// code, as 2.2 does on `OFFSET_NOT_AVAILABLE`. After `NOT_LEADER_OR_FOLLOWER` every consumer
/// refreshes its metadata and retries.
pub(super) fn for_fetch_version(version: i16, code: i16) -> i16 {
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

/// The code for a rejected move between log directories.
pub(super) fn of_move(error: MoveError) -> ErrorCode {
    match error {
        MoveError::NoSuchDirectory => ErrorCode::LogDirNotFound,
        MoveError::Offline => ErrorCode::KafkaStorageError,
        MoveError::NotHere => ErrorCode::ReplicaNotAvailable,
        MoveError::NameTooLong => ErrorCode::InvalidTopicException,
        MoveError::Cordoned => ErrorCode::InvalidReplicaAssignment,
    }
}

/// The code of [`controller_error`], for a response without an error message.
pub(super) fn controller_error_code(outcome: &Result<Response, RequestError>) -> i16 {
    match outcome {
        Err(error) => error.code as i16,
        Ok(_) => ErrorCode::UnknownServerError as i16,
    }
}

/// The error code and message for a request that the controller rejected as a whole. A response of
/// an unexpected type is a bug.
pub(super) fn controller_error(outcome: &Result<Response, RequestError>) -> (i16, Option<Str>) {
    match outcome {
        Err(error) => (error.code as i16, Some(Str::from_static(error.message))),
        Ok(_) => (ErrorCode::UnknownServerError as i16, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_fetch_versions_get_not_leader_instead_of_newer_codes() {
        let mapped =
            |version, code: ErrorCode| ErrorCode::from(for_fetch_version(version, code as i16));
        for (code, known_from) in [
            (ErrorCode::KafkaStorageError, 6),
            (ErrorCode::OffsetNotAvailable, 11),
        ] {
            assert_eq!(mapped(known_from - 1, code), ErrorCode::NotLeaderOrFollower);
            assert_eq!(mapped(known_from, code), code);
        }
        assert_eq!(mapped(4, ErrorCode::None), ErrorCode::None);
    }
}
