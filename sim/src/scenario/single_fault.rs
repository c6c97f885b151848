//! Generates runs with a single fault. Only these allow a bound on the write outage, and so notice
//! a cluster that is safe but needlessly unavailable.

use std::time::Duration;

use super::{FaultKind, Parameters, Scenario, Span, generate::short_sessions, motif::millis};
use crate::random::SimRandom;

/// All partitions must accept writes within this time after a fault ends. Data blocked by a network
/// partition arrives up to 3.5 s late.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(5);

/// The same for a full disk, which the broker polls.
const FULL_DISK_TIMEOUT: Duration = Duration::from_secs(18);

/// If the other nodes can do without a failed broker, they must take over within this time. It
/// covers a session timeout, an election and the clients' back-off.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(7);

const BATCHES_MAX: u64 = 200;

impl Scenario {
    /// Replaces all faults with one fault of one node.
    pub(super) fn use_single_fault(&mut self, random: &mut SimRandom) {
        use FaultKind as K;
        self.chaos = None;
        // Reassignments and voter removals would cause outages too.
        self.workload.admins = 0;
        let kind = random.pick(&[K::Kill, K::Cut, K::Pause, K::Stop, K::Stop, K::DiskFull]);
        let mut fault = self.random_fault(kind, random);
        let members = self.cluster.members();
        let voters = members.iter().filter(|it| it.is_controller).count();
        let is_voter = (members.iter()).any(|it| it.name == fault.node && it.is_controller);
        let is_redundant = self.cluster.brokers >= 3 && (voters >= 3 || !is_voter);
        let outage_max = if is_redundant && random.chance(3, 4) {
            let disk = [K::ReadErrors, K::WriteErrors, K::SyncErrors, K::DiskFull];
            fault.fault = random.pick(&[&disk[..], &[K::DiskFull, K::Kill, K::Stop]].concat());
            fault.lasts = Span(FAILOVER_TIMEOUT + Duration::from_secs(3));
            self.cluster.config.extend(short_sessions(random));
            // A node with a full disk cannot persist a new quorum leader, but a node that is not a
            // voter causes no election.
            let follows = fault.fault == K::DiskFull && !is_voter;
            self.expect.metadata_lag_max = follows.then_some(millis(3_000));
            FAILOVER_TIMEOUT
        } else {
            fault.lasts = millis(random.within(200..=3_000));
            match kind {
                K::DiskFull => fault.lasts.0 + FULL_DISK_TIMEOUT,
                _ => fault.lasts.0 + RECOVERY_TIMEOUT,
            }
        };
        let fails = matches!(fault.fault, K::ReadErrors | K::WriteErrors | K::SyncErrors);
        fault.with = Parameters {
            per_10000: fails.then_some(10_000),
            ..Parameters::default()
        };
        fault.at = millis(random.within(2_000..=4_000));
        let duration = (fault.at.0 + fault.lasts.0).as_secs() + 2;
        self.shorten(Span(Duration::from_secs(duration)), BATCHES_MAX);
        self.faults = vec![fault];
        self.expect.outage_max = Some(Span(outage_max));
    }
}
