//! Partition assignors, which the leader of a classic group runs.
//!
//! Both follow the rules and wire format of the Java assignors of the same names, so a group can
//! mix Java and Rust members with either as leader. They are pure functions.

#[cfg(test)]
mod properties;
mod range;
mod sticky;

pub(crate) use sticky::user_data;

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_wire::Str;

use crate::types::TopicPartition;

/// The metadata that a member sends in JoinGroup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subscription {
    /// The subscribed topics.
    pub topics: Vec<Str>,
    /// Assignor-specific data.
    pub user_data: Option<Bytes>,
    /// The partitions that the member owns (KIP-429).
    pub owned: Vec<TopicPartition>,
    /// The generation in which `owned` was assigned; -1 if unknown (KIP-792).
    pub generation: i32,
    /// The member's `client.rack`.
    pub rack: Option<Str>,
    /// The member's `group.instance.id`. Not part of the encoded subscription.
    pub instance_id: Option<Str>,
}

/// Partitions for each member, by member id.
pub type Assignment = BTreeMap<Str, Vec<TopicPartition>>;

/// A partition assignment strategy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Assignor {
    /// Assigns consecutive partitions of each topic, in member ID order. It is eager: a rebalance
    /// first revokes all partitions.
    Range,
    /// Balances across all topics with as few moves as possible. A moved partition is assigned in a
    /// second rebalance, after its old owner has revoked it (KIP-429).
    CooperativeSticky,
}

impl Assignor {
    /// The protocol name used in JoinGroup.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Range => "range",
            Self::CooperativeSticky => "cooperative-sticky",
        }
    }

    /// Looks up an assignor by its protocol name.
    #[must_use]
    pub fn by_name(name: &str) -> Option<Self> {
        [Self::Range, Self::CooperativeSticky]
            .into_iter()
            .find(|a| a.name() == name)
    }

    /// Whether members keep their partitions during a rebalance.
    #[must_use]
    pub fn is_cooperative(self) -> bool {
        self == Self::CooperativeSticky
    }

    /// Assigns partitions to `members`. `counts` has the partition count of each topic.
    #[must_use]
    pub fn assign(
        self,
        counts: &BTreeMap<Str, i32>,
        members: &BTreeMap<Str, Subscription>,
    ) -> Assignment {
        match self {
            Self::Range => range::assign(counts, members),
            Self::CooperativeSticky => sticky::assign_cooperatively(counts, members),
        }
    }
}
