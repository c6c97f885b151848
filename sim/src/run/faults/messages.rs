//! Faults of single requests and responses, chosen by their API.

use super::Harness;
use crate::{
    effects,
    probes::{self, MessageRule, Treatment},
    scenario::Fault,
};

impl Harness {
    pub(super) async fn intercept_messages(&self, fault: &Fault, treatment: Treatment) {
        let Some(message) = fault.with.message else {
            return;
        };
        self.record_fault(fault, &format!("begins for {message}"));
        let rule = probes::begin_rule(MessageRule {
            sender: self.node(&fault.node).id(),
            message,
            treatment,
            per_10000: fault.with.per_10000,
            until: fault.with.until,
        });
        self.world().clock().sleep(fault.lasts.0).await;
        let (hits, held) = probes::end_rule(rule);
        effects::add("message", hits.affected);
        if let Some(until) = fault
            .with
            .until
            .filter(|_| hits.affected > 0 && hits.released == 0)
        {
            effects::fall_short(format!("{until} did not occur while a message was held"));
        }
        for pipe in held {
            self.world().network().release(pipe);
        }
    }
}
