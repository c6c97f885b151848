//! Abstract transitions: the pairs of state and input kind that a run's machines have handled.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use ottla_core::{
    machines::MACHINES,
    probe::{Machine, State},
};

/// An input in a state, written as `partition leader/isr-full/committed Produce`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Transition<'a> {
    pub(crate) machine: &'a str,
    /// The facets, joined with `/`.
    pub(crate) state: &'a str,
    pub(crate) input: &'a str,
}

impl<'a> Transition<'a> {
    pub(crate) fn parse(text: &'a str) -> Option<Self> {
        let (machine, rest) = text.split_once(' ')?;
        let (state, input) = rest.split_once(' ')?;
        Some(Self {
            machine,
            state,
            input,
        })
    }
}

impl fmt::Display for Transition<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.machine, self.state, self.input)
    }
}

#[derive(Default)]
pub(super) struct Coverage {
    /// Keyed by the addresses of the names, which is much cheaper than by their text. Only the
    /// names leave this type, so the addresses do not affect a run.
    seen: BTreeMap<u64, (&'static Machine, State, &'static str)>,
}

impl Coverage {
    pub(super) fn add(&mut self, machine: &'static Machine, state: State, input: &'static str) {
        let names = state.into_iter().chain([input, machine.name]);
        let key = names.fold(0_u64, |key, name| {
            let word = name.as_ptr().addr() as u64 ^ (name.len() as u64) << 48;
            (key.rotate_left(29) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        });
        self.seen.entry(key).or_insert((machine, state, input));
    }

    pub(super) fn names(&self) -> BTreeSet<String> {
        let name = |(machine, state, input): &(&Machine, State, &str)| {
            let facets: Vec<_> = state.iter().copied().filter(|it| !it.is_empty()).collect();
            let (machine, state) = (machine.name, &facets.join("/"));
            Transition {
                machine,
                state,
                input,
            }
            .to_string()
        };
        self.seen.values().map(name).collect()
    }
}

/// One line for each facet value or input that never occurred, and for each value with the inputs
/// that occurred only in other states. Some of those are impossible by design.
pub(crate) fn unreached<'a>(reached: impl Iterator<Item = &'a String>) -> Vec<String> {
    let reached: Vec<_> = reached.filter_map(|text| Transition::parse(text)).collect();
    let mut lines = Vec::new();
    for machine in MACHINES {
        let name = machine.name;
        let own = || reached.iter().filter(|it| it.machine == name);
        let is_seen = |input: &&str| own().any(|it| it.input == *input);
        let (seen, never): (Vec<&str>, Vec<&str>) =
            machine.inputs.iter().copied().partition(is_seen);
        if !never.is_empty() {
            lines.push(format!("{name}: never handled {}", never.join(", ")));
        }
        for value in machine.facets.iter().flat_map(|facet| facet.iter()) {
            let here = own().filter(|it| it.state.split('/').any(|facet| facet == *value));
            let here: BTreeSet<&str> = here.map(|it| it.input).collect();
            let missing: Vec<&str> = seen
                .iter()
                .copied()
                .filter(|it| !here.contains(it))
                .collect();
            if here.is_empty() {
                lines.push(format!("{name}: no input in {value}"));
            } else if !missing.is_empty() {
                lines.push(format!("{name}: in {value}, never {}", missing.join(", ")));
            }
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreached_lists_missing_inputs_states_and_pairs() {
        let reached = [
            "broker idle/leased Tick",
            "broker heartbeating/leased Response",
        ];
        let reached = reached.map(str::to_owned);
        let lines = unreached(reached.iter());
        for expected in [
            "broker: never handled DataLoss, ControllerMoved, BrokersChanged",
            "broker: no input in fencing",
            "broker: in idle, never Response",
        ] {
            assert!(lines.iter().any(|line| line == expected), "{lines:#?}");
        }
        assert!(
            !lines
                .iter()
                .any(|line| line.starts_with("broker: in leased"))
        );
    }
}
