//! Why a load ends early.

use ottla_core::load::{ParseError, Stopped};
use ottla_wire::{ErrorCode, Str};

use super::{EncodeError, settings::SettingsMismatch, store::StoreError};
use crate::{
    BrokerError, ConnectError, PartitionError, TopicError, TopicPartition, admin::AdminError,
    consumer::ConsumerError,
};

/// Why a load ended early.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LoadError {
    /// A record does not fit the format.
    #[error("the record at offset {offset} of {partition} {why}")]
    Unfit {
        /// Its partition.
        partition: TopicPartition,
        /// Its offset.
        offset: i64,
        /// What is wrong with it.
        why: EncodeError,
    },
    /// The load of a partition cannot go on.
    #[error("{partition}: {why}")]
    Stopped {
        /// The partition.
        partition: TopicPartition,
        /// Why.
        why: Stopped,
    },
    /// The store refuses.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// What was loaded before was loaded otherwise.
    #[error(transparent)]
    Settings(#[from] SettingsMismatch),
    /// What stands in the store is no decision.
    #[error("{name}: {why}")]
    Decision {
        /// Its name.
        name: String,
        /// What is wrong.
        why: ParseError,
    },
    /// The group's members load to another place.
    #[error(
        "the group loads this topic into {target:?}: a group shares one load, take another one"
    )]
    Group {
        /// That place.
        target: String,
    },
    /// The store puts a file in place of another, which it was asked not to.
    #[error(
        "this store cannot keep a load exactly once: it replaces a file that is there, though asked not to (If-None-Match)"
    )]
    Replaces,
    /// What comes next in the log cannot be read.
    #[error("the batch at offset {offset} of {partition} cannot be read: {why}")]
    Damaged {
        /// The partition.
        partition: TopicPartition,
        /// Where it was to be read on.
        offset: i64,
        /// What is wrong.
        why: String,
    },
    /// A batch is good, and larger than [`max_batch_bytes`](crate::consumer::ConsumerConfig::max_batch_bytes) once it is unpacked.
    #[error("the batch at offset {offset} of {partition} is too large to be unpacked: {why}")]
    TooLarge {
        /// The partition.
        partition: TopicPartition,
        /// Where it was to be read on.
        offset: i64,
        /// How large it may be.
        why: String,
    },
    /// Nothing comes of a log that goes on, and nobody knows whether it is damaged.
    #[error("nothing can be read at offset {offset} of {partition}: {why}")]
    Unread {
        /// The partition.
        partition: TopicPartition,
        /// Where it was to be read on.
        offset: i64,
        /// What is known of it.
        why: String,
    },
    /// The brokers refuse the topic until somebody does something about it.
    #[error("the brokers refuse topic {topic}: {error}")]
    Refused {
        /// The topic.
        topic: Str,
        /// What they say.
        error: BrokerError,
    },
    /// There is no such topic.
    #[error("there is no topic {0}")]
    NoTopic(Str),
    /// There was one.
    #[error("{0} was deleted while it was loaded; what was loaded of it stays")]
    Deleted(Str),
    /// Another topic has its name.
    #[error("{0} was deleted and made anew while it was loaded")]
    Replaced(Str),
    /// What was read is not of the topic that is loaded.
    #[error("what was read under the name {0} is of another topic")]
    Mixed(Str),
    /// There is no such partition.
    #[error("there is no partition {0}")]
    NoPartition(TopicPartition),
    /// The brokers' addresses cannot be used.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The topic cannot be read.
    #[error(transparent)]
    Consumer(#[from] ConsumerError),
    /// A partition's leader gives no offsets.
    #[error(transparent)]
    Offsets(#[from] PartitionError),
    /// The brokers do not say what the topic is.
    #[error("{0}")]
    Admin(#[from] AdminError),
    /// A partition's task ended without a result.
    #[error("a partition's task was lost")]
    Lost,
}

impl LoadError {
    /// Whether trying again is of no use.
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

    /// Whether it concerns one partition alone: the others can be loaded on.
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

    /// Whether it rests on what one broker says of the topic, which may be out of date.
    pub(super) fn may_be_stale(&self) -> bool {
        match self {
            Self::NoPartition(_) => true,
            Self::Settings(differs) => differs.is_topic_id_mismatch(),
            _ => false,
        }
    }

    /// Whether nobody has answered, as where an address is wrong.
    pub(super) fn is_silence(&self) -> bool {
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

/// Whether a broker will say the same until somebody does something about it: no rights, or a name that no topic can have.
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
    fn what_a_broker_refuses_ends_a_load_and_what_it_cannot_do_now_does_not() {
        let told = |code| LoadError::from(AdminError::from(BrokerError::new(code)));
        assert!(told(ErrorCode::TopicAuthorizationFailed).is_final());
        assert!(told(ErrorCode::InvalidTopicException).is_final());
        assert!(!told(ErrorCode::LeaderNotAvailable).is_final());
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
