//! Drives the [`Balancer`] between two requests of the active controller. No client's request can
//! come between a decision and its reassignments, so the balancer never overrules one.

use ottla_balancer::{Balancer, Decision, Move, Settings};
use ottla_core::{controller::Request, metadata::ConfigResource};
use ottla_io::Io;
use ottla_wire::messages::BrokerHeartbeatRequest;
use tokio::sync::oneshot;

use super::{DriveError, Driver, Responder};

impl<I: Io> Driver<I> {
    /// Passes a heartbeat to the controller, and then runs the balancer's round if one is due.
    pub(super) fn on_heartbeat(
        &mut self,
        balancer: &mut Balancer,
        mut request: BrokerHeartbeatRequest,
        sender: Responder,
    ) -> Result<(), DriveError> {
        let now = self.io.now().monotonic;
        balancer.on_heartbeat(now, self.controller.image(), &mut request);
        let input = self.request(Request::Heartbeat(request), sender);
        self.step(input)?;
        let image = self.controller.image();
        let cluster = image.configs(&ConfigResource::broker_default());
        // Only Apache Kafka's controller stores an invalid value, and each node warns of it.
        let settings = Settings::read(&[cluster, &self.controller.settings().file]);
        let Some(decision) = balancer.poll(now, settings.unwrap_or_default(), image) else {
            return Ok(());
        };
        for stage in Decision::STAGES {
            if let Some(request) = stage(&decision, self.controller.image()) {
                // The image shows what the controller has accepted.
                let input = self.request(request, oneshot::channel().0);
                self.step(input)?;
            }
        }
        let started = balancer.on_submitted(&decision, self.controller.image());
        log(&decision, &started);
        Ok(())
    }
}

fn log(decision: &Decision, started: &[&Move]) {
    let (before, after) = (&decision.before, &decision.notes);
    let name = |one: &Move| format!("{}-{}", one.topic, one.partition);
    if before.interval.is_some() != after.interval.is_some() {
        tracing::info!(on = after.interval.is_some(), "self-balancing changed");
    }
    match (before.is_paused, after.is_paused) {
        (false, true) => tracing::warn!("self-balancing pauses: a client has overruled a move"),
        (true, false) => tracing::info!("the pause of self-balancing has ended"),
        _ => {}
    }
    for (broker, obstacle) in &after.obstacles {
        if before.obstacles.get(broker) != Some(obstacle) {
            tracing::warn!(broker, "self-balancing is blocked: the broker {obstacle}");
        }
    }
    for one in &decision.cancellations {
        let (partition, to) = (name(one), one.to);
        tracing::info!(%partition, to, "self-balancing cancels a move");
    }
    for one in started {
        let (partition, from, to) = (name(one), one.from, one.to);
        tracing::info!(%partition, from, to, reason = one.explanation(), "self-balancing starts a move");
    }
    if let Some(first) = decision.starts.iter().find(|it| !started.contains(it)) {
        let (first, count) = (name(first), decision.starts.len() - started.len());
        tracing::warn!(%first, count, "the controller has rejected moves of self-balancing, or their throttle");
    }
}
