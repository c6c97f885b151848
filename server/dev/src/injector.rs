//! Starts and ends faults.

use std::sync::{Arc, atomic::Ordering};

use futures_util::future::join_all;
use ottla_io::{Clock, Spawn};
use ottla_wire::Str;

use super::{
    actions,
    cluster::Cluster,
    conditions::{AHEAD_MS, Active, FaultId, Party},
    fault::{Fault, Kind, Span},
    fault_state::{Entry, State},
    lock,
    targets::{self, Context},
    timeline::Lane,
    topology::{self, Member, NodeId},
    triggers::{Armed, Effect, Passing, Verdict},
};

/// Each connection checks the faults that are active or armed for each message.
const PENDING_MAX: usize = 1000;

/// The message that has triggered a fault.
#[derive(Clone, Debug, Default)]
struct Cause {
    context: Context,
    /// The group and the id of the member that sent the request.
    member: Option<(Str, Str)>,
}

impl Cluster {
    pub(super) fn members(&self) -> Vec<Member> {
        self.nodes.iter().map(|it| it.member.clone()).collect()
    }

    /// Checks a fault against this cluster.
    pub(super) fn check(&self, fault: &Fault) -> Result<(), String> {
        fault.check()?;
        targets::check(fault, &self.members())?;
        let changes = &fault.with.config;
        if !changes.is_empty() {
            topology::check_keys(changes)?;
            let mut config = self.nodes[0].config();
            config.extend(changes.clone());
            topology::parse(&config)?;
        }
        Ok(())
    }

    /// Starts a checked fault, or arms it. Returns when it is in effect.
    pub(super) async fn inject(self: &Arc<Self>, fault: Fault) -> Result<Option<Entry>, String> {
        let armed = lock(&self.injector).triggers.armed.len();
        if armed + self.active.borrow().len() >= PENDING_MAX {
            return Err(format!(
                "{PENDING_MAX} faults are active or armed; heal first"
            ));
        }
        let id = self.next_fault.fetch_add(1, Ordering::Relaxed);
        match &fault.when {
            Some(trigger) => {
                let text = format!("{fault} at {}", trigger.event);
                self.record(id, fault.fault, text, State::Armed);
                let nodes = Vec::new();
                (lock(&self.injector).triggers.armed).push(Armed { id, fault, nodes });
            }
            None => self.start_detached(id, fault, Cause::default()).await?,
        }
        Ok(lock(&self.injector).entry(id))
    }

    /// Injects each fault at its time from now on, until the cluster is healed. A generated fault
    /// is skipped while an equivalent one is armed, because the application may never trigger it.
    pub(super) fn play(
        self: &Arc<Self>,
        faults: Box<dyn Iterator<Item = Fault> + Send>,
        is_generated: bool,
    ) {
        let (cluster, start) = (Arc::clone(self), self.io.now().monotonic);
        let play = self.unless_healed(async move {
            for fault in faults {
                cluster.io.sleep_until(start.after(fault.at.0)).await;
                if !(is_generated && lock(&cluster.injector).triggers.has_equivalent(&fault)) {
                    let shared = Arc::clone(&cluster);
                    // The history has the reason of a failure.
                    let inject = async move { drop(shared.inject(fault).await) };
                    cluster.io.spawn("fault", cluster.unless_healed(inject));
                }
            }
        });
        self.io.spawn("schedule", play);
    }

    fn unless_healed<F: Future + Send>(
        &self,
        future: F,
    ) -> impl Future<Output = Option<F::Output>> + use<F> {
        let mut heals = lock(&self.injector).heals.subscribe();
        async move {
            tokio::select! {
                biased;
                _ = heals.changed() => None,
                output = future => Some(output),
            }
        }
    }

    /// Ends all faults and cancels those that are planned.
    pub(super) fn heal(&self) {
        let armed: Vec<_> = {
            let injector = lock(&self.injector);
            injector.heals.send_replace(());
            injector.triggers.armed.iter().map(|it| it.id).collect()
        };
        let active: Vec<_> = self.active.borrow().iter().map(|it| it.id).collect();
        armed.into_iter().chain(active).for_each(|id| self.end(id));
        self.announce(&[Lane::Cluster], "healed");
    }

    fn end(&self, id: FaultId) {
        let now = self.elapsed();
        {
            let mut injector = lock(&self.injector);
            injector.triggers.armed.retain(|it| it.id != id);
            injector.advance(now, id, (State::Armed, State::Cancelled));
            injector.advance(now, id, (State::Active, State::Done));
        }
        self.active.send_if_modified(|active| {
            let ended = active.extract_if(.., |it| it.id == id).next();
            if let Some(half_open) = ended.as_ref().filter(|it| it.fault.fault == Kind::HalfOpen) {
                self.reset(&half_open.nodes);
            }
            ended.is_some()
        });
        lock(&self.observer).timeline.end_fault(now, id);
        self.reconcile();
    }

    fn reset(&self, nodes: &[NodeId]) {
        for node in nodes {
            self.node(*node).resets.send_replace(());
        }
    }

    fn record(&self, id: FaultId, fault: Kind, description: String, state: State) {
        let entry = Entry {
            id,
            fault,
            description,
            state,
            at_ms: 0,
        };
        lock(&self.injector).record(self.elapsed(), entry);
    }

    /// Starts a fault in its own task, so that it completes even if it resets the connection that
    /// waits for it. It does not start if the cluster is healed first.
    async fn start_detached(
        self: &Arc<Self>,
        id: FaultId,
        fault: Fault,
        cause: Cause,
    ) -> Result<(), String> {
        let (cluster, heals) = (Arc::clone(self), lock(&self.injector).heals.subscribe());
        let task = self.io.spawn("fault", async move {
            let (kind, text) = (fault.fault, fault.to_string());
            let started = cluster.start(id, fault, cause).await;
            if let Err(reason) = &started {
                let text = format!("{text} failed: {reason}");
                cluster.announce(&[Lane::Cluster], &text);
                cluster.record(id, kind, text, State::Failed);
            }
            if heals.has_changed().unwrap_or_default() {
                cluster.end(id);
            }
            started
        });
        (task.await).unwrap_or_else(|_| Err("the fault's task panicked".to_owned()))
    }

    async fn start(
        self: &Arc<Self>,
        id: FaultId,
        mut fault: Fault,
        cause: Cause,
    ) -> Result<(), String> {
        let (kind, members) = (fault.fault, self.members());
        let context = Context {
            controller: self.controller(),
            ..cause.context
        };
        let nodes = targets::nodes(&fault, &members, context)?;
        let names: Vec<_> = nodes
            .iter()
            .map(|it| &*self.node(*it).member.name)
            .collect();
        fault.node = Some(names.join(",")).filter(|it| !it.is_empty());
        let mut lanes: Vec<_> = names.iter().map(|it| Lane::Node((*it).into())).collect();
        lanes.extend(names.is_empty().then_some(Lane::Cluster));
        let (mut text, mut duration) = (fault.to_string(), fault.duration);
        let mut state = State::Done;
        match kind {
            _ if kind.acts_on_message() => {
                duration = duration.filter(|_| fault.with.per_10000.is_some());
                self.record(id, kind, text, State::Armed);
                (lock(&self.injector).triggers.armed).push(Armed { id, fault, nodes });
                self.end_after(id, duration);
                return Ok(());
            }
            _ if kind.acts_on_metadata() => {
                text = format!(
                    "{kind}: {}",
                    actions::perform(self, &fault, cause.member.as_ref()).await?
                );
            }
            Kind::Reset => self.reset(&nodes),
            Kind::ClockJump => {
                let millis = fault.with.ahead_ms.unwrap_or(AHEAD_MS);
                nodes
                    .iter()
                    .for_each(|it| self.node(*it).jump_clock(millis));
            }
            _ => state = State::Active,
        }
        self.announce(&lanes, &text);
        self.record(id, kind, text.clone(), state);
        if state == State::Active {
            let peers = targets::peers(&fault, &members, context)?;
            lock(&self.observer)
                .timeline
                .begin_fault(self.elapsed(), id, &lanes, &text);
            self.activate(Active {
                id,
                fault,
                nodes,
                peers,
            })
            .await;
            self.end_after(id, duration);
        }
        self.reconcile();
        Ok(())
    }

    async fn activate(&self, mut active: Active) {
        let (kind, nodes) = (active.fault.fault, active.nodes.clone());
        if kind == Kind::PastRetention {
            active.fault.with.ahead_ms = Some(actions::past_retention_ms(self));
        }
        let config = &active.fault.with.config;
        if !config.is_empty() {
            nodes
                .iter()
                .for_each(|it| self.node(*it).reconfigure(config));
        }
        // Nodes that are about to stop must not be seen as healthy.
        self.active.send_modify(|all| all.push(active));
        if kind.stops_process() {
            join_all(nodes.iter().map(|it| self.node(*it).halt(kind))).await;
        }
    }

    fn end_after(self: &Arc<Self>, id: FaultId, duration: Option<Span>) {
        if let Some(Span(duration)) = duration {
            let cluster = Arc::clone(self);
            let end = self.unless_healed(async move {
                cluster.io.sleep(duration).await;
                cluster.end(id);
            });
            self.io.spawn("fault", end);
        }
    }

    /// Applies the faults that wait for this message. The gateway holds it meanwhile.
    pub(super) async fn on_message(self: &Arc<Self>, passing: Passing<'_>) -> Verdict {
        let effects = lock(&self.injector).triggers.on_message(passing);
        let mut verdict = Verdict::Deliver;
        for (id, effect) in effects {
            match effect {
                Effect::Drop => {
                    self.announce_message(id, "drop-message", passing);
                    verdict = Verdict::Reset;
                }
                Effect::Hold(time) => {
                    self.announce_message(id, "hold-message", passing);
                    self.unless_healed(self.io.sleep(time)).await;
                }
                Effect::Start(fault, delay) => {
                    let cause = cause_of(passing);
                    // The member has lost its connection along with its session.
                    if fault.fault == Kind::Rebalance && passing.response.is_some() {
                        verdict = Verdict::Reset;
                    }
                    let cluster = Arc::clone(self);
                    let wait = self.unless_healed(self.io.sleep(delay));
                    let start = self.io.spawn("fault", async move {
                        match wait.await {
                            Some(()) => drop(cluster.start_detached(id, *fault, cause).await),
                            None => cluster.end(id),
                        }
                    });
                    if delay.is_zero() {
                        let _ = start.await;
                    }
                }
            }
        }
        verdict
    }

    fn announce_message(&self, id: FaultId, kind: &str, passing: Passing<'_>) {
        let node = &self.node(passing.node()).member.name;
        let (event, client) = (passing.event(), &passing.request.client_id);
        let mut lanes = vec![Lane::Node(node.clone())];
        if passing.link.client == Party::Application {
            lanes.push(Lane::Client(client.clone()));
        }
        let (now, text) = (
            self.elapsed(),
            format!("{kind} {event} of {client} at {node}"),
        );
        let is_first = lock(&self.injector).advance(now, id, (State::Armed, State::Done));
        match is_first {
            true => self.announce(&lanes, &text),
            // A share of the messages would flood the terminal.
            false => lock(&self.observer).timeline.add_fault(now, &lanes, &text),
        }
    }
}

fn cause_of(passing: Passing<'_>) -> Cause {
    let request = passing.request;
    let group = request
        .group
        .clone()
        .filter(|_| !request.member_id.is_empty());
    Cause {
        context: Context {
            controller: None,
            node: Some(passing.node()),
            peer: match passing.link.ends(passing.response.is_some()).1 {
                Party::Node(receiver) => Some(receiver),
                Party::Application => None,
            },
        },
        member: group.map(|group| (group, request.member_id.clone())),
    }
}
