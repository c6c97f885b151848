//! The list of the machines that the simulator observes; see [`crate::probe`].

use crate::probe::Machine;

/// Every machine that reports its transitions.
pub static MACHINES: &[&Machine] = &[
    &crate::broker_lifecycle::probe::MACHINE,
    &crate::controller::probe::MACHINE,
    &crate::group::probe::MACHINE,
    &crate::group::server_assigned::probe::MACHINE,
    &crate::journal::probe::MACHINE,
    &crate::log::remote::manager::probe::MACHINE,
    &crate::partition::probe::MACHINE,
    &crate::quorum::probe::MACHINE,
    &crate::replica::probe::MACHINE,
    &crate::share::leader::probe::MACHINE,
    &crate::share::shard::probe::MACHINE,
    &crate::transaction::probe::MACHINE,
];

#[cfg(test)]
mod tests {
    use alloc::{collections::BTreeSet, vec::Vec};

    use super::*;

    #[test]
    fn facet_values_and_inputs_are_unique_within_a_machine() {
        for machine in MACHINES {
            let values = machine.facets.iter().flat_map(|facet| facet.iter());
            let names: Vec<_> = values.chain(machine.inputs).collect();
            let unique: BTreeSet<_> = names.iter().collect();
            assert_eq!(unique.len(), names.len(), "{}", machine.name);
        }
    }
}
