//! The faults that wait for a message.

use std::time::Duration;

use ottla_core::random::SplitMix;
use ottla_wire::messages::ApiKey;

use super::{
    conditions::{FaultId, Link, Party},
    fault::{Event, Fault, Kind},
    message::{Request, Response},
    topology::NodeId,
};

/// How long `hold-message` holds a message by default, as in the simulator.
const HOLD: Duration = Duration::from_secs(3);

/// Nodes also use these APIs with each other. An event means the application's use of them.
const APPLICATION_APIS: [ApiKey; 7] = [
    ApiKey::AddPartitionsToTxn,
    ApiKey::ApiVersions,
    ApiKey::Fetch,
    ApiKey::FindCoordinator,
    ApiKey::ListOffsets,
    ApiKey::Metadata,
    ApiKey::Produce,
];

/// A request, or the response to it, in a gateway.
#[derive(Clone, Copy)]
pub(super) struct Passing<'a> {
    pub(super) link: Link,
    pub(super) request: &'a Request,
    pub(super) response: Option<&'a Response>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Deliver,
    Reset,
}

/// A fault that waits for its `when`, or else for its `message`.
#[derive(Clone, Debug)]
pub(super) struct Armed {
    pub(super) id: FaultId,
    pub(super) fault: Fault,
    /// The nodes whose messages count. If it is empty, those of all nodes do.
    pub(super) nodes: Vec<NodeId>,
}

/// What a fault does about a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Drop,
    Hold(Duration),
    /// Start the fault, which no longer has its `when`, after this delay.
    Start(Box<Fault>, Duration),
}

pub(super) struct Triggers {
    pub(super) armed: Vec<Armed>,
    random: SplitMix,
}

impl Passing<'_> {
    pub(super) fn event(self) -> Event {
        match self.response {
            Some(_) => Event::Response(self.request.api),
            None => Event::Request(self.request.api),
        }
    }

    /// The node of the event: the sender, or the receiver if the application is the sender.
    pub(super) fn node(self) -> NodeId {
        match self.link.ends(self.response.is_some()).0 {
            Party::Node(sender) => sender,
            Party::Application => self.link.server,
        }
    }

    fn is_candidate(self) -> bool {
        let api = self.request.api;
        match self.link.client {
            Party::Application => self.response.is_none_or(|it| it.is_significant(api)),
            Party::Node(_) => !APPLICATION_APIS.contains(&api),
        }
    }

    fn has_topic(self, topic: &str) -> bool {
        let requested = self.request.partitions.iter().map(|it| &it.name);
        let returned = self.response.iter().flat_map(|it| &it.partitions);
        let mut names = requested.chain(returned.map(|it| &it.name));
        names.any(|it| it.topic.as_str() == topic)
    }
}

impl Armed {
    pub(super) fn event(&self) -> Option<Event> {
        let when = self.fault.when.as_ref().map(|it| it.event);
        when.or(self.fault.with.message)
    }

    fn matches(&self, passing: Passing<'_>) -> bool {
        let (Fault { fault, with, .. }, request) = (&self.fault, passing.request);
        let is_message = self.fault.when.is_none();
        // A rebalance evicts the member that sent the request, if the request names a group.
        let evicts_sender = *fault == Kind::Rebalance && request.group.is_some();
        let has_group = |it: &String| request.group.as_deref() == Some(it.as_str());
        let lacks_topic = with.topic.as_ref().is_some_and(|it| !passing.has_topic(it));
        let lacks_group = with.group.as_ref().is_some_and(|it| !has_group(it));
        let is_excluded = match evicts_sender {
            true => lacks_group || request.member_id.is_empty(),
            false => is_message && (lacks_topic || lacks_group),
        };
        self.event() == Some(passing.event())
            && (self.nodes.is_empty() || self.nodes.contains(&passing.node()))
            && !is_excluded
    }
}

impl Triggers {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            armed: Vec::new(),
            random: SplitMix(seed),
        }
    }

    /// Whether a fault of the same kind waits for the same event.
    pub(super) fn has_equivalent(&self, fault: &Fault) -> bool {
        let key = |it: &Fault| {
            let when = it.when.as_ref().map(|it| it.event);
            (it.fault, when, it.with.message, it.with.per_10000)
        };
        self.armed.iter().any(|it| key(&it.fault) == key(fault))
    }

    /// Returns the effects of the faults that fire, and disarms those that fire only once.
    pub(super) fn on_message(&mut self, passing: Passing<'_>) -> Vec<(FaultId, Effect)> {
        let mut effects = Vec::new();
        if self.armed.is_empty() || !passing.is_candidate() {
            return effects;
        }
        self.armed.retain_mut(|armed| {
            if !armed.matches(passing) {
                return true;
            }
            let fault = &mut armed.fault;
            if let Some(trigger) = fault.when.as_mut().filter(|it| it.skip > 0) {
                trigger.skip -= 1;
                return true;
            }
            if let Some(trigger) = fault.when.take() {
                let start = Effect::Start(Box::new(fault.clone()), trigger.delay.0);
                effects.push((armed.id, start));
                return false;
            }
            // One message is lost only once, so other faults wait for the next.
            if effects.iter().any(|(_, it)| *it == Effect::Drop) {
                return true;
            }
            let share = fault.with.per_10000;
            if share.is_none_or(|share| self.random.next_u64() % 10_000 < share.into()) {
                let effect = match fault.fault {
                    Kind::DropMessage => Effect::Drop,
                    _ => Effect::Hold(fault.with.latency.map_or(HOLD, |it| it.0)),
                };
                effects.push((armed.id, effect));
            }
            share.is_some()
        });
        effects
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn triggers(faults: &[&str]) -> Triggers {
        let mut triggers = Triggers::new(1);
        triggers
            .armed
            .extend(faults.iter().zip(1..).map(|(json, id)| Armed {
                id,
                fault: serde_json::from_str(json).unwrap(),
                nodes: Vec::new(),
            }));
        triggers
    }

    /// The ids of the faults that fire at the response to a write to `topic`.
    fn on_produce(triggers: &mut Triggers, client: Party, topic: &str, error: i16) -> Vec<FaultId> {
        let mut response = Response::default();
        response.add(&topic.into(), &mut [(0, error, 0)].into_iter());
        let effects = triggers.on_message(Passing {
            link: Link {
                client,
                server: 1,
                next_fault: 0,
            },
            request: &Request::new(ApiKey::Produce, "app".into()),
            response: Some(&response),
        });
        effects.into_iter().map(|(id, _)| id).collect()
    }

    #[test]
    fn each_dropped_response_is_the_applications_next_success_on_the_topic() {
        let drop =
            r#"{"fault": "drop-message", "with": {"message": "response:Produce", "topic": "a"}}"#;
        let mut triggers = triggers(&[drop, drop]);
        assert_eq!(
            on_produce(&mut triggers, Party::Application, "b", 0),
            [0; 0]
        );
        assert_eq!(
            on_produce(&mut triggers, Party::Application, "a", 6),
            [0; 0]
        );
        assert_eq!(on_produce(&mut triggers, Party::Node(2), "a", 0), [0; 0]);
        assert_eq!(on_produce(&mut triggers, Party::Application, "a", 0), [1]);
        assert_eq!(on_produce(&mut triggers, Party::Application, "a", 0), [2]);
        assert!(triggers.armed.is_empty());
    }

    #[test]
    fn trigger_skips_messages_and_a_share_stays_armed() {
        let mut triggers = triggers(&[
            r#"{"fault": "kill", "when": {"event": "response:Produce", "skip": 1}}"#,
            r#"{"fault": "hold-message", "with": {"message": "response:Produce", "per_10000": 10000}}"#,
        ]);
        let fired = [(); 3].map(|()| on_produce(&mut triggers, Party::Application, "a", 0));
        assert_eq!(fired, [vec![2], vec![1, 2], vec![2]]);
    }
}
