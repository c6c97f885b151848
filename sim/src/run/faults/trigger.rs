//! Waits for a fault's trigger, and resolves the targets that depend on the state of the run.

use futures_util::future::{Either, join_all, select};

use super::Harness;
use crate::{
    effects::{self, Skipped},
    event::{EventKind, NodeId},
    ground_truth,
    probes::{self, Occurrence},
    scenario::{Fault, FaultKind, Trigger, target},
};

impl Harness {
    /// Injects a fault whose `at` has come. The workload is scheduled to `end`.
    pub(in crate::run) async fn inject_when_due(&self, fault: Fault, end: u64) {
        let occurrence = match &fault.when {
            None => None,
            Some(trigger) => match self.wait_for(trigger, &fault, end).await {
                None => return effects::skip(Skipped::UnfiredTrigger),
                fired => fired,
            },
        };
        let inject = |node: String| {
            let mut fault = Fault {
                node,
                ..fault.clone()
            };
            if fault.with.peers == [target::SERVERS] {
                fault.with.peers = self.other_servers(&fault.node);
            }
            async move {
                let node = self.node(&fault.node).id();
                probes::emit(node, "fault", "started");
                let delays = may_delay_messages(fault.fault);
                if delays {
                    probes::disturbances(|it| it.begin_delay());
                }
                self.inject_fault(fault).await;
                if delays {
                    probes::disturbances(|it| it.end_delay(self.world().clock().now()));
                }
                probes::emit(node, "fault", "ended");
            }
        };
        let mut nodes = self.targets(&fault.node, occurrence);
        nodes.retain(|node| self.is_broker(node) || !fault.fault.is_broker_only());
        nodes.retain(|node| !self.unstarted().contains(node));
        if nodes.is_empty() {
            effects::skip(Skipped::NoTarget);
        }
        join_all(nodes.into_iter().map(inject)).await;
    }

    async fn wait_for(&self, trigger: &Trigger, fault: &Fault, end: u64) -> Option<Occurrence> {
        let (clock, recorder) = (self.world().clock(), self.world().recorder());
        let (event, fired) = (trigger.event, probes::arm(trigger.event, trigger.skip));
        // The cluster may still be recovering from an earlier fault, so the workload waits for a
        // required trigger, for at most its own duration.
        let overtime = self.workload().duration.0 * u32::from(!trigger.optional);
        let end = end + overtime.as_nanos() as u64;
        if let Either::Left((Ok(occurrence), _)) = select(fired, clock.sleep_until(end)).await {
            recorder.record(
                occurrence.node,
                EventKind::Fault(format!("{event} triggers {}", fault.fault)),
            );
            clock.sleep(trigger.delay.0).await;
            return Some(occurrence);
        }
        if !trigger.optional {
            let line = trigger.line.0.map(|line| format!("line {line}: "));
            let detail = format!(
                "{}the trigger of {} never fired: {event} did not occur {} after {:?}",
                line.unwrap_or_default(),
                fault.fault,
                match trigger.skip {
                    0 => "at all".to_owned(),
                    skip => format!("more than {skip} times"),
                },
                fault.at.0
            );
            recorder.violation(NodeId::WORLD, "unfired_trigger", detail);
        }
        None
    }

    fn targets(&self, node: &str, occurrence: Option<Occurrence>) -> Vec<String> {
        // The checker's node is not part of the scenario.
        let name = |id: Option<NodeId>| {
            let id = id.filter(|id| *id != self.checker_node().id() && *id != NodeId::WORLD);
            id.map(|id| self.world().recorder().lock().name(id).to_owned())
        };
        let own = || name(occurrence.map(|it| it.node));
        match node {
            target::NODE => own().into_iter().collect(),
            target::PEER => name(occurrence.map(|it| it.peer)).into_iter().collect(),
            target::OTHERS => self.other_servers(&own().unwrap_or_default()),
            target::SERVERS => self.other_servers(""),
            target::CONTROLLER => {
                let controller = ground_truth::with(|it| it.active_controller());
                name(controller.flatten()).into_iter().collect()
            }
            node => vec![node.to_owned()],
        }
    }

    fn other_servers(&self, node: &str) -> Vec<String> {
        let names = self
            .servers()
            .iter()
            .map(|server| server.node().name().to_string());
        names.filter(|name| name != node).collect()
    }
}

/// Faults of disks, stores and wall clocks delay only the requests that use those.
fn may_delay_messages(kind: FaultKind) -> bool {
    use FaultKind as K;
    let is_of_disk = matches!(
        kind,
        K::SlowDisk
            | K::StallDisk
            | K::LateReads
            | K::DiskFull
            | K::ReadErrors
            | K::WriteErrors
            | K::SyncErrors
    );
    !is_of_disk && !kind.is_clock_fault() && !K::OF_STORE.contains(&kind)
}
