//! The abstract state of one consumer, share or streams group; see [`crate::probe`].

use super::{GroupType, ModernGroup, Request};
use crate::probe::{Machine, State, input_kinds};

input_kinds!(Request { ConsumerHeartbeat ShareHeartbeat StreamsHeartbeat Describe Share });

pub(crate) static MACHINE: Machine = Machine {
    name: "membership",
    facets: &[
        &["none", "consumer", "share", "streams"],
        &["empty", "stable", "rebalancing"],
    ],
    inputs: INPUTS,
};

pub(in crate::group) fn sample(
    group: Option<&ModernGroup>,
    request: &Request,
) -> (State, &'static str) {
    (state(group), kind(request))
}

pub(in crate::group) fn state(group: Option<&ModernGroup>) -> State {
    let Some(group) = group else {
        return ["none", "", "", ""];
    };
    let kind = match group.kind {
        GroupType::Consumer => "consumer",
        GroupType::Share => "share",
        GroupType::Streams => "streams",
    };
    let phase = match group.state_name() {
        "Empty" => "empty",
        "Stable" => "stable",
        _ => "rebalancing",
    };
    [kind, phase, "", ""]
}
