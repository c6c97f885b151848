//! Keeps planned changes from breaking a broker's [lease](crate::broker_lifecycle).
//!
//! A deposed leader that is still in the ISR shows nothing stale, because its successor cannot
//! commit without it. So it stays there until it knows of the change, or its lease has expired.
//!
//! | broker | event | result |
//! | --- | --- | --- |
//! | any | it is deposed and stays in the ISR; this controller becomes active | unaware |
//! | unaware | a heartbeat from before the change | `is_caught_up` is false, which renews no lease |
//! | unaware | a heartbeat from after the change | aware |
//! | leader | a request would reassign its replica away | only leadership moves; [`Response::Deferred`] |
//! | unaware, for up to a session | a reassignment would drop it from an ISR | the request is repeated |
//! | active | UnregisterBroker | leaving; [`Response::Deferred`] |
//! | leaving | a heartbeat | rejected, so that it asks to be fenced; then it stays fenced |
//!
//! Kafka's brokers have no lease, and nothing waits for them.

use alloc::{
    collections::{BTreeMap, BTreeSet},
    vec::Vec,
};

use ottla_wire::{
    ErrorCode,
    messages::BrokerHeartbeatRequest,
    metadata::{MetadataRecord, PartitionChangeRecord},
};
use serde::{Deserialize, Serialize};

use super::{Controller, Decision, RequestError, Response, activation::NOT_REGISTERED};
use crate::{
    metadata::PartitionImage,
    time::{Duration, Instant, Now},
};

/// An unregistration that is not repeated for this long was abandoned.
const LEAVING_EXPIRY: Duration = Duration::from_secs(2);

const STILL_LEASED: RequestError = RequestError {
    code: ErrorCode::RequestTimedOut,
    message: "A replica that the reassignment removes may still act as the leader.",
};

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Leases {
    unaware: BTreeMap<i32, Unaware>,
    /// The brokers that are being unregistered, and until when.
    leaving: BTreeMap<i32, Instant>,
}

/// A broker that may not know that it was deposed.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Unaware {
    /// The metadata offset that it must reach.
    offset: i64,
    /// Its lease was last renewed before this time.
    since: Instant,
}

impl Controller {
    /// The previous controller may have deposed any broker, in the log below `log_end`.
    pub(super) fn reset_leases(&mut self, now: Now, log_end: i64) {
        let (offset, since) = (log_end - 1, now.monotonic);
        let brokers = self.image.alive_brokers();
        self.leases = Leases {
            unaware: brokers
                .map(|it| (it.id, Unaware { offset, since }))
                .collect(),
            leaving: BTreeMap::new(),
        };
    }

    /// Called before the record at `offset` is applied to the image.
    pub(super) fn track_deposed_leader(&mut self, record: &MetadataRecord, offset: i64) {
        if let Some((change, before)) = self.changed_partition(record)
            && let Some(leader) = before.leader()
            && change.leader >= 0
            && change.leader != leader
            && !drops(change, leader)
        {
            let since = self.recovery.now;
            let unaware = self.leases.unaware.entry(leader);
            unaware.or_insert(Unaware { offset, since }).offset = offset;
        }
    }

    /// Handles BrokerHeartbeat, and decides whether it renews the lease.
    pub(super) fn on_heartbeat(
        &mut self,
        now: Now,
        mut request: BrokerHeartbeatRequest,
    ) -> Result<Decision, RequestError> {
        let id = request.broker_id;
        self.leases.leaving.retain(|_, it| now.monotonic < *it);
        if self.leases.leaving.contains_key(&id) && !request.want_fence && !request.want_shut_down {
            if self.is_active(id) {
                return Err(NOT_REGISTERED);
            }
            request.want_fence = true;
        }
        let mut decision = self.heartbeat(now, &request)?;
        if let Some(unaware) = self.leases.unaware.get(&id)
            && let Response::Heartbeat(response) = &mut decision.response
        {
            // The change may have been reverted.
            let offset = unaware.offset.min(self.next_offset - 1);
            if request.current_metadata_offset >= offset || self.cannot_report(id) {
                self.leases.unaware.remove(&id);
            } else {
                response.is_caught_up = false;
            }
        }
        Ok(decision)
    }

    /// Handles UnregisterBroker once the broker has no lease.
    pub(super) fn on_unregistration(
        &mut self,
        now: Now,
        id: i32,
    ) -> Result<Decision, RequestError> {
        if self.may_hold_lease(id) {
            let until = now.monotonic.after(LEAVING_EXPIRY);
            self.leases.leaving.insert(id, until);
            return Ok(deferred(Vec::new()));
        }
        self.leases.leaving.remove(&id);
        self.leases.unaware.remove(&id);
        self.unregister_broker(id)
    }

    /// Defers a reassignment that drops a broker which may act as leader, and deposes that broker.
    pub(super) fn after_handover(&self, decision: Decision) -> Decision {
        let (mut records, mut deposed) = (Vec::new(), BTreeSet::new());
        for record in &decision.records {
            if let Some((change, before)) = self.changed_partition(record)
                && drops(change, before.leader)
                && before.is_in_sync(change.leader)
                && self.may_hold_lease(before.leader)
            {
                deposed.insert(before.leader);
                records.push(MetadataRecord::from(PartitionChangeRecord {
                    topic_id: change.topic_id,
                    partition_id: change.partition_id,
                    leader: change.leader,
                    ..Default::default()
                }));
            }
        }
        if records.is_empty() && !self.drops_unaware_broker(&decision) {
            return decision;
        }
        // Brokers send a heartbeat as soon as they apply a registration change, even an empty one.
        let prompt = |id: &i32| self.registration_change(*id, |_| {});
        records.extend(deposed.first().and_then(prompt));
        deferred(records)
    }

    /// Makes a leader retry an ISR change that would complete a reassignment too early.
    pub(super) fn unless_leased(&self, decision: Decision) -> Result<Decision, RequestError> {
        match self.drops_unaware_broker(&decision) {
            true => Err(STILL_LEASED),
            false => Ok(decision),
        }
    }

    fn drops_unaware_broker(&self, decision: &Decision) -> bool {
        let is_recent = |it: &Unaware| self.recovery.now.since(it.since) < self.session_timeout();
        let is_unaware =
            |id| self.leases.unaware.get(&id).is_some_and(is_recent) && self.may_hold_lease(id);
        let records = decision.records.iter();
        let mut changes = records.filter_map(|it| self.changed_partition(it));
        changes.any(|(change, before)| {
            let mut followers = before.isr.iter().filter(|id| **id != before.leader);
            change.replicas.is_some() && followers.any(|id| drops(change, *id) && is_unaware(*id))
        })
    }

    fn may_hold_lease(&self, id: i32) -> bool {
        self.is_active(id) && self.session_end(id).is_some() && !self.cannot_report(id)
    }

    fn changed_partition<'a>(
        &'a self,
        record: &'a MetadataRecord,
    ) -> Option<(&'a PartitionChangeRecord, &'a PartitionImage)> {
        let MetadataRecord::PartitionChange(change) = record else {
            return None;
        };
        let (topic_id, index) = (change.topic_id, change.partition_id);
        Some((change, self.image.partition_by_id(topic_id, index)?))
    }
}

/// Whether the change sets an ISR without this broker.
fn drops(change: &PartitionChangeRecord, id: i32) -> bool {
    change.isr.as_ref().is_some_and(|isr| !isr.contains(&id))
}

fn deferred(records: Vec<MetadataRecord>) -> Decision {
    let response = Response::Deferred;
    Decision { records, response }
}
