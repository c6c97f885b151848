//! The errors that stop a load.

use ottla_core::load::{ParseError, Stopped};
use ottla_wire::{ErrorCode, Str};

use super::{EncodeError, settings::SettingsMismatch, store::StoreError};
use crate::{
    BrokerError, ConnectError, PartitionError, TopicError, TopicPartition, admin::AdminError,
    consumer::ConsumerError,
};

/// The reason why a load stopped before it was complete.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LoadError {
    /// A record cannot be encoded in the output format.
    #[error("the record at offset {offset} of {partition} {why}")]
    Unfit {
        /// The record's partition.
        partition: TopicPartition,
        /// The record's offset.
        offset: i64,
        /// The encoder's reason.
        why: EncodeError,
    },
    /// The partition's state machine cannot continue.
    #[error("{partition}: {why}")]
    Stopped {
        /// The partition that stopped.
        partition: TopicPartition,
        /// The state machine's reason.
        why: Stopped,
    },
    /// A store operation failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Earlier loads into this directory used different settings.
    #[error(transparent)]
    Settings(#[from] SettingsMismatch),
    /// A decision file is malformed.
    #[error("{name}: {why}")]
    Decision {
        /// The file's path in the store.
        name: String,
        /// The first malformed line.
        why: ParseError,
    },
    /// The consumer group loads this topic into a different target.
    #[error(
        "the group loads this topic into \"{target}\"; use another group for a different target"
    )]
    Group {
        /// The target in the group's committed offsets.
        target: String,
    },
    /// The store ignores the put-if-absent condition and overwrites files.
    #[error(
        "this store cannot guarantee exactly-once loading: it ignores If-None-Match and overwrites existing files"
    )]
    Replaces,
    /// The next batch is corrupt.
    #[error("the batch at offset {offset} of {partition} cannot be read: {why}")]
    Damaged {
        /// The partition with the corrupt batch.
        partition: TopicPartition,
        /// The fetch offset.
        offset: i64,
        /// The parse error or the broker's error code.
        why: String,
    },
    /// A valid batch decompresses to more than
    /// [`max_batch_bytes`](crate::consumer::ConsumerConfig::max_batch_bytes).
    #[error("the batch at offset {offset} of {partition} is too large to decompress: {why}")]
    TooLarge {
        /// The partition with the oversized batch.
        partition: TopicPartition,
        /// The fetch offset.
        offset: i64,
        /// The decompression error, which states the limit.
        why: String,
    },
    /// Fetches return no records below the log end offset, and corruption is not confirmed.
    #[error("nothing can be read at offset {offset} of {partition}: {why}")]
    Unread {
        /// The stalled partition.
        partition: TopicPartition,
        /// The fetch offset.
        offset: i64,
        /// The result of the last probe.
        why: String,
    },
    /// The brokers reject the topic with an error that needs operator action.
    #[error("the brokers rejected topic {topic}: {error}")]
    Refused {
        /// The topic's name.
        topic: Str,
        /// The broker's error code and message.
        error: BrokerError,
    },
    /// The topic does not exist.
    #[error("there is no topic {0}")]
    NoTopic(Str),
    /// The topic was deleted during the load.
    #[error("{0} was deleted during the load; the loaded files are kept")]
    Deleted(Str),
    /// The topic was deleted and recreated during the load.
    #[error("{0} was deleted and recreated during the load")]
    Replaced(Str),
    /// The fetched records belong to a different topic ID.
    #[error("the records fetched from {0} belong to a different topic ID")]
    Mixed(Str),
    /// A requested partition does not exist.
    #[error("there is no partition {0}")]
    NoPartition(TopicPartition),
    /// The bootstrap addresses are unusable.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The consumer failed.
    #[error(transparent)]
    Consumer(#[from] ConsumerError),
    /// A request to the partition's leader failed.
    #[error(transparent)]
    Offsets(#[from] PartitionError),
    /// Describing the topic failed.
    #[error("{0}")]
    Admin(#[from] AdminError),
    /// A partition's task ended without a result.
    #[error("a partition's task was lost")]
    Lost,
}

impl LoadError {
    /// Whether the error is permanent, so that a retry cannot succeed.
    #[must_use]
    pub fn is_final(&self) -> bool {
        match self {
            Self::Store(error) => error.is_final(),
            Self::Consumer(error) => match error {
                ConsumerError::TimedOut => false,
                ConsumerError::Partition { error, .. } => is_permanent_partition_error(error),
                ConsumerError::Topics {
                    error: TopicError::Broker(error),
                    ..
                } => is_permanent_error(error),
                ConsumerError::Topics { .. } => false,
                ConsumerError::Group { error, .. } => !error.is_retriable(),
                _ => true,
            },
            Self::Offsets(error) => is_permanent_partition_error(error),
            Self::Admin(AdminError::Broker(error)) => is_permanent_error(error),
            Self::Admin(_) | Self::Unread { .. } | Self::Mixed(_) => false,
            _ => true,
        }
    }

    /// Whether the error affects only one partition, so that the others can continue.
    #[must_use]
    pub fn is_of_one_partition(&self) -> bool {
        match self {
            Self::Unfit { .. }
            | Self::Stopped { .. }
            | Self::Decision { .. }
            | Self::Damaged { .. }
            | Self::TooLarge { .. }
            | Self::Unread { .. } => true,
            Self::Offsets(error) | Self::Consumer(ConsumerError::Partition { error, .. }) => {
                !is_permanent_partition_error(error) && !matches!(error, PartitionError::Request(_))
            }
            Self::Consumer(error) => matches!(
                error,
                ConsumerError::Corrupt { .. }
                    | ConsumerError::LogTruncated { .. }
                    | ConsumerError::OffsetOutOfRange { .. }
            ),
            _ => false,
        }
    }

    /// Whether the error is based on one broker's metadata, which may be stale.
    pub(super) fn may_be_stale(&self) -> bool {
        match self {
            Self::NoPartition(_) => true,
            Self::Settings(mismatch) => mismatch.is_topic_id_mismatch(),
            _ => false,
        }
    }

    /// Whether the server never responded, as with a wrong address.
    pub(super) fn is_unreachable(&self) -> bool {
        match self {
            Self::Store(error) => error.is_silence,
            Self::Admin(AdminError::Request(_)) => true,
            _ => false,
        }
    }
}

fn is_permanent_partition_error(error: &PartitionError) -> bool {
    matches!(error, PartitionError::Broker(error) if is_permanent_error(error))
}

/// Whether the error persists until an operator acts: authorization failed, or the topic name is
/// invalid.
pub(super) fn is_permanent_error(error: &BrokerError) -> bool {
    matches!(
        error.code,
        ErrorCode::TopicAuthorizationFailed
            | ErrorCode::GroupAuthorizationFailed
            | ErrorCode::ClusterAuthorizationFailed
            | ErrorCode::InvalidTopicException
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn authorization_errors_are_final_and_retriable_errors_are_not() {
        let admin = |code| LoadError::from(AdminError::from(BrokerError::new(code)));
        assert!(admin(ErrorCode::TopicAuthorizationFailed).is_final());
        assert!(admin(ErrorCode::InvalidTopicException).is_final());
        assert!(!admin(ErrorCode::LeaderNotAvailable).is_final());
        let offsets = |code| LoadError::from(PartitionError::from(BrokerError::new(code)));
        assert!(offsets(ErrorCode::TopicAuthorizationFailed).is_final());
        assert!(!offsets(ErrorCode::KafkaStorageError).is_final());
        let group = |code| {
            LoadError::from(ConsumerError::Group {
                group: "g".into(),
                error: BrokerError::new(code).into(),
            })
        };
        assert!(group(ErrorCode::GroupAuthorizationFailed).is_final());
        assert!(!group(ErrorCode::CoordinatorLoadInProgress).is_final());
    }
}
