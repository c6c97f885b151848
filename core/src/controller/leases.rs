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

use super::{
    Decision, Elector, RequestError, Response, recovery::Recovery, registration::NOT_REGISTERED,
};
use crate::{
    metadata::{MetadataImage, PartitionImage},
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

impl Leases {
    /// The previous controller may have deposed any broker, in the log below `log_end`.
    pub(super) fn starting_at(image: &MetadataImage, now: Now, log_end: i64) -> Self {
        let (offset, since) = (log_end - 1, now.monotonic);
        let brokers = image.alive_brokers();
        Self {
            unaware: brokers
                .map(|it| (it.id, Unaware { offset, since }))
                .collect(),
            leaving: BTreeMap::new(),
        }
    }

    /// Called before the record at `offset` is applied to the image.
    pub(super) fn track_deposed_leader(
        &mut self,
        image: &MetadataImage,
        record: &MetadataRecord,
        offset: i64,
        since: Instant,
    ) {
        if let Some((change, before)) = changed_partition(image, record)
            && let Some(leader) = before.leader()
            && change.leader >= 0
            && change.leader != leader
            && !drops(change, leader)
        {
            let unaware = self.unaware.entry(leader);
            unaware.or_insert(Unaware { offset, since }).offset = offset;
        }
    }

    /// Rejects the heartbeat of a leaving broker that wants to serve, or keeps the broker fenced.
    pub(super) fn admit(
        &mut self,
        now: Now,
        request: &mut BrokerHeartbeatRequest,
        is_active: bool,
    ) -> Result<(), RequestError> {
        self.leaving.retain(|_, it| now.monotonic < *it);
        let is_leaving = self.leaving.contains_key(&request.broker_id);
        if is_leaving && !request.want_fence && !request.want_shut_down {
            if is_active {
                return Err(NOT_REGISTERED);
            }
            request.want_fence = true;
        }
        Ok(())
    }

    /// Returns whether an accepted heartbeat may renew the lease.
    pub(super) fn on_heartbeat(
        &mut self,
        request: &BrokerHeartbeatRequest,
        log_end: i64,
        recovery: &Recovery,
    ) -> bool {
        let id = request.broker_id;
        // The change may have been reverted.
        let is_behind = |it: &Unaware| request.current_metadata_offset < it.offset.min(log_end - 1);
        if self.unaware.get(&id).is_some_and(is_behind) && !recovery.cannot_report(id) {
            return false;
        }
        self.unaware.remove(&id);
        true
    }

    /// Defers an unregistration until the broker has given up its lease.
    pub(super) fn on_leaving(&mut self, now: Now, id: i32) -> Decision {
        self.leaving.insert(id, now.monotonic.after(LEAVING_EXPIRY));
        deferred(Vec::new())
    }

    pub(super) fn on_unregistered(&mut self, id: i32) {
        self.leaving.remove(&id);
        self.unaware.remove(&id);
    }

    /// Defers a reassignment that drops a broker which may act as leader, and deposes that broker.
    pub(super) fn after_handover(&self, elector: Elector<'_>, decision: Decision) -> Decision {
        let (mut records, mut deposed) = (Vec::new(), BTreeSet::new());
        for record in &decision.records {
            if let Some((change, before)) = changed_partition(elector.cluster.image, record)
                && drops(change, before.leader)
                && before.is_in_sync(change.leader)
                && may_hold_lease(elector, before.leader)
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
        if records.is_empty() && !self.drops_unaware_broker(elector, &decision) {
            return decision;
        }
        // Brokers send a heartbeat as soon as they apply a registration change, even an empty one.
        let prompt = |id: &i32| elector.cluster.registration_change(*id, |_| {});
        records.extend(deposed.first().and_then(prompt));
        deferred(records)
    }

    /// Makes a leader retry an ISR change that would complete a reassignment too early.
    pub(super) fn unless_leased(
        &self,
        elector: Elector<'_>,
        decision: Decision,
    ) -> Result<Decision, RequestError> {
        match self.drops_unaware_broker(elector, &decision) {
            true => Err(STILL_LEASED),
            false => Ok(decision),
        }
    }

    fn drops_unaware_broker(&self, elector: Elector<'_>, decision: &Decision) -> bool {
        let is_recent = |it: &Unaware| {
            elector.recovery.now().since(it.since) < elector.cluster.session_timeout()
        };
        let is_unaware =
            |id| self.unaware.get(&id).is_some_and(is_recent) && may_hold_lease(elector, id);
        let records = decision.records.iter();
        let mut changes = records.filter_map(|it| changed_partition(elector.cluster.image, it));
        changes.any(|(change, before)| {
            let mut followers = before.isr.iter().filter(|id| **id != before.leader);
            change.replicas.is_some() && followers.any(|id| drops(change, *id) && is_unaware(*id))
        })
    }
}

pub(super) fn may_hold_lease(elector: Elector<'_>, id: i32) -> bool {
    elector.is_active(id)
        && elector.sessions.end(id).is_some()
        && !elector.recovery.cannot_report(id)
}

fn changed_partition<'a>(
    image: &'a MetadataImage,
    record: &'a MetadataRecord,
) -> Option<(&'a PartitionChangeRecord, &'a PartitionImage)> {
    let MetadataRecord::PartitionChange(change) = record else {
        return None;
    };
    let (topic_id, index) = (change.topic_id, change.partition_id);
    Some((change, image.partition_by_id(topic_id, index)?))
}

/// Whether the change sets an ISR without this broker.
fn drops(change: &PartitionChangeRecord, id: i32) -> bool {
    change.isr.as_ref().is_some_and(|isr| !isr.contains(&id))
}

fn deferred(records: Vec<MetadataRecord>) -> Decision {
    let response = Response::Deferred;
    Decision { records, response }
}
