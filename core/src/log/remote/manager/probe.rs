//! The abstract state of a [`RemoteLogManager`]; see [`crate::probe`].

use super::{Input, RemoteLogManager, State};
use crate::probe::{self, Machine, input_kinds};

input_kinds!(Input, "NextAction" {
    Loaded Committed Uploaded Deleted Listed Failed Found Recorded Inspected Compared Surveyed
});

pub(crate) static MACHINE: Machine = Machine {
    name: "remote",
    facets: &[
        &["unloaded", "starting", "announcing", "committing", "owner"],
        &["uploading"],
        &["provisional"],
    ],
    inputs: INPUTS,
};

pub(super) fn state(machine: &RemoteLogManager) -> probe::State {
    let phase = match machine.state {
        State::Unloaded => "unloaded",
        State::Loaded(_) | State::Starting(_) | State::Surveying(..) => "starting",
        State::Announcing(_) | State::Announced(_) => "announcing",
        State::Committing(_) | State::Committed(_) => "committing",
        State::Owner(_) => "owner",
    };
    let facet = |is_set, name| if is_set { name } else { "" };
    [
        phase,
        facet(machine.is_uploading, "uploading"),
        facet(machine.is_provisional, "provisional"),
        "",
    ]
}
