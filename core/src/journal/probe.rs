//! The abstract state of one partition in a [`Journal`]; see [`crate::probe`].

use super::{Journal, PartitionId, State};
use crate::probe::{self, Machine};

pub(crate) static MACHINE: Machine = Machine {
    name: "journal",
    facets: &[
        &[
            "direct",
            "eligible",
            "acquiring",
            "active",
            "releasing",
            "unrestored",
        ],
        &["gap"],
        &["awaiting-replay"],
    ],
    inputs: &[
        "Hold",
        "Write",
        "SyncBegun",
        "SyncEnded",
        "Acquire",
        "Acquired",
        "Release",
    ],
};

impl Journal {
    /// The state before an input, in a simulator build.
    #[inline(always)]
    pub(super) fn sample(&self, partition: PartitionId) -> Option<(PartitionId, probe::State)> {
        probe::ENABLED.then(|| (partition, self.abstract_state(partition)))
    }

    #[inline(always)]
    pub(super) fn report(&self, sample: Option<(PartitionId, probe::State)>, input: &'static str) {
        if let Some((partition, from)) = sample {
            MACHINE.report((from, input), self.abstract_state(partition));
        }
    }

    fn abstract_state(&self, partition: PartitionId) -> probe::State {
        let (phase, has_gap) = match self.partitions.get(&partition) {
            None | Some(State::Direct { .. }) => ("direct", false),
            Some(State::Eligible { .. }) => ("eligible", false),
            Some(State::Acquiring { .. }) => ("acquiring", false),
            Some(State::Active(it)) => ("active", it.has_gap),
            Some(State::Releasing(it)) => ("releasing", it.has_gap),
            Some(State::Unrestored | State::Lost) => ("unrestored", false),
        };
        let facet = |is_set, name| if is_set { name } else { "" };
        [
            phase,
            facet(has_gap, "gap"),
            facet(self.unrestored > 0, "awaiting-replay"),
            "",
        ]
    }
}
