//! The abstract state of a [`Lifecycle`]; see [`crate::probe`].

use super::{Input, Lifecycle};
use crate::{
    probe::{Machine, State, input_kinds},
    time::Instant,
};

input_kinds!(Input { Tick Response DataLoss ControllerMoved BrokersChanged });

pub(crate) static MACHINE: Machine = Machine {
    name: "broker",
    facets: &[
        &[
            "unregistered",
            "registering",
            "idle",
            "heartbeating",
            "fencing",
            "stopped",
        ],
        &["fenced", "leased", "lease-expired"],
    ],
    inputs: INPUTS,
};

impl Lifecycle {
    pub(super) fn abstract_state(&self, now: Instant) -> State {
        let state = match self.state {
            super::State::Unregistered(..) => "unregistered",
            super::State::Registering(_) => "registering",
            super::State::Idle(..) => "idle",
            super::State::Heartbeating(_) => "heartbeating",
            super::State::Fencing => "fencing",
            super::State::Stopped(_) => "stopped",
        };
        let lease = match self.is_unfenced {
            false => "fenced",
            true if now < self.lease_expiry() => "leased",
            true => "lease-expired",
        };
        [state, lease, "", ""]
    }
}
