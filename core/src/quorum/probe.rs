//! The abstract state of an [`Election`]; see [`crate::probe`].

use super::{Election, Input, Request, Role};
use crate::probe::{Machine, State, input_kinds};

input_kinds!(Input {
    Answered Persisted HeardOf LeaderAnswered LeaderLost Fetched Voters Yield Resign Timer
} Input::Asked { request, .. } => request: Request { Vote BeginEpoch EndEpoch });

pub(crate) static MACHINE: Machine = Machine {
    name: "election",
    facets: &[
        &[
            "unattached",
            "follower",
            "prospective",
            "candidate",
            "leader",
        ],
        &["voted"],
        &["empty-voter"],
    ],
    inputs: INPUTS,
};

impl Election {
    pub(super) fn abstract_state(&self) -> State {
        let role = match self.role {
            Role::Unattached => "unattached",
            Role::Follower { .. } => "follower",
            Role::Prospective { .. } => "prospective",
            Role::Candidate { .. } => "candidate",
            Role::Leader { .. } => "leader",
        };
        let voted = if self.state.voted.is_some() {
            "voted"
        } else {
            ""
        };
        let empty = if self.state.is_newcomer {
            "empty-voter"
        } else {
            ""
        };
        [role, voted, empty, ""]
    }
}
