//! Runs without faults, in which every request must succeed and every lock and quota must hold.

use super::Scenario;
use crate::random::SimRandom;

/// For a run with clients that have such checks, and for any other. Together, about one in twenty.
const CHECKING_ONE_IN: u64 = 9;
const OTHER_ONE_IN: u64 = 80;

impl Scenario {
    pub(super) fn maybe_remove_faults(&mut self, seed: u64) {
        let one_in = match self.workload.transactors + self.workload.sharers + self.workload.tenants
        {
            0 => OTHER_ONE_IN,
            _ => CHECKING_ONE_IN,
        };
        if SimRandom::new(seed, "no faults").chance(1, one_in) {
            (self.faults, self.chaos, self.buggify) = (Vec::new(), None, None);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn about_one_run_in_twenty_has_no_faults() {
        for generate in [Scenario::generate, Scenario::generate_cluster] {
            let calm = Vec::from_iter((0..1000).map(generate).filter(Scenario::is_fault_free));
            assert!((25..75).contains(&calm.len()), "{}", calm.len());
            assert!(calm.iter().any(|it| it.workload.transactors > 0));
            assert!(calm.iter().any(|it| it.workload.sharers > 0));
        }
    }
}
