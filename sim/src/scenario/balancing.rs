//! Self-balancing in generated scenarios.

use ottla_balancer::ENABLE;

use super::{Fault, FaultKind, Parameters, Period, Scenario, motif::millis};
use crate::random::SimRandom;

impl Scenario {
    /// Whether self-balancing is on from the start.
    pub(crate) fn balances_itself(&self) -> bool {
        let value = self.cluster.config.get(ENABLE);
        self.is_cluster() && value.is_some_and(|it| it.trim().eq_ignore_ascii_case("true"))
    }

    /// Turns it on in half of the clusters with a spare broker. Most faults last long enough to
    /// make a broker dead. In some runs the last broker is also added late, or cordoned.
    pub(super) fn maybe_balance(&mut self, seed: u64) {
        let random = &mut SimRandom::new(seed, "self-balancing");
        // Moves cause outages of their own, and never end in a damaged partition.
        let is_possible = self.expect.outage_max.is_none() && !self.expect.damaged;
        // Provisioners compare a topic's whole configuration, which has the throttle.
        let is_possible = is_possible && self.workload.provisioners == 0;
        if self.cluster.brokers < 4 || !is_possible || random.chance(1, 2) {
            return;
        }
        let config = [
            (ENABLE, "true"),
            ("ottla.balancer.interval.ms", "100"),
            ("ottla.balancer.dead.broker.ms", "1000"),
            (
                "ottla.balancer.throttle.rate",
                random.pick(&["100000", "50000000"]),
            ),
        ];
        let config = config.map(|(key, value)| (key.to_owned(), value.to_owned()));
        self.cluster.config.extend(config);
        let last = self
            .cluster
            .members()
            .swap_remove(self.cluster.brokers as usize - 1);
        let at = millis(random.within(500..=self.workload.duration.0.as_millis() as u64 - 1));
        // These clients name brokers, and expect them to take replicas.
        let placers = self.workload.admins + self.workload.operators;
        if self.schedule.contains_key(&last.name) || placers > 0 {
            return;
        }
        if !last.is_controller && random.chance(1, 3) {
            let (from, until) = (at, None);
            self.schedule.insert(last.name, Period { from, until });
        } else if self.cluster.release.is_none() && random.chance(1, 2) {
            let config = [("cordoned.log.dirs".to_owned(), "*".to_owned())].into();
            self.faults.push(Fault {
                at,
                fault: FaultKind::Reconfigure,
                node: last.name,
                lasts: millis(100),
                with: Parameters {
                    config,
                    ..Parameters::default()
                },
                when: None,
            });
        }
    }
}
