//! Groups whose assignment the coordinator computes: consumer groups (KIP-848), share groups
//! (KIP-932) and streams groups (KIP-1071). Kafka calls them modern groups.
//!
//! All three are a `ModernGroup` with three epochs:
//!
//! | epoch | rises when |
//! | --- | --- |
//! | group epoch | a member joins or leaves, or a subscription or a subscribed topic changes |
//! | assignment epoch | an assignor has computed the target assignment of that group epoch |
//! | member epoch | the member has revoked everything outside its target (`reconcile`) |
//!
//! A request changes memory first. Its response waits until the changed records are committed
//! (`writes`), so a member never learns of an assignment that a failover can lose.

mod assignors;
mod classic_members;
mod consumer;
mod describe;
mod dispatch;
mod heartbeat;
mod initialization;
mod invariants;
mod load;
mod member;
mod migration;
mod offsets;
pub(crate) mod probe;
mod reconcile;
mod records;
mod request;
mod settings;
mod share;
mod state;
mod streams;
mod tasks;
#[cfg(test)]
mod tests;
mod topics;
mod topology;
mod writes;

pub use self::{
    assignors::Assignor,
    initialization::Initialization,
    request::{GroupType, PartitionSets, Rejection, Reply, Request, ShareAdmin, SharePartitions},
    settings::{GroupOptions, Settings},
    topics::{Matches, TopicRegex, Topics},
};
pub(super) use self::{
    dispatch::Reconciler,
    load::LoadedRecords,
    records::{Key, Part, parse_key},
    state::ModernGroup,
    writes::WriteQueue,
};
