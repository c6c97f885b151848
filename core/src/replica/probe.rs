//! The abstract state of a [`Replica`]; see [`crate::probe`].

use super::{Input, Replica, State};
use crate::probe::{self, Machine, input_kinds};

input_kinds!(Input {
    Partition Resign ReadFailed CheckpointStarted RecoveryPointCheckpointed LogStartCheckpointed
    FirstDirtyCheckpointed CheckpointFailed Opened OpenFailed BackOffEnded PauseRequested
    PauseCompleted Moved
});

pub(crate) static MACHINE: Machine = Machine {
    name: "replica",
    facets: &[
        &[
            "open",
            "pausing",
            "reopening",
            "backing-off",
            "failed",
            "closed",
        ],
        &["fenced"],
    ],
    inputs: INPUTS,
};

pub(super) fn state(machine: &Replica) -> probe::State {
    let phase = match machine.state {
        State::Open {
            is_pause_requested: false,
        } => "open",
        State::Open { .. } => "pausing",
        State::Reopening(it) if it.retry_at.is_none() => "reopening",
        State::Reopening(_) => "backing-off",
        State::Failed => "failed",
        State::Closed { .. } => "closed",
    };
    [phase, if machine.is_fenced { "fenced" } else { "" }, "", ""]
}
