//! The abstract state of a [`Leader`]; see [`crate::probe`].

use super::{Input, Leader, Phase};
use crate::probe::{self, Machine, input_kinds};

input_kinds!(Input {
    Checked Read Listed Written Timer Shutdown
});

pub(crate) static MACHINE: Machine = Machine {
    name: "share",
    facets: &[
        &["reading", "listing", "backing-off", "active"],
        &["ended"],
        &["writing"],
    ],
    inputs: INPUTS,
};

pub(super) fn state(machine: &Leader) -> probe::State {
    let phase = match machine.phase {
        Phase::Reading => "reading",
        Phase::Listing { .. } => "listing",
        Phase::BackingOff(_) => "backing-off",
        Phase::Active(_) => "active",
    };
    let is_writing = matches!(&machine.phase, Phase::Active(it) if it.writing.is_some());
    [
        phase,
        machine.ended.map_or("", |_| "ended"),
        if is_writing { "writing" } else { "" },
        "",
    ]
}
