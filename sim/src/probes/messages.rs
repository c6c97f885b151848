//! Decides which requests and responses are held back or dropped.

use std::{collections::BTreeMap, time::Duration};

use madsim::time::Instant;

use super::{Occurrence, with};
use crate::{event::NodeId, scenario::ProtocolEvent};

/// How long a message is held back if nothing releases it. It is below the greatest latency.
pub(crate) const HOLD_NANOS_MAX: u64 = 3_000_000_000;

/// One direction of a connection: its number, and the end that sends.
pub(crate) type PipeId = (u64, usize);

/// What the network does with a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Treatment {
    Deliver,
    /// Delay it and all later bytes of its direction, until [`crate::net::Network::release`].
    Hold,
    /// Reset its connection instead.
    Drop,
}

/// The effect of a `hold-message` or `drop-message` fault.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MessageRule {
    pub(crate) sender: NodeId,
    pub(crate) message: ProtocolEvent,
    pub(crate) treatment: Treatment,
    /// How many in 10,000 messages are affected. `None` affects only the first.
    pub(crate) per_10000: Option<u32>,
    /// The event, on the sender or the receiver, that releases a held message.
    pub(crate) until: Option<ProtocolEvent>,
}

struct Held {
    rule: u64,
    pipe: PipeId,
    ends: Occurrence,
    until: Option<ProtocolEvent>,
    since: Instant,
}

/// What a rule has done.
#[derive(Default)]
pub(crate) struct Hits {
    pub(crate) affected: u64,
    /// The messages that its event has released before the network did.
    pub(crate) released: u64,
}

#[derive(Default)]
pub(super) struct Messages {
    rules: BTreeMap<u64, MessageRule>,
    next_rule: u64,
    hits: BTreeMap<u64, Hits>,
    held: Vec<Held>,
    released: Vec<PipeId>,
}

impl Messages {
    pub(super) fn is_holding(&self) -> bool {
        !self.held.is_empty()
    }

    /// Releases the messages that wait for `event` on `node`.
    pub(super) fn release(&mut self, event: ProtocolEvent, node: NodeId) {
        let is_due = |held: &mut Held| {
            held.until == Some(event) && (held.ends.node == node || held.ends.peer == node)
        };
        for held in self.held.extract_if(.., is_due) {
            let is_in_time = held.since.elapsed() < Duration::from_nanos(HOLD_NANOS_MAX);
            self.hits.entry(held.rule).or_default().released += u64::from(is_in_time);
            self.released.push(held.pipe);
        }
    }

    pub(super) fn take_released(&mut self) -> Vec<PipeId> {
        std::mem::take(&mut self.released)
    }
}

/// Activates a rule and returns its id.
pub(crate) fn begin_rule(rule: MessageRule) -> u64 {
    let begin = |messages: &mut Messages| {
        messages.next_rule += 1;
        messages.rules.insert(messages.next_rule, rule);
        messages.next_rule
    };
    with(|notes| begin(&mut notes.messages)).unwrap_or_default()
}

/// Deactivates a rule. Returns what it has done, and the pipes that it still
/// holds, which the caller must release.
pub(crate) fn end_rule(id: u64) -> (Hits, Vec<PipeId>) {
    let end = |messages: &mut Messages| {
        messages.rules.remove(&id);
        let held = messages.held.extract_if(.., |held| held.rule == id);
        let hits = messages.hits.remove(&id).unwrap_or_default();
        (hits, held.map(|held| held.pipe).collect())
    };
    with(|notes| end(&mut notes.messages)).unwrap_or_default()
}

/// Reports that a message is being sent on `pipe`.
pub(crate) fn on_message(message: ProtocolEvent, ends: Occurrence, pipe: PipeId) -> Treatment {
    let treatment = with(|notes| {
        notes.emit(message, ends);
        notes.disturbances.on_message(message, ends);
        let (messages, random) = (&mut notes.messages, &mut notes.random);
        let (&id, &rule) = messages.rules.iter().find(|(_, rule)| {
            (rule.sender, rule.message) == (ends.node, message)
                && rule
                    .per_10000
                    .is_none_or(|rate| random.chance(rate.into(), 10_000))
        })?;
        messages.hits.entry(id).or_default().affected += 1;
        if rule.per_10000.is_none() {
            messages.rules.remove(&id);
        }
        if rule.treatment == Treatment::Hold {
            let until = rule.until;
            messages.held.push(Held {
                rule: id,
                pipe,
                ends,
                until,
                since: Instant::now(),
            });
        }
        Some(rule.treatment)
    });
    treatment.flatten().unwrap_or(Treatment::Deliver)
}
