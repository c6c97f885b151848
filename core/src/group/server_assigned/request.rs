//! The requests and responses of modern groups.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    string::{String, ToString},
    vec::Vec,
};

use ottla_wire::{
    ErrorCode, Str, Uuid,
    messages::{
        ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, ShareGroupHeartbeatRequest,
        ShareGroupHeartbeatResponse, StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse,
        consumer_group_describe_response, create_topics_request::CreatableTopic,
        share_group_describe_response, streams_group_describe_response,
    },
};
use serde::{Deserialize, Serialize};

use crate::group::GroupError;

/// The protocol of a modern group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum GroupType {
    /// KIP-848.
    Consumer,
    /// KIP-932.
    Share,
    /// KIP-1071.
    Streams,
}

impl GroupType {
    /// Every type, in the order of the discriminants.
    pub const ALL: [Self; 3] = [Self::Consumer, Self::Share, Self::Streams];

    /// The name in ListGroups and in configuration keys.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Consumer => "consumer",
            Self::Share => "share",
            Self::Streams => "streams",
        }
    }
}

/// The name and some partitions of each topic, by topic id.
pub type PartitionSets = BTreeMap<Uuid, (Str, BTreeSet<i32>)>;

/// A request for a modern group.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Request {
    /// The second field is the topics that match the expression of a
    /// [`Rejection::UnresolvedRegex`].
    ConsumerHeartbeat(ConsumerGroupHeartbeatRequest, Option<(Str, super::Matches)>),
    /// ShareGroupHeartbeat.
    ShareHeartbeat(ShareGroupHeartbeatRequest),
    /// StreamsGroupHeartbeat.
    StreamsHeartbeat(StreamsGroupHeartbeatRequest),
    /// Describes the group with this id, if it has this type.
    Describe(Str, GroupType),
    /// Reads or changes the partitions for which the group with this id has share state.
    Share(Str, ShareAdmin),
}

impl Request {
    /// The group that the request is for.
    #[must_use]
    pub fn group_id(&self) -> &Str {
        match self {
            Self::ConsumerHeartbeat(request, _) => &request.group_id,
            Self::ShareHeartbeat(request) => &request.group_id,
            Self::StreamsHeartbeat(request) => &request.group_id,
            Self::Describe(id, _) | Self::Share(id, _) => id,
        }
    }
}

/// A step in the administration of share state. The group records its intent before the caller
/// contacts the share coordinators, so that no state is orphaned.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ShareAdmin {
    /// Returns the initialized partitions.
    List,
    /// Returns the state epoch with which to initialize these partitions. The group must be empty.
    Initialize(PartitionSets),
    /// An initialization has ended, and has succeeded for these partitions.
    Initialized(PartitionSets),
    /// Returns the partitions to delete, of these topics or of all. The group must be empty.
    Delete(Option<BTreeSet<Uuid>>),
    /// A deletion has ended, and has succeeded for these topics.
    Deleted(BTreeSet<Uuid>),
}

/// Partitions of a share group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SharePartitions {
    /// The epoch with which to initialize them.
    pub state_epoch: i32,
    /// The partitions.
    pub topics: PartitionSets,
}

/// The result of a [`Request`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Reply {
    /// For [`Request::ConsumerHeartbeat`].
    ConsumerHeartbeat(ConsumerGroupHeartbeatResponse),
    /// The caller must initialize the partitions, and report [`ShareAdmin::Initialized`].
    ShareHeartbeat(ShareGroupHeartbeatResponse, Option<SharePartitions>),
    /// The caller must create the internal topics.
    StreamsHeartbeat(StreamsGroupHeartbeatResponse, Vec<CreatableTopic>),
    /// For [`Request::Describe`].
    ConsumerGroup(consumer_group_describe_response::DescribedGroup),
    /// For [`Request::Describe`].
    ShareGroup(share_group_describe_response::DescribedGroup),
    /// For [`Request::Describe`].
    StreamsGroup(streams_group_describe_response::DescribedGroup),
    /// For [`Request::Share`].
    Share(SharePartitions),
}

/// Why a [`Request`] has no result.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Rejection {
    /// The error and its message for the client.
    Error(ErrorCode, String),
    /// The caller must match this expression against the topics that the client may describe, and
    /// repeat the heartbeat. Matching is too slow to do in the coordinator.
    UnresolvedRegex(Str),
}

impl From<GroupError> for Rejection {
    fn from(error: GroupError) -> Self {
        Self::Error(ErrorCode::from(error.code()), error.to_string())
    }
}

/// Returns an error with a formatted message.
macro_rules! reject {
    ($code:ident, $($message:tt)*) => {
        return Err($crate::group::server_assigned::Rejection::Error(
            ottla_wire::ErrorCode::$code,
            alloc::format!($($message)*),
        ))
    };
}
pub(super) use reject;
