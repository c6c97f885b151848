//! Self-balancing: the active controller moves replicas and leaders with ordinary reassignments.
//!
//! | part | job |
//! | --- | --- |
//! | [`Sampler`] | on each broker, turns its counters into a [`Report`], which a heartbeat carries |
//! | [`Balancer`] | on the active controller, makes a [`Decision`] in each round |
//! | [`Decision`] | becomes requests to the controller |
//! | [`Notes`] | the state that outlives a controller, in the cluster-wide configuration |
//!
//! Like `ottla-core`, this crate reads no clock and performs no I/O.
#![no_std]
#![doc(hidden)]

extern crate alloc;

mod cluster;
mod loads;
mod machine;
mod notes;
mod planner;
mod report;
mod requests;
mod sampler;
mod settings;
#[cfg(test)]
mod tests;

pub use self::{
    machine::{Balancer, Decision},
    notes::{Move, Notes, Obstacle, PAUSED, Reason, is_state_key},
    report::{Directory, Report},
    requests::OWN_RATE,
    sampler::{PartitionSample, Sampler, TopicSample},
    settings::{ENABLE, InvalidSetting, KEYS, Settings},
};

/// Whether a cluster-wide key is a setting of the balancer, or state that it or
/// `ottla cluster rebalance` stores. None of them holds a secret.
#[must_use]
pub fn is_own_key(key: &str) -> bool {
    KEYS.contains(&key) || key.starts_with("ottla.rebalance.")
}
