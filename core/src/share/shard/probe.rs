//! The abstract state of a [`StateShard`]; see [`crate::probe`].

use super::{Input, Operation, Phase, StateShard};
use crate::probe::{Machine, State};

pub(crate) static MACHINE: Machine = Machine {
    name: "share-state",
    facets: &[&["loading", "active", "unloaded"], &["writing"]],
    inputs: &[
        "Initialize",
        "Read",
        "Write",
        "Delete",
        "Load",
        "Appended",
        "Config",
        "Timer",
        "Unload",
    ],
};

pub(super) fn kind(input: &Input) -> &'static str {
    match input {
        Input::Request(_, (_, Operation::Initialize { .. })) => "Initialize",
        Input::Request(_, (_, Operation::Read(_) | Operation::Summary)) => "Read",
        Input::Request(_, (_, Operation::Write(_))) => "Write",
        Input::Request(_, (_, Operation::Delete)) | Input::Event(_) => "Delete",
        Input::Replayed(_) | Input::LoadDone => "Load",
        Input::Appended(..) => "Appended",
        Input::BatchBytesMax(_) => "Config",
        Input::Timer => "Timer",
        Input::Unload => "Unload",
    }
}

pub(super) fn state(shard: &StateShard) -> State {
    let phase = match shard.phase {
        Phase::Loading => "loading",
        Phase::Active { .. } => "active",
        Phase::Unloaded => "unloaded",
    };
    [
        phase,
        shard.writes.front().map_or("", |_| "writing"),
        "",
        "",
    ]
}
