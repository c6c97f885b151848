//! Adds an operator's mistakes to generated clusters.

use super::{Fault, FaultKind, Parameters, Scenario, motif::millis};
use crate::random::SimRandom;

/// Of the clusters that can survive them, one in this many has mistakes.
const MISTAKES_ONE_IN: u64 = 2;

/// The shortest workload of a run that has no other faults. It has room for several mistakes.
const CALM_MILLIS_MIN: u64 = 15_000;

const LOG_TRUSTED: &str = "ottla.metadata.log.trusted";

impl Scenario {
    /// Whether the controllers treat every start as a restore.
    pub(crate) fn distrusts_metadata_logs(&self) -> bool {
        let is_false = |value: &str| value.trim().eq_ignore_ascii_case("false");
        self.cluster.config.contains_key(LOG_TRUSTED)
            && self.broker_values(LOG_TRUSTED).all(is_false)
    }

    /// All mistakes of a run concern the same node.
    pub(super) fn maybe_add_mistakes(&mut self, seed: u64) {
        let mut random = SimRandom::new(seed, "mistakes");
        let is_redundant = self.cluster.brokers >= 3
            && self.expects_durability()
            && !self.fault_kinds().any(FaultKind::is_damage);
        let bounds_outage = self.expect.outage_max.is_some();
        if !is_redundant || bounds_outage || !random.chance(1, MISTAKES_ONE_IN) {
            return;
        }
        let is_calm = random.chance(1, 3);
        if is_calm {
            (self.faults, self.chaos) = (Vec::new(), None);
            self.workload.duration = self.workload.duration.max(millis(CALM_MILLIS_MIN));
        }
        let members = self.cluster.members();
        let voters = members.iter().filter(|it| it.is_controller).count();
        let node = &members[random.index(members.len())];
        let mut at = random.within(500..=3_000);
        let mut is_first = true;
        while millis(at) < self.workload.duration {
            // An older volume is the hardest case, because nothing on it looks wrong.
            let any = random.pick(&FaultKind::MISTAKES);
            let fault = match random.pick(&[any, any, FaultKind::RestoreVolume]) {
                _ if node.is_controller && voters < 3 => FaultKind::RemoveFiles,
                // The copy of a voter that it cannot reach is that voter, on a restored volume.
                FaultKind::CloneNode if node.is_controller && !(is_calm && is_first) => {
                    FaultKind::RestoreVolume
                }
                kind => kind,
            };
            let longest = random.pick(&[800, 2_000, 4_000]);
            let lasts = random.within(400..=longest);
            self.faults.push(Fault {
                at: millis(at),
                fault,
                node: node.name.clone(),
                lasts: millis(lasts),
                with: Parameters {
                    all_nodes: random.chance(2, 3),
                    ..Parameters::default()
                },
                when: None,
            });
            (at, is_first) = (at + 3 * lasts + random.within(0..=2_000), false);
        }
        if node.is_controller && voters >= 3 && random.chance(1, 2) {
            self.cluster
                .config
                .insert(LOG_TRUSTED.into(), "false".into());
        }
        self.expect.acknowledged_min = 0;
    }
}
